//! The calls of the members of a group. Only receipts pass between nodes and regions: the node that a member asks
//! reads the events from its own log.

mod fill;
mod settle;
mod shards;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::groups::{HELD_MAX, POSTPONED_MAX, Receipt, Request, Settings};
use anabranch_core::{Dot, Refusal, Region, RegionName, SessionToken};
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1::fetch_request::Postponed;
use anabranch_proto::{Message, v1};
use anabranch_shard::Shard;
use anabranch_views::read::Target;
use fill::{Filled, Filling, IfWithheld};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::named;
use crate::appends::validate::at_most;
use crate::forward::passed_on;
use crate::refusal::{of_read, short_ms};
use crate::route::{Ask, decoded, other_leader};
use crate::sessions::token_of;
use crate::wire::read_receipts;
use crate::{Call, ClaimError, Failed, Groups, Pass};

/// Path of the call at the leader that hands the events out.
pub(crate) const CLAIM: &str = "/anabranch.v1.Groups/Claim";
/// Longest wait for the first event.
const WAIT: Duration = Duration::from_secs(1);
/// Longest wait for the answer of the leader.
const CLAIM_WITHIN: Duration = Duration::from_secs(2);

/// Answer whose deliveries have no events yet, and their receipts.
type Claimed = (v1::FetchResponse, Vec<Receipt>);

/// Adds the remedy to the error of a home that cannot be reached.
fn waits_for_home(status: Status, group: &str, home: &RegionName) -> Status {
    if !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
        || !status.details().is_empty()
    {
        return status;
    }
    let remedy = "`anabranch groups move --force` moves it";
    Status::new(
        status.code(),
        format!("group {group} waits for its home {home} ({remedy}): {}", status.message()),
    )
}

impl Groups {
    /// Gives a member its next events.
    pub async fn fetch(
        &self,
        call: Call,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        let pass = call.pass;
        let shards = self.gateway.shards();
        match &request.seize {
            // An operator may park an event from any region.
            Some(dot) => {
                let shard = shards.get(Dot::try_from(dot.clone())?.origin.shard)?;
                self.fetch_from(shard, pass, request, IfWithheld::Placeholder).await
            }
            None if shards.count() == 1 => {
                self.fetch_from(shards.first(), pass, request, IfWithheld::Refuse).await
            }
            None => self.fetch_from_all(pass, request).await,
        }
    }

    /// Fetches from the first shard, with placeholders for withheld events. The caller must not hand these to a consumer.
    #[anabranch_base::boxed]
    pub async fn fetch_with_placeholders(
        &self,
        pass: Arc<Pass>,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        self.fetch_from(self.gateway.first_shard(), pass, request, IfWithheld::Placeholder).await
    }

