//! Append: from the wire to the gateway, and its answer back.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::traces::TraceParent;
use anabranch_core::Dot;
use anabranch_core::query::Condition;
use anabranch_gateway::forward::{
    checked_by_version, forwarded_for, hops, is_continuation, was_forwarded,
};
use anabranch_gateway::{Call, Failed, wire};
use anabranch_proto::convert::{LEADER, TRACEPARENT};
use anabranch_proto::v1;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Request, Response, Status};

use super::Api;
use super::aggregates::Insertions;

impl Api {
    pub(super) async fn handle_append(
        &self,
        mut request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        super::retried::admit(&mut request)?;
        let call = self.call_of_append(&request);
        let response =
            self.append(call, traceparent(request.metadata()), request.into_inner()).await?;
        let leader = AsciiMetadataValue::try_from(&*response.leader).ok();
        let mut response = Response::new(response);
        if let Some(leader) = leader.filter(|leader| !leader.is_empty()) {
            response.metadata_mut().insert(LEADER, leader);
        }
        Ok(response)
    }

    pub(super) fn call_of_append<T>(&self, request: &Request<T>) -> Call {
        let metadata = request.metadata();
        Call {
            pass: self.pass(request.extensions()),
            // Only nodes get this mark past `Guarded`.
            is_checked: was_forwarded(metadata),
            checked_by_version: checked_by_version(metadata),
            within: within(metadata),
            is_forwarded: was_forwarded(metadata),
            stays_in_region: false,
            is_continuation: is_continuation(metadata),
            hops: hops(metadata),
            shard: forwarded_for(metadata),
        }
    }

    pub(super) async fn append(
        &self,
        call: Call,
        trace: Option<TraceParent>,
        message: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Failed> {
        let mut append = wire::read_append(message)?;
        append.trace = append.trace.or(trace);
        if let Some(condition) = &mut append.submission.condition {
            // The gateway checks this too, but only after the work below.
            if !call.is_checked {
                call.pass.check_within(&condition.within)?;
            }
            self.ready_condition(condition).await.map_err(|status| wire::read_failed(&status))?;
        }
        let insertions = Insertions::of(&append.submission.request);
        let account = (!insertions.is_empty()).then(|| Arc::clone(&call.pass.account));
        let mut appended = wire::appended(self.gateway.append(call, append).await?);
        if let Some(account) = account
            && let Some(Ok(first)) = appended.first.clone().map(Dot::try_from)
        {
            // Parsed payloads are large, so only a few are in memory at once.
            appended.inserted =
                Box::pin(account.append_work(move |_| insertions.ids(&first))).await;
        }
        Ok(v1::AppendResponse { shards: self.gateway.shards().count().into(), ..appended })
    }

    /// Gives a condition the types that its read has matched.
    async fn ready_condition(&self, condition: &mut Condition) -> Result<(), Status> {
        if condition.follows_upcast() && condition.query.has_types() {
            self.widen_condition(condition).await?;
        }
        Ok(())
    }
}

/// Returns the trace context of a call, if it has one.
pub(super) fn traceparent(metadata: &MetadataMap) -> Option<TraceParent> {
    TraceParent::parse(metadata.get(TRACEPARENT)?.to_str().ok()?)
}

/// Returns the time that the caller gives, if it gives any.
///
/// Shape: as gRPC has it, up to 8 digits and a unit.
pub(super) fn within(metadata: &MetadataMap) -> Option<Duration> {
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
