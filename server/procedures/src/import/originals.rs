//! Lines of an export that this installation has written itself, such as before the backup that it was restored from.
//!
//! A node recognises only the ids that clients gave. So these lines are matched by their dots.

use std::collections::{HashMap, HashSet};

use anabranch_client::Event;
use anabranch_core::{Context, Dot, Stamp};

use super::identity::meaning;
use crate::history::Entry;

/// Events of a file that the region holds under their own dots.
#[derive(Default)]
pub struct Originals {
    /// Stream, stamp and content of the lines whose dots the region holds. An edited line is another event.
    /// A forgotten one has no content.
    wanted: HashMap<Dot, (String, Stamp, Option<blake3::Hash>)>,
    found: HashSet<Dot>,
}

impl Originals {
    /// Notes a line. Returns true if the region holds its dot, so that its stream must be read.
    pub fn note(&mut self, entry: &Entry, held: &Context) -> bool {
        let Some(source) = entry.source.as_ref().filter(|source| held.covers_dot(&source.dot))
        else {
            return false;
        };
        let content = (!entry.is_forgotten()).then(|| meaning(&entry.kind, &entry.payload));
        let line = (entry.stream.clone(), source.stamp, content);
        self.wanted.insert(source.dot.clone(), line);
        true
    }

    /// Compares a stored event with the line of its dot.
    pub fn compare(&mut self, event: &Event) {
        let line = self.wanted.remove(&event.dot).filter(|(stream, ..)| *stream == event.stream);
        let Some((_, stamp, hash)) = line else { return };
        let has_no_payload = event.is_forgotten() || event.is_withheld();
        if stamp == event.stamp
            && (has_no_payload
                || hash.is_none_or(|hash| hash == meaning(&event.kind, &event.payload)))
        {
            self.found.insert(event.dot.clone());
        }
    }

    /// Returns true if the event of a line is here, or was here until it `is_deleted`.
    pub fn has(&self, entry: &Entry, is_deleted: bool) -> bool {
        dot_of(entry).is_some_and(|dot| {
            self.found.contains(dot) || (is_deleted && self.wanted.contains_key(dot))
        })
    }
}

fn dot_of(entry: &Entry) -> Option<&Dot> {
    entry.source.as_ref().map(|source| &source.dot)
}
