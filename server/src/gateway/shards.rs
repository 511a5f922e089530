//! Finds the shard that something is in. No other file of the server decides that.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::class;
use anabranch_core::event::shard_of;
use anabranch_core::refusal::Invalid;
use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, ShardId};

use crate::shard::Shard;
use crate::views::read::Target;

/// The shards of the region, all of which this node holds.
pub struct Shards(BTreeMap<ShardId, Shard>);

/// Reasons why a question has no shard that can answer it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoShard {
    /// This node has no such shard.
    #[error("shard {0} is not on this node")]
    NotHere(ShardId),
    /// One answer would need several shards.
    #[error("{what} does not span shards, and this region has several")]
    Several {
        /// The field that asks for it.
        field: &'static str,
        /// The thing that cannot span shards.
        what: &'static str,
        /// Number of shards of the region.
        shards: u16,
    },
}

impl From<NoShard> for Invalid {
    fn from(error: NoShard) -> Self {
        let problem = error.to_string();
        match error {
            NoShard::NotHere(shard) => Self::new("shard", problem, 0, shard.0.into()),
            NoShard::Several { field, shards, .. } => Self::new(field, problem, 1, shards.into()),
        }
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
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.0.values()
    }

    /// Returns the shard with a number.
    ///
    /// # Errors
    /// [`NoShard::NotHere`].
    pub fn get(&self, shard: ShardId) -> Result<&Shard, NoShard> {
        self.0.get(&shard).ok_or(NoShard::NotHere(shard))
    }
    /// Returns the shard of a stream.
    ///
    /// # Errors
    /// [`NoShard::NotHere`].
    pub fn of_stream(&self, stream: &str) -> Result<&Shard, NoShard> {
        self.get(shard_of(stream, self.count()))
    }
    /// Returns the shard that holds the changes of a category's home.
    ///
    /// # Errors
    /// [`NoShard::NotHere`].
    pub fn of_homes(&self, category: &str) -> Result<&Shard, NoShard> {
        self.of_stream(&class::stream_of(category))
    }
    /// Returns the shard of everything that one read delivers.
    ///
    /// # Errors
    /// [`NoShard`].
    pub fn of_target(&self, target: &Target) -> Result<&Shard, NoShard> {
        match target {
            Target::Stream(stream) => self.of_stream(stream),
            Target::Category(_) | Target::All => self.only("target", "one read"),
        }
    }
    /// Returns the only shard of the region, for `what` cannot span several yet. `field` asks for it.
    ///
    /// # Errors
    /// [`NoShard::Several`].
    pub fn only(&self, field: &'static str, what: &'static str) -> Result<&Shard, NoShard> {
        match (self.count(), self.0.values().next()) {
            (1, Some(shard)) => Ok(shard),
            (shards, _) => Err(NoShard::Several { field, what, shards }),
        }
    }
}

/// Returns the one shard of all streams of an append, of `shards`.
pub(super) fn of_all(streams: &BTreeSet<&str>, shards: u16) -> Result<ShardId, Invalid> {
    let mut found: Option<(ShardId, &str)> = None;
    for stream in streams {
        let shard = shard_of(stream, shards);
        match found {
            Some((known, other)) if known != shard => {
                let problem = format!(
                    "name streams of several shards: {other} is in shard {known}, {stream} in {shard}"
                );
                return Err(Invalid::new("events", problem, 0, 0));
            }
            _ => found = Some((shard, stream)),
        }
    }
    Ok(found.map_or(ShardId(0), |(shard, _)| shard))
}

/// Returns the part of a context that is about one shard. A client's context may speak of several.
fn of_shard(context: &Context, shard: ShardId) -> Context {
    let ours = context.iter().filter(|(origin, _)| origin.shard == shard);
    ours.map(|(origin, seq)| (origin.clone(), seq)).collect()
}

/// Returns the part of a session or a cursor that a shard has to hold before it answers.
///
/// # Errors
/// [`WriteLost`] if the shard will never hold it.
pub fn seen_in(seen: &Context, shard: &Shard) -> Result<Context, WriteLost> {
    let seen = of_shard(seen, shard.id());
    shard.state().region(|region| region.check_not_lost(&seen))?;
    Ok(seen)
}
