//! Holds: no timer fires while lost events are brought back, because these may cancel it.
//!
//! A hold has the name of the region whose events are lost, so that two repairs do not end each other's hold.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::event::Event;
use crate::stamp::Stamp;

/// Stream of the records. Every shard has a copy.
pub const STREAM: &str = "$timers";
/// Name of a hold that belongs to no repair.
pub const BY_HAND: &str = "by hand";
const HELD: &str = "TimersHeld";
const RELEASED: &str = "TimersReleased";

/// Returns the record that begins the hold with this name.
pub fn hold(name: &str) -> Event {
    record(HELD, name)
}

/// Returns the record that ends it.
pub fn release(name: &str) -> Event {
    record(RELEASED, name)
}

fn record(kind: &str, name: &str) -> Event {
    let payload = serde_json::to_vec(name).expect("a text has a JSON form");
    Event::bare(STREAM.to_owned(), kind, Bytes::from(payload))
}

/// The last record of each name: its stamp, and true if it holds. The order of their arrival does not matter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holds(BTreeMap<String, (Stamp, bool)>);

impl Holds {
    /// Takes a record. Other events have no effect.
    pub fn take(&mut self, stamp: Stamp, kind: &str, payload: &[u8]) {
        if let (HELD | RELEASED, Ok(name)) = (kind, serde_json::from_slice(payload)) {
            let last = self.0.entry(name).or_default();
            *last = (stamp, kind == HELD).max(*last);
        }
    }

    /// Returns the name of each hold in force, and the stamp at which it began.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Stamp)> {
        let held = self.0.iter().filter(|(_, (_, holds))| *holds);
        held.map(|(name, (stamp, _))| (name.as_str(), *stamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_record_of_each_name_counts_in_any_order() {
        let mut records = [
            (1, hold("eu")),
            (2, hold("us")),
            (3, release("eu")),
            (1, release("us")),
            (4, release("asia")),
        ];
        for _ in 0..records.len() {
            records.rotate_left(1);
            let mut holds = Holds::default();
            records.iter().for_each(|(at, one)| holds.take(Stamp(*at), &one.kind, &one.payload));
            holds.take(Stamp(9), "Noted", br#""us""#);
            assert_eq!(Vec::from_iter(holds.iter()), [("us", Stamp(2))]);
        }
        assert_eq!((&*hold("eu").kind, &hold("eu").payload[..]), ("TimersHeld", &br#""eu""#[..]));
    }
}
