//! Clients that read a stream in one region, then append to it in another and expect the revision
//! that they read.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::Request;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Context, Dot};
use bytes::Bytes;

use crate::site::OnItsWay;
use crate::world::World;

/// Reads so far, and the appends that followed them.
#[derive(Default)]
pub struct Reads {
    reads: Vec<Read>,
    /// Reads that came before an append, by the payload of the appended event.
    expected: BTreeMap<Bytes, Read>,
    /// Number of accepted appends in another region than the read.
    pub kept: usize,
}

/// First events of a stream, in the order of some region.
#[derive(Clone)]
struct Read {
    at: usize,
    stream: String,
    events: BTreeSet<Dot>,
}

impl Read {
    /// Returns the least that the session token of the read must cover.
    fn token(&self) -> Context {
        self.events.iter().map(|dot| (dot.origin.clone(), dot.seq)).collect()
    }
}

impl World {
    /// Reads a stream from its start, sometimes to its end and sometimes not so far.
    pub fn read(&mut self, at: usize) {
        let stream = self.stream();
        let Some(held) = self.sites[at].record.streams.get(&stream) else { return };
        let end = held.len() - if self.rng.chance(50) { 0 } else { self.rng.below(held.len()) };
        let events = held[..end].iter().cloned().collect();
        self.reads.reads.push(Read { at, stream, events });
    }

    /// Returns an append that expects the revision of an earlier read. The region must hold what
    /// the token of the read covers. Otherwise the append would have to wait, so no such append is
    /// made.
    pub fn after_a_read(&mut self, at: usize) -> Option<Submission> {
        let held = self.sites[at].region.frontier();
        let recent = self.reads.reads.iter().rev().take(20);
        let read =
            recent.filter(|read| held.covers(&read.token())).max_by_key(|read| read.at != at)?;
        let (read, stream) = (read.clone(), read.stream.clone());
        let expected = Expected::Revision(read.events.len() as u64 - 1);
        let mut event = self.event(false);
        event.stream.clone_from(&stream);
        self.reads.expected.insert(event.payload.clone(), read);
        let request = Request { producer: None, events: vec![event] };
        let expectations = vec![Expectation { stream, expected }];
        Some(Submission {
            request,
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        })
    }

    /// Checks law 7 for a client that changes its region: its append comes after the events that it
    /// read, and no others.
    pub fn check_reads(&mut self, at: usize, way: &OnItsWay) {
        for promised in way.promised.iter().filter(|promised| promised.fresh) {
            let event = &promised.submission.request.events[0];
            let Some(read) = self.reads.expected.get(&event.payload) else { continue };
            let held = self.sites[at].record.streams[&event.stream].iter().cloned();
            assert_eq!(
                held.collect::<BTreeSet<_>>(),
                read.events,
                "law 7: the stream does not hold the events that were read"
            );
            self.reads.kept += usize::from(read.at != at);
        }
    }
}