    async fn fetch_from(
        &self,
        shard: &Shard,
        mut pass: Arc<Pass>,
        mut request: v1::FetchRequest,
        if_withheld: IfWithheld,
    ) -> Result<v1::FetchResponse, Status> {
        let seen = self
            .enter_as_member(shard, &pass, &request.group, request.session_token.clone())
            .await?;
        request.shard = shard.id().0.into();
        request.returned.clear();
        let v1::FetchRequest { upcast, member, number, with_identities, .. } = request;
        let takes_stored = request.stored && !upcast;
        let group = request.group.clone();
        let (mut answer, receipts) = self.claim_there(&pass, shard, request).await?;
        if receipts.is_empty() {
            return Ok(answer);
        }
        self.gateway.await_session(shard, answer.session_token.clone(), 0).await?;
        let state = Arc::clone(shard.state());
        let settings =
            state.region(|region| named(region, &group).map(|group| group.settings().clone()))?;
        let turn = pass.account.step().await?;
        // The group or the permissions may have changed during the wait.
        self.gateway.access().renew(&mut pass).map_err(refusal_status)?;
        let target = if settings.category.is_empty() {
            Target::All
        } else {
            Target::Category(settings.category.clone())
        };
        // Targets of webhooks hold ids that older releases have made without identities.
        let identifies = with_identities
            && self.gateway.shards().iter().any(|any| any.region(Region::began_with_safe_defaults));
        let (pass_of_fill, types) = (Arc::clone(&pass), settings.types.clone());
        let filling =
            Filling { state, settings, pass: pass_of_fill, takes_stored, identifies, if_withheld };
        let Filled { deliveries, deleted, returned, withheld } =
            filling.of(receipts, std::mem::take(&mut answer.deliveries)).await?;
        if self.gateway.access().renew(&mut pass).map_err(refusal_status)? {
            return Err(refusal_status(Refusal::no_leader("the permissions have just changed")));
        }
        answer.deliveries = deliveries;
        // An event that the filter selects by its upcasters comes with a type that the member knows.
        let converts = |event: &mut Box<v1::RecordedEvent>| {
            upcast || !(types.is_empty() || types.contains(&event.r#type))
        };
        let events = answer.deliveries.iter_mut().map(|one| &mut one.event);
        let (stored, places): (Vec<_>, Vec<_>) =
            events.filter_map(|place| Some((*place.take_if(converts)?, place))).unzip();
        if !stored.is_empty() {
            for (place, event) in
                places.into_iter().zip(self.gateway.reads().upcast(shard, stored).await?)
            {
                *place = Some(Box::new(event));
            }
        }
        drop(turn);
        if !deleted.is_empty() {
            // They were deleted while they waited, or were parked.
            let call = Call::new(Arc::clone(&pass), Some(CLAIM_WITHIN));
            let mut seen = shard.state().frontier();
            let settling = self.settle_in(shard, &call, &group, deleted, Duration::ZERO, &mut seen);
            if let Err(failed) = settling.await {
                tracing::debug!(group, error = %failed.error, "deleted events are acknowledged by a later fetch");
            }
        }
        if !returned.is_empty() {
            let back = v1::FetchRequest {
                group,
                member,
                number,
                returned,
                shard: shard.id().0.into(),
                ..Default::default()
            };
            // After a failure the member asks again, which frees the events too.
            Box::pin(self.claim_there(&pass, shard, back)).await?;
        }
        if let Some(withheld) = withheld
            && answer.deliveries.is_empty()
        {
            return Err(refusal_status(withheld.into()));
        }
        self.gateway.reads().count_read(answer.deliveries.len());
        // The revisions count what this region holds (ADR 0013).
        answer.session_token = token_of(shard, target, seen).await;
        Ok(answer)
    }

    /// Asks the leader of the region that hands the events out.
    async fn claim_there(
        &self,
        pass: &Pass,
        shard: &Shard,
        request: v1::FetchRequest,
    ) -> Result<Claimed, Status> {
        let region = shard.region(|region| {
            named(region, &request.group).map(|group| self.dispatcher_of(group))
        })?;
        if region != *self.gateway.identity().region() {
            let answer =
                self.gateway.call_in(&region, CLAIM, request.encode_to_vec(), CLAIM_WITHIN);
            let answer =
                answer.await.map_err(|status| waits_for_home(status, &request.group, &region));
            return with_receipts(decoded(answer?)?);
        }
        let Some(address) = other_leader(shard) else {
            return self.handle_claim(pass, request).await;
        };
        let ask = Ask::once(CLAIM, passed_on(request, CLAIM_WITHIN));
        let answer = self.gateway.ask_leader(shard, &address, ask, Instant::now() + CLAIM_WITHIN);
        with_receipts(decoded(answer.await?)?)
    }

    pub(crate) async fn handle_claim(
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
            returned,
            postponed,
            upcast: _,
            stored: _,
            with_identities: _,
        } = request;
        let until = Instant::now() + if at_once { Duration::ZERO } else { WAIT };
        let credits = credits as usize;
        if number == 0 {
            return Err(invalid("number", "is 0, the first is 1"));
        }
        let mut request = Request {
            member,
            number,
            held: read_receipts("held", receipts).map_err(Failed::from)?,
            credits,
            postponed: delays_of(postponed)?,
        };
        let shard = self.gateway.shard_at(shard)?;
        let mut seen = self.enter_as_member(shard, pass, &group, session_token).await?;
        if !returned.is_empty() {
            let returned = read_receipts("returned", returned).map_err(Failed::from)?;
            self.take_back(shard, &group, &request, &returned).map_err(refusal_status)?;
            return Ok(Claimed::default());
        }
        let known = shard.state().frontier();
        request.held.retain(|receipt| known.covers_dot(&receipt.dot));
        if !request.held.is_empty() {
            // The leader itself settles what a member has held for too long.
            let held = request.held.iter().collect();
            let forged = self.forged_receipts(shard, &pass.account, &group, held).await;
            let forged = forged.map_err(refusal_status)?;
            request.held.retain(|receipt| !forged.contains(&receipt.dot));
        }
        let taken = match seize {
            None => self.hand_out(shard, &group, &request, until).await,
            Some(dot) => {
                self.seize(shard, &group, &request, &dot.try_into()?).await.map(|one| vec![one])
            }
        };
        let taken = taken.map_err(|error| match error {
            ClaimError::Refused(refusal) => refusal_status(refusal),
            ClaimError::Store(error) => of_read(error),
        })?;
        let (timeout, attempts, gap) = shard.region(|region| {
            let group = named(region, &group)?;
            let Settings { timeout, attempts, .. } = group.settings();
            Ok::<_, Status>((*timeout, *attempts, group.gap().unwrap_or_default().to_owned()))
        })?;
        let delivery = |(receipt, one): (_, &Receipt)| v1::Delivery {
            event: None,
            stored: None,
            identity: Default::default(),
            receipt,
            attempt: one.attempt,
        };
        if !taken.is_empty() {
            // The member's node waits for these events. It gives the member a token of its own.
            seen.merge(&shard.state().frontier());
        }
        let answer = v1::FetchResponse {
            deliveries: Receipt::encode_all(&taken).zip(&taken).map(delivery).collect(),
            timeout_ms: short_ms(timeout),
            attempts,
            gap,
            session_token: SessionToken { context: seen }.encode(),
        };
        Ok((answer, taken))
    }
}

fn check_credits(request: &v1::FetchRequest) -> Result<(), Failed> {
    let wanted = request.held.len() + request.credits as usize;
    Ok(at_most("credits", "events, with those that are held", HELD_MAX, wanted)?)
}

fn delays_of(postponed: Vec<Postponed>) -> Result<BTreeMap<Dot, Duration>, Failed> {
    at_most("postponed", "events", HELD_MAX, postponed.len())?;
    let receipts = postponed.iter().map(|one| one.receipt.clone()).collect();
    let dots = read_receipts("postponed", receipts)?.into_iter().map(|receipt| receipt.dot);
    let delay = |one: &Postponed| Duration::from_millis(one.delay_ms.into()).min(POSTPONED_MAX);
    Ok(dots.zip(postponed.iter().map(delay)).collect())
}

fn with_receipts(answer: v1::FetchResponse) -> Result<Claimed, Status> {
    let receipts = answer.deliveries.iter().map(|one| one.receipt.clone()).collect();
    Ok((answer, read_receipts("receipt", receipts).map_err(Failed::from)?))
}
