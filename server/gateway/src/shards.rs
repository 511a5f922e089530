//! The shards of a node. [`anabranch_core::shard`] decides which of them something is in.

use std::collections::BTreeMap;

use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::{Invalid, WriteLost};
use anabranch_core::shard::shard_of;
use anabranch_core::{Context, ShardId};
use anabranch_shard::Shard;
use anabranch_views::read::Target;

/// The shards of the region, all of which this node holds.
pub struct Shards(BTreeMap<ShardId, Shard>);

/// Error: the region has no shard with this number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("shard {0} is not on this node")]
pub struct NoShard(pub ShardId);

impl From<NoShard> for Invalid {
    fn from(error: NoShard) -> Self {
        Self::new("shard", error.to_string(), 0, error.0.0.into())
    }
}

impl From<NoShard> for tonic::Status {
    fn from(error: NoShard) -> Self {
        super::Failed::from(error).into()
    }
}

impl Shards {
    /// Takes the shards of a node.
    ///
    /// # Panics
    /// If there is none.
    pub fn new(shards: BTreeMap<ShardId, Shard>) -> Self {
        assert!(!shards.is_empty(), "a node has at least one shard");
        Self(shards)
    }

    /// Returns the number of shards of the region.
    pub fn count(&self) -> u16 {
        u16::try_from(self.0.len()).unwrap_or(u16::MAX)
    }
    /// Returns all shards, by number.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> + Clone {
        self.0.values()
    }
    /// Returns the first shard. It holds what exists once in a region, such as users, and it decides a change of a rule
    /// before the others.
    pub fn first(&self) -> &Shard {
        &self.0[&ShardId(0)]
    }

    /// Returns the shard with a number.
    ///
    /// # Errors
    /// [`NoShard`].
    pub fn get(&self, shard: ShardId) -> Result<&Shard, NoShard> {
        self.0.get(&shard).ok_or(NoShard(shard))
    }
    /// Returns the shard of a stream.
    pub fn of_stream(&self, stream: &str) -> &Shard {
        &self.0[&shard_of(stream, self.count())]
    }
    /// Returns the shards that have events of a target.
    pub fn of_target(&self, target: &Target) -> Vec<&Shard> {
        match target {
            Target::Stream(stream) => vec![self.of_stream(stream)],
            Target::Category(_) | Target::All => self.iter().collect(),
        }
    }
    /// Returns the shards that get a copy of a rule, by number.
    pub fn of_rules(&self) -> impl Iterator<Item = &Shard> + Clone {
        self.0.values().take(if planted::is(Bug::RuleInFirstShardOnly) { 1 } else { usize::MAX })
    }

    /// Returns true if this node holds all events of a context.
    pub fn hold(&self, context: &Context) -> bool {
        context.iter().all(|(origin, seq)| {
            let holds = |shard: &Shard| shard.region(|region| seq <= region.frontier().seq(origin));
            self.0.get(&origin.shard).is_some_and(holds)
        })
    }
}

/// Returns the part of a session or a cursor that a shard has to hold before it answers.
///
/// # Errors
/// [`WriteLost`] if the shard will never hold it.
pub fn seen_in(seen: &Context, shard: &Shard) -> Result<Context, WriteLost> {
    let seen = seen.of_shard(shard.id());
    shard.region(|region| region.check_not_lost(&seen))?;
    Ok(seen)
}
