//! Asks other regions for rights to a bounded counter, when this region holds too few for a spend.
//!
//! The region that is asked passes rights on by an ordinary event of its own, if its sequencer allows that.
//! The region that asks waits for this event like for any other, and then tries the spend again. So the
//! bound never depends on this code: the sequencers keep it. If a question or an answer is lost, the rights
//! are where the event put them.
//!
//! An append asks two regions at most, and only regions that can help: this region knows from the counter
//! itself what the others hold. A region that is asked gives half of what it holds, or all that is needed
//! if that is more. With less than half, a counter that is spent often would ask for every spend. With
//! more, the giving region would soon have to ask, too. So the more rights there are, the less often two
//! regions ask each other.

use std::time::Duration;

use anabranch_core::aggregate::{Action, Definition, Operations};
use anabranch_core::event::{Event, category};
use anabranch_core::refusal::Invalid;
use anabranch_core::rights::{self, Counter};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Refusal, RegionName, SessionToken};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use anabranch_proto::internal::{AskRights, RightsPassed};
use anabranch_shard::Shard;
use tokio::time::Instant;

use super::validate::check_name;
use crate::{Append, AppendError, Appends, Call, Failed};

/// Largest number of regions that one append asks.
const ASKED_MAX: usize = 2;
/// Longest time to wait for a region's answer. It covers a round trip around the world and a busy log. A
/// region that has just been cut off does not answer at all.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Number of times that the region that is asked tries to pass rights on. Its own clients may spend them
/// first.
const PASS_TRIES: u32 = 3;

/// Returns whether other regions may be asked for rights on behalf of an append.
pub(crate) fn may_ask(append: &Append) -> bool {
    let mut events = append.submission.request.events.iter();
    !append.own_rights_only && events.any(|event| event.kind == rights::EVENT_TYPE)
}

/// Returns whether the append spends from the counter. To pass rights on, a region does not ask others for
/// them.
fn is_spend(append: &Append, counter: &Counter) -> bool {
    let is_about =
        |event: &&Event| event.kind == rights::EVENT_TYPE && *event.stream == *counter.stream;
    append.submission.request.events.iter().filter(is_about).all(|event| {
        let operations = Operations::from_json(&event.payload).map(|read| read.operations);
        let mut operations = operations.unwrap_or_default().into_iter();
        operations.all(|operation| {
            *operation.field != *counter.field
                || !matches!(operation.action, Action::Pass { .. } | Action::Inherit { .. })
        })
    })
}

impl Appends {
    /// Asks other regions for the rights that are missing, and adds to `asked` those that were asked.
    /// Returns true if some have come, so that the append is worth another try.
    pub(crate) async fn ask_for_rights(
        &self,
        shard: &Shard,
        append: &Append,
        counter: &Counter,
        missing: u128,
        asked: &mut Vec<RegionName>,
        deadline: Instant,
    ) -> bool {
        let Some(gossip) = self.gateway.gossip() else { return false };
        if !is_spend(append, counter) || has_home(shard, &counter.stream) {
            return false;
        }
        if !may_move(shard, counter).await {
            return false;
        }
        let mut others = self.others(shard, &gossip, counter, deadline).await;
        others.retain(|(region, _)| !asked.contains(region));
        others.truncate(ASKED_MAX - asked.len());
        if others.iter().fold(0, |sum: u128, (_, held)| sum.saturating_add(*held)) < missing {
            return false;
        }
        for (region, _) in others {
            let came = ask_one(&gossip, shard, &region, counter, missing, deadline).await;
            let has_come = came.is_ok();
            let came = came.unwrap_or_else(|why| why);
            tracing::debug!(%region, ?counter, came, "asked for rights");
            asked.push(region);
            if has_come {
                return true;
            }
        }
        false
    }

    /// Returns the regions that can be asked for rights to a counter, with what they hold as far as this
    /// region knows. The region that holds most comes first.
    async fn others(
        &self,
        shard: &Shard,
        gossip: &Gossip,
        counter: &Counter,
        deadline: Instant,
    ) -> Vec<(RegionName, u128)> {
        let shown = shard.aggregates().get(&counter.stream, &Context::new(), deadline).await;
        let Ok(shown) = shown else { return Vec::new() };
        let rights = shown.value.get(&*counter.field).and_then(|value| value.get("rights"));
        let held = |region: &RegionName| {
            let held = rights.and_then(|rights| rights.get(region.as_str()))?;
            held.as_u64().map(u128::from).or_else(|| held.as_str()?.parse().ok())
        };
        let links = gossip.links(shard.id()).into_iter().filter(|link| link.connected);
        let held = links.filter_map(|link| held(&link.region).map(|held| (link.region, held)));
        let mut others: Vec<_> = held.filter(|(_, held)| *held > 0).collect();
        others.sort_by(|(a, held_a), (b, held_b)| held_b.cmp(held_a).then_with(|| a.cmp(b)));
        others
    }

