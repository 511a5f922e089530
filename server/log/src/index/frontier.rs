//! The state of a log's numbers after one of its entries: the next command must continue them.

use std::collections::BTreeMap;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::command::PlacedBundle;
use anabranch_core::{Bundle, Chain, Command, Context, Digest, Origin, Region, Seq, Stamp};

/// The numbers that the next accepted command must continue.
///
/// The index stores a frontier for every segment boundary. So the index of a segment can be rebuilt from that
/// segment alone: [`accepts`](Self::accepts) finds out again which of its commands were applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frontier {
    /// Regional position of the next event.
    pub next_position: u64,
    /// Greatest stamp of the log so far.
    pub stamp: Stamp,
    /// Sorted by origin. A map would take several times the memory, for each segment.
    heads: Vec<(Origin, Head)>,
}

/// The state of one origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// Sequence number of the origin's next event.
    pub next: Seq,
    /// Chain hash after the origin's last bundle.
    pub chain: Chain,
}

/// Stands for the chain hash of a bundle that is lost.
const LOST: Chain = Chain([0xff; 16]);

impl Head {
    const START: Self = Self { next: Seq(1), chain: Chain::START };

    fn after(bundle: &Bundle) -> Self {
        Self { next: bundle.last().next(), chain: bundle.chain() }
    }

    fn continued_by(&self, bundle: &Bundle) -> bool {
        bundle.first() == self.next && bundle.header().prev == self.chain
    }
}

impl Frontier {
    /// Returns the frontier of an applied state.
    pub fn of(region: &Region) -> Self {
        let (next_position, stamp) = (region.position(), region.last_stamp());
        let mut frontier = Self { next_position, stamp, heads: Vec::new() };
        for (origin, head) in region.heads().filter(|(_, head)| head.seq > Seq(0)) {
            frontier.place_head(origin, Head { next: head.seq.next(), chain: head.chain });
        }
        frontier
    }

    /// Returns the state of `origin`.
    pub fn head(&self, origin: &Origin) -> Head {
        self.find(origin).map_or(Head::START, |nth| self.heads[nth].1)
    }

    /// Returns true if both follow the same events. They may differ in promises.
    pub(crate) fn has_events_of(&self, other: &Self) -> bool {
        self.next_position == other.next_position && self.heads == other.heads
    }

    /// Returns the events before this frontier.
    pub fn held(&self) -> Context {
        let mut held = Context::new();
        for (origin, head) in &self.heads {
            held.advance(origin, Seq(head.next.0 - 1));
        }
        held
    }

    fn find(&self, origin: &Origin) -> Result<usize, usize> {
        self.heads.binary_search_by(|(held, _)| held.cmp(origin))
    }

    /// Returns true if `command` was accepted when it was applied after this frontier.
    ///
    /// A command carries every number that applying it assigns, and is refused unless each number is exactly
    /// right. So it is a compare-and-swap on the state that it was made for. The checks here follow from
    /// that, so no accepted command is missed.
    ///
    /// The checks are also sufficient. A position is the sum of the sequence numbers of all origins. So if
    /// positions are equal and the context is covered, the sequence number of every origin is equal. If the
    /// chain hashes are equal too, these are the same events, and therefore the same revisions and producers.
    /// The stamp distinguishes states that differ only in promises.
    pub fn accepts(&self, command: &Command) -> bool {
        if command.position().is_some_and(|position| position != self.next_position) {
            return false;
        }
        if command.bundles().iter().any(|placed| placed.bundle.is_thinned()) {
            return false;
        }
        match command {
            Command::Genesis { .. }
            | Command::Close { .. }
            | Command::Renew { .. }
            | Command::Sign { .. }
            | Command::Adopt { .. }
            | Command::Finalize { .. } => true,
            Command::Local { placed, .. } => {
                let bundle = &placed.bundle;
                self.head(bundle.origin()).continued_by(bundle)
                    && bundle.stamp() > self.stamp
                    && self.covers_context_of(bundle)
            }
            Command::Import { bundles, digests, .. } => self.accepts_import(bundles, digests),
        }
    }

    /// Returns true if a kept command may come next. Gaps need not be in causal order, so contexts do not count.
    pub(crate) fn is_continued_by(&self, command: &Command) -> bool {
        let mut heads: BTreeMap<&Origin, Head> = BTreeMap::new();
        command.position().is_none_or(|position| position == self.next_position)
            && command.bundles().iter().all(|PlacedBundle { bundle, revisions }| {
                let head =
                    heads.entry(bundle.origin()).or_insert_with(|| self.head(bundle.origin()));
                let events = if bundle.is_gap() { 0 } else { bundle.header().events as usize };
                let continues = head.continued_by(bundle) && revisions.len() == events;
                if continues {
                    *head = Head::after(bundle);
                }
                continues
            })
    }

