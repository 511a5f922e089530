//! The health of a whole node. Probes, the metrics and the status all ask here, so they agree.

use std::time::Duration;

use anabranch_base::utc::utc;
use anabranch_gossip::tls::Expiry;
use anabranch_shard::Shard;
use futures_util::FutureExt;
use futures_util::future::select_all;

use super::Gateway;

/// Time before the end of a certificate at which it becomes a problem. The alert uses the same time.
const EXPIRES_SOON_S: u64 = 21 * 86_400;

/// Time between two looks at the health, which can also change because nothing is heard.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl Gateway {
    /// Returns why clients should use another node; `None` if this one serves them.
    pub fn why_not_ready(&self) -> Option<String> {
        // An expired certificate also cuts a node off, so it comes first.
        self.why_no_handshake()
            .or_else(|| self.shards().iter().find_map(|shard| self.why_not_healthy(shard)))
            .or_else(|| self.why_removed())
            .or_else(|| self.access().why_no_users())
    }

    /// Describes the certificate that ends first, if it has expired or soon will.
    pub fn certificate_problem(&self) -> Option<String> {
        let soon_s = self.clock().unix_ms() / 1_000 + EXPIRES_SOON_S;
        self.first_expiry(|end| end.unix_s < soon_s)
    }

    fn why_not_healthy(&self, shard: &Shard) -> Option<String> {
        let why = shard.why_not_healthy()?;
        Some(match shard.raft().status().misplaced(&self.settings().nodes) {
            Some(misplaced) => format!("{why}; {misplaced}"),
            None => why.to_owned(),
        })
    }

    /// A removed region still shows its lost events, so a load balancer must not send readers there.
    fn why_removed(&self) -> Option<String> {
        let region = self.identity().region();
        self.check_not_sealed().is_err().then(|| {
            format!("{region} is removed, and shows events that may be lost (docs/operate/adding-and-removing-regions.md)")
        })
    }

    fn why_no_handshake(&self) -> Option<String> {
        let needs_tls = self.tls()?.is_required;
        self.first_expiry(|end| needs_tls && !end.is_root && self.is_past(end))
    }

    fn first_expiry(&self, counts: impl Fn(&Expiry) -> bool) -> Option<String> {
        let identity = self.tls()?.certificates.now();
        let first = identity.expiries().filter(counts).min_by_key(|end| end.unix_s)?;
        let verb = if self.is_past(&first) { "expired" } else { "expires" };
        let time = utc(first.unix_s * 1_000);
        Some(format!(
            "a certificate in {} {verb} at {time} (docs/runbooks/certificates.md)",
            first.key
        ))
    }

    fn is_past(&self, end: &Expiry) -> bool {
        end.unix_s < self.clock().unix_ms() / 1_000
    }

    /// Keeps the health up to date, logs its changes, and gives `report` true while this node is ready. Never returns.
    pub async fn watch_health<F: Future<Output = ()>>(&self, report: impl Fn(bool) -> F) {
        let shards: Vec<_> = self.shards().iter().cloned().collect();
        let mut leaderships: Vec<_> = shards.iter().map(|s| s.raft().leadership()).collect();
        let mut born: Vec<_> = shards.iter().map(|s| s.state().applied()).collect();
        let mut said = None;
        let mut said_expiry = None;
        loop {
            leaderships.iter_mut().for_each(|leadership| drop(leadership.borrow_and_update()));
            born.iter_mut().for_each(|applied| drop(applied.borrow_and_update()));
            let why_not = self.why_not_ready();
            let all_born = shards.iter().all(Shard::is_born);
            self.update_service();
            let expiry = self.certificate_problem();
            if let Some(problem) = expiry.as_ref().filter(|_| expiry != said_expiry) {
                tracing::warn!("{problem}");
            }
            said_expiry = expiry;
            if said.as_ref() != Some(&why_not) {
                match &why_not {
                    None => tracing::info!("healthy"),
                    Some(why) => tracing::warn!(why, "not healthy"),
                }
                said = Some(why_not.clone());
            }
            report(why_not.is_none()).await;
            // Batches are applied all the time; once every log has its genesis only leadership matters.
            let mut changes: Vec<_> =
                leaderships.iter_mut().map(|leadership| leadership.changed().boxed()).collect();
            if !all_born {
                changes.extend(born.iter_mut().map(|applied| applied.changed().boxed()));
            }
            let changed = tokio::select! {
                biased;
                (changed, _, _) = select_all(changes) => changed,
                () = tokio::time::sleep(LOOK_EVERY) => Ok(()),
            };
            if changed.is_err() {
                // The shard is gone: nothing changes any more, and the node is about to stop.
                report(false).await;
                std::future::pending::<()>().await;
            }
        }
    }
}
