//! Refusals that follow from the place of this region among the others.
//!
//! Kafka's protocol has no code for "use another region". Clients retry most codes in silence, and report those of authorization.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::kafka::{Code, category_of, partition_stream};
use anabranch_core::topic::MIN_REGIONS;
use tokio::time::Instant;

use super::residency::NOT_HELD;
use super::{Fault, Session, Topics};

/// Silence after which a region does not count for the setting of a topic.
const AWAY_AFTER: Duration = Duration::from_secs(5);
/// Silence of all other members after which this region counts as cut off.
const CUT_OFF_AFTER: Duration = Duration::from_secs(20);
/// Pause between two warnings about one client.
const WARN_EVERY: Duration = Duration::from_secs(60);

const SEALED: &str = "this region is removed; use the brokers of another region";
const CUT_OFF: &str = "this region is cut off from all others; use the brokers of another region";

impl Session {
    /// Logs the name of a client that this node does not serve.
    pub fn warn(&self, why: &str) {
        let from = self.remote.address;
        let key = (from.ip(), self.client.chars().take(64).collect::<String>());
        if self.kafka.turned_away.of(&key).is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            tracing::warn!(%from, client = ?key.1, user = self.pass.name(), why, "a Kafka client is not served here");
            self.kafka.turned_away.keep(key, Instant::now());
        }
    }

    /// Refuses with a code if this region is sealed. Its offsets and its groups differ from those of the members.
    pub(super) fn check_not_sealed(&self, code: Code) -> Result<(), Fault> {
        if self.gateway().check_not_sealed().is_ok() {
            return Ok(());
        }
        self.warn(SEALED);
        Err(Fault::new(code, SEALED))
    }

    /// Returns true if this region has long heard none of the others, and these may go on without it. Then warns too.
    pub fn note_cut_off(&self) -> bool {
        let is_cut_off = self.kafka.silences().is_some_and(|silences| {
            silences.len() > 1 && silences.iter().all(|silent| *silent >= CUT_OFF_AFTER)
        });
        if is_cut_off {
            self.warn(CUT_OFF);
        }
        is_cut_off
    }

    /// Makes a passing failure of a batch final, if this region is cut off and the batch needs another one.
    pub(super) fn give_up_if_cut_off(&self, topic: &str, partition: i32, fault: &mut Fault) {
        let is_passing = matches!(fault.code, Code::NotEnoughReplicas | Code::RequestTimedOut);
        let needs_others = || {
            let category = category_of(topic).unwrap_or_default();
            self.kafka.region(|region| {
                let home = region.homes().of(&partition_stream(
                    region,
                    &category,
                    partition.cast_unsigned(),
                ));
                home.is_some_and(|home| home.region != *self.gateway().identity().region())
                    || region.retention().topic(&category).settings.regions > 1
            })
        };
        if is_passing && needs_others() && self.note_cut_off() {
            fault.code = NOT_HELD;
            fault.why = format!("{CUT_OFF}: {}", fault.why);
        }
    }
}

impl Topics {
    /// Returns the time since each other member was heard. Only the leader knows that.
    fn silences(&self) -> Option<Vec<Duration>> {
        let shard = self.gateway().first_shard();
        let is_leader = shard.raft().leadership().borrow().mine;
        let links = self.gateway().gossip().filter(|_| is_leader)?.links(shard.id());
        let own = self.gateway().identity().region();
        Some(self.region(|region| {
            let others = region.members().iter().filter(|name| *name != own);
            // A link that has not begun yet has not been silent.
            let link = |name: &RegionName| links.iter().find(|link| link.region == *name);
            others.map(|name| link(name).map_or(Duration::ZERO, |link| link.silent)).collect()
        }))
    }

    /// Refuses a batch that too few regions would get. Without idempotence, each retry would write it again.
    pub(super) fn check_regions(&self, wanted: u32) -> Result<(), Fault> {
        let Some(silences) = (wanted > 1).then(|| self.silences()).flatten() else { return Ok(()) };
        let reached = 1 + silences.iter().filter(|silent| **silent < AWAY_AFTER).count();
        if reached >= wanted as usize {
            return Ok(());
        }
        let why = format!("{MIN_REGIONS} is {wanted}, but only {reached} can be reached");
        Err(Fault::new(Code::NotEnoughReplicas, why))
    }
}
