//! Keys between regions. A leader gets the keys of bundles before it imports them (ADR 0026).

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::keys::{KeyError, Name, names_in};
use anabranch_core::atlas::members::Status as Standing;
use anabranch_core::{Bundle, RegionName, ShardId};
use anabranch_gossip::{AskError, Gossip};
use anabranch_proto::carried::{self, CarriedError};
use bytes::Bytes;
use tokio::sync::watch;
use tonic::Status;

use crate::Shard;
use crate::apply::state::ShardState;

/// Most names in one question, and most keys that an answer adds to these. Without the added ones, each bundle
/// with a new key would cost a round trip.
const KEYS_AT_ONCE: usize = 1024;
/// Longest wait for an answer.
const ASK_WITHIN: Duration = Duration::from_secs(5);

/// Reason why bundles have to wait.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(transparent)]
    Keys(#[from] KeyError),
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("the answer {0}")]
    Answer(#[from] CarriedError),
    #[error("the other region says: {}", .0.message())]
    Refused(#[from] Status),
    #[error("the other region lacks a key of subject {0}")]
    Missing(Arc<str>),
}

/// Returns once this node durably holds the keys that the bundles need, or their graves. Asks the region that
/// has sent the bundles.
pub(crate) async fn fetch(
    state: &ShardState,
    gossip: &Weak<watch::Receiver<Option<Gossip>>>,
    via: &RegionName,
    bundles: &[Bundle],
) -> Result<(), FetchError> {
    let Some(first) = bundles.first() else { return Ok(()) };
    let names = bundles.iter().flat_map(names_in).collect();
    fetch_named(state, gossip, via, first.origin().shard, names).await
}

/// Does as [`fetch`], for the keys with these names.
pub(crate) async fn fetch_named(
    state: &ShardState,
    gossip: &Weak<watch::Receiver<Option<Gossip>>>,
    via: &RegionName,
    shard: ShardId,
    names: BTreeSet<Name>,
) -> Result<(), FetchError> {
    if names.is_empty() {
        return Ok(());
    }
    let keys = state.keys().ok_or(KeyError::NoMaster)?;
    let gossip = gossip
        .upgrade()
        .and_then(|gossip| gossip.borrow().clone())
        .ok_or_else(|| AskError::NoSession { region: via.clone() })?;
    let lacking: Vec<Name> = names.into_iter().filter(|name| keys.lacks(name)).collect();
    for names in lacking.chunks(KEYS_AT_ONCE) {
        let question = carried::ask_keys(Name::encode_all(names));
        let answer = gossip.ask(via, shard, question, ASK_WITHIN).await?;
        let wrapped = carried::read_answered(answer)??;
        let keys = Arc::clone(keys);
        blocking(move || keys.take(&wrapped)).await?;
    }
    let missing =
        lacking.into_iter().find(|name| keys.lacks(name) && !keys.is_forgotten(&name.subject));
    missing.map_or(Ok(()), |name| Err(FetchError::Missing(name.subject)))
}

impl Shard {
    /// Answers the question of another region for keys.
    pub fn keys_for(&self, asker: &RegionName, names: &[u8]) -> Result<Bytes, Status> {
        let keys = self
            .state()
            .keys()
            .ok_or_else(|| Status::failed_precondition(KeyError::NoMaster.to_string()))?;
        let names = Name::decode_all(names, KEYS_AT_ONCE)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let standing = self.region(|region| region.membership().status(asker));
        // A sealed region would never hear that a key is to be destroyed.
        let ahead = if standing == Some(Standing::Sealed) { 0 } else { KEYS_AT_ONCE };
        keys.wrapped(&names, ahead).map_err(|error| Status::unavailable(error.to_string()))
    }
}
