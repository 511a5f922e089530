//! Residency rules.

mod overtaken;

use std::sync::Arc;

use anabranch_core::aggregate::Definition;
use anabranch_core::atlas::access::{self, Streams};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::topic_stream;
use anabranch_core::residency::{Holders, Rule, Rules};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, EventView, Region, RegionName, timer};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::invalid;
use anabranch_proto::v1;
use anabranch_shard::{Shard, find_in_open_copies};
use tonic::Status;

use super::homes::region;
use crate::refusal::{not_leader, not_now, of_read};
use crate::route::other_leader;
use crate::{Admin, Append, Call, Failed};

type Changed = Result<v1::ResidencyChanged, Status>;

impl Admin {
    /// Keeps the new payloads of a category in some regions.
    #[anabranch_base::boxed]
    pub async fn set_residency(&self, call: Call, request: v1::SetResidencyRequest) -> Changed {
        call.check(&access::Rule::ADMINISTER)?;
        let v1::SetResidencyRequest { category, regions, keep_existing, session_token } = request;
        let rule =
            Rule::set(&self.gateway.name("category", category)?, &regions).map_err(Failed::from)?;
        let seen = self.gateway.await_session_in_all(session_token).await?;
        let mut checked = Vec::new();
        for shard in self.gateway.shards().iter() {
            let frontier = shard.state().frontier();
            let change = shard.region(|region| Change::checked(region, &rule))?;
            change.check_definitions(shard, &call).await?;
            if !keep_existing {
                change.check_earlier_events(shard, &call, &rule.category).await?;
                // This call may repeat one that has ended before all regions had the rule.
                overtaken::check(shard, &call, &rule, None).await?;
                checked.push((shard, frontier));
            }
        }
        let changed = self.change_residency(call.clone(), seen, &rule).await?;
        for (shard, frontier) in checked {
            overtaken::check(shard, &call, &rule, Some(frontier)).await?;
        }
        Ok(changed)
    }

    /// Removes a residency rule.
    #[anabranch_base::boxed]
    pub async fn remove_residency(
        &self,
        call: Call,
        request: v1::RemoveResidencyRequest,
    ) -> Changed {
        call.check(&access::Rule::ADMINISTER)?;
        let v1::RemoveResidencyRequest { category, session_token } = request;
        let rule =
            Rule::removed(&self.gateway.name("category", category)?).map_err(Failed::from)?;
        let seen = self.gateway.await_session_in_all(session_token).await?;
        // Past rules count, so that the call can be repeated.
        let had_one =
            |region: &Region| region.residency().ever().any(|(name, _)| name == rule.category);
        if !self.gateway.region(had_one) {
            return Err(not_now("category", format!("{} has no rule of its own", rule.category)));
        }
        for shard in self.gateway.shards().iter() {
            shard.region(|region| Change::checked(region, &rule))?;
        }
        self.change_residency(call, seen, &rule).await
    }

    /// Lists the residency rules.
    #[anabranch_base::boxed]
    pub async fn list_residency(
        &self,
        Call { pass, .. }: Call,
        request: v1::ListResidencyRequest,
    ) -> Result<v1::ListResidencyResponse, Status> {
        self.gateway.await_session_in_all(request.session_token).await?;
        let all = self.gateway.region(|region| region.residency().clone());
        let shown = all.iter().filter(|(name, _)| pass.sees(&Streams::from(*name)));
        let rules = shown.map(|(name, holders)| self.describe_residency(name, holders)).collect();
        Ok(v1::ListResidencyResponse { rules })
    }

    /// Goes on without the payloads that only another holder has.
    #[anabranch_base::boxed]
    pub async fn waive(&self, call: Call, request: v1::WaiveRequest) -> Changed {
        call.check(&access::Rule::ADMINISTER)?;
        let holder = region("region", &request.region)?;
        // A guest may not have imported the invitation of the holder yet.
        let is_known =
            |region: &Region| region.membership().status(&holder).is_some() || !region.is_member();
        if holder == *self.gateway.identity().region() {
            return Err(invalid("region", "is this region; call the one that waits for it"));
        }
        if !self.gateway.region(is_known) {
            return Err(invalid("region", &format!("{holder} is not a region")));
        }
        let waiving = self.waive_at_leaders(&call, &request, &holder);
        if call.is_forwarded {
            waiving.await?;
        } else {
            let action = format!("go on without the payloads of {holder}");
            self.gateway.access().audited(&call.pass, &action, waiving).await?;
        }
        // The session is not awaited: it may name the very events that wait.
        let session_token = request.session_token.clone();
        Ok(v1::ResidencyChanged { session_token })
    }

    /// Refuses a bounded counter under a rule.
    pub(crate) fn check_residency_of(&self, definition: &Definition) -> Result<(), Status> {
        let category = &definition.category;
        let has_rule = |region: &Region| region.residency().holders(category).is_some();
        if definition.has_bounded_counter() && self.gateway.region(has_rule) {
            return Err(bounded("definition", category));
        }
        Ok(())
    }

    async fn change_residency(&self, call: Call, seen: Context, rule: &Rule) -> Changed {
        let append = Append { seen, ..Submission::from(rule.event()).into() };
        let appended = self.gateway.appends().submit(call, append).await?;
        Ok(v1::ResidencyChanged { session_token: appended.token.encode() })
    }

