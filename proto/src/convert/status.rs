//! The status of a region, made of those of its shards.

use anabranch_core::shard::SHARDS_MAX;

use crate::v1::{RegionStatus, StatusRequest, StatusResponse};

/// Returns the number of shards that an answer names.
pub fn shard_count(said: u32) -> u16 {
    said.clamp(1, SHARDS_MAX.into()) as u16
}

/// Asks for the status of each shard, by number. The first answer tells how many there are.
///
/// # Errors
/// The first error of `ask`.
pub async fn status_of_all<E, F: Future<Output = Result<StatusResponse, E>>>(
    ask: impl Fn(StatusRequest) -> F,
) -> Result<Vec<StatusResponse>, E> {
    let mut all = vec![ask(StatusRequest { shard: 0 }).await?];
    for shard in 1..shard_count(all[0].shards).into() {
        all.push(ask(StatusRequest { shard }).await?);
    }
    Ok(all)
}

/// Part that a region has in its installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It is invited, or has begun anew, and has not joined yet.
    Learner,
    /// It is a member that accepts appends.
    Member,
    /// It is a member that only serves reads.
    Standby,
    /// The other regions do not wait for it.
    Suspended,
    /// The other regions continue without it.
    Removed,
}

impl Role {
    /// Returns the word for it in the field `part` of a status.
    pub fn on_wire(self) -> &'static str {
        match self {
            Self::Learner => "guest",
            Self::Member => "member",
            Self::Standby => "standby",
            Self::Suspended => "parked",
            Self::Removed => "sealed",
        }
    }
}

impl crate::v1::RegionStatus {
    /// Returns true if the region has this role.
    pub fn is(&self, role: Role) -> bool {
        self.part == role.on_wire()
    }
}

impl crate::v1::NodeStatus {
    /// Returns the release of the node for people, if it was heard.
    pub fn release(&self) -> Option<&str> {
        (self.reads > 0).then_some(&self.version)
    }
}

/// Returns one status for all shards. Counts are added up, and the worst state stands for all. Leader, term
/// and nodes are those of the first shard. The leader is 0 if any shard lacks one.
pub fn whole_status(shards: Vec<StatusResponse>) -> StatusResponse {
    shards.into_iter().reduce(add).unwrap_or_default()
}

fn add(mut all: StatusResponse, shard: StatusResponse) -> StatusResponse {
    for (sum, more) in [
        (&mut all.last_index, shard.last_index),
        (&mut all.applied_index, shard.applied_index),
        (&mut all.position, shard.position),
        (&mut all.global_position, shard.global_position),
        (&mut all.streams, shard.streams),
        (&mut all.log_bytes, shard.log_bytes),
        (&mut all.conflicts, shard.conflicts),
        (&mut all.concurrent_pairs, shard.concurrent_pairs),
        (&mut all.log_syncs, shard.log_syncs),
        (&mut all.remembered_bytes, shard.remembered_bytes),
        (&mut all.remembered_bytes_max, shard.remembered_bytes_max),
        (&mut all.deleted_bytes, shard.deleted_bytes),
        (&mut all.archived_bytes, shard.archived_bytes),
        (&mut all.overdue_timers, shard.overdue_timers),
    ] {
        *sum = sum.saturating_add(more);
    }
    all.leader = if shard.leader == 0 { 0 } else { all.leader };
    all.format = all.format.min(shard.format);
    all.stamp = all.stamp.max(shard.stamp);
    all.remembered_after_unix_ms = all.remembered_after_unix_ms.max(shard.remembered_after_unix_ms);
    all.frontier.get_or_insert_default().dots.extend(shard.frontier.unwrap_or_default().dots);
    all.former.extend(shard.former);
    all.blocked_by.extend(shard.blocked_by);
    all.blocked_by.sort_unstable();
    all.blocked_by.dedup();
    all.timer_holds.extend(shard.timer_holds);
    all.timer_holds.sort_unstable();
    all.timer_holds.dedup();
    for region in shard.regions.into_iter().chain(shard.outside) {
        match all
            .regions
            .iter_mut()
            .chain(&mut all.outside)
            .find(|known| known.region == region.region)
        {
            Some(known) => add_region(known, region, shard.shard),
            None => all.outside.push(region),
        }
    }
    all
}

fn add_region(all: &mut RegionStatus, one: RegionStatus, shard: u32) {
    for (sum, more) in [
        (&mut all.seq, one.seq),
        (&mut all.known_seq, one.known_seq),
        (&mut all.receipt_events, one.receipt_events),
        (&mut all.counters, one.counters),
    ] {
        *sum = sum.saturating_add(more);
    }
    all.watermark = all.watermark.min(one.watermark);
    all.homes = all.homes.max(one.homes);
    if let Some(receipt) = one.receipt {
        all.receipt.get_or_insert_default().dots.extend(receipt.dots);
    }
    all.held |= one.held;
    all.forked |= one.forked;
    // Only the leader of a shard knows its links.
    if one.link != "idle" {
        all.lag_ms = all.lag_ms.max(one.lag_ms);
    }
    if one.link == "down" || all.link == "idle" {
        all.link = one.link;
    }
    if all.part != one.part {
        all.problem = format!(
            "it is {} in shard 0, but {} in shard {shard}; if that stays so, repeat the last `anabranch regions` command",
            part_for_people(&all.part),
            part_for_people(&one.part)
        );
    } else if all.problem.is_empty() && !one.problem.is_empty() {
        all.problem = format!("shard {shard}: {}", one.problem);
    }
}

/// Returns the word that messages and tables use for a `RegionStatus.part`. The field keeps its released values.
pub fn part_for_people(part: &str) -> &str {
    match part {
        "guest" => "learner",
        "parked" => "suspended",
        "sealed" => "removed",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_shows_what_is_wrong_in_any_shard() {
        let shard = |shard, leader, part: &str| {
            let us = RegionStatus {
                region: "us".into(),
                seq: 2,
                part: part.into(),
                ..Default::default()
            };
            StatusResponse { shard, leader, position: 5, regions: vec![us], ..Default::default() }
        };
        let whole = whole_status(vec![shard(0, 1, "parked"), shard(1, 0, "member")]);
        assert_eq!((whole.position, whole.leader, whole.regions[0].seq), (10, 0, 4));
        assert!(
            whole.regions[0]
                .problem
                .starts_with("it is suspended in shard 0, but member in shard 1")
        );
    }
}
