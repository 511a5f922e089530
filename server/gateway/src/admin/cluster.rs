//! The status of a shard, and changes of its voters and of the regions.

mod checks;
mod majority;
mod survey;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::is_address;
use anabranch_core::RegionName;
use anabranch_core::atlas::access::Rule;
use anabranch_core::sequencer::Submission;
use anabranch_core::timer::holds;
use anabranch_proto::convert::{beyond, invalid};
use anabranch_proto::v1;
use anabranch_proto::v1::change_region_request::Goal as Wanted;
use anabranch_raft::Node;
use anabranch_shard::Shard;
use tokio::time::Instant;
use tonic::Status;

use crate::forward::passed_on;
use crate::refusal::{not_leader, of_membership, unknown};
use crate::regions::{self, ChangeError, Changed, Deciders, Goal, Terms};
use crate::route::{Ask, decoded};
use crate::{Admin, Call, with_margin};

impl Admin {
    /// Returns the status of a shard.
    #[anabranch_base::boxed]
    pub async fn status(
        &self,
        _: Call,
        request: v1::StatusRequest,
    ) -> Result<v1::StatusResponse, Status> {
        let shard = self.gateway.shard_at(request.shard)?.clone();
        let admin = self.clone();
        // Looks up the age of events.
        let status = anabranch_base::env::blocking(move || admin.status_of(&shard)).await;
        Ok(status)
    }

    /// Returns hashes by which regions are compared.
    #[anabranch_base::boxed]
    pub async fn fingerprint(
        &self,
        call: Call,
        request: v1::FingerprintRequest,
    ) -> Result<v1::FingerprintResponse, Status> {
        call.check(&Rule::OPERATE)?;
        let account = Arc::clone(&call.pass.account);
        let shard = self.gateway.shard_at(request.shard)?.clone();
        let admin = self.clone();
        // A pass over all streams.
        let made =
            account.long_work(move |_| admin.fingerprint_of(&shard, &request.buckets)).await?;
        account.check()?;
        Ok(made)
    }

    /// Shows the state of an upgrade, or finalizes it.
    #[anabranch_base::boxed]
    pub async fn upgrade(
        &self,
        call: Call,
        request: v1::UpgradeRequest,
    ) -> Result<v1::UpgradeResponse, Status> {
        call.check(&Rule::OPERATE)?;
        if !request.finalize {
            return Ok(self.upgrade_status().await);
        }
        let finalizing = self.finalize(&call, request.strict_checks);
        if call.is_forwarded {
            return finalizing.await;
        }
        self.gateway.access().audited(&call.pass, "finalize the upgrade", finalizing).await
    }

    /// Takes an operator's word that this node's clock is right.
    #[anabranch_base::boxed]
    pub async fn confirm_clock(
        &self,
        call: Call,
        _: v1::ConfirmClockRequest,
    ) -> Result<v1::ConfirmClockResponse, Status> {
        call.check(&Rule::OPERATE)?;
        let confirming = async {
            let confirmed = self.gateway.first_shard().node_time().confirm();
            confirmed.map_err(|doubted| Status::failed_precondition(doubted.to_string()))?;
            let (node, unix_ms) =
                (self.gateway.identity().node().0, self.gateway.clock().unix_ms());
            Ok(v1::ConfirmClockResponse { node, unix_ms })
        };
        self.gateway.access().audited(&call.pass, "confirm the clock", confirming).await
    }

    /// Changes the voters of a shard, for a caller at the API's port.
    #[anabranch_base::boxed]
    pub async fn change_membership(
        &self,
        call: Call,
        request: v1::ChangeMembershipRequest,
    ) -> Result<v1::ChangeMembershipResponse, Status> {
        call.check(&Rule::OPERATE)?;
        if !self.gateway.settings().membership_on_api {
            return Err(Status::permission_denied(NOT_HERE));
        }
        if call.is_forwarded {
            return self.change_members(&call, request, false).await;
        }
        self.gateway
            .access()
            .audited(&call.pass, &of_members(&request), self.change_members(&call, request, true))
            .await
    }

    /// Changes the part of a region, for a caller at the API's port.
    #[anabranch_base::boxed]
    pub async fn change_region(
        &self,
        call: Call,
        request: v1::ChangeRegionRequest,
    ) -> Result<v1::ChangeRegionResponse, Status> {
        call.check(&Rule::OPERATE)?;
        if !self.gateway.settings().membership_on_api {
            return Err(Status::permission_denied(REGIONS_NOT_HERE));
        }
        self.change_region_as_operator(call, request).await
    }

    /// Changes the voters, for a caller who has shown the region's certificate to this node. It is not passed on to the leader.
    #[anabranch_base::boxed]
    pub async fn change_membership_as_operator(
        &self,
        call: Call,
        request: v1::ChangeMembershipRequest,
    ) -> Result<v1::ChangeMembershipResponse, Status> {
        self.gateway
            .access()
            .audited(&call.pass, &of_members(&request), self.change_members(&call, request, false))
            .await
    }

