//! Finds breaches on a walk through an order that puts causes first.
//!
//! A breach is found at the later of its two events. If that is the append, the log's index finds the other one. The
//! search for a query item continues where the last search for it has ended.
//!
//! For the other case, the conditions of each origin form a trie. A path is the streams, a type, and the sorted tags of
//! an item. Its last node begins a list of the appends with that item, newest first. An event follows only the paths that
//! it matches, and each origin passes each entry of a list once. So conditions are never compared with events pair by pair.
//!
//! Nodes and entries are [`Note`]s under hashed keys, which the caller may move to disk.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use super::breach::{Breach, Party};
use crate::bundle::Bundle;
use crate::context::Context;
use crate::event::{EventRef, RequestRef, category};
use crate::id::{Dot, Origin, Seq};
use crate::planted::{self, Bug};
use crate::query::{CONDITION_KEY, Item, Query, StoredCondition, Within};

/// Value that a walk keeps under a key. The last step of the key says what it means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// Number of an event, or 0.
    pub seq: Seq,
    /// Event that may become part of a breach.
    pub event: Option<Box<Party>>,
}

/// The log and the memory of a walk.
pub trait Walk {
    /// Failure of either. The walk cannot continue after it.
    type Error;

    /// Returns the last note under a key.
    fn note(&mut self, key: u128) -> Result<Option<Note>, Self::Error>;
    /// Keeps a note, at least until the present bundle and all before it are stable.
    fn keep(&mut self, key: u128, note: Note) -> Result<(), Self::Error>;
    /// Returns the first event among `seqs` of an origin that matches, deleted or not. `seqs` is not empty.
    fn search(
        &mut self,
        condition: &StoredCondition,
        origin: &Origin,
        seqs: Range<Seq>,
    ) -> Result<Option<Party>, Self::Error>;
    /// Takes a breach whose later event is in the present bundle.
    fn found(&mut self, breach: Breach) -> Result<(), Self::Error>;
}

/// Step from one key to the next.
#[derive(Clone, Copy)]
enum Step {
    Origin,
    // Nodes of the trie. The note has the newest append whose item ends there, or 0.
    Any,
    Category,
    Stream,
    Type,
    Tag,
    /// Entry of a node's list: an append, and the number of the one before it.
    Entry,
    /// Newest entry of a node's list that an origin has passed.
    Passed,
    /// End of the last search for an item in an origin, and the match there.
    Searched,
    /// Sign that an origin has breached an append.
    Breached,
    /// Root of the conditions with [`StoredCondition::all_types`], or of those without.
    Types,
}

#[derive(Clone, Copy)]
struct Key(u128);

impl Key {
    fn of(origin: &Origin) -> Self {
        Self(origin.incarnation.0).named(Step::Origin, origin.region.as_str())
    }
    fn root(origin: &Origin, all_types: bool) -> Self {
        Self::of(origin).then(Step::Types, all_types.into())
    }
    fn then(self, step: Step, value: u128) -> Self {
        Self(xxh3_128([self.0, step as u128, value].map(u128::to_le_bytes).as_flattened()))
    }
    fn named(self, step: Step, name: &str) -> Self {
        self.then(step, xxh3_128(name.as_bytes()))
    }
    fn any(self) -> Self {
        self.then(Step::Any, 0)
    }
    fn within(self, within: &Within) -> Self {
        match within {
            Within::All => self.any(),
            Within::Category(name) => self.named(Step::Category, name),
            Within::Stream(name) => self.named(Step::Stream, name),
        }
    }
    fn entry(self, append: Seq) -> Self {
        self.then(Step::Entry, append.0.into())
    }
    fn breached(breach: &Breach) -> Self {
        let Dot { origin, seq } = &breach.append.dot;
        Self::of(origin).entry(*seq).then(Step::Breached, Self::of(&breach.by.dot.origin).0)
    }
    fn seq<W: Walk>(self, walk: &mut W) -> Result<Seq, W::Error> {
        Ok(walk.note(self.0)?.map_or(Seq(0), |note| note.seq))
    }
    fn set<W: Walk>(self, seq: Seq, walk: &mut W) -> Result<(), W::Error> {
        walk.keep(self.0, Note { seq, event: None })
    }
    /// Makes a node, or keeps it for longer.
    fn renew<W: Walk>(self, walk: &mut W) -> Result<(), W::Error> {
        self.set(self.seq(walk)?, walk)
    }
}