    fn describe_residency(&self, name: &str, holders: &Holders) -> v1::ResidencyRule {
        let mut waits_for = Vec::new();
        for shard in self.gateway.shards().iter() {
            shard.region(|region| {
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
        call: &Call,
        request: &v1::WaiveRequest,
        holder: &RegionName,
    ) -> Result<(), Status> {
        for shard in self.gateway.shards_asked(call)? {
            let leads = shard.leads();
            match other_leader(shard) {
                _ if leads => _ = shard.waive(holder),
                Some(address) if !call.is_forwarded => {
                    let method = "/anabranch.v1.Residency/Waive";
                    let (ask, deadline) = self.gateway.for_leader(shard, method, call, request);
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
        let change = Self { before, after };
        let mut streams = counters.map(|(counter, _)| &*counter.stream);
        if let Some(stream) = streams.find(|stream| change.gives_rule(stream)) {
            return Err(bounded("category", stream));
        }
        Ok(change)
    }

    /// Refuses a rule over a bounded counter that is defined, even if it has no events yet.
    async fn check_definitions(&self, shard: &Shard, call: &Call) -> Result<(), Status> {
        let listing = shard.region(Region::listing);
        let defined = call.pass.account.long_work(move |_| -> Vec<String> {
            let prefix = format!("{}-", Definition::CATEGORY);
            listing.within(&prefix).map(|(stream, _)| stream[prefix.len()..].to_owned()).collect()
        });
        let mut covered = defined.await;
        covered.retain(|category| self.gives_rule(category));
        for category in covered {
            let newest = crate::aggregates::newest(shard, &category).await?;
            if newest.is_some_and(|definition| definition.has_bounded_counter()) {
                return Err(bounded("category", &category));
            }
        }
        Ok(())
    }

    /// Returns true if a stream or category has a rule only after the change.
    fn gives_rule(&self, stream: &str) -> bool {
        self.before.holders(stream).is_none() && self.after.holders(stream).is_some()
    }

    /// Returns true if the change excludes a further region from a stream. That may be a region that joins later.
    fn narrows(&self, stream: &str) -> bool {
        self.after.holders(stream).is_some_and(|after| {
            self.before.holders(stream).is_none_or(|before| !before.is_within(after))
        })
    }

    /// Refuses if a stream of the category or pattern has events that the rule comes too late for, committed or not.
    async fn check_earlier_events(
        self,
        shard: &Shard,
        call: &Call,
        name: &str,
    ) -> Result<(), Status> {
        if !self.narrows(name) {
            return Ok(());
        }
        let warning = if self.may_split(name) {
            "Each new holder was excluded by an earlier rule. So a stream with old and new events may be whole in no \
             region, and then its aggregate can be read nowhere. "
        } else {
            ""
        };
        let (state, name) = (Arc::clone(shard.state()), name.to_owned());
        let found = call.pass.account.long_work(move |_| -> Result<_, StoreError> {
            // In this order, a commit in between is not missed.
            let open = find_in_open_copies(&state, |copy, streams| {
                self.too_late_for(&name, copy, streams)
            })?;
            let listing = state.region(Region::listing);
            let has_payloads =
                |stream: &str| !state.region(|region| counts_partitions(region, stream));
            let prefix = name.trim_end_matches('*');
            let written = listing
                .within(prefix)
                .find(|(stream, _)| self.narrows(stream) && has_payloads(stream));
            let timers = [timer::PREFIX, prefix].concat();
            let scheduled = listing.within(&timers).find_map(|(records, _)| {
                let (stream, id) = timer::parts(&records)?;
                (id != timer::ANY && self.narrows(stream))
                    .then(|| format!("{stream:.80} has the timer {id:.80} already"))
            });
            let written = written.map(|(stream, _)| format!("{stream:.80} has events already"));
            Ok(written.or(scheduled).or(open))
        });
        let Some(found) = found.await.map_err(of_read)? else {
            return Ok(());
        };
        let problem = format!(
            "{found}, and a rule covers only new ones: excluded regions keep or get the earlier payloads. \
             {warning}Accept that with --keep-existing, or use a new category (docs/manage-data/data-residency.md)"
        );
        Err(not_now("keep_existing", problem))
    }

    /// Describes a prepare or staged batch that takes payloads to a region which the rule `name` excludes.
    fn too_late_for(&self, name: &str, copy: &EventView, streams: &[String]) -> Option<String> {
        let holders = self.after.named(name)?;
        if copy.holders().is_some_and(|has| has.is_within(holders)) {
            return None;
        }
        let transaction = copy.stream.split_once('-')?.1;
        if let Some(has) = copy.withheld().filter(|_| streams.is_empty()) {
            return Some(format!(
                "the open transaction {transaction} may have events of {name} (ask in {has} to be sure)"
            ));
        }
        let stream = streams.iter().find(|stream| self.narrows(stream))?;
        Some(format!("the open transaction {transaction} has events of {stream:.80}"))
    }

    /// Returns true if no holder of the rule `name` is sure to have all earlier payloads of a category under it.
    fn may_split(&self, name: &str) -> bool {
        let Some(holders) = self.after.named(name) else { return false };
        let mut covered = self.after.ever().map(|(of, _)| of).filter(|of| self.narrows(of));
        covered.any(|of| holders.regions().all(|one| self.before.ever_excluded(of, &one)))
    }
}

/// Returns true if the stream only counts the partitions of a log topic.
fn counts_partitions(region: &Region, stream: &str) -> bool {
    let name = category(stream);
    stream == topic_stream(name) && log_partitions(region, name).is_some()
}

fn bounded(field: &str, name: &str) -> Status {
    let problem = format!(
        "{name:.80} cannot have both a residency rule and a bounded counter, whose changes go to every region; \
         keep the counter in a category that no rule covers"
    );
    not_now(field, problem)
}