    /// Changes the part of a region, for such a caller.
    #[anabranch_base::boxed]
    pub async fn change_region_as_operator(
        &self,
        call: Call,
        request: v1::ChangeRegionRequest,
    ) -> Result<v1::ChangeRegionResponse, Status> {
        self.gateway
            .access()
            .audited(&call.pass, &of_region(&request), self.change_region_here(&call, request))
            .await
    }
}

/// Describes a change of the members for the audit log.
fn of_members(request: &v1::ChangeMembershipRequest) -> String {
    if !request.moved.is_empty() {
        let to = |one: &v1::Member| format!("node {} to {:.300}", one.node, one.raft_address);
        return format!("move {}", Vec::from_iter(request.moved.iter().map(to)).join(", "));
    }
    format!(
        "set the voters to {:?}",
        Vec::from_iter(request.voters.iter().map(|member| member.node))
    )
}

/// Describes a change of a region for the audit log.
fn of_region(request: &v1::ChangeRegionRequest) -> String {
    let alone = if request.accept_loss.is_empty() { "" } else { ", without a majority" };
    let from = if request.from.is_empty() {
        String::new()
    } else {
        format!(", unsigned from {:.63}", request.from)
    };
    let loss = if request.lose_payloads { ", giving up payloads" } else { "" };
    let timers = if request.fire_timers { ", firing its timers" } else { "" };
    format!("{:?} region {:.63}{alone}{from}{loss}{timers}", request.goal(), request.region)
}

/// Answer to a change of the members that comes to the API's port.
const NOT_HERE: &str = "the members are changed at the Raft port of their leader, with a certificate of \
                        the region: `anabranch members --config node.toml --voters ...` does it; with \
                        membership-on-api = true it is served here, too";

/// Answer to a change of the regions at the API's port.
const REGIONS_NOT_HERE: &str = "regions are changed at the Raft port of the leader, with a \
                                certificate of the region: `anabranch regions --config node.toml ...` does \
                                it; with membership-on-api = true it is served here, too";

