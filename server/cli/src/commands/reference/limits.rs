//! The limits that the core exports as constants, for the tables of the page of limits.

use anabranch_core::aggregate::{OPERATIONS, SELECTED_MAX, VALUE_BYTES};
use anabranch_core::event::Holders;
use anabranch_core::{Limits, groups, limits, residency, retention};

use super::Row;

pub(super) fn rows() -> Vec<Row> {
    let all = Limits::DEFAULT;
    let rows = [
        ("the payload of an event", size(all.payload_bytes)),
        ("the metadata of an event", size(all.metadata_bytes)),
        ("pairs in the metadata of an event", count(all.metadata_entries)),
        ("a stream name or an event type", size(all.name_bytes)),
        ("an append", size(all.append_bytes)),
        ("events in an append", count(all.append_events)),
        ("streams in an append", count(all.append_streams)),
        ("entries in each list of a read's filter", count(limits::FILTER_ENTRIES)),
        ("tags of an event", count(limits::EVENT_TAGS)),
        ("a tag", size(limits::TAG_BYTES)),
        ("items of a query", count(limits::QUERY_ITEMS)),
        ("types in one item, and also its tags", count(limits::ITEM_ENTRIES)),
        ("types and tags in all items of a query", count(limits::QUERY_ENTRIES)),
        ("the size of these types and tags", size(limits::QUERY_BYTES)),
        (
            "the wait for the events of a session or cursor",
            format!(
                "at most {} s; {} s by default",
                limits::SESSION_WAIT_MAX.as_secs_f64(),
                limits::SESSION_WAIT_DEFAULT.as_secs_f64(),
            ),
        ),
        (
            "the heartbeat interval of a subscription",
            format!(
                "at least {} ms; {} s by default",
                limits::HEARTBEAT_MIN.as_millis(),
                limits::HEARTBEAT_DEFAULT.as_secs_f64(),
            ),
        ),
        ("the deduplication window of a shard", size(anabranch_core::region::REMEMBERED_BYTES)),
        ("retention policies", count(retention::RULES_MAX)),
        ("residency rules", count(residency::RULES_MAX)),
        ("the region names of a residency rule, with commas", size(Holders::BYTES_MAX)),
        ("a value, a patch or a key", format!("{} as JSON", size(VALUE_BYTES))),
        ("operations in one event; items of a loop", count(OPERATIONS)),
        ("`select`, `top`", format!("{} fields or keys", count(SELECTED_MAX))),
        ("groups", count(groups::GROUPS_MAX)),
        ("events that one consumer holds", count(groups::HELD_MAX)),
        ("parked events of a group", count(groups::PARKED_MAX)),
    ];
    rows.map(|(what, limit)| (what.to_owned(), limit)).into()
}

fn count(number: usize) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", count(thousands), number % 1000),
    }
}

fn size(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", count(bytes >> 20)),
        10.. => format!("{} KiB", count(bytes >> 10)),
        _ => format!("{} bytes", count(bytes)),
    }
}
