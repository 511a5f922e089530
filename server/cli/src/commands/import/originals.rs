//! Lines of an export that this installation has written itself, such as before the backup that it was restored from.
//!
//! A node recognises only the ids that clients gave. So these lines are matched by their dots.

use std::collections::{HashMap, HashSet};

use anabranch_client::Event;
use anabranch_core::{Context, Dot};

use super::identity::meaning;
use crate::history::Entry;

/// Events of a file that the region holds under their own dots.
#[derive(Default)]
pub struct Originals {
    /// Stream and content of the lines whose dots the region holds. An edited line is another event.
    wanted: HashMap<Dot, (String, blake3::Hash)>,
    found: HashSet<Dot>,
}

impl Originals {
    /// Notes a line. Returns true if the region holds its dot, so that its stream must be read.
    pub fn note(&mut self, entry: &Entry, held: &Context) -> bool {
        let Some(dot) = dot_of(entry).filter(|dot| held.covers_dot(dot)) else { return false };
        let line = (entry.stream.clone(), meaning(&entry.kind, &entry.payload));
        self.wanted.insert(dot.clone(), line);
        true
    }

    /// Compares a stored event with the line of its dot.
    pub fn compare(&mut self, event: &Event) {
        if let Some((stream, hash)) = self.wanted.remove(&event.dot)
            && stream == event.stream
            && (event.is_forgotten() || hash == meaning(&event.kind, &event.payload))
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
