//! Side of a session that asks.
//!
//! The puller sorts what arrives. New bundles come on the session's stream. Blocks come on streams of
//! their own, in any order.
//!
//! Two limits keep the waiting pieces few. The driver takes at most [`BLOCKS_HELD_MAX`] blocks until
//! [`Action::Release`] says that some were handed on. And while a bundle from the session's stream
//! waits, the driver does not read that stream ([`Puller::reads_frames`]).

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use anabranch_core::{Bundle, Chain, Format, Origin, RegionName, Seq};

use super::{SessionError, check_hello};
use crate::block::Block;
use crate::frame::{Frame, Hello, Report, WantId};

/// Most blocks that may wait for an earlier one. A server has at most half as many on their way.
pub const BLOCKS_HELD_MAX: usize = 8;

/// Number of bytes and number of bundles after which an offer takes no more.
const OFFER_BYTES: usize = 1024 * 1024;
const OFFER_BUNDLES: usize = 256;

/// Time that a piece may wait for an earlier one while no event of the origin is handed on. A correct
/// server has so few pieces on their way that only a lost connection takes this long.
const GAP_PATIENCE: Duration = Duration::from_secs(30);

/// Fact about the world.
#[derive(Debug)]
pub enum Input {
    /// A frame arrived on the session's stream.
    Frame(Frame),
    /// A block arrived.
    Block(Block),
    /// Pull `origin`, beginning with number `from`. If it is being pulled already, start again.
    Want {
        /// Origin to pull.
        origin: Origin,
        /// First number that has not been received yet.
        from: Seq,
    },
    /// Stop pulling this origin.
    Unwant(Origin),
    /// The other side counts as heard: bytes are arriving, although no frame is whole yet, or this side
    /// was busy and did not listen.
    Heard,
    /// The deadline may have passed.
    Elapsed,
}

/// Task for the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Write the frame to the session's stream.
    Send(Frame),
    /// The other side is the right one. The driver may send wants from now on.
    Connected(Hello),
    /// Hand these bundles to the sink. They belong to one origin, have no gaps, and are checked.
    Offer(Vec<Bundle>),
    /// This number of blocks no longer waits here.
    Release(usize),
    /// Hand on this report of the other side.
    Report(Report),
    /// The log of the other side has this format. It sends no events until this log has it too.
    Format(Format),
}

/// Wanted origin.
#[derive(Debug)]
struct Inflow {
    origin: Origin,
    next: Seq,
    chain: Option<Chain>,
    /// Pieces that came too early, by their first number.
    early: BTreeMap<Seq, Early>,
    /// Time since which a piece has been waiting for an earlier one.
    gap_since: Option<Instant>,
}

#[derive(Debug)]
enum Early {
    Live(Bundle),
    Block(Vec<Bundle>),
}

/// Puller of one session. It asks one remote region and sorts the answers.
#[derive(Debug)]
pub struct Puller {
    ours: Hello,
    region: RegionName,
    silence: Duration,
    heard_at: Instant,
    theirs: Option<Hello>,
    wants: BTreeMap<WantId, Inflow>,
    ids: BTreeMap<Origin, WantId>,
    next_id: u32,
    actions: VecDeque<Action>,
}

impl Puller {
    /// Starts a session with `region` by saying hello.
    pub fn new(now: Instant, ours: Hello, region: RegionName, silence: Duration) -> Self {
        let actions = VecDeque::from([Action::Send(Frame::Hello(ours.clone()))]);
        let (wants, ids) = Default::default();
        Self { ours, region, silence, heard_at: now, theirs: None, wants, ids, next_id: 1, actions }
    }

    /// Takes one fact. `now` never goes backwards.
    ///
    /// # Errors
    /// [`SessionError`], after which the session must be closed.
    pub fn handle(&mut self, now: Instant, input: Input) -> Result<(), SessionError> {
        match input {
            Input::Elapsed => return self.handle_elapsed(now),
            Input::Heard => {}
            Input::Want { origin, from } => return self.handle_want(origin, from),
            Input::Unwant(origin) => {
                self.stop(&origin);
                return Ok(());
            }
            Input::Frame(frame) => self.handle_frame(now, frame)?,
            Input::Block(block) => self.handle_block(now, block)?,
        }
        self.heard_at = now;
        Ok(())
    }

