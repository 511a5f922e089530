//! The metadata of requests that are passed on to the shard's leader, and appends as such requests.
//!
//! A request is passed on once. The node that gets it with [`FORWARDED`] set answers it or refuses it.
//! Otherwise two nodes that each take the other for the leader would pass it back and forth.

mod shown;

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::traces::TraceParent;
use anabranch_core::ShardId;
use anabranch_proto::convert::TRACEPARENT;
use anabranch_shard::Shard;
pub(crate) use shown::once_shown;
use tokio::time::Instant;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Extensions, Request, Status};

use super::route::{Ask, decoded};
use super::{Append, Appended, Call, Failed, Gateway, wire};
use crate::Pass;

/// Key of the request metadata that counts the regions that a request was carried to.
pub const HOPS: &str = "anabranch-hops";
/// Key of the request metadata that marks a request as passed on.
pub const FORWARDED: &str = "anabranch-forwarded";
/// Key of the request metadata with the shard that a request is passed on for.
const SHARD: &str = "anabranch-shard";
/// Key of the request metadata that names the user for whom a node calls.
pub const ON_BEHALF: &str = "anabranch-on-behalf";
/// Key of the request metadata with the version of the access settings by which an append was checked.
const ACCESS_VERSION: &str = "anabranch-access-version";
/// Key of the request metadata that stands for [`Call::is_continuation`].
const CONTINUATION: &str = "anabranch-continuation";

impl Gateway {
    /// Returns the caller of a request of gRPC. With access control, one that has not logged in may do nothing.
    pub fn pass_in(&self, extensions: &Extensions) -> Arc<Pass> {
        let unknown = || {
            if self.settings().access.is_some() {
                self.access().pass_of_user(":nobody")
            } else {
                self.access().own_pass()
            }
        };
        extensions.get().cloned().unwrap_or_else(unknown)
    }

    /// Reads the circumstances of a request of gRPC.
    pub fn call_of<T>(&self, request: &Request<T>) -> Call {
        let metadata = request.metadata();
        Call {
            // Only nodes get this mark past the log-in.
            is_checked: was_forwarded(metadata),
            checked_by_version: checked_by_version(metadata),
            is_forwarded: was_forwarded(metadata),
            is_continuation: is_continuation(metadata),
            hops: hops(metadata),
            shard: forwarded_for(metadata),
            trace: traceparent(metadata),
            ..Call::new(self.pass_in(request.extensions()), within(metadata))
        }
    }

    /// Appends through the leader at `address`, and waits until this node shows the append.
    pub(crate) async fn append_there(
        &self,
        shard: &Shard,
        address: &str,
        append: Append,
        call: &Call,
        deadline: Instant,
    ) -> Result<Appended, Failed> {
        let failed = |status: Status| wire::read_failed(&status);
        let left = deadline.saturating_duration_since(Instant::now());
        let mut request = passed_on(wire::append(append), left);
        set_hops(request.metadata_mut(), call.hops);
        set_shard(request.metadata_mut(), shard.id());
        set_on_behalf(request.metadata_mut(), &call.pass.on_behalf());
        if let Some(version) = call.pass.version() {
            request.metadata_mut().insert(ACCESS_VERSION, version.into());
        }
        if call.is_continuation {
            request.metadata_mut().insert(CONTINUATION, 1.into());
        }
        let ask = Ask::once("/anabranch.v1.Events/Append", request);
        let appending = async {
            let answered = self.ask_leader(shard, address, ask, deadline).await;
            Ok(wire::read_appended(answered.and_then(decoded).map_err(failed)?)?)
        };
        // The caller of a carried append reads in its own region.
        if call.hops > 0 { appending.await } else { once_shown(shard, deadline, appending).await }
    }
}

/// Returns whether another node of the region has passed the request on.
pub fn was_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// Returns true if another node has passed on an append that continues a request.
pub fn is_continuation(metadata: &MetadataMap) -> bool {
    was_forwarded(metadata) && metadata.contains_key(CONTINUATION)
}

/// Returns the number of regions that a request was carried to. If the metadata is not a number, the result
/// is more than is allowed.
pub fn hops(metadata: &MetadataMap) -> u32 {
    let Some(told) = metadata.get(HOPS) else { return 0 };
    told.to_str().ok().and_then(|told| told.parse().ok()).unwrap_or(u32::MAX)
}

/// Returns the version of the access settings by which another node has checked an append.
pub fn checked_by_version(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(ACCESS_VERSION)?.to_str().ok()?.parse().ok()
}

/// Writes the number of regions that a request was carried to.
pub fn set_hops(metadata: &mut MetadataMap, hops: u32) {
    metadata.insert(HOPS, hops.into());
}

/// Names the shard that a request is passed on for. No name stands for the first one.
pub fn set_shard(metadata: &mut MetadataMap, shard: ShardId) {
    if shard != ShardId(0) {
        metadata.insert(SHARD, shard.0.into());
    }
}

/// Returns the shard that a request was passed on for, if it was passed on.
pub fn forwarded_for(metadata: &MetadataMap) -> Option<ShardId> {
    let named = || metadata.get(SHARD)?.to_str().ok()?.parse().ok();
    was_forwarded(metadata).then(|| ShardId(named().unwrap_or(0)))
}

/// Names the user for whom a request is passed on, if there is one.
pub fn set_on_behalf(metadata: &mut MetadataMap, on_behalf: &str) {
    if !on_behalf.is_empty() {
        let text = on_behalf.replace(char::is_control, "?");
        metadata
            .insert(ON_BEHALF, text.try_into().expect("any other character may be in a header"));
    }
}

/// Makes the request that is passed on. It has to be answered within `within`.
pub fn passed_on<T>(message: T, within: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(within);
    request.metadata_mut().insert(FORWARDED, AsciiMetadataValue::from_static("1"));
    request
}

/// Returns the trace context of a call, if it has one.
pub fn traceparent(metadata: &MetadataMap) -> Option<TraceParent> {
    TraceParent::parse(metadata.get(TRACEPARENT)?.to_str().ok()?)
}

/// Returns the time that the caller gives, if it gives any.
///
/// Shape: as gRPC has it, up to 8 digits and a unit.
pub fn within(metadata: &MetadataMap) -> Option<Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let value: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(value * 3600)),
        "M" => Some(Duration::from_secs(value * 60)),
        "S" => Some(Duration::from_secs(value)),
        "m" => Some(Duration::from_millis(value)),
        "u" => Some(Duration::from_micros(value)),
        "n" => Some(Duration::from_nanos(value)),
        _ => None,
    }
}
