//! Checks the callers at the Raft port, and reports refused ones to the operator.

use std::net::SocketAddr;
use std::time::Duration;

use anabranch_base::env::Remote;
use anabranch_core::RegionName;
use anabranch_gossip::Certified;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Extensions, Status};

/// Time for which an alarm stays silent after it was raised. A caller could otherwise raise it many times a
/// second.
const QUIET: Duration = Duration::from_secs(60);

/// A problem that an operator must hear of, but not again and again.
#[derive(Debug, Default)]
pub(super) struct Alarm(Mutex<Option<Instant>>);

impl Alarm {
    /// Returns true if the alarm should be raised now.
    pub(super) fn is_due(&self) -> bool {
        let mut raised = self.0.lock();
        let is_due = raised.is_none_or(|at| at.elapsed() >= QUIET);
        if is_due {
            *raised = Some(Instant::now());
        }
        is_due
    }
}

/// Returns the address of the caller.
pub(super) fn address(extensions: &Extensions) -> Option<SocketAddr> {
    extensions.get::<Remote>().map(|remote| remote.address)
}

/// Refuses a call unless its certificate belongs to region `own`. One authority may sign the certificates of
/// all regions, and a caller at this port could destroy a region.
pub(super) fn check_region(
    own: &RegionName,
    call: &Extensions,
    alarm: &Alarm,
) -> Result<(), Status> {
    let refused = match shown_region(call) {
        Ok(region) if region == *own => return Ok(()),
        Ok(region) => {
            let problem = format!(
                "the certificate belongs to region {region}, but this node belongs to region {own}"
            );
            Status::permission_denied(problem)
        }
        Err(status) => status,
    };
    if alarm.is_due() {
        let address = address(call);
        let reason = refused.message();
        tracing::error!(
            ?address,
            reason,
            "refused a call at the Raft port; see docs/runbooks/certificates.md"
        );
    }
    Err(refused)
}

fn shown_region(extensions: &Extensions) -> Result<RegionName, Status> {
    match &Remote::of(extensions).certified {
        Some(Certified::Region(region)) => Ok(region.clone()),
        Some(Certified::Nameless(problem)) => Err(Status::permission_denied(problem)),
        Some(Certified::Client(_)) | None => {
            Err(Status::unauthenticated("the caller has shown no certificate of a region"))
        }
    }
}
