//! The calls of the members of a group. Only receipts pass between nodes and regions: the node that a member asks
//! reads the events from its own log.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::Verb;
use anabranch_core::groups::{self, HELD_MAX, Outcome, Receipt, Request, Settings};
use anabranch_core::{Context, Dot, Region, SessionToken};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{Place, invalid, recorded_event, refusal_status};
use anabranch_proto::v1;
use anabranch_proto::v1::groups_client::GroupsClient;
use anabranch_proto::v1::settlement::Outcome as Asked;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::Api;
use super::elsewhere::other_leader;
use super::groups::named;
use super::read::{session_token, token_of};
use super::refusal::{of_read, short_ms};
use super::subjects::reveal;
use crate::env::blocking;
use crate::gateway::forward::passed_on;
use crate::gateway::validate::at_most;
use crate::gateway::wire::read_receipts;
use crate::gateway::{Call, ClaimError, Failed, Pass};
use crate::shard::{Shard, ShardState};
use crate::views::moved::Moved;
use crate::views::read::groups::visit;
use crate::views::read::is_deleted;

/// Path of the call at the leader that hands the events out.
pub(super) const CLAIM: &str = "/anabranch.v1.Groups/Claim";
/// Longest wait for the first event.
const WAIT: Duration = Duration::from_secs(1);
/// Longest wait for the answer of the leader.
const CLAIM_WITHIN: Duration = Duration::from_secs(2);

/// Shortest and longest pause before several shards are asked again. An event can become due without a change of the log.
const ASK_AGAIN: Range<Duration> = Duration::from_millis(20)..Duration::from_millis(250);

/// Answer whose deliveries have no events yet, and their receipts.
type Claimed = (v1::FetchResponse, Vec<Receipt>);

impl Api {
    pub(super) async fn handle_fetch(
        &self,
        pass: Arc<Pass>,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        let shards = self.gateway.shards();
        match &request.seize {
            _ if shards.count() == 1 => self.fetch_from(shards.first(), pass, request).await,
            Some(dot) => {
                let shard = shards.get(Dot::try_from(dot.clone())?.origin.shard)?;
                self.fetch_from(shard, pass, request).await
            }
            None => self.fetch_from_all(pass, request).await,
        }
    }

    /// Shares the credits among the shards. No leader is asked to wait: what it handed out after another one has
    /// answered would be lost.
    async fn fetch_from_all(
        &self,
        pass: Arc<Pass>,
        mut request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        check_credits(&request)?;
        let shards = self.gateway.shards();
        let held = read_receipts("held", request.held.clone()).map_err(Failed::from)?;
        if held.iter().any(|receipt| self.is_suspect(&request.group, receipt)) {
            request.credits = 0;
        }
        let count = u32::from(shards.count());
        let until = Instant::now() + if request.at_once { Duration::ZERO } else { WAIT };
        let mut applied: Moved<_> = shards.iter().map(|shard| shard.state().applied()).collect();
        let mut all = v1::FetchResponse::default();
        let mut seen = session_token(request.session_token.clone())?;
        let mut failed = None;
        // With few credits, it takes several rounds until each shard has had one.
        let rounds = count.div_ceil(request.credits.max(1));
        let mut turn = (request.number % u64::from(count)) as u32;
        for round in 1.. {
            if (round - 1) % rounds == 0 {
                applied.mark_seen();
            }
            let share = |nth: u32| {
                request.credits / count
                    + u32::from((nth + count - turn) % count < request.credits % count)
            };
            // In the first round, every shard hears what the member holds.
            let asked = shards
                .iter()
                .zip((0..).map(share))
                .filter(|(_, credits)| round == 1 || *credits > 0);
            let fetch = |(shard, credits)| {
                self.fetch_from(
                    shard,
                    Arc::clone(&pass),
                    v1::FetchRequest { credits, at_once: true, ..request.clone() },
                )
            };
            for answer in join_all(asked.map(fetch).collect::<Vec<_>>()).await {
                match answer {
                    Ok(answer) => {
                        all.deliveries.extend(answer.deliveries);
                        all.timeout_ms = answer.timeout_ms;
                        seen.context.merge(&session_token(answer.session_token)?.context);
                    }
                    Err(status) => failed = failed.or(Some(status)),
                }
            }
            turn = (turn + request.credits) % count;
            let all_had_a_turn = round % rounds == 0;
            if !all.deliveries.is_empty()
                || (all_had_a_turn && (failed.is_some() || Instant::now() >= until))
            {
                break;
            }
            if all_had_a_turn {
                let _ =
                    join(sleep(ASK_AGAIN.start), timeout(ASK_AGAIN.end, applied.changed())).await;
            }
        }
        let is_suspect = |one: &&v1::Delivery| {
            one.attempt > 1
                && read_receipts("receipt", vec![one.receipt.clone()])
                    .is_ok_and(|read| self.is_suspect(&request.group, &read[0]))
        };
        if let Some(suspect) = all.deliveries.iter().find(is_suspect) {
            // The member's next request frees the others.
            all.deliveries = vec![suspect.clone()];
        }
        // A shard without a leader does not hold up the others.
        match failed {
            Some(status) if all.deliveries.is_empty() => Err(status),
            _ => Ok(v1::FetchResponse { session_token: seen.encode(), ..all }),
        }
    }

