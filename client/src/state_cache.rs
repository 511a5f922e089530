//! States of streams that are kept between updates, so that an update reads only the new events.

use std::collections::BTreeMap;

use anabranch_core::subject::SUBJECT;
use parking_lot::Mutex;

use crate::event::{Event, NewEvent};
use crate::update::Decider;

type Evolve<S> = Box<dyn Fn(&mut S, &Event) + Send + Sync>;

/// Folds the events of streams into states, and keeps those that were used last. See
/// [`Client::update_state`](crate::Client::update_state).
pub struct StateCache<S> {
    evolve: Evolve<S>,
    capacity: usize,
    idle: Mutex<Idle<S>>,
}

/// States that no update uses now. Updates that run at the same time each have a state of their own.
struct Idle<S> {
    states: BTreeMap<(String, u64), (S, Ends)>,
    /// Streams of the states, by the number of their last use.
    uses: BTreeMap<u64, String>,
}

/// Events by which a state is checked. Every deletion begins with the first event of an origin. So while a region shows
/// all of these in their places, it has the same events between them.
#[derive(Clone)]
pub(crate) struct Ends {
    /// First event of each origin, in the order of the stream.
    pub(crate) firsts: Vec<Event>,
    pub(crate) last: Event,
}

impl<S: Default> StateCache<S> {
    /// Returns a cache whose states begin as `S::default()`. `evolve` changes a state by the next event.
    pub fn new(evolve: impl Fn(&mut S, &Event) + Send + Sync + 'static) -> Self {
        let idle = Mutex::new(Idle { states: BTreeMap::new(), uses: BTreeMap::new() });
        Self { evolve: Box::new(evolve), capacity: 1_000, idle }
    }

    /// Sets the number of states that are kept. The default is 1,000.
    #[must_use]
    pub fn capacity(self, capacity: usize) -> Self {
        Self { capacity, ..self }
    }

    fn take(&self, stream: &str) -> Option<(S, Ends)> {
        let idle = &mut *self.idle.lock();
        let own = (stream.to_owned(), 0)..=(stream.to_owned(), u64::MAX);
        let newest = idle.states.range(own).next_back()?.0.clone();
        idle.uses.remove(&newest.1);
        idle.states.remove(&newest)
    }

    fn keep(&self, stream: &str, state: S, ends: Ends) {
        let idle = &mut *self.idle.lock();
        let number = idle.uses.last_key_value().map_or(0, |(last, _)| last + 1);
        idle.uses.insert(number, stream.to_owned());
        idle.states.insert((stream.to_owned(), number), (state, ends));
        if idle.uses.len() > self.capacity
            && let Some((oldest, stream)) = idle.uses.pop_first()
        {
            idle.states.remove(&(stream, oldest));
        }
    }
}

/// Decision of one update by a cached state.
pub(crate) struct ByState<'a, S, D> {
    cache: &'a StateCache<S>,
    decide: D,
    taken: Option<(S, Ends)>,
}

impl<'a, S, D> ByState<'a, S, D> {
    pub(crate) fn new(cache: &'a StateCache<S>, decide: D) -> Self {
        Self { cache, decide, taken: None }
    }
}

impl<S: Default + Send, D: FnMut(&S) -> Vec<NewEvent> + Send> Decider for ByState<'_, S, D> {
    fn needs_stream(&self) -> bool {
        true
    }

    fn resume(&mut self, stream: &str) -> Option<Ends> {
        self.taken = self.cache.take(stream);
        self.taken.as_ref().map(|(_, ends)| ends.clone())
    }

    fn decide(&mut self, events: &[Event], is_resumed: bool) -> Vec<NewEvent> {
        let (state, ends) = self.taken.take().filter(|_| is_resumed).unzip();
        let mut state = state.unwrap_or_default();
        events
            .iter()
            .filter(|it| !it.has_lost())
            .for_each(|event| (self.cache.evolve)(&mut state, event));
        let decided = (self.decide)(&state);
        let (firsts, last) = ends.map(|ends| (ends.firsts, ends.last)).unzip();
        let mut firsts = firsts.unwrap_or_default();
        for event in events {
            if firsts.iter().all(|first| first.dot.origin != event.dot.origin) {
                firsts.push(detached(event));
            }
        }
        // A subject can be forgotten at any time, and its stream would not show it.
        if !events.iter().any(|event| event.metadata.contains_key(SUBJECT) || event.is_contested())
            && let Some(last) = events.last().map(detached).or(last)
        {
            self.cache.keep(&last.stream.clone(), state, Ends { firsts, last });
        }
        decided
    }
}

/// Copies an event with its payload, which may keep a whole answer of the node in memory.
fn detached(event: &Event) -> Event {
    Event { payload: event.payload.to_vec().into(), ..event.clone() }
}
