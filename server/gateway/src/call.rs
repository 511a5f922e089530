//! The caller of a call, its deadline, and the way that it has come.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::traces::TraceParent;
use anabranch_core::ShardId;
use anabranch_core::atlas::access::Rule;
use anabranch_proto::Message;
use anabranch_proto::convert::{refusal_status, shard};
use anabranch_shard::Shard;
use tokio::time::Instant;
use tonic::Status;

use crate::appends::validate::check_name;
use crate::elsewhere::Via;
use crate::forward::{passed_on, set_on_behalf, set_shard};
use crate::route::Ask;
use crate::{Failed, Gateway, Pass};

/// The circumstances of a call, whichever protocol has brought it.
#[derive(Clone)]
pub struct Call {
    /// The caller.
    pub pass: Arc<Pass>,
    /// True if the permission for this very append was checked before, here or by another node.
    pub is_checked: bool,
    /// Version of the access settings by which another node of the region has checked it.
    pub checked_by_version: Option<u64>,
    /// Time that the caller waits for an answer; `None` for the default.
    pub within: Option<Duration>,
    /// True if another node of the region has passed the append on. It is passed on once.
    pub is_forwarded: bool,
    /// True if the append is refused, not carried, if another region is its home.
    pub stays_in_region: bool,
    /// True if an earlier append of the same request is written. Quotas of events and bytes count this one, but do not refuse it.
    pub is_continuation: bool,
    /// Number of regions that the append was carried to before.
    pub hops: u32,
    /// Shard that the store has chosen for the append, here or on another node.
    pub shard: Option<ShardId>,
    /// Trace of the caller.
    pub trace: Option<TraceParent>,
    /// The other regions that the answer goes through.
    pub via: Via,
}

impl Call {
    /// Describes a call that comes from outside of the cluster.
    pub fn new(pass: Arc<Pass>, within: Option<Duration>) -> Self {
        Self {
            pass,
            is_checked: false,
            checked_by_version: None,
            within,
            is_forwarded: false,
            stays_in_region: false,
            is_continuation: false,
            hops: 0,
            shard: None,
            trace: None,
            via: Via::default(),
        }
    }

    /// Refuses the call unless its caller may do all of `wanted`.
    pub(crate) fn check(&self, wanted: &Rule) -> Result<(), Status> {
        self.pass.check(wanted).map_err(refusal_status)
    }

    /// Marks the permission as checked.
    pub fn checked(self) -> Self {
        Self { is_checked: true, ..self }
    }

    /// Chooses the shard. Only the store's own streams need that.
    pub fn to(self, shard: &Shard) -> Self {
        Self { shard: Some(shard.id()), ..self }
    }
}

impl Gateway {
    /// Returns all shards, or the one that another node has passed the question on for.
    pub(crate) fn shards_asked(&self, call: &Call) -> Result<Vec<&Shard>, Status> {
        Ok(match call.shard {
            Some(shard) => vec![self.shards().get(shard)?],
            None => self.shards().iter().collect(),
        })
    }

    /// Returns a question as it is passed on to the leader, and its deadline.
    pub(crate) fn for_leader(
        &self,
        shard: &Shard,
        method: &'static str,
        call: &Call,
        request: &(impl Message + Clone + 'static),
    ) -> (Ask, Instant) {
        let left = call.within.unwrap_or(self.settings().append_within);
        let mut request = passed_on(request.clone(), left);
        set_shard(request.metadata_mut(), shard.id());
        set_on_behalf(request.metadata_mut(), &call.pass.on_behalf());
        (Ask::once(method, request), Instant::now() + left)
    }

    pub(crate) fn shard_at(&self, wire: u32) -> Result<&Shard, Status> {
        Ok(self.shards().get(shard("shard", wire)?)?)
    }

    pub(crate) fn name(&self, field: &str, name: String) -> Result<String, Status> {
        Ok(check_name(field, name, &self.settings().limits).map_err(Failed::from)?)
    }
}
