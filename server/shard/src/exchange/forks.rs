//! Comparison of this log's histories with those of the other regions, which finds forks (ADR 0007).
//!
//! The importer meets a fork only while events of that origin flow. But two regions can hold two branches of equal
//! length, or of a life that has ended. So each leader keeps telling the others where its histories end. Only the
//! longer history can show that the shorter one is not its beginning, so both sides check.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::codec::{Put, Reader};
use anabranch_core::{Chain, DecodeError, Origin, RegionName, Seq, ShardId};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use anabranch_proto::convert::invalid;
use anabranch_proto::internal::Call;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

use super::inlet::Inlet;
use crate::Shard;
use crate::apply::state::ShardState;

/// Method of the question, which [`Shard::compare_heads`] answers.
pub const COMPARE_HEADS: &str = "/anabranch.internal.Shard/CompareHeads";
/// Longest wait for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Pause between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// Two histories of one origin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{origin} has forked: {holder} holds other events of it than this region; join the two branches \
     (docs/runbooks/region-set-back.md)"
)]
pub struct Fork {
    /// Origin with two histories.
    pub origin: Origin,
    /// Region that holds the other one.
    pub holder: RegionName,
}

/// Question or answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Heads {
    shard: u16,
    /// End of each history in the sender's log.
    ends: Vec<(Origin, Seq, Chain)>,
    /// Origins of the question whose ends the sender's log contradicts.
    forked: Vec<Origin>,
}

impl Heads {
    fn of(state: &ShardState, shard: ShardId, forked: Vec<Origin>) -> Self {
        let ends = state.region(|region| {
            region.heads().map(|(origin, head)| (origin.clone(), head.seq, head.chain)).collect()
        });
        Self { shard: shard.0, ends, forked }
    }

    /// Returns the call that asks another region for a comparison.
    pub fn question(state: &ShardState, shard: ShardId) -> Call {
        let message = Self::of(state, shard, Vec::new()).encode();
        Call { method: COMPARE_HEADS.to_owned(), message, ..Call::default() }
    }

    /// Returns the shard that the question is about.
    pub fn shard(&self) -> ShardId {
        ShardId(self.shard)
    }

    /// Returns true if the sender's log has a history of the origin.
    pub fn has(&self, origin: &Origin) -> bool {
        self.ends.iter().any(|(known, ..)| known == origin)
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.shard.into());
        out.put_varint(self.ends.len() as u64);
        for (origin, last, chain) in &self.ends {
            origin.encode(&mut out);
            out.put_varint(last.0);
            out.put(&chain.0);
        }
        out.put_varint(self.forked.len() as u64);
        self.forked.iter().for_each(|origin| origin.encode(&mut out));
        out.into()
    }

    /// Reads the message of [`COMPARE_HEADS`]. Bytes after it are left to later releases.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(message: Bytes) -> Result<Self, Status> {
        Self::read(&mut Reader::new(message)).map_err(|error| invalid("heads", &error.to_string()))
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let value = reader.varint("shard")?;
        let shard = value.try_into().map_err(|_| DecodeError::Invalid { what: "shard", value })?;
        let mut heads = Self { shard, ..Self::default() };
        for _ in 0..reader.count("ends", 1)? {
            let origin = Origin::decode(reader)?;
            let last = Seq(reader.varint("last event")?);
            heads.ends.push((origin, last, Chain(reader.array("chain")?)));
        }
        for _ in 0..reader.count("forked origins", 1)? {
            heads.forked.push(Origin::decode(reader)?);
        }
        Ok(heads)
    }

    /// Returns the origins that have another history in this log. Reads at most one bundle of each origin that it holds.
    pub async fn contradicted_by(mut self, state: &Arc<ShardState>) -> Vec<Origin> {
        let held = state.frontier();
        self.forked.retain(|origin| held.seq(origin) > Seq(0));
        self.ends.retain(|(origin, last, _)| (Seq(1)..=held.seq(origin)).contains(last));
        self.ends.sort_by(|one, other| one.0.cmp(&other.0));
        self.ends.dedup_by(|one, other| one.0 == other.0);
        let state = Arc::clone(state);
        blocking(move || {
            let Self { ends, mut forked, .. } = self;
            let differing = ends
                .into_iter()
                .filter(|(origin, last, chain)| state.contradicts(origin, *last, *chain));
            forked.extend(differing.map(|(origin, ..)| origin));
            forked.sort();
            forked.dedup();
            forked
        })
        .await
    }
}

/// Returns the forks between this log and that of `other`; `None` if it does not answer.
pub async fn compare_with(
    state: &Arc<ShardState>,
    gossip: &Gossip,
    shard: ShardId,
    other: &RegionName,
) -> Option<Vec<Fork>> {
    let call = Heads::question(state, shard);
    let answer = gossip.ask(other, shard, carried::call(call), ANSWER_WITHIN).await;
    let theirs = Heads::decode(carried::read_answered(answer.ok()?).ok()?.ok()?).ok()?;
    let forked = theirs.contradicted_by(state).await.into_iter();
    Some(forked.map(|origin| Fork { origin, holder: other.clone() }).collect())
}

/// Compares with all other regions, as long as this node leads. A finding stays while its holder is silent.
pub(crate) async fn watch_forks(
    state: Arc<ShardState>,
    inlet: Arc<Inlet>,
    gossip: watch::Receiver<Option<Gossip>>,
    own: Origin,
) -> Infallible {
    let mut forks: Vec<Fork> = Vec::new();
    loop {
        let mut others = state.region(|region| region.regions().to_vec());
        others.retain(|other| *other != own.region);
        forks.retain(|fork| others.contains(&fork.holder));
        let gossip = gossip.borrow().clone();
        if let Some(gossip) = gossip {
            let links = gossip.links(own.shard);
            others.retain(|other| links.iter().any(|link| link.connected && link.region == *other));
            let asked = others.iter().map(|other| compare_with(&state, &gossip, own.shard, other));
            for (other, found) in others.iter().zip(join_all(asked).await) {
                let Some(found) = found else { continue };
                for fork in found.iter().filter(|fork| !forks.contains(fork)) {
                    tracing::error!(%fork, "two regions hold different events under the same numbers");
                }
                forks.retain(|fork| fork.holder != *other);
                forks.extend(found);
            }
        }
        inlet.set_forks(forks.clone());
        sleep(COMPARE_EVERY).await;
    }
}

impl Shard {
    /// Answers the question of another region with the ends of this log's histories, and the forks that they show.
    pub async fn compare_heads(&self, theirs: Heads) -> Bytes {
        let forked = Heads { forked: Vec::new(), ..theirs }.contradicted_by(self.state()).await;
        Heads::of(self.state(), self.id(), forked).encode()
    }

    /// Returns the forks between this region and others. Only the leader knows them.
    pub fn forks(&self) -> Vec<Fork> {
        self.inner.inlet.forks()
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::Incarnation;

    use super::*;

    #[test]
    fn heads_are_read_as_they_were_written_and_never_from_a_part() {
        let origin = Origin {
            region: "eu".parse().unwrap(),
            incarnation: Incarnation(7),
            shard: ShardId(3),
        };
        let ends = vec![(origin.clone(), Seq(300), Chain([9; 16]))];
        let heads = Heads { shard: 3, ends, forked: vec![origin] };
        let bytes = heads.encode();
        assert!((0..bytes.len()).all(|len| Heads::decode(bytes.slice(..len)).is_err()));
        assert_eq!(Heads::decode(bytes).unwrap(), heads);
    }
}
