//! Wakes a subscriber only for events that it may want.
//!
//! A subscriber listens to names before each step, and apply rings them after the events can be read. So each event
//! is seen by the step, or ends the sleep after it.
//!
//! Apply never runs a caller's test of names. It collects the categories and types that it meets, and rings for each
//! new one. The subscriber then tests it, and listens to it or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_core::event::category;
use anabranch_core::order::Finality;
use anabranch_core::query::Item;
use anabranch_core::{Command, EventRef, Stamp, groups};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::bells::Bells;
use super::filter::{Name, NameTest, Selection};
use super::span::Span;
use super::view::View;
use crate::moved::Moved;

/// Largest number of categories, and of types, that are collected. Any other name counts as new each time.
const MET_MAX: usize = 1024;
/// Largest number of watches for one condition. A wider condition counts as always met.
const WATCHES_MAX: usize = 64;
/// Largest number of conditions that stand for a query.
const PARTS_MAX: usize = 4;

/// The sleeping subscribers of a shard.
#[derive(Default)]
pub struct Listeners(Mutex<Board>);

#[derive(Default)]
struct Board {
    streams: Bells,
    tags: Bells,
    /// Consumer groups, by name. Each has several streams.
    groups: Bells,
    categories: Names,
    kinds: Names,
    /// Watches that close when the final part may have reached a place.
    places: BTreeMap<Stamp, watch::Sender<()>>,
    /// Finality after the last batch that has rung.
    rung: Arc<Finality>,
}

/// Categories or types.
#[derive(Default)]
struct Names {
    bells: Bells,
    /// Names that were met. They only grow while someone listens to `new`.
    met: Arc<BTreeSet<String>>,
    new: watch::Sender<()>,
    has_new: bool,
}

impl Names {
    fn is_idle(&self) -> bool {
        self.bells.is_empty() && self.new.is_closed()
    }

    fn ring(&mut self, name: &str) {
        self.bells.ring(name);
        if !self.new.is_closed() && !self.met.contains(name) {
            self.has_new = true;
            if self.met.len() < MET_MAX {
                Arc::make_mut(&mut self.met).insert(name.to_owned());
            }
        }
    }

    fn end_round(&mut self) {
        if std::mem::take(&mut self.has_new) {
            self.new.send_replace(());
        }
    }
}

impl Listeners {
    /// Wakes those who wait for a batch of commands. Call it for each batch, once the [`View`] shows it.
    pub fn wake<'a>(&self, commands: impl Iterator<Item = &'a Command>, finality: Arc<Finality>) {
        let mut board = self.0.lock();
        let Board { streams, tags, groups, categories, kinds, .. } = &*board;
        let has_bells = [streams, tags, groups].iter().any(|bells| !bells.is_empty());
        if has_bells || !categories.is_idle() || !kinds.is_idle() {
            board.ring(&mut { commands });
        }
        while let Some(first) = board.places.first_entry()
            && *first.key() <= finality.reach()
        {
            first.remove();
        }
        board.rung = finality;
    }

    /// Wakes everyone. Call it once the [`View`] shows a snapshot, whose events were in no batch.
    pub fn wake_all(&self, finality: Arc<Finality>) {
        let mut board = self.0.lock();
        board.streams.ring_all();
        board.tags.ring_all();
        board.groups.ring_all();
        for names in [&board.categories, &board.kinds] {
            names.bells.ring_all();
            names.new.send_replace(());
        }
        board.places.clear();
        board.rung = finality;
    }

    /// Returns a watch that changes with each batch that has an event of the stream.
    pub fn of_stream(&self, stream: &str) -> watch::Receiver<()> {
        self.0.lock().streams.listen(stream)
    }

    /// Does the same for a category.
    pub fn of_category(&self, category: &str) -> watch::Receiver<()> {
        self.0.lock().categories.bells.listen(category)
    }

    /// Does the same for the records of a consumer group.
    pub fn of_group(&self, group: &str) -> watch::Receiver<()> {
        self.0.lock().groups.listen(group)
    }

    /// Returns a watch that closes when events at `place` may be final. `None` if they may be final already.
    pub(super) fn of_place(&self, place: Stamp) -> Option<watch::Receiver<()>> {
        let mut board = self.0.lock();
        (board.rung.reach() < place).then(|| board.places.entry(place).or_default().subscribe())
    }

    /// Returns the finality after the last batch that has rung.
    pub(super) fn rung(&self) -> Arc<Finality> {
        Arc::clone(&self.0.lock().rung)
    }

    fn of_name(&self, name: &Name) -> Vec<watch::Receiver<()>> {
        match name {
            Name::Stream(name) => vec![self.of_stream(name)],
            Name::Category(name) => vec![self.of_category(name)],
            Name::Kind(name) => vec![self.0.lock().kinds.bells.listen(name)],
            Name::Categories(test) => self.of_test(test, |board| &mut board.categories),
            Name::Kinds(test) => self.of_test(test, |board| &mut board.kinds),
            Name::Item(Item { types, tags }) => match tags.first() {
                Some(tag) => vec![self.0.lock().tags.listen(tag)],
                None => types.iter().map(|kind| self.0.lock().kinds.bells.listen(kind)).collect(),
            },
        }
    }

    fn of_test(
        &self,
        test: &NameTest,
        names: fn(&mut Board) -> &mut Names,
    ) -> Vec<watch::Receiver<()>> {
        let (new, met) = {
            let mut board = self.0.lock();
            let names = names(&mut board);
            if names.new.is_closed() {
                names.met = Arc::default();
            }
            (names.new.subscribe(), Arc::clone(&names.met))
        };
        let wanted = met.iter().filter(|name| test.passes(name)).take(WATCHES_MAX);
        wanted.map(|name| names(&mut self.0.lock()).bells.listen(name)).chain([new]).collect()
    }

    /// Returns the number of names that `name` has to test.
    fn met(&self, name: &Name) -> usize {
        match name {
            Name::Categories(_) => self.0.lock().categories.met.len(),
            Name::Kinds(_) => self.0.lock().kinds.met.len(),
            Name::Stream(_) | Name::Category(_) | Name::Kind(_) | Name::Item(_) => 0,
        }
    }
}

