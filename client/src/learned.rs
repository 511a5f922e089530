//! Check of an address that a node has named as the leader's.
//!
//! Behind NAT or a load balancer, the address may lead nowhere, or to another installation. So it is probed in the
//! background before an append uses it. Until then, the nodes that the client was given forward its appends.

use std::sync::Arc;
use std::time::Duration;

use anabranch_proto::convert::cause;
use anabranch_proto::v1::StatusRequest;
use anabranch_proto::v1::cluster_client::ClusterClient;
use tokio::time::{Instant, timeout};

use crate::login::Channel;
use crate::nodes::{Dialer, Node};

/// Time limit of a probe, and the least time between two probes of an address.
const PROBE_EVERY: Duration = Duration::from_secs(10);

/// Reason to use an address, or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The client was given it.
    Given,
    /// It has passed a probe, and not failed since.
    Proven,
    /// It needs a probe, which may begin at this time.
    Unproven(Instant),
}

impl Node {
    /// Returns true if appends may go here. Otherwise begins a probe if one is due. `witness` has named this address.
    pub(crate) fn check_trust(self: &Arc<Self>, witness: &Self, dialer: &Dialer) -> bool {
        let mut trust = self.trust.lock();
        let Trust::Unproven(due) = *trust else { return true };
        let now = Instant::now();
        if due <= now {
            *trust = Trust::Unproven(now + PROBE_EVERY);
            self.renew(dialer);
            tokio::spawn(Arc::clone(self).probe(witness.channel()));
        }
        false
    }

    /// Notes that the address has failed. Returns true if it is a learned one, which then needs another probe.
    pub(crate) fn distrust(&self) -> bool {
        let mut trust = self.trust.lock();
        if *trust == Trust::Proven {
            *trust = Trust::Unproven(Instant::now());
        }
        *trust != Trust::Given
    }

    async fn probe(self: Arc<Self>, witness: Channel) {
        let log_at = async |channel: Channel| {
            let status = ClusterClient::new(channel).status(StatusRequest::default()).await;
            let status = status.map_err(|status| cause(&status))?.into_inner();
            Ok::<_, String>((status.region, status.incarnation))
        };
        let is_same = async { Ok(log_at(self.channel()).await? == log_at(witness).await?) };
        let why: String = match timeout(PROBE_EVERY, is_same).await {
            Ok(Ok(true)) => {
                *self.trust.lock() = Trust::Proven;
                return;
            }
            Ok(Ok(false)) => "it leads to another region or installation".into(),
            Ok(Err(cause)) => cause,
            Err(_) => "it does not answer".into(),
        };
        tracing::debug!(address = self.address, why, "the leader's address is not used");
    }
}
