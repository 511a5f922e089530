//! State of a shard and of its regions, as this node sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_base::utc::utc;
use anabranch_core::atlas::members::{Change, Status as Part};
use anabranch_core::import::Held;
use anabranch_core::order::Mark;
use anabranch_core::region::{BUCKETS, Listing, Region, Select, bucket_of};
use anabranch_core::{Digest, Dot, Origin, ReadOrder, RegionName, Seq};
use anabranch_gossip::LinkState;
use anabranch_log::Lack;
use anabranch_proto::convert::{Role, beyond, incarnation_bytes};
use anabranch_proto::v1;
use anabranch_raft::{GroupStatus, Identity, Node};
use anabranch_shard::{Shard, ShardState};
use bytes::Bytes;
use tonic::Status;

use crate::Admin;
use crate::refusal::{has_left, short_ms};

/// Largest number of marks of the global order in a fingerprint.
const MARKS_MAX: usize = 64;
/// Largest number of subjects without keys that a status names.
const SUBJECTS_MAX: usize = 20;
/// Largest number of consumer groups that a status names for each region.
const GROUPS_MAX: usize = 20;
/// Largest number of residency rules that the status of a region names.
const RULES_MAX: usize = 20;
/// Time after which a silent region is shown as down while the global order waits for it. Until then
/// another region may still relay its digests.
const SILENT_MAX: Duration = Duration::from_secs(3);

