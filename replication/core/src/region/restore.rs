//! An installation continues from the backup of one region, after all regions were lost.
//!
//! No member is left to admit a new life. So the log is renewed with the incarnation of a *restorer*, and admits
//! itself with its first event. The context of that event is everything that the backup holds.
//!
//! A region that joins later reads the old history first, and then this event. A member of the old
//! installation never takes it (docs/adr/0025-backups.md).

use super::Region;
use crate::atlas::members::{Ballot, Change, Vote};
use crate::id::{Origin, Seq};

impl Region {
    /// Returns true if this log is a restorer, and has not admitted itself yet. It imports nothing until then.
    pub fn is_restoring(&self) -> bool {
        self.origin().is_some_and(|own| self.is_new_restorer(own))
    }

    /// Returns true if this log may take the first event of `origin`, although no vote has admitted that life.
    pub(crate) fn awaits_restorer(&self, origin: &Origin) -> bool {
        let is_guest = |own: &Origin| {
            own.incarnation.is_of_guest()
                && own.shard == origin.shard
                && !self.members.is_present(own)
        };
        self.is_new_restorer(origin) && self.origin().is_some_and(is_guest)
    }

    pub(super) fn vote_to_restore(&self) -> Option<Vote> {
        let life = self.origin()?.clone();
        Some(Vote::Alone {
            change: self.members.change() + 1,
            ballot: Ballot { round: 1, region: life.region.clone() },
            what: Change::Restore { life },
            why: "it was restored from a backup".to_owned(),
        })
    }

    fn is_new_restorer(&self, life: &Origin) -> bool {
        life.incarnation.is_of_restorer() && self.frontier.seq(life) == Seq(0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::import::{Held, Importer, Offered};
    use crate::order::Finality;
    use crate::sample::{Author, accept, at, born, cut, import, local, name, origin, refuse};
    use crate::{Bundle, Command, Incarnation, Request};

    /// Returns a region that holds one event of us.
    fn with_history(own: &str) -> Region {
        let mut region = born(own);
        accept(&mut region, &history());
        region
    }

    fn history() -> Command {
        import(0, vec![(Author::new(origin("us")).one(at(1)), &[0])], Vec::new())
    }

    /// Restores the installation for the `nth` time, from 0. Returns the bundle with the vote.
    fn restore(region: &mut Region, nth: u64) -> Bundle {
        accept(region, &Command::Renew { incarnation: Incarnation::of_restorer(nth) });
        assert!(region.inactive().is_some() && !region.admits(&origin("us")));
        let vote = Request { producer: None, events: vec![region.due_vote().unwrap().event()] };
        let mut author = Author::new(region.origin().unwrap().clone());
        let vote = author.write(at(10 + nth), region.frontier().clone(), &[vote]);
        accept(region, &local(region.position(), vote.clone(), &[nth]));
        vote
    }

    #[test]
    fn a_restorer_is_the_only_member_and_names_what_is_lost() {
        // The backup of the second one was made while it was a guest.
        for own in ["eu", "africa"] {
            let mut region = with_history(own);
            restore(&mut region, 0);
            assert_eq!(region.members(), [name(own)]);
            assert_eq!((region.inactive(), region.due_vote()), (None, None));
            assert!(region.speaks_for(&name(own)) && region.inherits_from(&name("us")));
            let finality = Finality::of(&region);
            assert_eq!(finality.places().of(&origin("us"), Seq(1), at(1)), at(1));
            assert!(finality.covers(&origin("us"), Seq(1), at(1)));
            assert!(region.check_not_lost(&cut(&[("us", 1)])).is_ok());
            for lost in [("us", 2), ("eu", 1), ("asia", 1)] {
                assert!(region.check_not_lost(&cut(&[lost])).is_err(), "{lost:?}");
            }
            assert!(Region::decode_checkpoint(region.encode_checkpoint()).unwrap() == region);
        }
    }

    #[test]
    fn a_guest_follows_each_restore_once_it_holds_the_backup() {
        let mut restored = with_history("eu");
        let votes = [0, 1].map(|nth| restore(&mut restored, nth));
        let mut guest = born("asia");
        accept(&mut guest, &Command::Renew { incarnation: Incarnation::of_guest(1) });
        let mut importer = Importer::new(Duration::from_secs(1));
        let mut earlier = history();
        for (nth, vote) in (0..).zip(votes) {
            let held = Offered::Held(Held::Restored { origin: vote.origin().clone() });
            assert_eq!(importer.offer(&guest, vote.clone()), held);
            accept(&mut guest, &earlier);
            assert_eq!(importer.offer(&guest, vote.clone()), Offered::Queued);
            earlier = import(guest.position(), vec![(vote, &[nth])], Vec::new());
        }
        accept(&mut guest, &earlier);
        assert_eq!(guest.membership(), restored.membership());
    }

    #[test]
    fn a_member_that_has_survived_takes_nothing_from_a_restorer() {
        let vote = restore(&mut with_history("eu"), 0);
        let mut survivor = with_history("asia");
        let offered = Importer::new(Duration::from_secs(1)).offer(&survivor, vote.clone());
        assert!(matches!(offered, Offered::Held(Held::NotMember { .. })));
        refuse(&mut survivor, &import(1, vec![(vote, &[0])], Vec::new()));
    }
}
