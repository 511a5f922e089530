//! The service `anabranch.v1.Residency`.

use anabranch_core::atlas::access::{self, Streams};
use anabranch_core::format::Feature;
use anabranch_core::refusal::Invalid;
use anabranch_core::residency::{Holders, Rule, Rules};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Refusal, Region, RegionName};
use anabranch_engine::gateway::forward::was_forwarded;
use anabranch_engine::gateway::route::other_leader;
use anabranch_engine::gateway::{Append, Call, Failed};
use anabranch_engine::shard::Shard;
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_proto::v1::residency_server::Residency;
use tonic::{Request, Response, Status};

use super::Api;
use super::classes::region;
use super::refusal::not_leader;

type Changed = Result<Response<v1::ResidencyChanged>, Status>;

#[tonic::async_trait]
impl Residency for Api {
    async fn set(&self, request: Request<v1::SetResidencyRequest>) -> Changed {
        self.check(&request, &access::Rule::ADMINISTER)?;
        let call = self.call_of(&request);
        let v1::SetResidencyRequest { category, regions, keep_existing, session_token } =
            request.into_inner();
        let rule = Rule::set(&self.name("category", category)?, &regions).map_err(Failed::from)?;
        self.require(Feature::RESIDENCY, "category").await?;
        let seen = self.await_session_in_all(session_token).await?;
        for shard in self.gateway.shards().iter() {
            let change = shard.state().region(|region| Change::checked(region, &rule))?;
            if !keep_existing {
                change.check_earlier_events(shard, &call, &rule.category).await?;
            }
        }
        self.change_residency(call, seen, &rule).await
    }

    async fn remove(&self, request: Request<v1::RemoveResidencyRequest>) -> Changed {
        self.check(&request, &access::Rule::ADMINISTER)?;
        let call = self.call_of(&request);
        let v1::RemoveResidencyRequest { category, session_token } = request.into_inner();
        let rule = Rule::removed(&self.name("category", category)?).map_err(Failed::from)?;
        let seen = self.await_session_in_all(session_token).await?;
        // Past rules count, so that the call can be repeated.
        let had_one =
            |region: &Region| region.residency().ever().any(|(name, _)| name == rule.category);
        if !self.gateway.shards().first().state().region(had_one) {
            return Err(not_now("category", format!("{} has no rule of its own", rule.category)));
        }
        for shard in self.gateway.shards().iter() {
            shard.state().region(|region| Change::checked(region, &rule))?;
        }
        self.change_residency(call, seen, &rule).await
    }

    async fn list(
        &self,
        request: Request<v1::ListResidencyRequest>,
    ) -> Result<Response<v1::ListResidencyResponse>, Status> {
        let pass = self.pass(request.extensions());
        self.await_session_in_all(request.into_inner().session_token).await?;
        let all = self.gateway.shards().first().state().region(|region| region.residency().clone());
        let shown = all.iter().filter(|(name, _)| pass.sees(&Streams::from(*name)));
        let rules = shown.map(|(name, holders)| self.describe_residency(name, holders)).collect();
        Ok(Response::new(v1::ListResidencyResponse { rules }))
    }

    async fn waive(&self, request: Request<v1::WaiveRequest>) -> Changed {
        self.check(&request, &access::Rule::ADMINISTER)?;
        let holder = region("region", &request.get_ref().region)?;
        // A guest may not have imported the invitation of the holder yet.
        let is_known =
            |region: &Region| region.membership().status(&holder).is_some() || !region.is_member();
        if holder == *self.gateway.identity().region() {
            return Err(invalid("region", "is this region; call the one that waits for it", 0, 0));
        }
        if !self.gateway.shards().first().state().region(is_known) {
            return Err(invalid("region", &format!("{holder} is not a region"), 0, 0));
        }
        let waiving = self.waive_at_leaders(&request, &holder);
        if was_forwarded(request.metadata()) {
            waiving.await?;
        } else {
            let action = format!("go on without the payloads of {holder}");
            self.gateway.audited(&self.pass(request.extensions()), &action, waiving).await?;
        }
        // The session is not awaited: it may name the very events that wait.
        let session_token = request.get_ref().session_token.clone();
        Ok(Response::new(v1::ResidencyChanged { session_token }))
    }
}