impl Board {
    fn ring(&mut self, commands: &mut dyn Iterator<Item = &Command>) {
        self.streams.begin_round();
        self.tags.begin_round();
        self.groups.begin_round();
        self.categories.bells.begin_round();
        self.kinds.bells.begin_round();
        let alike = |a: &EventRef<'_>, b: &EventRef<'_>| (a.stream, a.kind) == (b.stream, b.kind);
        for placed in commands.flat_map(Command::bundles) {
            let requests = placed.bundle.look();
            for events in requests.iter().flat_map(|request| request.events.chunk_by(alike)) {
                self.streams.ring(events[0].stream);
                self.categories.ring(category(events[0].stream));
                self.kinds.ring(events[0].kind);
                if let Some(group) = groups::name_in(events[0].stream) {
                    self.groups.ring(group);
                }
                if !self.tags.is_empty() {
                    events.iter().flat_map(EventRef::tags).for_each(|tag| self.tags.ring(tag));
                }
            }
        }
        self.categories.end_round();
        self.kinds.end_round();
    }
}

/// The watches of one subscriber. An event is of interest only if it rings a watch of each condition.
#[derive(Default)]
pub(super) struct Listening(Vec<Condition>);

struct Condition {
    names: Vec<Name>,
    watches: Moved<()>,
    /// Number of names that its tests have seen at least. `None` before the first step.
    met: Option<usize>,
    has_rung: bool,
}

/// Splits a list with items into lists that each have one tag, or the types, of every item. An event that matches an
/// item rings in all of them. So a frequent tag beside a rare one wakes no one.
fn parts(names: &[Name]) -> impl Iterator<Item = Vec<Name>> {
    let count = |name: &Name| match name {
        Name::Item(item) => item.tags.len() + usize::from(!item.types.is_empty()),
        _ => 1,
    };
    let part = move |name: &Name, nth: usize| {
        let Name::Item(item) = name else { return name.clone() };
        Name::Item(match item.tags.get(nth % count(name)) {
            Some(tag) => Item { types: Vec::new(), tags: vec![tag.clone()] },
            None => Item { types: item.types.clone(), tags: Vec::new() },
        })
    };
    let parts = names.iter().map(count).max().unwrap_or(0).min(PARTS_MAX);
    (0..parts).map(move |nth| names.iter().map(|name| part(name, nth)).collect())
}

impl Listening {
    pub(super) fn to(selection: &Selection) -> Self {
        let condition =
            |names| Condition { names, watches: Moved::from_iter([]), met: None, has_rung: false };
        Self(selection.conditions().iter().flat_map(|names| parts(names)).map(condition).collect())
    }

    /// Returns true if every event is of interest.
    pub(super) fn is_to_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets what has rung, and tests new names. Call it before each step.
    pub(super) fn renew(&mut self, span: &Span<impl View>) {
        self.0.retain_mut(|Condition { names, watches, met, has_rung }| {
            watches.mark_seen();
            *has_rung = false;
            let names = &*names;
            let all = || span.iter().flat_map(|view| names.iter().map(move |name| (view, name)));
            // Before the first watch, the count may be of names that are about to be dropped.
            let now = met.map_or(0, |_| all().map(|(view, name)| view.listeners().met(name)).sum());
            if met.replace(now) == Some(now) {
                return true;
            }
            let new: Vec<_> =
                all().flat_map(|(view, name)| view.listeners().of_name(name)).collect();
            let is_narrow = new.len() <= WATCHES_MAX;
            *watches = Moved::from_iter(new);
            is_narrow
        });
    }

    /// Returns true if no event of interest has rung since [`renew`](Self::renew).
    pub(super) fn is_quiet(&self) -> bool {
        self.0.iter().any(|one| !one.has_rung && !one.watches.has_changed())
    }

    /// Waits until that may be false. It can be cancelled, and called again.
    pub(super) async fn rung(&mut self) {
        for one in &mut self.0 {
            if !one.has_rung {
                // A watch stays open while it has a receiver.
                let _ = one.watches.changed().await;
                one.has_rung = true;
            }
        }
    }
}
