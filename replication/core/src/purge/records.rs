//! The store's own records, as far as purging depends on them.
//!
//! A record is *spent* once the applied state or a later record replaces it. The first record of a stream always stays,
//! because it names the author. So does the last one. A timer is the exception: once it has ended, it needs only its last record.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::aggregate::Definition;
use crate::atlas::access::HEARTBEAT;
use crate::declared::Declare;
use crate::event::EventRef;
use crate::groups;
use crate::kafka::{COMMIT_PREFIX, GROUP_PREFIX, PROMISED_PREFIX, WHOLE_EVERY, is_ledger};
use crate::prepared::{self, DECIDED_KEPT, STAGED_PREFIX, TRANSACTION_PREFIX};
use crate::region::Listing;
use crate::retention::{self, COMPACTED, CUTS_RECORDED, SETTINGS_PREFIX};
use crate::system::SystemStream;
use crate::timer;

#[derive(Debug)]
pub(super) struct Records {
    /// Revision from which all records are needed, for each stream that may have spent ones.
    needed_from: BTreeMap<String, u64>,
    /// Categories that have a definition of aggregates.
    aggregated: BTreeSet<String>,
    /// Hashes of the streams for which KurrentDB's clients keep settings.
    with_settings: BTreeSet<u64>,
    /// Sorted hashes of the timers that have not ended.
    waiting: Vec<u64>,
}

impl Records {
    /// Reads the heads of the system streams. May wait for the disk.
    pub(super) fn of(listing: &Listing) -> Self {
        let prefixes = [
            &groups::stream_of(""),
            retention::PREFIX,
            prepared::PREFIX,
            HEARTBEAT,
            GROUP_PREFIX,
            TRANSACTION_PREFIX,
            STAGED_PREFIX,
            COMMIT_PREFIX,
            PROMISED_PREFIX,
        ];
        let streams = prefixes.iter().flat_map(|prefix| listing.within(prefix));
        let needed_from = streams.filter_map(|(stream, head)| {
            let from = needed_from(&stream, head.next_revision);
            (from > 1).then_some((stream, from))
        });
        let ids = |prefix: &str| {
            let bytes = prefix.len();
            listing.within(prefix).map(move |(mut stream, _)| stream.split_off(bytes))
        };
        let waiting = listing.within(timer::PREFIX).filter(|(_, head)| head.next_revision == 1);
        let mut waiting = Vec::from_iter(waiting.map(|(stream, _)| xxh3_64(stream.as_bytes())));
        waiting.sort_unstable();
        Self {
            waiting,
            needed_from: needed_from.collect(),
            aggregated: ids(&Definition::stream_of("")).collect(),
            with_settings: ids(SETTINGS_PREFIX).map(|stream| xxh3_64(stream.as_bytes())).collect(),
        }
    }

    /// Returns true if a record is spent. A copy must be spent by [`Copies`](retention::Copies) too.
    pub(super) fn is_spent(&self, event: &EventRef<'_>, revision: u64) -> bool {
        let may_be = match SystemStream::of(event.stream) {
            Some(SystemStream::Group(_)) => event.kind == groups::SETTLED,
            Some(SystemStream::Retention) => [CUTS_RECORDED, COMPACTED].contains(&event.kind),
            // The first prepare keeps its decision.
            Some(SystemStream::Prepared) => revision > 1,
            Some(SystemStream::Heartbeat | SystemStream::ProtocolState) => true,
            _ => false,
        };
        may_be
            && self.needed_from.get(event.stream).is_some_and(|from| (1..*from).contains(&revision))
    }

    /// Returns true if a timer of the listing has ended.
    pub(super) fn has_ended(&self, timer: &str) -> bool {
        self.waiting.binary_search(&xxh3_64(timer.as_bytes())).is_err()
    }

    pub(super) fn has_aggregates(&self, category: &str) -> bool {
        self.aggregated.contains(category)
    }

    pub(super) fn has_settings(&self, stream: &str) -> bool {
        self.with_settings.contains(&xxh3_64(stream.as_bytes()))
    }
}

fn needed_from(stream: &str, events: u64) -> u64 {
    let last = events.saturating_sub(1);
    if is_ledger(stream) {
        last / WHOLE_EVERY * WHOLE_EVERY
    } else if stream.starts_with(prepared::PREFIX) {
        (events / 2).saturating_sub(DECIDED_KEPT) * 2
    } else {
        last
    }
}
