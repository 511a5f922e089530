//! The public interface: the gRPC services of `anabranch.v1`.
//!
//! Every node serves everything. The services read messages, ask the [gateway](anabranch_gateway) or this
//! node's own applied state ([`anabranch_views`]), and write answers. A caller need not know which node leads,
//! or which region is a stream's home.
//!
//! A refusal has a reason that a program can read ([`refusal`]), and means that nothing was written. An append
//! that may have been written is never called refused.

mod access;
mod aggregates;
mod append;
mod append_many;
mod arrival;
mod backup;
mod beside;
mod classes;
mod cluster;
mod concurrency;
mod conditions;
mod conflicts;
mod consume;
mod declare;
mod elsewhere;
pub mod encoded;
mod events;
mod give_up;
mod groups;
mod guarded;
mod includes;
mod keda;
mod lane;
mod linearizable;
mod losers;
mod malformed;
mod measured;
mod metered;
mod operator;
mod page;
mod read;
mod reflection;
mod refusal;
mod residency;
mod retention;
mod retried;
mod rules;
pub mod runs;
mod salvage;
mod savepoints;
mod scope;
mod serve;
mod sources;
mod status;
mod streams;
mod subjects;
#[cfg(test)]
mod tests;
mod timers;
mod transactions;
mod translated;
mod upcast;
mod withheld;
mod workers;

pub use beside::Beside;
pub use elsewhere::{Elsewhere, answer_call};
pub use groups::is_repeat;
pub use guarded::Guarded;
pub use metered::leaving;
pub use refusal::of_read;
pub use salvage::{Salvaged, salvage};
pub use serve::serve;
pub use translated::Services;

use std::sync::Arc;

use anabranch_base::admission::{Account, Admission};
use anabranch_core::atlas::access::Rule;
use anabranch_gateway::{Gateway, Over, Pass};
use anabranch_proto::convert::refusal_status;
use tonic::{Extensions, Request, Status};

/// The services of `anabranch.v1`. Clones share everything.
#[derive(Clone)]
pub struct Api {
    gateway: Gateway,
}

impl Api {
    /// Puts the services together. Serves nothing before [`serve()`] is called.
    pub fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the accounts of all callers, with the counts of their calls.
    pub fn admission(&self) -> &Admission {
        self.gateway.admission()
    }

    /// Returns the gateway behind the services.
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Refuses what only members can answer: a node without which its region goes on shows the past.
    fn check_member(&self) -> Result<(), Status> {
        self.gateway.check_member().map_err(refusal_status)
    }
    /// Waits until calls without an end of their own have to end, and returns why.
    async fn over(self) -> Status {
        match self.gateway.over().await {
            Over::Stopping => Status::unavailable(Over::Stopping.to_string()),
            Over::OutOfService(refusal) => refusal_status(refusal),
        }
    }

    /// Returns the caller of a request. With access control, one that has not come through [`Guarded`] may do nothing.
    fn pass(&self, extensions: &Extensions) -> Arc<Pass> {
        let unknown = || {
            if self.gateway.settings().access.is_some() {
                self.gateway.pass_of_user(":nobody")
            } else {
                self.gateway.own_pass()
            }
        };
        extensions.get().cloned().unwrap_or_else(unknown)
    }

    fn account(&self, extensions: &Extensions) -> Arc<Account> {
        Arc::clone(&self.pass(extensions).account)
    }

    /// Refuses a request unless its caller may do all of `wanted`.
    fn check<T>(&self, request: &Request<T>, wanted: &Rule) -> Result<(), Status> {
        self.pass(request.extensions()).check(wanted).map_err(refusal_status)
    }
}
