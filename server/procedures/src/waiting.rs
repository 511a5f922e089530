//! The timers that wait at the end of a log.

use std::collections::BTreeSet;

use anabranch_core::{Command, timer};

/// Timers that the noted commands have scheduled and not ended. Only hashes of their names are kept.
#[derive(Default)]
pub(crate) struct WaitingTimers(BTreeSet<[u8; 32]>);

impl WaitingTimers {
    /// Takes the next command. The records of a timer are in the order of their stream in every log.
    pub fn note(&mut self, command: &Command) {
        for placed in command.bundles() {
            let events = placed.bundle.events();
            for event in events.iter().filter(|event| timer::parts(&event.stream).is_some()) {
                let name = *blake3::hash(event.stream.as_bytes()).as_bytes();
                if &*event.kind == timer::SCHEDULED {
                    self.0.insert(name);
                } else {
                    self.0.remove(&name);
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
