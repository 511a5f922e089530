//! Appending. [`admit`] has the checks of an append, in their order.

pub(crate) mod admit;
pub(crate) mod attempt;
pub mod carry;
pub(crate) mod condition;
pub(crate) mod failure;
pub(crate) mod ids;
pub(crate) mod in_force;
pub(crate) mod marks;
pub(crate) mod names;
pub(crate) mod owners;
pub(crate) mod residency;
pub(crate) mod retry;
pub(crate) mod rights;
pub(crate) mod schemas;
pub(crate) mod subjects;
pub(crate) mod timers;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod two_phases;
pub mod validate;

use std::sync::Arc;

use anabranch_core::Dot;
use anabranch_core::query::Condition;
use anabranch_proto::v1;
use tonic::Status;

use super::aggregates::Insertions;
use crate::{Call, Failed, Gateway, wire};

/// Appends and transactions.
#[derive(Clone)]
pub struct Appends {
    pub(crate) gateway: Gateway,
}

impl Appends {
    /// Appends the events of a message.
    pub async fn append(
        &self,
        call: Call,
        message: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Failed> {
        let mut append = wire::read_append(message)?;
        append.trace = append.trace.or(call.trace);
        if let Some(condition) = &mut append.submission.condition {
            // The gateway checks this too, but only after the work below.
            if !call.is_checked {
                call.pass.check_within(&condition.within)?;
            }
            self.ready_condition(condition).await.map_err(|status| wire::read_failed(&status))?;
        }
        let insertions = Insertions::of(&append.submission.request);
        let account = (!insertions.is_empty()).then(|| Arc::clone(&call.pass.account));
        let mut appended = wire::appended(self.submit(call, append).await?);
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
            self.gateway.reads().widen_condition(condition).await?;
        }
        Ok(())
    }
}
