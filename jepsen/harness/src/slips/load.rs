//! Writers that show if a region serves, and what it has acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, event};
use anyhow::{Result, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{Network, REGIONS};

const CATEGORY: &str = "pay";
const PAUSE: Duration = Duration::from_millis(50);
/// Bytes that are written and deleted beside each event, so that segments fill and nodes purge.
const GARBAGE_BYTES: usize = 2_000;

/// One writer in each region. Dropping it ends them.
pub(super) struct Load {
    /// Payloads that each region has acknowledged.
    acknowledged: Vec<Arc<Mutex<BTreeSet<String>>>>,
    writers: JoinSet<()>,
}

impl Load {
    pub(super) fn start(network: &Network) -> Result<Self> {
        let mut load = Self { acknowledged: Vec::new(), writers: JoinSet::new() };
        for (region, name) in REGIONS.into_iter().enumerate() {
            let acknowledged = Arc::<Mutex<_>>::default();
            load.acknowledged.push(Arc::clone(&acknowledged));
            load.writers.spawn(write(network.region_client(region).build()?, name, acknowledged));
        }
        Ok(load)
    }

    /// Returns the number of appends that a region has acknowledged.
    pub(super) fn count(&self, region: usize) -> usize {
        self.acknowledged[region].lock().len()
    }

    pub(super) async fn stop(&mut self) {
        self.writers.shutdown().await;
    }

    /// Checks that a node shows each acknowledged event once.
    pub(super) async fn check(&self, node: &Client) -> Result<()> {
        for (name, acknowledged) in REGIONS.iter().zip(&self.acknowledged) {
            let acknowledged = acknowledged.lock().clone();
            let events = node.read_stream(format!("{CATEGORY}-{name}")).collect().await?;
            let payloads =
                events.iter().map(|it| String::from_utf8_lossy(&it.payload).into_owned());
            let shown: BTreeSet<String> = payloads.collect();
            let missing = &acknowledged - &shown;
            ensure!(missing.is_empty(), "it lacks the events {missing:?} of {name}");
            ensure!(shown.len() == events.len(), "it shows an event of {name} twice");
        }
        Ok(())
    }
}

async fn write(client: Client, region: &str, acknowledged: Arc<Mutex<BTreeSet<String>>>) {
    let garbage = format!("garbage-{region}");
    for nth in 0_u64.. {
        let paid = event("Paid").payload(nth.to_string());
        if client.append(format!("{CATEGORY}-{region}"), paid).await.is_ok() {
            acknowledged.lock().insert(nth.to_string());
        }
        let noise = event("Noise").payload(vec![b'.'; GARBAGE_BYTES]);
        if client.append(garbage.as_str(), noise).await.is_ok() && nth.is_multiple_of(20) {
            let _ = client.delete(garbage.as_str()).await;
        }
        sleep(PAUSE).await;
    }
}