impl Api {
    async fn change_residency(&self, call: Call, seen: Context, rule: &Rule) -> Changed {
        let append = Append { seen, ..Submission::from(rule.event()).into() };
        let appended = self.gateway.append(call, append).await?;
        Ok(Response::new(v1::ResidencyChanged { session_token: appended.token.encode() }))
    }

    fn describe_residency(&self, name: &str, holders: &Holders) -> v1::ResidencyRule {
        let mut waits_for = Vec::new();
        for shard in self.gateway.shards().iter() {
            shard.state().region(|region| {
                if region.residency().named(name) == Some(holders) {
                    waits_for
                        .extend(region.residency_waits_for(name).iter().map(ToString::to_string));
                } else {
                    waits_for.push(format!("shard {}", shard.id()));
                }
            });
        }
        waits_for.sort_unstable();
        waits_for.dedup();
        let regions = holders.names().map(str::to_owned).collect();
        v1::ResidencyRule { category: name.to_owned(), regions, waits_for }
    }

    async fn waive_at_leaders(
        &self,
        request: &Request<v1::WaiveRequest>,
        holder: &RegionName,
    ) -> Result<(), Status> {
        for shard in self.shards_asked(request)? {
            let leads = shard.raft().leadership().borrow().ready;
            match other_leader(shard) {
                _ if leads => _ = shard.waive(holder),
                Some(address) if !was_forwarded(request.metadata()) => {
                    let method = "/anabranch.v1.Residency/Waive";
                    let (ask, deadline) = self.for_leader(shard, method, request);
                    self.gateway.ask_leader(shard, &address, ask, deadline).await?;
                }
                _ => return Err(not_leader("the shard has no leader now", None)),
            }
        }
        Ok(())
    }
}

/// The rules of one shard, before and after a change.
struct Change {
    before: Rules,
    after: Rules,
}

impl Change {
    /// Refuses a change after which no region could write some streams or bounded counters.
    fn checked(region: &Region, rule: &Rule) -> Result<Self, Status> {
        let own = region.origin().ok_or_else(|| not_leader("this node is starting", None))?;
        let before = region.residency().clone();
        let after = before.with(rule.clone(), own);
        let known = before.excluded_homes(region.homes());
        if let Some((name, home)) = after.excluded_homes(region.homes()).difference(&known).next() {
            let problem = format!(
                "{name:.80} is homed in {home}, which would be excluded; give it a home in a holder first"
            );
            return Err(not_now("regions", problem));
        }
        let counters = region.regions().iter().flat_map(|name| region.rights().all(name));
        let gets_rule =
            |stream: &&str| before.holders(stream).is_none() && after.holders(stream).is_some();
        if let Some(stream) = counters.map(|(counter, _)| &*counter.stream).find(gets_rule) {
            let problem =
                format!("{stream:.80} has a bounded counter, whose changes go to every region");
            return Err(not_now("category", problem));
        }
        Ok(Self { before, after })
    }

    /// Returns true if the change excludes a further region from a stream. That may be a region that joins later.
    fn narrows(&self, stream: &str) -> bool {
        self.after.holders(stream).is_some_and(|after| {
            let is_wider = |before: &Holders| before.regions().any(|name| !after.contains(&name));
            self.before.holders(stream).is_none_or(is_wider)
        })
    }

    /// Refuses if a stream of the category or pattern has events that the rule comes too late for.
    async fn check_earlier_events(
        self,
        shard: &Shard,
        call: &Call,
        name: &str,
    ) -> Result<(), Status> {
        if !self.narrows(name) {
            return Ok(());
        }
        let listing = shard.state().region(Region::listing);
        let prefix = name.trim_end_matches('*').to_owned();
        let found = call.pass.account.long_work(move |_| {
            listing.within(&prefix).map(|(stream, _)| stream).find(|stream| self.narrows(stream))
        });
        let Some(stream) = found.await else { return Ok(()) };
        let problem = format!(
            "{stream:.80} has events already, and a rule covers only new ones: excluded regions keep or get the earlier \
             payloads. Accept that with --keep-existing, or use a new category (docs/residency.md)"
        );
        Err(not_now("keep_existing", problem))
    }
}

fn not_now(field: &str, problem: String) -> Status {
    refusal_status(Refusal::NotNow(Invalid::new(field, problem, 0, 0)))
}
