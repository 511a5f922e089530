//! Questions to all neighbours about a log that has not told its key itself, and the answers (ADR 0030).

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::import::{Testimony, Witnesses};
use anabranch_core::purge::Garbage;
use anabranch_core::{Bundle, EventView, RegionName, ShardId};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::inlet::Inlet;
use crate::Shard;
use crate::apply::state::ShardState;

/// Longest wait for a testimony.
const TESTIFY_WITHIN: Duration = Duration::from_secs(3);
/// Longest wait for a confirmation. The question holds whole bundles.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);
/// Least time between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Time after the first answer from which the answers so far are used. Silent neighbours may be gone for good.
const PATIENCE: Duration = Duration::from_secs(5);

/// Asks all neighbours for their keys whenever the importer lacks one.
pub(crate) async fn gather(
    inlet: Arc<Inlet>,
    gossip: watch::Receiver<Option<Gossip>>,
    shard: ShardId,
) -> Infallible {
    let mut witnesses = None;
    let mut first_answer = None;
    let mut has_warned = false;
    loop {
        inlet.lacks_key.notified().await;
        let Some(gossip) = gossip.borrow().clone() else { continue };
        let mut silent: Vec<_> = gossip.links(shard).into_iter().map(|link| link.region).collect();
        // The first neighbours count, because a liar can add and remove later ones with its votes. Founders await none:
        // two of them may have to begin with a third one as their only link.
        let witnesses = witnesses.get_or_insert_with(|| {
            let is_new = inlet.began_as_guest.load(Ordering::Relaxed);
            Witnesses::awaiting(if is_new { silent.clone() } else { Vec::new() })
        });
        let ask = |region| gossip.ask(region, shard, carried::ask_testimony(), TESTIFY_WITHIN);
        let answers = join_all(silent.iter().map(ask)).await;
        for (region, answer) in silent.iter().zip(answers) {
            let Ok(answer) = answer else { continue };
            let answer = carried::read_answered(answer).ok().and_then(Result::ok);
            witnesses.hear(region.clone(), answer.and_then(|bytes| Testimony::decode(bytes).ok()));
            first_answer.get_or_insert_with(Instant::now);
        }
        silent.retain(|region| !witnesses.has(region));
        if silent.is_empty() || first_answer.is_some_and(|at| at.elapsed() >= PATIENCE) {
            if !silent.is_empty() && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%shard, ?silent, "some regions do not answer, so keys depend on the word of the others (docs/secure/signatures.md)");
            }
            inlet.hear_witnesses(witnesses.clone());
        }
        sleep(ASK_EVERY).await;
    }
}

/// Returns true if a neighbour other than `via` holds all these bundles.
pub(crate) async fn are_confirmed(
    gossip: &Gossip,
    shard: ShardId,
    via: &RegionName,
    bundles: &[Bundle],
) -> bool {
    // The labels stand for resident payloads, so no witness needs these.
    let withheld = bundles.iter().map(|one| one.withheld().encoded().clone()).collect();
    let question = carried::ask_confirm(withheld);
    let links = gossip.links(shard);
    let mut answers: FuturesUnordered<_> = links
        .iter()
        .filter(|link| link.connected && link.region != *via)
        .map(|link| gossip.ask(&link.region, shard, question.clone(), CONFIRM_WITHIN))
        .collect();
    while let Some(answer) = answers.next().await {
        if matches!(answer.map(carried::read_answered), Ok(Ok(Ok(_)))) {
            return true;
        }
    }
    false
}

impl Shard {
    /// Answers the question of another region for public keys.
    pub fn testimony(&self) -> Bytes {
        self.region(|region| Testimony::of(region, &*self.inner.scheme)).encode()
    }

    /// Answers the question of another region whether this log holds these bundles.
    pub async fn confirm(&self, bundles: Vec<Bytes>) -> Result<Bytes, Status> {
        let state = Arc::clone(self.state());
        let garbage = state.region(Garbage::of);
        if blocking(move || bundles.into_iter().all(|one| holds(&state, &garbage, one))).await {
            Ok(Bytes::new())
        } else {
            Err(Status::not_found("this region does not hold the same batches"))
        }
    }
}

/// Returns true if the log has this bundle. Regions compact at different times, so both copies are compacted first.
fn holds(state: &ShardState, garbage: &Garbage, encoded: Bytes) -> bool {
    let Ok(theirs) = Bundle::decode(encoded) else { return false };
    let Ok(ours) = state.store().read_origin(theirs.origin(), theirs.first(), 1) else {
        return false;
    };
    let compacted = |bundle: &Bundle| {
        let bundle = bundle.withheld();
        bundle.compacted(garbage, &|| {}).map_or(bundle, |(left, _)| left)
    };
    let ours = ours.first().map(|ours| ours.bundle());
    ours.is_some_and(|ours| !ours.is_thinned() && are_alike(&compacted(ours), &compacted(&theirs)))
}

/// Returns true if two bundles differ at most in the marks of their stubs, which release 0.2.0 does not write.
fn are_alike(one: &Bundle, other: &Bundle) -> bool {
    let requests = |bundle: &Bundle| {
        let all = bundle.look().into_iter();
        Vec::from_iter(
            all.map(|one| (one.producer, one.purged, one.content_hash(), one.events.len())),
        )
    };
    let adds_mark = |old: &EventView, new: &EventView| {
        // A stub ends with its metadata and its fingerprint.
        let Some(([head @ .., 0], print)) = old.encoded.split_last_chunk::<16>() else {
            return false;
        };
        old.is_stub()
            && !old.stream.starts_with('$')
            && b"<>".iter().any(|key| new.encoded == [head, &[1, 1, *key, 0], print].concat())
    };
    one.content() == other.content()
        || (one.header() == other.header()
            && one.chain() == other.chain()
            && requests(one) == requests(other)
            && one.events().iter().zip(&other.events()).all(|(one, other)| {
                one.encoded == other.encoded || adds_mark(one, other) || adds_mark(other, one)
            }))
}

#[cfg(test)]
mod tests {
    use anabranch_base::hex::from_hex;
    use anabranch_core::Command;

    use super::*;

    #[test]
    fn a_bundle_is_confirmed_whichever_release_has_compacted_it() {
        let [old, new] = [
            include_str!("../../../../replication/core/recorded/command-compacted.hex"),
            include_str!("../../../../replication/core/recorded/command-compacted-dated.hex"),
        ]
        .map(|text| {
            let bytes = from_hex(&text.replace('\n', "")).unwrap();
            Command::decode(bytes).unwrap().bundles()[0].bundle.clone()
        });
        assert_ne!(old.content(), new.content());
        assert!(are_alike(&old, &new) && are_alike(&new, &old));
        for part in [&b"stays"[..], &[9; 16], b"<\0"] {
            let mut bytes = new.encoded().to_vec();
            let at = bytes.windows(part.len()).position(|found| found == part).unwrap();
            bytes[at] ^= 1;
            assert!(!are_alike(&old, &Bundle::decode_trusted(bytes.into()).unwrap()));
        }
    }
}
