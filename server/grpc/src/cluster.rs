//! The service `anabranch.v1.Cluster`.

mod checks;
mod majority;
mod survey;
mod upgrade;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_base::env::is_address;
use anabranch_core::RegionName;
use anabranch_core::atlas::access::Rule;
use anabranch_core::sequencer::Submission;
use anabranch_core::timer::holds;
use anabranch_gateway::forward::{passed_on, was_forwarded};
use anabranch_gateway::regions::{self, ChangeError, Changed, Deciders, Goal, Terms};
use anabranch_gateway::route::{Ask, decoded};
use anabranch_gateway::{Call, with_margin};
use anabranch_proto::convert::{invalid, shard};
use anabranch_proto::v1;
use anabranch_proto::v1::change_region_request::Goal as Wanted;
use anabranch_proto::v1::cluster_server::Cluster;
use anabranch_raft::Node;
use anabranch_shard::Shard;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::Api;
use super::append::within;
use super::refusal::{not_leader, of_membership, unknown};

#[tonic::async_trait]
impl Cluster for Api {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let shard = self.shard_at(request.get_ref().shard)?.clone();
        let api = self.clone();
        // Looks up the age of events.
        let status = anabranch_base::env::blocking(move || api.status_of(&shard)).await;
        Ok(Response::new(status))
    }

    async fn fingerprint(
        &self,
        request: Request<v1::FingerprintRequest>,
    ) -> Result<Response<v1::FingerprintResponse>, Status> {
        self.check(&request, &Rule::OPERATE)?;
        let account = self.account(request.extensions());
        let request = request.into_inner();
        let shard = self.shard_at(request.shard)?.clone();
        let api = self.clone();
        // A pass over all streams.
        let made = account.long_work(move |_| api.fingerprint_of(&shard, &request.buckets)).await?;
        account.check()?;
        Ok(Response::new(made))
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradeResponse>, Status> {
        self.check(&request, &Rule::OPERATE)?;
        if !request.get_ref().finalize {
            return Ok(Response::new(self.upgrade_status().await));
        }
        let finalizing = self.finalize(request.metadata(), request.get_ref().strict_checks);
        if was_forwarded(request.metadata()) {
            return finalizing.await;
        }
        self.gateway
            .audited(&self.pass(request.extensions()), "finalize the upgrade", finalizing)
            .await
    }

    async fn confirm_clock(
        &self,
        request: Request<v1::ConfirmClockRequest>,
    ) -> Result<Response<v1::ConfirmClockResponse>, Status> {
        self.check(&request, &Rule::OPERATE)?;
        let confirming = async {
            let confirmed = self.gateway.shard_of_access().node_time().confirm();
            confirmed.map_err(|doubted| Status::failed_precondition(doubted.to_string()))?;
            let (node, unix_ms) =
                (self.gateway.identity().node().0, self.gateway.clock().unix_ms());
            Ok(Response::new(v1::ConfirmClockResponse { node, unix_ms }))
        };
        self.gateway
            .audited(&self.pass(request.extensions()), "confirm the clock", confirming)
            .await
    }

    async fn change_membership(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
    ) -> Result<Response<v1::ChangeMembershipResponse>, Status> {
        self.check(&request, &Rule::OPERATE)?;
        if !self.gateway.settings().membership_on_api {
            return Err(Status::permission_denied(NOT_HERE));
        }
        if was_forwarded(request.metadata()) {
            return self.change_members(request, false).await;
        }
        let pass = self.pass(request.extensions());
        self.gateway
            .audited(&pass, &of_members(request.get_ref()), self.change_members(request, true))
            .await
    }

    async fn change_region(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> Result<Response<v1::ChangeRegionResponse>, Status> {
        self.check(&request, &Rule::OPERATE)?;
        if !self.gateway.settings().membership_on_api {
            return Err(Status::permission_denied(REGIONS_NOT_HERE));
        }
        let pass = self.pass(request.extensions());
        self.gateway
            .audited(&pass, &of_region(request.get_ref()), self.change_region_here(request))
            .await
    }
}

/// Describes a change of the members for the audit log.
pub(super) fn of_members(request: &v1::ChangeMembershipRequest) -> String {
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
pub(super) fn of_region(request: &v1::ChangeRegionRequest) -> String {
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

impl Api {
    /// Changes the part of a region, if this node is the leader.
    pub(super) async fn change_region_here(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> Result<Response<v1::ChangeRegionResponse>, Status> {
        let within =
            within(request.metadata()).unwrap_or(self.gateway.settings().membership_within);
        // The answer has to reach the caller in time, too.
        let deadline = Instant::now() + within * 9 / 10;
        let message = request.into_inner();
        let shard = self.shard_at(message.shard)?;
        let region = RegionName::new(&message.region)
            .map_err(|error| invalid("region", &error.to_string(), 0, 0))?;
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
            shard.state().region(|state| checks::before_change(state, &region, &goal))?;
        }
        let write = async |record: anabranch_core::Event| {
            let call = Call::new(self.gateway.own_pass(), Some(within / 2)).checked().to(shard);
            self.gateway.append(call, Submission::from(record).into()).await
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
            Ok(Changed { change, was_so }) => {
                Ok(Response::new(v1::ChangeRegionResponse { change, was_so }))
            }
            Err(error @ ChangeError::Unknown { .. }) => {
                Err(invalid("region", &error.to_string(), 0, 0))
            }
            Err(
                error @ (ChangeError::Undecided { waited, .. }
                | ChangeError::Unfinished { waited, .. }),
            ) => Err(unknown(error.to_string(), waited)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }

    /// Changes the members if this node is the leader. Otherwise passes the request on, if that is allowed.
    pub(super) async fn change_members(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
        may_pass_on: bool,
    ) -> Result<Response<v1::ChangeMembershipResponse>, Status> {
        let within =
            within(request.metadata()).unwrap_or(self.gateway.settings().membership_within);
        let deadline = Instant::now() + with_margin(within);
        let message = request.into_inner();
        let shard = self.shard_at(message.shard)?;
        let unfinished = |_| not_leader("this node has not finished its restore", None);
        tokio::time::timeout_at(deadline, self.gateway.restored()).await.map_err(unfinished)?;
        let leadership = shard.raft().leadership().borrow().clone();
        match leadership.leader.map(|(_, node)| node.api_address) {
            _ if leadership.mine => change_here(shard, message, deadline).await,
            Some(address) if may_pass_on => {
                let request =
                    passed_on(message, deadline.saturating_duration_since(Instant::now()));
                let ask = Ask::once("/anabranch.v1.Cluster/ChangeMembership", request);
                decoded(self.gateway.ask_leader(shard, &address, ask, deadline).await?)
                    .map(Response::new)
            }
            known => Err(not_leader("this node does not lead the shard", known.as_deref())),
        }
    }

    pub(super) fn shard_at(&self, wire: u32) -> Result<&Shard, Status> {
        Ok(self.gateway.shards().get(shard("shard", wire)?)?)
    }
}

/// Largest number of bytes of a reason, and of all addresses of a region together. Every region keeps them.
const TEXT_BYTES_MAX: usize = 1_024;
/// Longest wait for the first command of a new log, after its voters have changed.
const BORN_WITHIN: Duration = Duration::from_secs(3);

fn goal(message: v1::ChangeRegionRequest) -> Result<Goal, Status> {
    let wanted = message.goal();
    if message.hold_timers && message.fire_timers {
        return Err(invalid("fire_timers", "cannot be set together with hold_timers", 0, 0));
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
            return Err(invalid(field, &problem, TEXT_BYTES_MAX as u64, bytes as u64));
        }
    }
    let deciders =
        if accept_loss.is_empty() { Deciders::Majority } else { Deciders::Alone(accept_loss) };
    let terms = Terms { deciders, why, take_rights, lose_payloads, has_chosen_timers };
    Ok(match wanted {
        Wanted::Unspecified => return Err(invalid("goal", "is missing", 0, 0)),
        Wanted::Join if gossip.is_empty() || !gossip.iter().all(|at| is_address(at)) => {
            return Err(invalid("gossip", "must list host:port of the new region's nodes", 0, 0));
        }
        Wanted::Join => Goal::Join(gossip),
        Wanted::Park => Goal::Park(terms),
        Wanted::Return => Goal::Return,
        Wanted::Seal => Goal::Seal(terms),
        Wanted::Renew => Goal::Renew(terms),
        Wanted::StandBy => Goal::StandBy,
        Wanted::Promote => Goal::Promote,
        Wanted::Sign => Goal::Sign,
        Wanted::Lift => {
            let via = (!from.is_empty()).then(|| RegionName::new(&from)).transpose();
            Goal::Lift(via.map_err(|error| invalid("from", &error.to_string(), 0, 0))?)
        }
        Wanted::SwitchOver => Goal::SwitchOver,
        Wanted::Leave => Goal::Leave(terms),
    })
}

async fn change_here(
    shard: &Shard,
    message: v1::ChangeMembershipRequest,
    deadline: Instant,
) -> Result<Response<v1::ChangeMembershipResponse>, Status> {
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
        return Err(invalid("moved", "cannot be set together with voters", 0, 0));
    };
    changed.map_err(of_membership)?;
    // Until its first command, a log needs every voter. A guest that lacks an invitation stays unborn.
    let _ = tokio::time::timeout(BORN_WITHIN.min(left() / 2), shard.born()).await;
    Ok(Response::new(v1::ChangeMembershipResponse { voters: ids }))
}

fn members_of(list: &str, members: Vec<v1::Member>) -> Result<BTreeMap<u64, Node>, Status> {
    let mut voters = BTreeMap::new();
    for (nth, member) in members.into_iter().enumerate() {
        let path = format!("{list}[{nth}]");
        if member.node == 0 {
            return Err(invalid(&format!("{path}.node"), "is 0, node ids begin at 1", 0, 0));
        }
        let v1::Member { node, raft_address, api_address } = member;
        for (field, address) in [("raft_address", &raft_address), ("api_address", &api_address)] {
            if address.is_empty() {
                return Err(invalid(&format!("{path}.{field}"), "is empty", 0, 0));
            }
        }
        if voters.insert(node, Node { raft_address, api_address }).is_some() {
            return Err(invalid(&format!("{path}.node"), "is named twice", 0, node));
        }
    }
    Ok(voters)
}
