//! Additions for the runs in which all regions but one purge their logs.

pub(super) mod crashes;
pub(super) mod probes;
pub(super) mod readers;

use anabranch_client::{Client, Filter, Read};
use anabranch_history::evidence::Part;

fn read(client: &Client, part: &Part) -> Read {
    match part {
        Part::All => client.read_all(),
        Part::Stream(name) => client.read_stream(name),
        Part::Category(name) => client.read_category(name),
        Part::Prefix(start) => client.read_all().filter(Filter::new().stream_prefixes([start])),
    }
}
