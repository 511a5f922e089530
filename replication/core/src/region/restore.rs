//! An installation continues from the backup of one region, after all regions were lost.
//!
//! No member is left to admit a new life. So the log is renewed with the incarnation of a *restorer*, and admits
//! itself with its first event. The context of that event is everything that the backup holds.
//!
//! A region that joins later reads the old history first, and then this event. A member of the old
//! installation never takes it (docs/adr/0025-backups.md).
//!
//! Lost events may have stood between those that were not final in the backup. So the vote names these. It does so in its
//! reason.

use super::Region;
use crate::atlas::members::{Ballot, Change, Decided, Vote};
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::stamp::Stamp;

/// Returns the words that follow a number of events in the vote's reason. Stored votes have them, so they must never change.
fn not_final_of(life: &Origin) -> String {
    format!(" not final of {}/{}", life.region, life.incarnation)
}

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

    /// Returns the events that have kept their global positions in a restore: those that were final in the backup.
    ///
    /// A vote of release 0.2.0 names no others, and its whole backup counts.
    pub fn kept_by(&self, restore: &Decided) -> Context {
        let parts = || restore.alone.iter().flat_map(|why| why.split("; "));
        let kept = |(life, held): (&Origin, Seq)| {
            let words = not_final_of(life);
            let open = parts().find_map(|part| part.strip_suffix(&words)?.parse().ok());
            (life.clone(), Seq(held.0.saturating_sub(open.unwrap_or(0))))
        };
        self.ended_before(restore.stamp).iter().map(kept).collect()
    }

    /// Returns the events before the restore with this stamp. It ends all lives, so each one is wholly before it or after it.
    fn ended_before(&self, restore: Stamp) -> Context {
        let ended = self.heads().filter(|(_, head)| head.stamp < restore);
        ended.map(|(life, head)| (life.clone(), head.seq)).collect()
    }

    /// Returns the vote of a restorer whose global order ends with the cut `kept`.
    pub(crate) fn vote_to_restore(&self, mut kept: Context) -> Option<Vote> {
        let life = self.origin().filter(|_| self.is_restoring())?.clone();
        // Nothing is final in the backup of a guest, but an earlier restore has fixed the order before it.
        let is_restore = |one: &&Decided| matches!(one.what, Change::Restore { .. });
        if let Some(earlier) = self.members.decided().iter().rfind(is_restore) {
            kept.merge(&self.ended_before(earlier.stamp));
        }
        let mut why = "it was restored from a backup".to_owned();
        for (life, held) in self.frontier.beyond(&kept).iter() {
            why += &format!("; {}{}", held.0 - kept.seq(life).0, not_final_of(life));
        }
        Some(Vote::Alone {
            change: self.members.change() + 1,
            ballot: Ballot { round: 1, region: life.region.clone() },
            what: Change::Restore { life },
            why,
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
        let vote = region.vote_to_restore(Context::new()).unwrap();
        let vote = Request { producer: None, events: vec![vote.event()] };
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
    fn a_restore_keeps_only_what_was_final_or_before_an_earlier_restore() {
        let mut region = with_history("eu");
        restore(&mut region, 0);
        restore(&mut region, 1);
        let [mut first, second] = [0, 1].map(|nth| region.members.decided()[nth].clone());
        assert_eq!(region.kept_by(&first), Context::new());
        assert_eq!(region.kept_by(&second), cut(&[("us", 1)]));
        let of_old_release = "it was restored from a backup";
        let stored =
            format!("{of_old_release}; 1 not final of us/{:032x}", origin("us").incarnation.0);
        assert_eq!(first.alone.replace(of_old_release.into()), Some(stored));
        assert_eq!(region.kept_by(&first), cut(&[("us", 1)]));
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