    /// Returns true if an event may have crashed its members. A shard keeps it apart from its own events only.
    fn is_suspect(&self, group: &str, Receipt { dot, .. }: &Receipt) -> bool {
        let is_suspect = |region: &Region| {
            region.groups().named(group).is_ok_and(|group| groups::is_suspect(group, dot))
        };
        self.gateway
            .shards()
            .get(dot.origin.shard)
            .is_ok_and(|shard| shard.state().region(is_suspect))
    }

    async fn fetch_from(
        &self,
        shard: &Shard,
        mut pass: Arc<Pass>,
        mut request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        let seen = self
            .enter_as_member(shard, &pass, &request.group, request.session_token.clone())
            .await?;
        request.shard = shard.id().0.into();
        let upcast = request.upcast;
        let group = request.group.clone();
        let (mut answer, receipts) = self.claim_there(&pass, shard, request).await?;
        if receipts.is_empty() {
            return Ok(answer);
        }
        self.await_session(shard, answer.session_token.clone(), 0).await?;
        let state = Arc::clone(shard.state());
        let settings =
            state.region(|region| named(region, &group).map(|group| group.settings().clone()))?;
        let turn = pass.account.step().await?;
        let mut deliveries = std::mem::take(&mut answer.deliveries);
        let filled = blocking(move || {
            fill(&state, &settings, &receipts, &mut deliveries).map(|deleted| (deliveries, deleted))
        });
        let (deliveries, deleted) = filled.await.map_err(|error| of_read(error.into()))?;
        answer.deliveries = deliveries;
        // The group or the permissions may have changed during the wait.
        self.gateway.renew(&mut pass).map_err(refusal_status)?;
        let mut events = answer.deliveries.iter().filter_map(|one| one.event.as_ref());
        events
            .try_for_each(|event| pass.check_on(Verb::Consume, &event.stream))
            .map_err(refusal_status)?;
        if upcast {
            let events = answer.deliveries.iter_mut().map(|one| &mut one.event);
            let (stored, places): (_, Vec<_>) =
                events.filter_map(|place| Some((place.take()?, place))).unzip();
            for (place, event) in places.into_iter().zip(self.upcast(shard, stored).await?) {
                *place = Some(event);
            }
        }
        drop(turn);
        if !deleted.is_empty() {
            // They were deleted while they waited, or were parked.
            answer.deliveries.retain(|delivery| delivery.event.is_some());
            let call = Call::new(pass, Some(CLAIM_WITHIN));
            let mut seen = shard.state().frontier();
            if let Err(failed) = self.gateway.settle(shard, &call, &group, deleted, &mut seen).await
            {
                tracing::debug!(group, error = %failed.error, "deleted events are settled by a later fetch");
            }
        }
        shard.state().tally().read(answer.deliveries.len());
        // The revisions count what this region holds (ADR 0013).
        answer.session_token = token_of(shard, seen);
        Ok(answer)
    }

    /// Asks the leader of the region that hands the events out.
    async fn claim_there(
        &self,
        pass: &Pass,
        shard: &Shard,
        request: v1::FetchRequest,
    ) -> Result<Claimed, Status> {
        let region = shard.state().region(|region| {
            named(region, &request.group).map(|group| self.gateway.dispatcher_of(group))
        })?;
        if region != *self.gateway.identity().region() {
            return with_receipts(self.call_in(&region, CLAIM, &request, CLAIM_WITHIN).await?);
        }
        let Some(address) = other_leader(shard) else {
            return self.handle_claim(pass, request).await;
        };
        let leaders = self.gateway.leaders();
        let mut leader = GroupsClient::new(leaders.channel(&address)?);
        let asked = leader.claim(passed_on(request, CLAIM_WITHIN));
        let answer = leaders
            .hear(&address, shard.raft().leadership(), Instant::now() + CLAIM_WITHIN, asked)
            .await;
        with_receipts(answer?.into_inner())
    }