    /// Returns the next task for the driver, oldest first.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the time at which to call [`handle`](Self::handle) with [`Input::Elapsed`] if nothing
    /// happens before.
    pub fn deadline(&self) -> Option<Instant> {
        let gaps = self.wants.values().filter_map(|flow| flow.gap_since);
        let patience = gaps.min().map(|since| since + GAP_PATIENCE);
        let silence = self.heard_at + self.silence;
        Some(patience.map_or(silence, |patience| patience.min(silence)))
    }

    /// Returns false while only blocks can close a gap. The driver must not read the session's stream
    /// then, so that nothing piles up here.
    pub fn reads_frames(&self) -> bool {
        let waits = |flow: &Inflow| flow.early.values().any(|e| matches!(e, Early::Live(_)));
        !self.wants.values().any(waits)
    }

    /// Returns the origins that are being pulled, in order.
    pub fn wanted(&self) -> impl Iterator<Item = &Origin> {
        self.ids.keys()
    }

    /// Returns the wanted origins, each with the first number that has not been offered yet.
    pub fn progress(&self) -> impl Iterator<Item = (&Origin, Seq)> {
        self.wants.values().map(|flow| (&flow.origin, flow.next))
    }

    fn handle_elapsed(&mut self, now: Instant) -> Result<(), SessionError> {
        for flow in self.wants.values() {
            if flow.gap_since.is_some_and(|since| since + GAP_PATIENCE <= now) {
                let origin = flow.origin.clone();
                let next = flow.next;
                return Err(SessionError::Gap { origin, next });
            }
        }
        let waited = now.saturating_duration_since(self.heard_at);
        if waited >= self.silence { Err(SessionError::Silent { waited }) } else { Ok(()) }
    }

    fn handle_want(&mut self, origin: Origin, from: Seq) -> Result<(), SessionError> {
        assert!(self.theirs.is_some(), "wants come after the hellos");
        self.stop(&origin);
        let id = WantId(self.next_id);
        self.next_id += 1;
        self.ids.insert(origin.clone(), id);
        let (early, chain, gap_since) = Default::default();
        let flow = Inflow { origin: origin.clone(), next: from, chain, early, gap_since };
        self.wants.insert(id, flow);
        self.actions.push_back(Action::Send(Frame::Want { id, origin, from }));
        Ok(())
    }

    fn stop(&mut self, origin: &Origin) {
        let Some(id) = self.ids.remove(origin) else { return };
        let flow = self.wants.remove(&id).expect("every id has its want");
        let blocks = flow.early.values().filter(|e| matches!(e, Early::Block(_))).count();
        let is_offer = |action: &Action| matches!(action, Action::Offer(bundles) if bundles[0].origin() == origin);
        self.actions.retain(|action| !is_offer(action));
        self.actions.push_back(Action::Send(Frame::Unwant { id }));
        self.release(blocks);
    }

    fn handle_frame(&mut self, now: Instant, frame: Frame) -> Result<(), SessionError> {
        match (&self.theirs, frame) {
            (None, Frame::Hello(theirs)) => {
                check_hello(&self.ours, &theirs, &self.region)?;
                self.theirs = Some(theirs.clone());
                self.actions.push_back(Action::Connected(theirs));
                Ok(())
            }
            (None, _) => Err(SessionError::OutOfPlace { frame: "a frame before the hello" }),
            (Some(_), Frame::Report(report)) => self.handle_report(report),
            (Some(_), Frame::Bundle { id, bundle }) => self.handle_bundle(now, id, bundle),
            (Some(_), Frame::Format(format)) => {
                format.check_readable(Format::NEWEST)?;
                self.actions.push_back(Action::Format(format));
                Ok(())
            }
            (Some(_), Frame::Hello(_)) => Err(SessionError::OutOfPlace { frame: "second hello" }),
            (Some(_), Frame::Want { .. } | Frame::Unwant { .. }) => {
                Err(SessionError::OutOfPlace { frame: "want from the server" })
            }
        }
    }

    /// Checks a report and hands it on. A report starts with the region's own digest, and all its
    /// digests must be about this session's shard.
    fn handle_report(&mut self, report: Report) -> Result<(), SessionError> {
        if let Some(own) = report.digests.first()
            && own.origin.region != self.region
        {
            let theirs = own.origin.region.clone();
            let expected = self.region.clone();
            return Err(SessionError::Region { theirs, expected });
        }
        for digest in &report.digests {
            if digest.origin.shard != self.ours.shard {
                let theirs = digest.origin.shard;
                let ours = self.ours.shard;
                return Err(SessionError::Shard { theirs, ours });
            }
        }
        self.actions.push_back(Action::Report(report));
        Ok(())
    }