impl Admin {
    /// Changes the part of a region, if this node is the leader.
    async fn change_region_here(
        &self,
        call: &Call,
        request: v1::ChangeRegionRequest,
    ) -> Result<v1::ChangeRegionResponse, Status> {
        let within = call.within.unwrap_or(self.gateway.settings().membership_within);
        // The answer has to reach the caller in time, too.
        let deadline = Instant::now() + within * 9 / 10;
        let message = request;
        let shard = self.gateway.shard_at(message.shard)?;
        let region = RegionName::new(&message.region)
            .map_err(|error| invalid("region", &error.to_string()))?;
        let leadership = shard.raft().leadership().borrow().clone();
        if !leadership.mine {
            let leader = leadership.leader.map(|(_, node)| node.api_address);
            return Err(not_leader("this node does not lead the shard", leader.as_deref()));
        }
        let gossip =
            self.gateway.gossip().ok_or_else(|| not_leader("this node is starting", None))?;
        let hold_timers = message.hold_timers;
        // The other shards follow the first one.
        let has_chosen = message.strict_checks || message.shard > 0;
        let goal = goal(message)?;
        if !has_chosen {
            shard.region(|state| checks::before_change(state, &region, &goal))?;
        }
        let write = async |record: anabranch_core::Event| {
            let call =
                Call::new(self.gateway.access().own_pass(), Some(within / 2)).checked().to(shard);
            self.gateway.appends().submit(call, Submission::from(record).into()).await
        };
        let of = shard.clone();
        let holds = anabranch_base::env::blocking(move || of.shown_timer_holds()).await;
        let was_held = holds.iter().any(|(name, _)| name == region.as_str());
        // Before the change, because the successor fires overdue timers at once.
        if hold_timers {
            write(holds::hold(region.as_str())).await?;
        }
        let changed = regions::change(shard, &gossip, &region, &goal, deadline).await;
        let may_have_changed = matches!(
            changed,
            Ok(_) | Err(ChangeError::Undecided { .. } | ChangeError::Unfinished { .. })
        );
        if hold_timers && !was_held && !may_have_changed {
            write(holds::release(region.as_str())).await?;
        }
        match changed {
            Ok(Changed { change, was_so }) => Ok(v1::ChangeRegionResponse { change, was_so }),
            Err(error @ ChangeError::Unknown { .. }) => Err(invalid("region", &error.to_string())),
            Err(
                error @ (ChangeError::Undecided { waited, .. }
                | ChangeError::Unfinished { waited, .. }),
            ) => Err(unknown(error.to_string(), waited)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }

    /// Changes the members if this node is the leader. Otherwise passes the request on, if that is allowed.
    async fn change_members(
        &self,
        call: &Call,
        request: v1::ChangeMembershipRequest,
        may_pass_on: bool,
    ) -> Result<v1::ChangeMembershipResponse, Status> {
        let within = call.within.unwrap_or(self.gateway.settings().membership_within);
        let deadline = Instant::now() + with_margin(within);
        let message = request;
        let shard = self.gateway.shard_at(message.shard)?;
        let unfinished = |_| not_leader("this node has not finished its restore", None);
        tokio::time::timeout_at(deadline, self.restored()).await.map_err(unfinished)?;
        let leadership = shard.raft().leadership().borrow().clone();
        match leadership.leader.map(|(_, node)| node.api_address) {
            _ if leadership.mine => change_here(shard, message, deadline).await,
            Some(address) if may_pass_on => {
                let request =
                    passed_on(message, deadline.saturating_duration_since(Instant::now()));
                let ask = Ask::once("/anabranch.v1.Cluster/ChangeMembership", request);
                decoded(self.gateway.ask_leader(shard, &address, ask, deadline).await?)
            }
            known => Err(not_leader("this node does not lead the shard", known.as_deref())),
        }
    }
}

/// Largest number of bytes of a reason, and of all addresses of a region together. Every region keeps them.
const TEXT_BYTES_MAX: usize = 1_024;
/// Longest wait for the first command of a new log, after its voters have changed.
const BORN_WITHIN: Duration = Duration::from_secs(3);

fn goal(message: v1::ChangeRegionRequest) -> Result<Goal, Status> {
    let wanted = message.goal();
    if message.hold_timers && message.fire_timers {
        return Err(invalid("fire_timers", "cannot be set together with hold_timers"));
    }
    let has_chosen_timers = message.hold_timers || message.fire_timers;
    let v1::ChangeRegionRequest {
        gossip, accept_loss, why, take_rights, lose_payloads, from, ..
    } = message;
    for (field, bytes) in
        [("accept_loss", accept_loss.len()), ("why", why.len()), ("gossip", gossip.concat().len())]
    {
        if bytes > TEXT_BYTES_MAX {
            let problem = format!("has {bytes} bytes, at most {TEXT_BYTES_MAX} are allowed");
            return Err(beyond(field, &problem, TEXT_BYTES_MAX as u64, bytes as u64));
        }
    }
    let deciders =
        if accept_loss.is_empty() { Deciders::Majority } else { Deciders::Alone(accept_loss) };
    let terms = Terms { deciders, why, take_rights, lose_payloads, has_chosen_timers };
    Ok(match wanted {
        Wanted::Unspecified => return Err(invalid("goal", "is missing")),
        Wanted::Join if gossip.is_empty() || !gossip.iter().all(|at| is_address(at)) => {
            return Err(invalid("gossip", "must list host:port of the new region's nodes"));
        }
        Wanted::Join => Goal::Join(gossip),
        Wanted::Park => Goal::Suspend(terms),
        Wanted::Return => Goal::Resume,
        Wanted::Seal => Goal::Remove(terms),
        Wanted::Renew => Goal::Rebuild(terms),
        Wanted::StandBy => Goal::StandBy,
        Wanted::Promote => Goal::Promote,
        Wanted::Sign => Goal::Sign,
        Wanted::Lift => {
            let via = (!from.is_empty()).then(|| RegionName::new(&from)).transpose();
            Goal::Lift(via.map_err(|error| invalid("from", &error.to_string()))?)
        }
        Wanted::SwitchOver => Goal::SwitchOver,
        Wanted::Leave => Goal::Leave(terms),
    })
}

async fn change_here(
    shard: &Shard,
    message: v1::ChangeMembershipRequest,
    deadline: Instant,
) -> Result<v1::ChangeMembershipResponse, Status> {
    let voters = members_of("voters", message.voters)?;
    let moved = members_of("moved", message.moved)?;
    let left = || deadline.saturating_duration_since(Instant::now());
    let raft = shard.raft();
    let (ids, changed) = if moved.is_empty() {
        majority::await_majority(raft, &voters, deadline).await?;
        (voters.keys().copied().collect(), raft.change_membership(voters, left()).await)
    } else if voters.is_empty() {
        (raft.status().voters.into_keys().collect(), raft.move_voters(moved, left()).await)
    } else {
        return Err(invalid("moved", "cannot be set together with voters"));
    };
    changed.map_err(of_membership)?;
    // Until its first command, a log needs every voter. A guest that lacks an invitation stays unborn.
    let _ = tokio::time::timeout(BORN_WITHIN.min(left() / 2), shard.born()).await;
    Ok(v1::ChangeMembershipResponse { voters: ids })
}

fn members_of(list: &str, members: Vec<v1::Member>) -> Result<BTreeMap<u64, Node>, Status> {
    let mut voters = BTreeMap::new();
    for (nth, member) in members.into_iter().enumerate() {
        let path = format!("{list}[{nth}]");
        if member.node == 0 {
            return Err(invalid(&format!("{path}.node"), "is 0, node ids begin at 1"));
        }
        let v1::Member { node, raft_address, api_address } = member;
        for (field, address) in [("raft_address", &raft_address), ("api_address", &api_address)] {
            if address.is_empty() {
                return Err(invalid(&format!("{path}.{field}"), "is empty"));
            }
        }
        if voters.insert(node, Node { raft_address, api_address }).is_some() {
            return Err(beyond(&format!("{path}.node"), "is named twice", 0, node));
        }
    }
    Ok(voters)
}