    /// Passes rights to the region that asks, if this region holds any.
    pub(crate) async fn handle_asked(
        &self,
        from: &RegionName,
        shard: &Shard,
        asked: AskRights,
        within: Duration,
    ) -> Result<RightsPassed, Failed> {
        let deadline = Instant::now() + within;
        let limits = &self.gateway.settings().limits;
        let stream = check_name("stream", asked.stream, limits)?;
        let field = check_name("field", asked.field, limits)?;
        if asked.wanted == 0 {
            return Err(Invalid::of("wanted", "is 0").into());
        }
        if has_home(shard, &stream) {
            return Ok(RightsPassed::default());
        }
        let counter = Counter { stream: stream.as_str().into(), field: field.as_str().into() };
        if !may_move(shard, &counter).await {
            return Ok(RightsPassed::default());
        }
        let own = self.gateway.identity().region();
        let (mut held, all, debt) = shard.region(|region| {
            let rights = region.rights();
            let held_in = |region: &RegionName| rights.held(region, &counter);
            let debt = rights.debt_at(from, &counter, held_in).saturating_sub(held_in(from));
            (rights.of(own, &counter), held_in(own), debt)
        });
        for _ in 0..PASS_TRIES {
            let amount = share(held, asked.wanted);
            if amount == 0 {
                break;
            }
            // The first rights that the other region gets may have to cover a debt.
            let amount = u64::try_from(all.min(debt + u128::from(amount))).unwrap_or(amount);
            let left = deadline.saturating_duration_since(Instant::now());
            let call = Call::new(self.gateway.access().own_pass(), Some(left));
            match self.submit(call, pass(&counter, amount, from)).await {
                Ok(appended) => {
                    let session_token = appended.token.encode();
                    return Ok(RightsPassed { amount, session_token });
                }
                Err(failed) => match *failed.error {
                    AppendError::Refused(Refusal::RightsShort { held: now, .. }) => held = now,
                    _ => return Err(failed),
                },
            }
        }
        Ok(RightsPassed::default())
    }
}

/// Returns how much a region that holds `held` gives to one that lacks `wanted`.
fn share(held: u128, wanted: u64) -> u64 {
    let amount = (held / 2).max(wanted.into()).min(held);
    u64::try_from(amount).unwrap_or(u64::MAX)
}

/// Makes the append that passes rights on. They are this region's own: it does not ask others in turn.
pub(crate) fn pass(counter: &Counter, amount: u64, to: &RegionName) -> Append {
    let event = counter.event(Action::Pass { amount, to: to.clone() });
    Append { own_rights_only: true, ..Submission::from(event).into() }
}

/// Returns whether the stream has a home. Then only one region writes it, and others cannot pass anything on.
fn has_home(shard: &Shard, stream: &str) -> bool {
    shard.region(|region| region.homes().of(stream).is_some())
}

/// Returns whether regions may ask each other for rights to a counter, by the newest definition that is
/// held here.
async fn may_move(shard: &Shard, counter: &Counter) -> bool {
    let newest = shard.aggregates().newest(category(&counter.stream)).await;
    let keeps = |definition: &Definition| definition.own_rights.contains(&*counter.field);
    newest.is_ok_and(|newest| !newest.is_some_and(|newest| keeps(&newest)))
}

/// Asks one region for rights, and waits until they have arrived. Returns in words what came, or why
/// nothing did.
async fn ask_one(
    gossip: &Gossip,
    shard: &Shard,
    region: &RegionName,
    counter: &Counter,
    missing: u128,
    deadline: Instant,
) -> Result<String, String> {
    let asks = AskRights {
        stream: counter.stream.to_string(),
        field: counter.field.to_string(),
        wanted: u64::try_from(missing).unwrap_or(u64::MAX),
    };
    // Leave enough time to answer the caller.
    let left = || deadline.saturating_duration_since(Instant::now());
    let within = ANSWER_WITHIN.min(left() / 2);
    let answer = gossip.ask(region, shard.id(), carried::ask_rights(asks), within).await;
    let answer = answer.map_err(|error| error.to_string())?;
    let passed =
        carried::read_rights_passed(answer).map_err(|error| format!("its answer {error}"))?;
    let RightsPassed { amount, session_token } =
        passed.map_err(|status| format!("which says: {}", status.message()))?;
    if amount == 0 {
        return Err("which has none to pass on".to_owned());
    }
    let token = SessionToken::decode(session_token).map_err(|error| error.to_string())?;
    let until = Instant::now() + left() / 2;
    match shard.await_context(&token.context, until).await {
        Ok(()) => Ok(format!("which has passed {amount} on")),
        Err(_) => Err(format!("which has passed {amount} on, but they have not arrived yet")),
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::aggregate::Operation;

    use super::*;

    #[test]
    fn half_is_given_or_what_is_needed_and_never_more_than_there_is() {
        for (held, wanted, given) in [
            (0, 1, 0),
            (1, 1, 1),
            (10, 1, 5),
            (11, 1, 5),
            (10, 7, 7),
            (10, 12, 10),
            (u128::MAX, 1, u64::MAX),
        ] {
            assert_eq!(share(held, wanted), given, "{held}, {wanted}");
        }
    }

    #[test]
    fn only_spending_is_worth_asking_for() {
        let us = RegionName::new("us").unwrap();
        let counter = Counter { stream: "s-1".into(), field: "left".into() };
        let of = |field: &str, action| {
            let operations = vec![Operation { field: field.into(), key: None, action }];
            let payload = Operations { operations, observed: None }.to_json();
            let mut append = Append { own_rights_only: false, ..pass(&counter, 1, &us) };
            append.submission.request.events[0].payload = payload.into();
            append
        };
        let passing = || Action::Pass { amount: 1, to: us.clone() };
        assert!(is_spend(&of("left", Action::Spend(1)), &counter));
        assert!(is_spend(&of("right", passing()), &counter), "another counter");
        assert!(!is_spend(&of("left", passing()), &counter));
        let mut alone = of("left", Action::Spend(1));
        assert!(may_ask(&alone));
        assert!(!may_ask(&pass(&counter, 1, &us)), "no chain of questions");
        alone.submission.request.events[0].kind = "Happened".into();
        assert!(!may_ask(&alone));
    }
}
