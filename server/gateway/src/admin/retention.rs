//! Retention policies and truncation.

use std::sync::Arc;

use anabranch_core::atlas::access::Verb;
use anabranch_core::retention::{Record, RetentionPolicy, Scope};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Stamp};
use anabranch_proto::convert::{invalid_as, refusal_status, required};
use anabranch_proto::v1;
use anabranch_views::retention::{before_revision, has_bounded_counter, rules_in_force};
use tonic::{Code, Status};

use crate::refusal::{not_now, of_read};
use crate::{Admin, Append, Call, Failed};

type Changed = Result<v1::RetentionChanged, Status>;

impl Admin {
    /// Sets a retention policy.
    #[anabranch_base::boxed]
    pub async fn set_retention(&self, call: Call, request: v1::SetRuleRequest) -> Changed {
        let v1::SetRuleRequest { rule, session_token } = request;
        let (scope, policy): (Scope, RetentionPolicy) =
            required("rule", rule)?.try_into().map_err(Failed::from)?;
        let (Scope::Category(name) | Scope::Stream(name)) = &scope;
        self.gateway.name("rule.scope", name.clone())?;
        let seen = self.gateway.await_session(self.gateway.first_shard(), session_token, 0).await?;
        let has_max_idle = policy.max_idle_ms.is_some();
        if has_max_idle {
            self.check_expiry(&call, &scope).await?;
        }
        let changed = self.change_retention(call, seen, &Record::Rule(scope, policy)).await?;
        Ok(v1::RetentionChanged { has_max_idle, ..changed })
    }

    /// Lists the retention policies.
    #[anabranch_base::boxed]
    pub async fn list_retention(
        &self,
        Call { pass, .. }: Call,
        request: v1::ListRulesRequest,
    ) -> Result<v1::ListRulesResponse, Status> {
        let shard = self.gateway.first_shard();
        self.gateway.await_session(shard, request.session_token, 0).await?;
        let rules = shard.region(|region| {
            rules_in_force(region)
                .filter(|(scope, _)| pass.sees(&Scope::clone(scope).into()))
                .map(|(scope, rule)| (scope.clone(), rule).into())
                .collect()
        });
        Ok(v1::ListRulesResponse { rules })
    }

    /// Deletes the beginning of a stream.
    #[anabranch_base::boxed]
    pub async fn truncate(&self, call: Call, request: v1::TruncateRequest) -> Changed {
        let v1::TruncateRequest { stream, before, session_token } = request;
        let scope = Scope::Stream(self.gateway.name("stream", stream.clone())?);
        call.pass.check_on(Verb::Delete, &stream).map_err(refusal_status)?;
        let shard = self.gateway.shards().of_stream(&stream);
        let seen = self.gateway.await_session(shard, session_token, 0).await?;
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
        let cuts = vec![(scope, cut.map_err(of_read)?)];
        self.change_retention(
            call.to(shard),
            seen,
            &Record::Deleted { not_before: Stamp::ZERO, cuts },
        )
        .await
    }

    /// Refuses an expiry that would leave bounded counters behind.
    async fn check_expiry(&self, call: &Call, scope: &Scope) -> Result<(), Status> {
        const FIELD: &str = "rule.max_idle_ms";
        call.pass.check(&Verb::Delete.on(scope.clone().into())).map_err(refusal_status)?;
        let state = Arc::clone(self.gateway.first_shard().state());
        let category = scope.category().to_owned();
        let found = call.pass.account.long_work(move |_| has_bounded_counter(&*state, &category));
        if found.await.map_err(of_read)? {
            let problem = format!(
                "category {} has a bounded counter, which cannot expire; delete its streams one by one",
                scope.category()
            );
            return Err(not_now(FIELD, problem));
        }
        Ok(())
    }

    async fn change_retention(&self, call: Call, seen: Context, record: &Record) -> Changed {
        let appended = self
            .gateway
            .appends()
            .submit(call, Append { seen, ..Submission::from(record.event()).into() })
            .await?;
        let session_token = appended.token.encode();
        Ok(v1::RetentionChanged { session_token, has_max_idle: false })
    }
}