    pub(super) async fn handle_claim(
        &self,
        pass: &Pass,
        request: v1::FetchRequest,
    ) -> Result<Claimed, Status> {
        check_credits(&request)?;
        let v1::FetchRequest {
            shard,
            group,
            member,
            number,
            held: receipts,
            credits,
            at_once,
            session_token,
            seize,
            upcast: _,
        } = request;
        let until = Instant::now() + if at_once { Duration::ZERO } else { WAIT };
        let credits = credits as usize;
        if number == 0 {
            return Err(invalid("number", "is 0, the first is 1", 0, 0));
        }
        let mut request = Request {
            member,
            number,
            held: read_receipts("held", receipts).map_err(Failed::from)?,
            credits,
        };
        let shard = self.shard_at(shard)?;
        let seen = self.enter_as_member(shard, pass, &group, session_token).await?;
        let known = shard.state().frontier();
        request.held.retain(|receipt| known.covers_dot(&receipt.dot));
        let timeout = shard
            .state()
            .region(|region| named(region, &group).map(|group| group.settings().timeout))?;
        let taken = match seize {
            None => self.gateway.claim(shard, &group, &request, until).await,
            Some(dot) => self
                .gateway
                .seize(shard, &group, &request, &dot.try_into()?)
                .await
                .map(|one| vec![one]),
        };
        let taken = taken.map_err(|error| match error {
            ClaimError::Refused(refusal) => refusal_status(refusal),
            ClaimError::Store(error) => of_read(error.into()),
        })?;
        let delivery = |(receipt, one): (_, &Receipt)| v1::Delivery {
            event: None,
            receipt,
            attempt: one.attempt,
        };
        let answer = v1::FetchResponse {
            deliveries: Receipt::encode_all(&taken).zip(&taken).map(delivery).collect(),
            timeout_ms: short_ms(timeout),
            session_token: if taken.is_empty() {
                SessionToken { context: seen }.encode()
            } else {
                token_of(shard, seen)
            },
        };
        Ok((answer, taken))
    }

    pub(super) async fn handle_settle(
        &self,
        call: &Call,
        request: v1::SettleRequest,
    ) -> Result<v1::SettleResponse, Status> {
        let v1::SettleRequest { group, mut settlements, session_token } = request;
        let receipts = settlements.iter_mut().map(|one| std::mem::take(&mut one.receipt)).collect();
        let receipts = read_receipts("settlements", receipts).map_err(Failed::from)?;
        let mut settled = Vec::with_capacity(receipts.len());
        for (receipt, one) in receipts.into_iter().zip(settlements) {
            let outcome = match one.outcome() {
                Asked::Unspecified => {
                    return Err(invalid("settlements.outcome", "is missing", 0, 0));
                }
                Asked::Done => Outcome::Done,
                Asked::Retry => Outcome::Retry(one.reason),
                Asked::Park => Outcome::Park(one.reason),
            };
            settled.push((receipt, outcome));
        }
        // The first shard refuses the receipts that no shard has handed out.
        let shards = self.gateway.shards();
        let mut parts = Vec::new();
        for shard in shards.iter().skip(1) {
            let own: Vec<_> =
                settled.extract_if(.., |(one, _)| one.dot.origin.shard == shard.id()).collect();
            parts.extend((!own.is_empty()).then_some((shard, own)));
        }
        parts
            .extend((!settled.is_empty() || parts.is_empty()).then_some((shards.first(), settled)));
        let (group, session_token) = (&group, &session_token);
        let settle = |(shard, settled)| async move {
            let mut seen =
                self.enter_as_member(shard, &call.pass, group, session_token.clone()).await?;
            Ok::<_, Status>((
                self.gateway.settle(shard, call, group, settled, &mut seen).await?,
                seen,
            ))
        };
        let mut refused = Vec::new();
        let mut context = Context::new();
        for answer in join_all(parts.into_iter().map(settle).collect::<Vec<_>>()).await {
            let (too_late, seen) = answer?;
            refused.extend(too_late);
            context.merge(&seen);
        }
        Ok(v1::SettleResponse {
            refused: refused.into_iter().map(Into::into).collect(),
            session_token: SessionToken { context }.encode(),
        })
    }
}

fn check_credits(request: &v1::FetchRequest) -> Result<(), Failed> {
    let wanted = request.held.len() + request.credits as usize;
    Ok(at_most("credits", "events, with those that are held", HELD_MAX, wanted)?)
}

fn with_receipts(answer: v1::FetchResponse) -> Result<Claimed, Status> {
    let receipts = answer.deliveries.iter().map(|one| one.receipt.clone()).collect();
    Ok((answer, read_receipts("receipt", receipts).map_err(Failed::from)?))
}

/// Puts its event into each delivery. Returns settlements for the events that are deleted, or are not for the group.
fn fill(
    state: &ShardState,
    settings: &Settings,
    receipts: &[Receipt],
    deliveries: &mut [v1::Delivery],
) -> Result<Vec<(Receipt, Outcome)>, StoreError> {
    let mut deleted = Vec::new();
    let dots = receipts.iter().map(|receipt| &receipt.dot).collect();
    visit(state.store(), dots, &mut |nth, one| {
        if !settings.has(&one.event.stream) || is_deleted(state, &one) {
            deleted.push((receipts[nth].clone(), Outcome::Done));
            return Ok(());
        }
        let place = Place::Regional(one.position);
        let event = recorded_event(one.origin(), one.stamp(), &one.event, one.revision, place);
        let event = deliveries[nth].event.insert(event);
        reveal(state, &one.event, event)?;
        // Without a copy, each small event would keep its whole bundle in memory.
        event.payload = event.payload.to_vec().into();
        Ok(())
    })?;
    Ok(deleted)
}