    /// Moves past the events that a command follows, if it can follow lost ones. Their number is the lead of the position
    /// over the events of all origins.
    pub(crate) fn assume_lost_before(&mut self, command: &Command) {
        let mut lost = self.next_position - self.held().events();
        let mut own: Vec<&Origin> = Vec::new();
        let mut assume = |origin: &Origin, head: Head| {
            let known = self.head(origin);
            let more = head.next.0.saturating_sub(known.next.0);
            if (more > 0 && more <= lost) || (head.next == known.next && known.chain == LOST) {
                lost -= more;
                self.place_head(origin, head);
            }
        };
        let bundles = || command.bundles().iter().map(|placed| &placed.bundle);
        for bundle in bundles() {
            if !own.contains(&bundle.origin()) {
                own.push(bundle.origin());
                assume(bundle.origin(), Head { next: bundle.first(), chain: bundle.header().prev });
            }
        }
        let digests =
            if let Command::Import { digests, .. } = command { &digests[..] } else { &[] };
        let named = bundles().flat_map(|bundle| bundle.header().context.iter());
        for (origin, seq) in named.chain(digests.iter().map(|it| (&it.origin, it.seq()))) {
            if !own.contains(&origin) {
                assume(origin, Head { next: seq.next(), chain: LOST });
            }
        }
    }

    /// Returns false if lost events leave open whether a command fits.
    pub(crate) fn knows_all_before(&self, command: &Command) -> bool {
        self.next_position == self.held().events()
            && command.bundles().iter().all(|it| self.head(it.bundle.origin()).chain != LOST)
    }

    /// Returns true if `later` can hold all events before this frontier.
    pub(crate) fn may_lead_to(&self, later: &Self) -> bool {
        self.heads.iter().all(|(origin, head)| {
            let end = later.head(origin);
            head.next < end.next
                || (head.next == end.next && [end.chain, LOST].contains(&head.chain))
        })
    }

    /// Checks that each bundle continues its origin, and that all events in its context are held by then.
    /// Also checks that each digest only covers events that are held at the end.
    fn accepts_import(&self, bundles: &[PlacedBundle], digests: &[Digest]) -> bool {
        let mut heads: BTreeMap<&Origin, Head> = BTreeMap::new();
        for PlacedBundle { bundle, .. } in bundles {
            let head = |origin| heads.get(origin).copied().unwrap_or_else(|| self.head(origin));
            let covered = bundle.header().context.iter().all(|(o, seq)| seq < head(o).next);
            if !covered || !head(bundle.origin()).continued_by(bundle) {
                return false;
            }
            heads.insert(bundle.origin(), Head::after(bundle));
        }
        let head = |origin| heads.get(origin).copied().unwrap_or_else(|| self.head(origin));
        digests.iter().all(|digest| digest.seq() < head(&digest.origin).next)
    }

    /// Returns true if all events are held that the bundle's region held when it created the bundle.
    fn covers_context_of(&self, bundle: &Bundle) -> bool {
        bundle.header().context.iter().all(|(origin, seq)| seq < self.head(origin).next)
    }

    /// Moves past an accepted command.
    ///
    /// # Panics
    /// If the command does not continue the numbers: the caller broke the order of the log.
    pub fn advance(&mut self, command: &Command) {
        if let Some(position) = command.position() {
            assert_eq!(position, self.next_position, "regional positions are dense");
            self.next_position += command.events();
        }
        for placed in command.bundles() {
            let bundle = &placed.bundle;
            let head = self.head(bundle.origin());
            assert!(
                head.continued_by(bundle),
                "bundle at {} follows {:?} of its origin",
                bundle.first_dot(),
                head
            );
            self.place_head(bundle.origin(), Head::after(bundle));
        }
        self.stamp = self.stamp.max(raised_to(command));
    }

    pub(crate) fn place_head(&mut self, origin: &Origin, head: Head) {
        match self.find(origin) {
            Ok(nth) => self.heads[nth].1 = head,
            Err(nth) => self.heads.insert(nth, (origin.clone(), head)),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.next_position);
        out.put_u64(self.stamp.0);
        out.put_varint(self.heads.len() as u64);
        for (origin, head) in &self.heads {
            origin.encode(out);
            out.put_varint(head.next.0);
            out.put(&head.chain.0);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let next_position = reader.varint("frontier position")?;
        let stamp = Stamp(reader.u64("frontier stamp")?);
        let count = reader.count("frontier origins", Origin::ENCODED_MIN + 17)?;
        let mut frontier = Self { next_position, stamp, heads: Vec::with_capacity(count) };
        for _ in 0..count {
            let origin = Origin::decode(reader)?;
            let next = Seq(reader.varint("frontier seq")?);
            frontier
                .place_head(&origin, Head { next, chain: Chain(reader.array("frontier chain")?) });
        }
        Ok(frontier)
    }
}

/// Returns the stamp to which an accepted command raises the log's last stamp, or zero if it does not.
pub(crate) fn raised_to(command: &Command) -> Stamp {
    match command {
        Command::Close { stamp } => *stamp,
        _ => command.bundles().iter().map(|placed| placed.bundle.stamp()).max().unwrap_or_default(),
    }
}