impl Admin {
    /// Returns the status of a shard, as `anabranch status` shows it. May wait for the disk.
    pub fn status_of(&self, shard: &Shard) -> v1::StatusResponse {
        let mut group = shard.raft().status();
        let state = shard.state();
        if shard.raft().has_left() {
            // Its log may not say so.
            let own = self.gateway.identity().node().0;
            group.voters.remove(&own);
            group.learners.remove(&own);
        }
        let order = state.order();
        let leader = group.leader.unwrap_or_default();
        let address = group.voters.get(&leader).map(|node| node.api_address.clone());
        let inside = state.region(|region| region.regions().to_vec());
        let is_inside = |region: &v1::RegionStatus| {
            region.link == "own" || inside.iter().any(|name| name.as_str() == region.region)
        };
        let (regions, outside) = self.regions(shard).into_iter().partition(is_inside);
        let mut status = v1::StatusResponse {
            region: self.gateway.identity().region().to_string(),
            node: self.gateway.identity().node().0,
            shard: shard.id().0.into(),
            shards: self.gateway.shards().count().into(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            leader,
            leader_address: address.unwrap_or_default(),
            term: group.term,
            last_index: group.last_index,
            applied_index: group.applied,
            global_position: order.position,
            nodes: nodes(&group, self.gateway.identity()),
            regions,
            outside,
            log_bytes: shard.log_bytes(),
            archived_bytes: shard.archived_bytes(),
            deleted_bytes: shard.deleted_bytes(),
            log_syncs: shard.log_syncs(),
            unix_ms: self.gateway.clock().unix_ms(),
            not_ready: self.gateway.why_not_ready().unwrap_or_default(),
            ..Default::default()
        };
        for count in shard.conflicts().overview(ReadOrder::Regional).counts.values() {
            status.conflicts += count.conflicts;
            status.concurrent_pairs = status.concurrent_pairs.saturating_add(count.pairs);
        }
        state.region(|region| {
            let origin = region.origin();
            let incarnation = origin.map(|origin| incarnation_bytes(origin.incarnation));
            status.incarnation = incarnation.unwrap_or_default();
            let former =
                region.frontier().iter().filter(|(life, _)| region.membership().is_former(life));
            status.former =
                former.map(|(life, seq)| (&Dot { origin: life.clone(), seq }).into()).collect();
            status.format = region.format().0.into();
            status.position = region.position();
            status.stamp = region.last_stamp().0;
            status.frontier = Some(region.frontier().into());
            status.streams = region.stream_count();
            let remembered = region.remembered();
            status.remembered_bytes = remembered.bytes as u64;
            status.remembered_bytes_max = remembered.bytes_max as u64;
            status.remembered_after_unix_ms = remembered.after.map_or(0, |stamp| stamp.unix_ms());
            status.region_changes = region.membership().change();
        });
        let holds = shard.shown_timer_holds();
        status.timer_holds = holds.iter().map(|(name, _)| name.to_owned()).collect();
        status.overdue_timers = shard.overdue_timers(status.unix_ms);
        status.blocked_by = state.waited_for().iter().map(ToString::to_string).collect();
        status
    }

    fn regions(&self, shard: &Shard) -> Vec<v1::RegionStatus> {
        let heard = shard.heard();
        let links = self.gateway.gossip().map(|gossip| gossip.links(shard.id()));
        let links = links.unwrap_or_default();
        let forks = shard.forks();
        let mut held: BTreeMap<Origin, String> = shard.held().into_iter().collect();
        for (origin, why) in shard.holds() {
            // The remedy for a rollback is a rebuild, which a fork forbids.
            if matches!(why, Held::Forgetful { .. }) && forks.iter().any(|it| it.origin == origin) {
                held.insert(origin, String::new());
            }
        }
        let mut statuses = shard.region(|region| regions(region, &heard, &held));
        let waited_for = shard.state().waited_for();
        let own = self.gateway.identity().region().as_str();
        for status in &mut statuses {
            let is_named = |region: &RegionName| region.as_str() == status.region;
            if status.region == own {
                (status.held, status.problem) = self.own_problem(shard);
                status.link = "own".to_owned();
            } else {
                let link = links.iter().find(|link| is_named(&link.region));
                let is_waited_for = waited_for.iter().any(is_named);
                let unix_ms = self.gateway.clock().unix_ms();
                let (name, problem) = link.map_or(("down", String::new()), |link| {
                    link_of(&link.state, link.silent, is_waited_for, unix_ms)
                });
                status.link = name.to_owned();
                if let Some(link) = link.filter(|link| link.connected) {
                    status.round_trip_ms = link.rtt.map(short_ms);
                    status.clock_offset_ms = link.clock_offset_ms;
                    // The log has no word of a guest.
                    status.receipt_events = status.receipt_events.max(link.holds.events());
                }
                if !status.held {
                    status.problem = problem;
                }
            }
            if let Some(fork) = forks.iter().find(|fork| is_named(&fork.origin.region)) {
                status.forked = true;
                let separator = if status.problem.is_empty() { "" } else { "; " };
                status.problem = format!("{fork}{separator}{}", status.problem);
            }
            status.lag_ms = self.lag_ms(shard.state(), &heard, &status.region);
            let carried = self.gateway.carried().of(&status.region);
            (status.carried_to, status.carried_failed) = (carried.to, carried.failed);
            status.carried_from = carried.from;
        }
        statuses
    }

    /// Returns whether this region writes nothing, and all that is wrong with it or with this node.
    fn own_problem(&self, shard: &Shard) -> (bool, String) {
        if shard.raft().has_left() {
            return (false, has_left(self.gateway.identity()));
        }
        let node = self.gateway.identity().node();
        let damage = shard.state().integrity().damage.clone();
        let unreadable = damage.or_else(|| shard.state().unreadable()).map(|why| {
            format!(
                "events of this node's log cannot be read: {why} (docs/runbooks/damaged-record.md)"
            )
        });
        let lack = shard.lack().map(|lack| match lack {
            Lack::Space => format!(
                "the disk of node {node} is full: while it leads, appends are refused \
                 (docs/runbooks/disk-full.md)"
            ),
            Lack::Files => format!(
                "node {node} has as many files and connections open as it may: while it leads, appends are \
                 refused (docs/runbooks/open-files.md)"
            ),
        });
        let keyless = keyless(shard.state());
        let archive = shard
            .state()
            .archive_problem()
            .map(|why| format!("node {node} {why} (docs/manage-data/tiered-storage.md)"));
        let copies = shard.state().copies_problem();
        let certificate = self.gateway.certificate_problem();
        let cut_off = self.gateway.access().why_no_users();
        let trouble = shard.trouble();
        // The trouble of a leader names its clock already.
        let clock = shard
            .node_time()
            .problem()
            .filter(|_| shard.node_time().may_lead() || trouble.is_none());
        let payloads = shard.payloads_problem();
        let incomplete = shard.incomplete_problem();
        let leads = shard.raft().leadership().borrow().mine;
        let held = trouble.is_some() || (lack.is_some() && leads);
        let problems: Vec<_> = [
            trouble,
            clock,
            payloads,
            incomplete,
            certificate,
            cut_off,
            unreadable,
            lack,
            keyless,
            archive,
            copies,
        ]
        .into_iter()
        .flatten()
        .collect();
        (held, problems.join("; "))
    }

    /// Returns the age of this region's oldest event that `region` is not known to hold.
    fn lag_ms(&self, state: &ShardState, heard: &[Digest], region: &str) -> u64 {
        let Some(own) = state.region(|region| region.origin().cloned()) else { return 0 };
        if own.region.as_str() == region {
            return 0;
        }
        let of_region = heard.iter().filter(|digest| digest.origin.region.as_str() == region);
        let seen = of_region.map(|digest| digest.frontier.seq(&own)).max().unwrap_or_default();
        let store = state.store();
        // The status must not wait for the archive. The event is at least as old as the end of its part.
        let stamp = store.archived_with(&own, seen.next()).map(|part| part.stamp()).or_else(|| {
            // An index that cannot be read here is noticed, and repaired, by those who read events.
            Some(store.index().bundles_of(&own, seen.next(), 1).ok()?.first()?.stamp)
        });
        stamp.map_or(0, |stamp| self.gateway.clock().unix_ms().saturating_sub(stamp.unix_ms()))
    }

    pub(crate) fn fingerprint_of(
        &self,
        shard: &Shard,
        buckets: &[u32],
    ) -> Result<v1::FingerprintResponse, Status> {
        let asked = buckets.iter().map(|bucket| match usize::try_from(*bucket) {
            Ok(bucket) if bucket < BUCKETS => Ok(bucket),
            _ => {
                let limit = BUCKETS as u64 - 1;
                let actual = u64::from(*bucket);
                let problem = format!("is {actual}, the last bucket is {limit}");
                Err(beyond("buckets", &problem, limit, actual))
            }
        });
        let asked: BTreeSet<usize> = asked.collect::<Result<_, _>>()?;
        let state = shard.state();
        let order = state.order();
        let mut made = v1::FingerprintResponse {
            region: self.gateway.identity().region().to_string(),
            global_position: order.position,
            global_chain: chain_bytes(order.chain.0),
            marks: marks(state),
            ..Default::default()
        };
        let listing = state.region(|region| {
            made.frontier = Some(region.frontier().into());
            made.streams = region.stream_count();
            made.events = region.position();
            made.buckets =
                region.buckets().iter().map(|sum| chain_bytes(sum.0.to_be_bytes())).collect();
            made.chains = chains(region);
            region.listing()
        });
        // Not while the region is looked at, and cannot change.
        made.named = named(&listing, &asked);
        made.named.sort_unstable_by(|one, other| one.stream.cmp(&other.stream));
        Ok(made)
    }
}

/// Returns how digests of another region reach this one. If they do not, the second part says since when
/// and why. `silent` is the time since the last one.
pub(crate) fn link_of(
    state: &LinkState,
    silent: Duration,
    is_waited_for: bool,
    now_unix_ms: u64,
) -> (&'static str, String) {
    let error = match state {
        LinkState::Idle => return ("idle", String::new()),
        LinkState::Direct => return ("direct", String::new()),
        LinkState::Relayed { .. } if !is_waited_for || silent < SILENT_MAX => {
            return ("relayed", String::new());
        }
        LinkState::Relayed { .. } => "",
        // The first attempt to reach it is under way.
        LinkState::Down { last_error } if last_error.is_empty() => return ("down", String::new()),
        LinkState::Down { last_error } => last_error,
    };
    let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
    let mut problem = format!("not heard since {}", utc(now_unix_ms.saturating_sub(silent_ms)));
    if is_waited_for {
        problem += "; the global order waits for it";
    }
    if !error.is_empty() {
        problem += &format!("; {error}");
    }
    ("down", problem + " (docs/runbooks/region-silent.md)")
}

/// Names the subjects whose events cannot be read on this node, if there are any.
fn keyless(state: &ShardState) -> Option<String> {
    let subjects = state.lacking().subjects(state.keys().map(|keys| &**keys));
    let named: Vec<&str> = subjects.iter().take(SUBJECTS_MAX).map(|subject| &**subject).collect();
    let more = if named.len() < subjects.len() { ", …" } else { "" };
    (!named.is_empty()).then(|| {
        format!(
            "this node lacks keys of {} subject(s), and reads fail at their events: {}{more} (docs/manage-data/crypto-shredding.md)",
            subjects.len(),
            named.join(", ")
        )
    })
}

fn chain_bytes(bytes: [u8; 16]) -> Bytes {
    Bytes::copy_from_slice(&bytes)
}

fn named(listing: &Listing, buckets: &BTreeSet<usize>) -> Vec<v1::StreamFingerprint> {
    if buckets.is_empty() {
        return Vec::new();
    }
    let mut named = Vec::new();
    listing.visit(&Select::within(""), &mut |stream, head| {
        if buckets.contains(&bucket_of(stream)) {
            named.push(v1::StreamFingerprint {
                stream: stream.to_owned(),
                events: head.next_revision,
                hash: chain_bytes(head.fingerprint.0.to_be_bytes()),
            });
        }
    });
    named
}

fn chains(region: &Region) -> Vec<v1::ChainAt> {
    let chain_at = |(origin, head): (&Origin, &anabranch_core::region::OriginHead)| v1::ChainAt {
        origin: Some(origin.into()),
        seq: head.seq.0,
        chain: chain_bytes(head.chain.0),
    };
    region.heads().map(chain_at).collect()
}

/// Returns the newest marks of the global order, newest first.
fn marks(state: &ShardState) -> Vec<v1::GlobalMark> {
    let before = |mark: &Mark| state.seek_global(mark.position.checked_sub(1)?);
    let newest_first = std::iter::successors(state.seek_global(u64::MAX), before);
    let wire =
        |mark: Mark| v1::GlobalMark { position: mark.position, chain: chain_bytes(mark.chain.0) };
    newest_first.take(MARKS_MAX).map(wire).collect()
}

fn nodes(group: &GroupStatus, identity: &Identity) -> Vec<v1::NodeStatus> {
    let node = |voter: bool| {
        move |(id, node): (&u64, &Node)| {
            let follower = group.followers.get(id);
            let announced = identity.announced(*id);
            let announced = announced.as_ref();
            v1::NodeStatus {
                node: *id,
                address: node.api_address.clone(),
                voter,
                matched_index: follower.map(|follower| follower.matched),
                lag_entries: follower.map(|follower| follower.lag),
                version: announced
                    .map(|node| String::from_utf8_lossy(&node.version).into_owned())
                    .unwrap_or_default(),
                reads: announced.map_or(0, |node| node.reads.0.into()),
                silent_ms: announced.map(|node| short_ms(node.at.elapsed()).into()),
            }
        }
    };
    group.voters.iter().map(node(true)).chain(group.learners.iter().map(node(false))).collect()
}

fn regions(
    region: &Region,
    heard: &[Digest],
    held: &BTreeMap<Origin, String>,
) -> Vec<v1::RegionStatus> {
    let own = region.origin().map(|origin| &origin.region);
    let status = |member: &RegionName| {
        let mut status = if own == Some(member) {
            own_status(region)
        } else {
            peer_status(region, heard, member)
        };
        if let Some((_, problem)) = held.iter().find(|(origin, _)| origin.region == *member) {
            (status.held, status.problem) = (true, problem.clone());
        }
        status.region = member.to_string();
        let mut receipt = anabranch_core::Context::new();
        let digests = heard.iter().filter(|digest| digest.origin.region == *member);
        digests.for_each(|digest| receipt.merge(&digest.frontier));
        status.receipt =
            Some(if own == Some(member) { region.frontier() } else { &receipt }.into());
        status.watermark = region.watermark_of(member).0;
        let members = region.membership();
        let part = if own == Some(member) { region.status() } else { members.status(member) };
        let role = match part {
            None | Some(Part::Guest) => Role::Learner,
            Some(Part::Member) if members.is_standby(member) => Role::Standby,
            Some(Part::Member) => Role::Member,
            Some(Part::Parked) => Role::Suspended,
            Some(Part::Sealed) => Role::Removed,
        };
        status.part = role.on_wire().to_owned();
        status.parked = role == Role::Suspended;
        status.homes = region.homes().count_in(member) as u64;
        status.counters = region.rights().count_in(member) as u64;
        let groups = region
            .groups()
            .iter()
            .filter(|(_, group)| !group.settings().is_regional && group.home().region == *member);
        status.groups = groups.take(GROUPS_MAX).map(|(name, _)| name.clone()).collect();
        let rules = region.residency().iter().filter(|(_, holders)| holders.contains(member));
        status.holds = rules.take(RULES_MAX).map(|(name, _)| name.to_owned()).collect();
        let alone = crate::regions::held_alone(region, member).into_iter();
        status.holds_alone = alone.take(RULES_MAX).map(str::to_owned).collect();
        if let Some(last) = members.last_change_of(member) {
            (status.since, status.by) = (last.stamp.0, last.by.origin.region.to_string());
            status.why = last.what.why().to_owned();
            status.alone = last.alone.clone().unwrap_or_default();
            if matches!(last.what, Change::Restore { .. }) {
                // The stored text is a format, and names a backup also after a recovery.
                let counts = status.alone.find(';').unwrap_or(status.alone.len());
                status.alone.replace_range(..counts, "it was restored or recovered");
            }
        }
        status
    };
    let names: BTreeSet<_> =
        region.membership().statuses().map(|(name, _)| name).chain(own).collect();
    names.into_iter().map(status).collect()
}

fn own_status(region: &Region) -> v1::RegionStatus {
    let Some(origin) = region.origin() else { return v1::RegionStatus::default() };
    let seq = region.head(origin).seq.0;
    v1::RegionStatus {
        incarnation: incarnation_bytes(origin.incarnation),
        seq,
        known_seq: seq,
        receipt_events: region.frontier().events(),
        ..Default::default()
    }
}

fn peer_status(region: &Region, heard: &[Digest], member: &RegionName) -> v1::RegionStatus {
    let Some(digest) = heard.iter().find(|digest| digest.origin.region == *member) else {
        return v1::RegionStatus::default();
    };
    let seq = region.head(&digest.origin).seq;
    let said = heard.iter().map(|other| other.frontier.seq(&digest.origin));
    let known: Seq = said.fold(seq, Seq::max);
    v1::RegionStatus {
        incarnation: incarnation_bytes(digest.origin.incarnation),
        seq: seq.0,
        known_seq: known.0,
        receipt_events: digest.frontier.events(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_that_is_silent_while_the_order_waits_for_it_is_down_and_says_since_when() {
        let relayed = || LinkState::Relayed { via: RegionName::new("asia").unwrap() };
        let down = |error: &str| LinkState::Down { last_error: error.to_owned() };
        let now = 1_709_251_260_000;
        let minute = Duration::from_secs(60);
        let since = |rest: &str| {
            format!(
                "not heard since 2024-03-01T00:00:00.000Z{rest} (docs/runbooks/region-silent.md)"
            )
        };
        for (state, silent, is_waited_for, name, problem) in [
            (LinkState::Direct, Duration::ZERO, true, "direct", String::new()),
            (relayed(), minute, false, "relayed", String::new()),
            (relayed(), Duration::from_secs(1), true, "relayed", String::new()),
            (relayed(), minute, true, "down", since("; the global order waits for it")),
            (down("timed out"), minute, false, "down", since("; timed out")),
            (down(""), Duration::ZERO, false, "down", String::new()),
        ] {
            let shown = link_of(&state, silent, is_waited_for, now);
            assert_eq!(shown, (name, problem), "{state:?}");
        }
    }
}
