//! All regions, the messages between them, and the random things that happen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_core::event::{Event, EventId, ProducerTag, Request};
use anabranch_core::import::{Held, Offered};
use anabranch_core::region::Outcome;
use anabranch_core::sequencer::{Expectation, Expected, Submission, Verdict};
use anabranch_core::{
    Bundle, Command, Digest, Incarnation, Origin, ProducerId, Refusal, RegionName, ShardId, Stamp,
};
use bytes::Bytes;

use crate::classes::Everywhere;
use crate::laws::{Delivered, Mine};
use crate::lives::Lives;
use crate::reads::Reads;
use crate::rng::Rng;
use crate::site::{Promised, Site};

const NAMES: [&str; 5] = ["asia", "b", "eu", "us-east", "us-west"];
const START_MS: u64 = 1_800_000_000_000;

pub struct World {
    pub rng: Rng,
    pub now_ms: u64,
    /// Largest step of the time. Clocks that disagree matter only if the time passes slowly.
    pace_ms: usize,
    pub sites: Vec<Site>,
    /// Links that are cut in one direction: (from, to).
    cut: BTreeSet<(usize, usize)>,
    /// Digests on their way: (to, digest).
    mail: Vec<(usize, Digest)>,
    producers: Vec<ProducerTag>,
    /// Submissions that may be retried, with the time at which they were first sent.
    sent: Vec<(u64, Submission)>,
    /// Number of retries that were refused as forgotten.
    pub forgotten: u32,
    next_payload: u64,
    /// Bundles that each origin has appended, in order.
    pub history: BTreeMap<Origin, Vec<Bundle>>,
    /// Bundle at each global position, as the first region delivered it.
    pub global: BTreeMap<u64, Delivered>,
    pub everywhere: Everywhere,
    pub reads: Reads,
    /// Percentage of submissions that are about homes and rights.
    pub special: usize,
    /// Percentage of steps in which regions vote about the members.
    pub governed: usize,
    /// True if regions talk much while they vote.
    pub lively: bool,
    /// Votes that were due and were written.
    pub votes: usize,
    /// True if regions also join and are sealed.
    pub is_mortal: bool,
    pub lives: Lives,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let regions = 2 + rng.below(4);
        let pace_ms = [2, 8, 40][rng.below(3)];
        let members: Vec<_> =
            NAMES[..regions].iter().map(|name| RegionName::new(name).unwrap()).collect();
        let origin = |region: &RegionName| {
            let incarnation = Incarnation(7);
            Origin { region: region.clone(), incarnation, shard: ShardId(0) }
        };
        let mut sites: Vec<_> =
            members.iter().map(|name| Site::new(origin(name), members.clone())).collect();
        sites.iter_mut().for_each(|site| site.skew_ms = rng.below(401) as i64 - 200);
        let tag = |id| ProducerTag { id: ProducerId([id; 16]), epoch: 1, sequence: 0 };
        Self {
            rng,
            now_ms: START_MS,
            pace_ms,
            sites,
            cut: BTreeSet::new(),
            mail: Vec::new(),
            producers: (1..=3).map(tag).collect(),
            sent: Vec::new(),
            forgotten: 0,
            next_payload: 0,
            history: BTreeMap::new(),
            global: BTreeMap::new(),
            everywhere: Everywhere::default(),
            reads: Reads::default(),
            special: 30,
            governed: 0,
            lively: false,
            votes: 0,
            is_mortal: false,
            lives: Lives::default(),
        }
    }

    /// Returns a world with regions that remember about a dozen requests. Time passes fast enough
    /// that some retries are young and others old.
    pub fn forgetful(seed: u64) -> Self {
        let mut world = Self::new(seed);
        world.pace_ms = 600;
        world.sites.iter_mut().for_each(|site| site.remember_at_most(4 * 1024));
        world
    }

    pub fn step(&mut self) {
        self.now_ms += self.rng.below(self.pace_ms) as u64;
        let at = self.rng.below(self.sites.len());
        let other = self.rng.below(self.sites.len());
        if self.governed > 0 && self.rng.chance(self.governed) {
            self.govern(at);
        }
        match self.rng.below(100) {
            0..24 => self.append(at),
            24..44 => self.commit_some(at),
            44..58 => self.pull(at, other),
            58..68 => self.import(at),
            68..74 => self.close(at),
            74..84 => self.send_digests(at, other),
            84..90 => self.receive_digest(),
            90..94 => self.flip_link(at, other),
            94..96 => self.sites[at].change_leader(),
            96..97 => self.sites[at].restart(),
            97..98 => self.change_clock(at),
            _ => self.try_stale(at),
        }
        if self.rng.chance(30) {
            self.sites[at].leader.tell_all();
        }
        if self.rng.chance(20) {
            self.read(other);
        }
        self.check_convergence();
    }

    fn append(&mut self, at: usize) {
        self.commit_votes(at);
        let count = 1 + self.rng.below(3);
        let submissions: Vec<_> = (0..count).map(|_| self.submission(at)).collect();
        self.submit(at, submissions);
    }

    pub fn submit(&mut self, at: usize, submissions: Vec<Submission>) {
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        let Ok((ticketed, verdicts)) =
            site.leader.sequencer.sequence(wall, &site.region, submissions.clone())
        else {
            return;
        };
        let mut fresh = Vec::new();
        for (submission, verdict) in submissions.into_iter().zip(verdicts) {
            match verdict {
                Verdict::Sequenced { receipt, .. } => {
                    fresh.push(Promised { submission, receipt, fresh: true });
                }
                Verdict::Joined { ticket, receipt } => {
                    let promised = Promised { submission, receipt, fresh: false };
                    let ways = &mut self.sites[at].leader.on_their_way;
                    match ways.iter_mut().find(|way| way.ticket == ticket) {
                        Some(way) => way.promised.push(promised),
                        None if ticketed.as_ref().is_some_and(|new| new.ticket == ticket) => {
                            fresh.push(promised);
                        }
                        // The command is already applied. The sequencer was only not told yet.
                        None => {
                            let request = &promised.submission.request;
                            self.check_receipt(at, request, &promised.receipt, Mine::Perhaps);
                        }
                    }
                }
                Verdict::Repeated(receipt) => {
                    self.check_receipt(at, &submission.request, &receipt, Mine::Perhaps);
                }
                Verdict::Forgotten { .. } => self.forgotten += 1,
                // A node would now look for the events in its log.
                Verdict::Overlaps(again) => assert_eq!(again.request, submission.request),
                Verdict::Unsearched(_) => panic!("the model sets no conditions"),
                Verdict::Refused(refusal) => match refusal {
                    Refusal::WrongRevision { found, .. } => assert!(!found.is_empty()),
                    Refusal::Fenced { .. }
                    | Refusal::NotHome { .. }
                    | Refusal::HomesDiffer { .. }
                    | Refusal::HomeUnconfirmed { .. }
                    | Refusal::Class(_)
                    | Refusal::Inactive { .. }
                    | Refusal::RightsShort { .. } => {}
                    other => panic!("{other:?}"),
                },
            }
        }
        match ticketed {
            Some(ticketed) => self.sites[at].leader.propose(ticketed, fresh),
            None => assert!(fresh.is_empty(), "sequenced, but in no command"),
        }
    }

    fn submission(&mut self, at: usize) -> Submission {
        if self.rng.chance(self.special) {
            return self.special(at);
        }
        if self.rng.chance(20)
            && let Some(submission) = self.after_a_read(at)
        {
            return submission;
        }
        if !self.sent.is_empty() && self.rng.chance(35) {
            // Mostly a recent submission, because retries of these find the first attempt still on
            // its way.
            let among = if self.rng.chance(80) { 6 } else { usize::MAX };
            let back = self.rng.below(self.sent.len().min(among));
            let (sent_ms, submission) = self.sent[self.sent.len() - 1 - back].clone();
            let first_sent = Some(Duration::from_millis(self.now_ms - sent_ms));
            return Submission { first_sent, ..submission };
        }
        let by_sequence = self.rng.chance(50);
        let by_id = self.rng.chance(40);
        let events = (0..1 + self.rng.below(3)).map(|_| self.event(by_id)).collect();
        let producer = by_sequence.then(|| self.next_tag());
        let expectations = (0..self.rng.below(3)).map(|_| self.expectation()).collect();
        let request = Request { producer, events };
        let submission = Submission {
            request,
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        };
        if by_sequence || by_id {
            self.sent.push((self.now_ms, submission.clone()));
        }
        submission
    }

    pub fn event(&mut self, by_id: bool) -> Event {
        self.next_payload += 1;
        let number = self.next_payload;
        Event {
            stream: self.stream(),
            id: by_id.then(|| EventId(u128::from(number).to_be_bytes())),
            kind: "Happened".into(),
            metadata: BTreeMap::new(),
            payload: Bytes::from(number.to_string()),
        }
    }

    pub fn stream(&mut self) -> String {
        format!("cart-{}", self.rng.below(6))
    }

    fn next_tag(&mut self) -> ProducerTag {
        let which = self.rng.below(self.producers.len());
        let raise = self.rng.chance(4);
        let tag = &mut self.producers[which];
        if raise {
            *tag = ProducerTag { epoch: tag.epoch + 1, sequence: 1, ..*tag }
        } else {
            tag.sequence += 1
        }
        *tag
    }

    fn expectation(&mut self) -> Expectation {
        let expected = match self.rng.below(8) {
            0 => Expected::NoStream,
            1 => Expected::Exists,
            2..5 => Expected::Revision(self.rng.below(12) as u64),
            _ => Expected::Any,
        };
        Expectation { stream: self.stream(), expected }
    }

    fn commit_some(&mut self, at: usize) {
        for _ in 0..1 + self.rng.below(3) {
            self.commit(at);
        }
        self.deliver(at);
    }

    pub fn commit(&mut self, at: usize) {
        let site = &mut self.sites[at];
        let Some(way) = site.leader.on_their_way.pop_front() else { return };
        let command = Command::decode(way.bytes.clone()).expect("a command of our own");
        let outcome = site.region.apply(&command);
        assert_eq!(outcome, Outcome::Accepted, "{} has no other leader", site.origin);
        site.log.push(way.bytes.clone());
        site.store_heads();
        site.leader.untold.push_back(way.ticket);
        self.check_command(at, &command, &way);
    }

    /// Pulls what `at` lacks from `from`, a few bundles of each origin.
    pub fn pull(&mut self, at: usize, from: usize) {
        if at == from || self.cut.contains(&(from, at)) {
            return;
        }
        let neighbour = self.sites[from].origin.clone();
        self.sites[at].leader.importer.meet(&neighbour);
        let mut served: Vec<_> = self.sites[from].record.bundles.keys().cloned().collect();
        served.retain(|origin| self.sites[at].origin != *origin);
        for origin in served {
            let wanted =
                self.sites[at].leader.importer.next_wanted(&self.sites[at].region, &origin);
            let bundles = &self.sites[from].record.bundles[&origin];
            let begin = bundles.partition_point(|bundle| bundle.last() < wanted);
            // The first bundle is sometimes too early, so it is repeated, and sometimes too late,
            // so there is a gap.
            let begin = match self.rng.below(10) {
                0 => begin.saturating_sub(1),
                1 => begin + 1,
                _ => begin,
            };
            let count = 1 + self.rng.below(4);
            let some: Vec<_> = bundles.iter().skip(begin).take(count).cloned().collect();
            for bundle in some {
                if !self.may_pass(from, at, &bundle) {
                    break;
                }
                self.offer(at, from, bundle);
            }
        }
    }

    fn offer(&mut self, at: usize, from: usize, bundle: Bundle) {
        let via = self.sites[from].origin.region.clone();
        let shipped = Bundle::decode(bundle.encoded().clone()).expect("bundles are sent unchanged");
        let site = &mut self.sites[at];
        let wanted = site.leader.importer.next_wanted(&site.region, bundle.origin());
        let first = bundle.first();
        let last = bundle.last();
        match site.leader.importer.offer_from(&site.region, &via, shipped) {
            Offered::Queued => assert_eq!(first, wanted),
            Offered::Repeated => assert!(last < wanted),
            Offered::Gap { from } => assert!(from == wanted && first > wanted),
            Offered::Held(held) => panic!("no region forks in this model: {held}"),
        }
    }

    pub fn import(&mut self, at: usize) {
        let bytes_max = [1, 300, 1 << 20][self.rng.below(3)];
        let statements = self.rng.chance(60);
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        let leader = &mut site.leader;
        if leader.sequencer.awaits_votes() {
            return;
        }
        let frontier = leader.sequencer.frontier();
        let batch = leader.importer.take(&site.region, wall, frontier, bytes_max, statements);
        for (_, held) in leader.importer.held() {
            assert!(matches!(held, Held::Clock { .. }), "{held}");
        }
        if !batch.is_empty() {
            let command = leader.sequencer.import(&site.region, batch.bundles, batch.digests);
            leader.propose(command, Vec::new());
        }
    }

    fn close(&mut self, at: usize) {
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        if let Ok(ticketed) = site.leader.sequencer.close(wall) {
            site.leader.propose(ticketed, Vec::new());
        }
    }

    /// Sends the digests that `from` has of itself and of others. They may reach `to` much later,
    /// or twice.
    pub fn send_digests(&mut self, from: usize, to: usize) {
        if from == to || self.cut.contains(&(from, to)) {
            return;
        }
        let site = &self.sites[from];
        let heard = site.leader.importer.heard().chain(site.region.peers()).cloned();
        let words: Vec<_> = site.region.digest().into_iter().chain(heard).collect();
        for word in words {
            if self.rng.chance(15) {
                self.mail.push((to, word.clone()));
            }
            self.mail.push((to, word));
        }
    }

    pub fn receive_digest(&mut self) {
        for _ in 0..4 {
            if self.mail.is_empty() {
                return;
            }
            let which = self.rng.below(self.mail.len());
            let (to, digest) = self.mail.swap_remove(which);
            self.hear(to, digest);
        }
    }

    fn hear(&mut self, to: usize, digest: Digest) {
        let site = &mut self.sites[to];
        site.leader.importer.offer_digest(&site.region, digest);
    }

    fn flip_link(&mut self, from: usize, to: usize) {
        if !self.cut.remove(&(from, to)) {
            self.cut.insert((from, to));
        }
    }

    /// Sets a clock, mostly within the allowed drift. Sometimes it is so far off that other regions
    /// hold back its bundles.
    fn change_clock(&mut self, at: usize) {
        let leap = if self.rng.chance(20) { 900 } else { 0 };
        self.sites[at].skew_ms = self.rng.below(401) as i64 - 200 + leap;
    }

    /// Checks that the commands of a lost leader are refused once the log has continued without it,
    /// and leave no trace.
    fn try_stale(&mut self, at: usize) {
        let site = &self.sites[at];
        for bytes in &site.stale {
            let command = Command::decode(bytes.clone()).expect("a command of our own");
            let Some(position) = command.position() else { continue };
            if position < site.region.position() {
                let mut copy = site.region.clone();
                let outcome = copy.apply(&command);
                assert!(matches!(outcome, Outcome::Refused(_)), "stale, but {outcome:?}");
                assert!(copy == site.region, "a refused command leaves no trace");
            }
        }
    }

    /// Repairs all links and clocks, and delivers everything.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.sites.iter_mut().for_each(|site| site.skew_ms = 0);
        let rounds = if self.governed > 0 { 400 } else { 60 };
        for _ in 0..rounds {
            self.now_ms += 200;
            let mut gathered = true;
            for at in 0..self.sites.len() {
                self.close(at);
                for other in 0..self.sites.len() {
                    self.pull(at, other);
                    self.send_digests(at, other);
                }
                while !self.mail.is_empty() {
                    self.receive_digest();
                }
                self.import(at);
                while !self.sites[at].leader.on_their_way.is_empty() {
                    self.commit(at);
                }
                self.sites[at].leader.tell_all();
                self.deliver(at);
                gathered &= self.governed == 0 || self.gather(at);
            }
            if gathered && self.is_settled() {
                return;
            }
        }
    }

    /// Returns true if all regions hold the same events and have delivered all of them in the
    /// global order.
    fn is_settled(&self) -> bool {
        let members = || self.sites.iter().filter(|site| self.newest().has_life(&site.origin));
        let frontier = members().next().expect("one member is always left").region.frontier();
        let settled = |site: &Site| {
            site.region.frontier() == frontier && site.merge.position() == frontier.events()
        };
        members().all(settled)
    }

    pub fn check_the_end(&mut self) {
        self.check_convergence();
        self.check_survivors();
        self.check_classes_agree();
        let frontier = self.sites[0].region.frontier().clone();
        for site in &mut self.sites {
            assert_eq!(
                *site.region.frontier(),
                frontier,
                "law 5: the links are repaired, but the regions differ"
            );
            assert_eq!(site.leader.importer.bytes(), 0, "some bundles still wait for import");
            assert_eq!(site.merge.position(), frontier.events(), "every event becomes final");
            assert!(site.region.watermark() > Stamp::ZERO);
            site.restart();
        }
        for pair in self.sites.windows(2) {
            assert_eq!(pair[0].hash, pair[1].hash, "law 6: one order");
            assert_eq!(pair[0].record.marks, pair[1].record.marks, "law 6: the same marks");
        }
    }
}