/// The conditions that a walk through one shard has passed.
#[derive(Debug, Default)]
pub struct Boundaries {
    /// Newest append with a condition, for each origin: without [`StoredCondition::all_types`], and with it.
    newest: [Context; 2],
}

impl Boundaries {
    /// Notes a breach that an earlier walk has found in the next bundle. The event that caused it may be compacted by now.
    /// This walk would then miss it, and report a later event of the same origin.
    ///
    /// # Errors
    /// Those of `walk`.
    pub fn recall<W: Walk>(breach: &Breach, walk: &mut W) -> Result<(), W::Error> {
        Key::breached(breach).set(breach.by.dot.seq, walk)
    }

    /// Passes the next bundle, which has these requests. `before` is every event before it.
    ///
    /// # Errors
    /// Those of `walk`.
    pub fn feed<W: Walk>(
        &mut self,
        bundle: &Bundle,
        requests: &[RequestRef<'_>],
        before: &Context,
        walk: &mut W,
    ) -> Result<(), W::Error> {
        for (all_types, newest) in [false, true].into_iter().zip(&self.newest) {
            let may_breach = |event: &&EventRef<'_>| {
                (all_types || !event.is_of_the_store())
                    && !event.is_stub()
                    && Within::All.contains(event.stream)
            };
            for origin in unseen(newest, bundle) {
                for event in requests.iter().flat_map(|request| &request.events).filter(may_breach)
                {
                    breach_earlier(bundle, event, origin, all_types, walk)?;
                }
            }
        }
        for first in requests.iter().filter_map(|request| request.events.first()) {
            let Some(condition) = stored_condition(first) else { continue };
            let append = party(bundle, first);
            for origin in unseen(before, bundle) {
                let seqs = bundle.header().context.seq(origin).next()..before.seq(origin).next();
                if let Some(by) = first_match(bundle.origin(), &condition, origin, seqs, walk)? {
                    report(Breach { append: append.clone(), by }, walk)?;
                }
            }
            if !planted::is(Bug::LaterBreachMissed) {
                remember(&append, &condition, walk)?;
                self.newest[usize::from(condition.all_types)].advance(bundle.origin(), first.seq);
            }
        }
        Ok(())
    }
}

/// Returns the origins with events in `cut` that the writer of a bundle did not hold.
fn unseen<'a>(cut: &'a Context, bundle: &'a Bundle) -> impl Iterator<Item = &'a Origin> {
    cut.iter().filter_map(move |(origin, seq)| {
        (origin != bundle.origin() && bundle.header().context.seq(origin) < seq).then_some(origin)
    })
}

fn party(bundle: &Bundle, event: &EventRef<'_>) -> Party {
    let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
    Party { stream: event.stream.to_owned(), dot, stamp: bundle.stamp() }
}

/// Returns the condition in an event, with at least one item, and with tags in the order that events have them in.
fn stored_condition(event: &EventRef<'_>) -> Option<StoredCondition> {
    // Most events have none, and this test decodes no text.
    event.keys_after(CONDITION_KEY).next()?;
    let (_, text) = event.metadata().find(|(key, _)| *key == CONDITION_KEY)?;
    let mut condition = StoredCondition::from_text(text)?;
    if condition.query.is_all() {
        condition.query.items = vec![Item::default()];
    }
    for item in &mut condition.query.items {
        item.tags.sort_unstable();
        item.tags.dedup();
    }
    Some(condition)
}

/// Reports a breach, unless the same origin has breached the append already.
fn report<W: Walk>(breach: Breach, walk: &mut W) -> Result<(), W::Error> {
    let key = Key::breached(&breach);
    if walk.note(key.0)?.is_some() {
        return Ok(());
    }
    key.set(breach.by.dot.seq, walk)?;
    walk.found(breach)
}

