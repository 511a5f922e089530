//! Counts the bytes that a node sends to each region.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use anabranch_core::RegionName;
use quinn::Connection;

/// Sizes of the headers of IP and UDP together.
const IPV4_HEADER_BYTES: u64 = 28;
const IPV6_HEADER_BYTES: u64 = 48;

/// Traffic of all sessions since the start, by region.
#[derive(Default)]
pub(super) struct Traffic(Mutex<BTreeMap<RegionName, Sent>>);

#[derive(Default)]
struct Sent {
    /// Bytes of the sessions that have ended.
    before: u64,
    open: Vec<Connection>,
}

/// A session that is being counted. Dropping it ends that.
pub(super) struct Counted<'a> {
    traffic: &'a Traffic,
    region: RegionName,
    connection: &'a Connection,
}

impl Traffic {
    pub(super) fn count<'a>(
        &'a self,
        region: &RegionName,
        connection: &'a Connection,
    ) -> Counted<'a> {
        self.lock().entry(region.clone()).or_default().open.push(connection.clone());
        Counted { traffic: self, region: region.clone(), connection }
    }

    pub(super) fn sent(&self) -> Vec<(RegionName, u64)> {
        let total = |sent: &Sent| sent.before + sent.open.iter().map(sent_by).sum::<u64>();
        self.lock().iter().map(|(region, sent)| (region.clone(), total(sent))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RegionName, Sent>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if let Some(sent) = self.traffic.lock().get_mut(&self.region) {
            sent.open.retain(|open| open.stable_id() != self.connection.stable_id());
            sent.before += sent_by(self.connection);
        }
    }
}

fn sent_by(connection: &Connection) -> u64 {
    let is_v4 = connection.remote_address().ip().to_canonical().is_ipv4();
    let sent = connection.stats().udp_tx;
    sent.bytes + sent.datagrams * if is_v4 { IPV4_HEADER_BYTES } else { IPV6_HEADER_BYTES }
}
