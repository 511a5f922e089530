//! Next revisions of the streams that commands on their way append to.
//!
//! A command may name thousands of streams. So each command has its own table, which is dropped as a whole when the
//! command lands. Only a few commands are on their way at once.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use hashbrown::HashTable;

use super::Ticket;
use crate::region::Region;

#[derive(Default)]
pub(super) struct Revisions {
    /// The oldest command comes first.
    commands: VecDeque<Claimed>,
    /// Random hash seed, because clients choose the names.
    hasher: RandomState,
}

/// Streams that one command appends to.
struct Claimed {
    ticket: Ticket,
    streams: HashTable<Foreseen>,
    /// Names of the streams, one after the other.
    names: String,
    /// Number of last revisions that the requests of the command were given.
    listed: usize,
}

struct Foreseen {
    hash: u64,
    name: Range<usize>,
    next: u64,
    /// Place of the stream among the [`listed`](Claimed::listed) revisions, when it was last named.
    nth: usize,
}

impl Revisions {
    /// Returns the next revision of a stream, if a command on its way appends to it.
    pub(super) fn next(&self, stream: &str) -> Option<u64> {
        self.find(stream, self.hasher.hash_one(stream))
    }

    /// Returns the streams with a prefix that commands on their way append to, in no order.
    pub(super) fn within<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let all = self.commands.iter().flat_map(|Claimed { streams, names, .. }| {
            streams.iter().map(|known| &names[known.name.clone()])
        });
        all.filter(move |stream| stream.starts_with(prefix))
    }

    fn find(&self, stream: &str, hash: u64) -> Option<u64> {
        self.commands.iter().rev().find_map(|Claimed { streams, names, .. }| {
            Some(streams.find(hash, |known| known.is_of(stream, names))?.next)
        })
    }

    /// Gives each event of a request in the command `ticket` the next revision of its stream, and adds those to
    /// `revisions`. Returns the last revision of each stream, in the order in which the events first name the streams.
    pub(super) fn claim<'a>(
        &mut self,
        region: &Region,
        ticket: Ticket,
        streams: impl Iterator<Item = &'a str>,
        revisions: &mut Vec<u64>,
    ) -> Box<[u64]> {
        let streams: Vec<_> = streams.collect();
        let runs = streams.chunk_by(|a, b| a == b).map(|run| (run[0], run.len() as u64));
        let (streams, events): (Vec<_>, Vec<_>) = runs.unzip();
        let applied = region.next_revisions(&streams);

        let begun = self.commands.pop_back_if(|command| command.ticket == ticket);
        let mut command = begun.unwrap_or_else(|| Claimed::new(ticket));
        let Claimed { streams: table, names, listed, .. } = &mut command;
        table.reserve(streams.len(), |known| known.hash);
        let mut last = Vec::with_capacity(streams.len());
        for ((stream, events), applied) in streams.into_iter().zip(events).zip(applied) {
            let (hash, nth) = (self.hasher.hash_one(stream), *listed + last.len());
            let entry = table.entry(hash, |known| known.is_of(stream, names), |known| known.hash);
            let begin = || {
                names.push_str(stream);
                let name = names.len() - stream.len()..names.len();
                Foreseen { hash, name, next: self.find(stream, hash).unwrap_or(applied), nth }
            };
            let known = entry.or_insert_with(begin).into_mut();
            revisions.extend(known.next..known.next + events);
            known.next += events;
            match known.nth.checked_sub(*listed).and_then(|nth| last.get_mut(nth)) {
                Some(of_this_request) => *of_this_request = known.next - 1,
                None => {
                    known.nth = nth;
                    last.push(known.next - 1);
                }
            }
        }
        *listed += last.len();
        self.commands.push_back(command);
        last.into()
    }

    /// Forgets the streams of a command that was applied. Commands land in their order.
    pub(super) fn land(&mut self, ticket: Ticket) {
        self.commands.pop_front_if(|command| command.ticket == ticket);
    }
}

impl Claimed {
    fn new(ticket: Ticket) -> Self {
        Self { ticket, streams: HashTable::new(), names: String::new(), listed: 0 }
    }
}

impl Foreseen {
    fn is_of(&self, stream: &str, names: &str) -> bool {
        names[self.name.clone()] == *stream
    }
}