    fn handle_bundle(
        &mut self,
        now: Instant,
        id: WantId,
        encoded: bytes::Bytes,
    ) -> Result<(), SessionError> {
        let Some(flow) = self.wants.get_mut(&id) else { return Ok(()) };
        let bundle = Bundle::decode(encoded).map_err(|source| SessionError::Bundle {
            origin: flow.origin.clone(),
            at: flow.next,
            source,
        })?;
        flow.check_origin(&bundle)?;
        if bundle.last() < flow.next {
            return Ok(());
        }
        flow.early.insert(bundle.first(), Early::Live(bundle));
        self.drain(now, id)
    }

    fn handle_block(&mut self, now: Instant, block: Block) -> Result<(), SessionError> {
        let Block { id, bundles } = block;
        let Some(flow) = self.wants.get_mut(&id) else {
            self.release(1);
            return Ok(());
        };
        let first = &bundles[0];
        let last = &bundles[bundles.len() - 1];
        flow.check_origin(first)?;
        if last.last() < flow.next || flow.early.contains_key(&first.first()) {
            self.release(1);
            return Ok(());
        }
        flow.early.insert(first.first(), Early::Block(bundles));
        self.drain(now, id)
    }

    /// Hands on all pieces that follow without a gap.
    fn drain(&mut self, now: Instant, id: WantId) -> Result<(), SessionError> {
        let flow = self.wants.get_mut(&id).expect("the caller found it");
        let mut blocks = 0;
        let before = flow.next;
        while let Some(entry) = flow.early.first_entry()
            && *entry.key() <= flow.next
        {
            let bundles = match entry.remove() {
                Early::Live(bundle) => vec![bundle],
                Early::Block(bundles) => {
                    blocks += 1;
                    bundles
                }
            };
            for bundle in &bundles {
                flow.take(bundle)?;
            }
            push_offer(&mut self.actions, bundles);
        }
        if flow.early.is_empty() {
            flow.gap_since = None;
        } else if flow.gap_since.is_none() || flow.next != before {
            flow.gap_since = Some(now);
        }
        self.release(blocks);
        Ok(())
    }

    fn release(&mut self, blocks: usize) {
        if blocks > 0 {
            self.actions.push_back(Action::Release(blocks));
        }
    }
}

/// Adds bundles to the last offer if it has the same origin and is not full. Otherwise makes a new
/// offer.
fn push_offer(actions: &mut VecDeque<Action>, mut bundles: Vec<Bundle>) {
    if let Some(Action::Offer(offer)) = actions.back_mut() {
        let bytes: usize = offer.iter().map(|bundle| bundle.encoded().len()).sum();
        let room = bytes < OFFER_BYTES && offer.len() < OFFER_BUNDLES;
        if room && offer[0].origin() == bundles[0].origin() {
            offer.append(&mut bundles);
            return;
        }
    }
    actions.push_back(Action::Offer(bundles));
}

impl Inflow {
    fn check_origin(&self, bundle: &Bundle) -> Result<(), SessionError> {
        if *bundle.origin() == self.origin { Ok(()) } else { Err(self.mismatch(bundle)) }
    }

    /// Accepts the next bundle. It must start where the previous one ended, and must continue its hash
    /// chain.
    ///
    /// The first bundle of a want may start earlier. Bundles are never split, so such a bundle belongs
    /// to another history than the one that this side holds. The importer reports that, and holds back
    /// only this origin.
    fn take(&mut self, bundle: &Bundle) -> Result<(), SessionError> {
        let forks = self.chain.is_none() && bundle.first() < self.next;
        if bundle.first() != self.next && !forks {
            return Err(self.mismatch(bundle));
        }
        if self.chain.is_some_and(|chain| chain != bundle.header().prev) {
            return Err(SessionError::Fork { origin: self.origin.clone(), first: bundle.first() });
        }
        self.next = bundle.last().next();
        self.chain = Some(bundle.chain());
        Ok(())
    }

    fn mismatch(&self, bundle: &Bundle) -> SessionError {
        SessionError::Mismatch {
            wanted: self.origin.clone(),
            next: self.next,
            found: bundle.origin().clone(),
            first: bundle.first(),
        }
    }
}

#[cfg(test)]
#[path = "puller_tests.rs"]
mod tests;
