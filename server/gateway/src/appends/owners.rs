//! Makes this region the only one that creates a consumer group or a transactional id ([`anabranch_core::claim`]).

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::members;
use anabranch_core::claim::{Candidate, Claims, Owned, Step};
use anabranch_core::groups::{self, Record};
use anabranch_core::region::Region;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Refusal, RegionName, ShardId};
use anabranch_log::store::StoreError;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::revisions;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::{AppendError, Appends, Call};

/// Longest time for one attempt. The caller then gets a refusal that it can retry.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Time that the claim of another region gets to succeed, before this one writes a later claim.
const PRECEDENCE: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(10);

impl Appends {
    /// Waits until no other region can create `owned`. This node must lead the first shard.
    ///
    /// Returns the expectations for the append that creates it, or `None` once `exists` finds it.
    ///
    /// # Errors
    /// A refusal that can be retried.
    #[anabranch_base::boxed]
    pub async fn become_owner(
        &self,
        owned: &Owned,
        exists: &(dyn Fn(&Region) -> bool + Sync),
        deadline: Instant,
    ) -> Result<Option<Vec<Expectation>>, Refusal> {
        let shard = self.gateway.first_shard();
        let deadline = deadline.min(Instant::now() + ATTEMPT);
        let mut candidate = Candidate::default();
        let mut rival_since = None;
        loop {
            let (state, asked) = (Arc::clone(shard.state()), owned.clone());
            let (claims, expectations) = blocking(move || read_claims(&state, &asked))
                .await
                .map_err(|error| Refusal::no_leader(format!("cannot read the claims: {error}")))?;
            let heard = shard.heard();
            let step = shard.region(|region| {
                let is_current = |on: &Expectation| *on == as_it_is(region, &on.stream);
                if exists(region) {
                    None
                } else if expectations.iter().all(is_current) {
                    Some(candidate.step(region, &claims, &heard))
                } else {
                    Some(Step::Wait(Vec::new()))
                }
            });
            let waits_for = match step {
                None => return Ok(None),
                Some(Step::Create) => return Ok(Some(expectations)),
                Some(Step::Wait(regions)) => regions,
                Some(Step::Claim(Some(rival)))
                    if rival_since.get_or_insert_with(Instant::now).elapsed() < PRECEDENCE =>
                {
                    vec![rival]
                }
                Some(Step::Claim(_)) => {
                    rival_since = None;
                    self.claim_unless_alone(shard, owned, deadline).await?
                }
            };
            if Instant::now() + LOOK_EVERY >= deadline {
                return Err(Refusal::HomeUnconfirmed { category: owned.stream.clone(), waits_for });
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Writes a claim, unless no other region could hear of it. Returns the other members.
    ///
    /// The future is boxed, because it is a part of another append.
    fn claim_unless_alone<'a>(
        &'a self,
        shard: &'a Shard,
        owned: &'a Owned,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<RegionName>, Refusal>> {
        Box::pin(async move {
            let own = self.gateway.identity().region();
            let mut others = shard.region(|region| region.members().to_vec());
            others.retain(|name| name != own);
            let links =
                self.gateway.gossip().map(|gossip| gossip.links(shard.id())).unwrap_or_default();
            if !others.is_empty() && !links.iter().any(|link| link.connected) {
                return Ok(others);
            }
            let within = deadline.saturating_duration_since(Instant::now());
            // Only the leader hears the others' digests, so a node that no longer leads must not pass the claim on.
            let call = Call {
                is_forwarded: true,
                ..Call::new(self.gateway.access().own_pass(), Some(within)).checked()
            };
            let appended = self.submit(call, Submission::from(owned.claim(own)).into()).await;
            appended.map(|_| others).map_err(|failed| match *failed.error {
                AppendError::Refused(refusal) => refusal,
                // Only the claim is in doubt.
                error => Refusal::no_leader(format!("claim {}: {error}", owned.stream)),
            })
        })
    }

    /// Does [`become_owner`](Self::become_owner) if the submission creates a consumer group here, and returns that group.
    pub(crate) async fn own_new_group(
        &self,
        shard: &Shard,
        submission: &mut Submission,
        deadline: Instant,
    ) -> Result<Option<Owned>, Refusal> {
        let Some((name, life)) = self.new_group(shard, submission) else { return Ok(None) };
        let owned = Owned { stream: groups::stream_of(&name), life };
        let exists = |region: &Region| region.groups().next_number(&name) != life;
        // If another region was first, the sequencer refuses the record.
        let expectations = self.become_owner(&owned, &exists, deadline).await?;
        submission.expectations.extend(expectations.into_iter().flatten());
        Ok(Some(owned))
    }

    /// Returns the name and the number of the start. The other shards only copy what the first one has decided.
    fn new_group(&self, shard: &Shard, submission: &Submission) -> Option<(String, u32)> {
        let event = submission.request.events.last().filter(|_| shard.id() == ShardId(0))?;
        let name = groups::name_in(&event.stream).filter(|_| event.kind == groups::STARTED)?;
        let Ok(Record::Started { number, home, .. }) = Record::read(&event.kind, &event.payload)
        else {
            return None;
        };
        let is_new =
            |region: &Region| region.groups().named(name).is_err() && region.inactive().is_none();
        (home == *self.gateway.identity().region() && shard.region(is_new))
            .then(|| (name.to_owned(), number))
    }
}

fn as_it_is(region: &Region, stream: &str) -> Expectation {
    let last = revisions(region, stream).checked_sub(1);
    Expectation {
        stream: stream.to_owned(),
        expected: last.map_or(Expected::NoStream, Expected::Revision),
    }
}

/// Returns the claims, and expectations that hold until the next claim or vote.
fn read_claims(
    state: &ShardState,
    owned: &Owned,
) -> Result<(Claims, Vec<Expectation>), StoreError> {
    let (of_regions, of_votes) = state.region(|region| {
        let names = region.membership().statuses().map(|(name, _)| name);
        let of = |name: &RegionName| (name.clone(), as_it_is(region, &owned.claims_of(name)));
        (Vec::from_iter(names.map(of)), as_it_is(region, members::STREAM))
    });
    let mut claims = Claims::new();
    let mut expectations = vec![of_votes];
    for (name, on) in of_regions {
        if let Expected::Revision(last) = on.expected
            && let Some(one) = state.store().read_revision(&on.stream, last)?
            && owned.is_claimed_in(&one.event.payload)
        {
            claims.insert(name, one.stamp());
        }
        expectations.push(on);
    }
    Ok((claims, expectations))
}
