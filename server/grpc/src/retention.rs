//! The service `anabranch.v1.Retention`.

mod deleted;

use std::sync::Arc;

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::retention::{Record, RetentionPolicy, Scope};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Stamp};
use anabranch_gateway::{Append, Call, Failed};
use anabranch_proto::convert::{invalid_as, refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::retention_server::Retention;
use anabranch_views::retention::{before_revision, has_bounded_counter, rules_in_force};
use tonic::{Code, Request, Response, Status};

use super::Api;
use super::refusal::of_read;

type Changed = Result<Response<v1::RetentionChanged>, Status>;

#[tonic::async_trait]
impl Retention for Api {
    async fn set_rule(&self, request: Request<v1::SetRuleRequest>) -> Changed {
        let call = self.call_of(&request);
        let v1::SetRuleRequest { rule, session_token } = request.into_inner();
        let (scope, policy): (Scope, RetentionPolicy) =
            required("rule", rule)?.try_into().map_err(Failed::from)?;
        let (Scope::Category(name) | Scope::Stream(name)) = &scope;
        self.name("rule.scope", name.clone())?;
        let seen = self.await_session(self.gateway.shards().first(), session_token, 0).await?;
        let has_max_idle = policy.max_idle_ms.is_some();
        if has_max_idle {
            self.check_expiry(&call, &scope).await?;
        }
        let changed = self.change_retention(call, seen, &Record::Rule(scope, policy)).await?;
        Ok(changed.map(|changed| v1::RetentionChanged { has_max_idle, ..changed }))
    }

    async fn list_rules(
        &self,
        request: Request<v1::ListRulesRequest>,
    ) -> Result<Response<v1::ListRulesResponse>, Status> {
        let pass = self.pass(request.extensions());
        let shard = self.gateway.shards().first();
        self.await_session(shard, request.into_inner().session_token, 0).await?;
        let rules = shard.state().region(|region| {
            rules_in_force(region)
                .filter(|(scope, _)| pass.sees(&Scope::clone(scope).into()))
                .map(|(scope, rule)| (scope.clone(), rule).into())
                .collect()
        });
        Ok(Response::new(v1::ListRulesResponse { rules }))
    }

    async fn erasure(
        &self,
        request: Request<v1::ErasureRequest>,
    ) -> Result<Response<v1::ErasureResponse>, Status> {
        self.check(&request, &Verb::Delete.on(Streams::ALL))?;
        let account = self.account(request.extensions());
        self.handle_erasure(&account, request.into_inner()).await.map(Response::new)
    }

    async fn deleted_ids(
        &self,
        request: Request<v1::DeletedIdsRequest>,
    ) -> Result<Response<v1::DeletedIdsResponse>, Status> {
        let pass = self.pass(request.extensions());
        self.handle_deleted_ids(pass, request.into_inner()).await.map(Response::new)
    }

    async fn truncate(&self, request: Request<v1::TruncateRequest>) -> Changed {
        let call = self.call_of(&request);
        let v1::TruncateRequest { stream, before, session_token } = request.into_inner();
        let scope = Scope::Stream(self.name("stream", stream.clone())?);
        call.pass.check_on(Verb::Delete, &stream).map_err(refusal_status)?;
        let shard = self.gateway.shards().of_stream(&stream);
        let seen = self.await_session(shard, session_token, 0).await?;
        let state = Arc::clone(shard.state());
        let events =
            state.region(|region| region.stream(&stream).map_or(0, |head| head.next_revision));
        if before >= events {
            let problem = format!("{stream:.80} has no revision {before}");
            return Err(invalid_as(
                Code::FailedPrecondition,
                "before",
                &problem,
                events.saturating_sub(1),
                before,
            ));
        }
        let cut =
            call.pass.account.long_work(move |_| before_revision(&*state, &stream, before)).await;
        let cuts = vec![(scope, cut.map_err(|error| of_read(error.into()))?)];
        self.change_retention(
            call.to(shard),
            seen,
            &Record::Deleted { not_before: Stamp::ZERO, cuts },
        )
        .await
    }
}

impl Api {
    /// Refuses an expiry that would leave bounded counters behind.
    async fn check_expiry(&self, call: &Call, scope: &Scope) -> Result<(), Status> {
        const FIELD: &str = "rule.max_idle_ms";
        call.pass.check(&Verb::Delete.on(scope.clone().into())).map_err(refusal_status)?;
        let state = Arc::clone(self.gateway.shards().first().state());
        let category = scope.category().to_owned();
        let found = call.pass.account.long_work(move |_| has_bounded_counter(&*state, &category));
        if found.await.map_err(|error| of_read(error.into()))? {
            let problem = format!(
                "category {} has a bounded counter, which cannot expire; delete its streams one by one",
                scope.category()
            );
            return Err(invalid_as(Code::FailedPrecondition, FIELD, &problem, 0, 0));
        }
        Ok(())
    }

    async fn change_retention(&self, call: Call, seen: Context, record: &Record) -> Changed {
        let appended = self
            .gateway
            .append(call, Append { seen, ..Submission::from(record.event()).into() })
            .await?;
        let session_token = appended.token.encode();
        Ok(Response::new(v1::RetentionChanged { session_token, has_max_idle: false }))
    }
}
