//! The one door for every protocol: it finds out who calls, and decides what the caller may do.
//!
//! ```text
//!   Credentials ──► log_in ──► Pass ──► appends: permission and audit at the node that was called,
//!                               │                quotas at the leader
//!                               └─────► reads: the protocol asks the pass
//! ```
//!
//! A [`Pass`] is a copy of a user's settings at one moment. Calls that stay open renew it for each message.
//!
//! Source: docs/adr/0028-access.md.

mod appends;
mod audit;
mod cut_off;
mod log_in;
mod pass;
mod quota;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anabranch_login::Tokens;
pub use log_in::{Credentials, check_password};
pub use pass::Pass;
pub use quota::{Taken, Usage};

use super::Gateway;

/// Settings of access control.
#[derive(Clone)]
pub struct AccessSettings {
    /// Time for which a node serves users after it has last heard from a majority of the regions.
    pub cut_off_limit: Duration,
    /// Checks of tokens.
    pub tokens: Arc<Tokens>,
    /// Short name of each issuer. The names of its users begin with it.
    pub issuers: BTreeMap<String, String>,
}

impl fmt::Debug for AccessSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessSettings")
            .field("cut_off_limit", &self.cut_off_limit)
            .finish_non_exhaustive()
    }
}

/// State of the door.
#[derive(Default)]
pub(crate) struct Door {
    secrets: Arc<log_in::Secrets>,
    gauges: Arc<quota::Gauges>,
    audit: Arc<audit::Audit>,
}

/// Log-ins, permissions, quotas and the audit log.
#[derive(Clone)]
pub struct Access {
    pub(crate) gateway: Gateway,
}

impl Access {
    /// Writes the audit log and the heartbeats. Returns only if access control is off.
    #[anabranch_base::boxed]
    pub async fn keep_door(self) {
        if let Some(settings) = &self.gateway.settings().access {
            tokio::join!(self.keep_audit(), self.keep_in_touch(settings.cut_off_limit));
        }
    }

    fn door(&self) -> &Door {
        &self.gateway.inner.door
    }
}