/// Returns the first match among `seqs` of `origin`. Both ends of `seqs` only grow from one append of `writer` to its next.
fn first_match<W: Walk>(
    writer: &Origin,
    StoredCondition { query, within, all_types }: &StoredCondition,
    origin: &Origin,
    seqs: Range<Seq>,
    walk: &mut W,
) -> Result<Option<Party>, W::Error> {
    let mut matches = Vec::new();
    for item in &query.items {
        let key = Key::root(writer, *all_types).within(within);
        let key = item.types.iter().fold(key, |key, kind| key.named(Step::Type, kind));
        let key = item.tags.iter().fold(key, |key, tag| key.named(Step::Tag, tag));
        let key = key.then(Step::Searched, Key::of(origin).0);
        let known = walk.note(key.0)?.filter(|note| seqs.start <= note.seq);
        let mut note = known.unwrap_or(Note { seq: seqs.start, event: None });
        if note.event.is_none() && note.seq < seqs.end {
            let query = Query { items: vec![item.clone()] };
            let one = StoredCondition { query, within: within.clone(), all_types: *all_types };
            note.event = walk.search(&one, origin, note.seq..seqs.end)?.map(Box::new);
            note.seq = note.event.as_ref().map_or(seqs.end, |event| event.dot.seq);
            walk.keep(key.0, note.clone())?;
        }
        matches.extend(note.event.map(|event| *event));
    }
    Ok(matches.into_iter().min_by_key(|event| event.dot.seq))
}

/// Puts an append into the trie of its origin.
fn remember<W: Walk>(
    append: &Party,
    condition: &StoredCondition,
    walk: &mut W,
) -> Result<(), W::Error> {
    let streams = Key::root(&append.dot.origin, condition.all_types).within(&condition.within);
    streams.set(Seq(0), walk)?;
    for item in &condition.query.items {
        let types = item.types.iter().map(|kind| streams.named(Step::Type, kind));
        for mut node in types.chain(item.types.is_empty().then(|| streams.any())) {
            for tag in &item.tags {
                node.renew(walk)?;
                node = node.named(Step::Tag, tag);
            }
            let older = node.seq(walk)?;
            // Two items may have the same path.
            if older < append.dot.seq {
                let entry = Note { seq: older, event: Some(Box::new(append.clone())) };
                walk.keep(node.entry(append.dot.seq).0, entry)?;
                node.set(append.dot.seq, walk)?;
            }
        }
    }
    Ok(())
}

/// Reports the appends of `origin` that an event breaches.
fn breach_earlier<W: Walk>(
    bundle: &Bundle,
    event: &EventRef<'_>,
    origin: &Origin,
    all_types: bool,
    walk: &mut W,
) -> Result<(), W::Error> {
    let held = bundle.header().context.seq(origin);
    let root = Key::root(origin, all_types);
    let of_category = root.named(Step::Category, category(event.stream));
    // Nodes to visit, each with the index of the first tag that may follow it.
    let mut nodes = Vec::new();
    for streams in [root.any(), of_category, root.named(Step::Stream, event.stream)] {
        if walk.note(streams.0)?.is_some() {
            nodes.extend([(streams.any(), 0), (streams.named(Step::Type, event.kind), 0)]);
        }
    }
    while let Some((node, from)) = nodes.pop() {
        let Some(Note { seq: newest, .. }) = walk.note(node.0)? else { continue };
        let tags = event.tags().enumerate().skip(from);
        nodes.extend(tags.map(|(nth, tag)| (node.named(Step::Tag, tag), nth + 1)));
        if newest <= held {
            continue;
        }
        let passed = node.then(Step::Passed, Key::of(bundle.origin()).0);
        let end = passed.seq(walk)?.max(held);
        passed.set(newest, walk)?;
        let mut next = newest;
        while end < next
            && let Some(Note { seq: older, event: Some(append) }) = walk.note(node.entry(next).0)?
        {
            report(Breach { append: *append, by: party(bundle, event) }, walk)?;
            next = older;
        }
    }
    Ok(())
}
