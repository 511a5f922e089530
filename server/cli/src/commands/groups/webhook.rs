//! `anabranch groups webhook`: a consumer that posts events to a URL (docs/adr/0054-webhooks.md).

mod breaker;
mod signing;
mod target;

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{Delivery, Event, Group, GroupRefusal, Member, Outcome, ReadError};
use anabranch_core::groups::HELD_MAX;
use anabranch_proto::convert::required;
use anyhow::{Result, bail};
use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Named;
use crate::commands::Exit;
use crate::commands::connect::explain;
use crate::commands::print::clean;
use crate::commands::stop::Stop;
use breaker::{Attempt, Breaker, State, Verdict};
use signing::Secrets;
use target::Target;

/// Time between the calls by which a member keeps its event.
const BUSY: Duration = Duration::from_millis(100);

/// Post the events of a group to a URL, signed as in the Standard Webhooks specification, until Ctrl-C
///
/// Each event is posted at least once, and in the order of its stream. While the target is down, the events wait in the
/// group. docs/develop/webhooks.md has an example.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    group: Named,
    /// Address that gets the events, with http or https
    url: String,
    /// File with the signing secret (`whsec_` and base64), or with several, one on each line. The default is the
    /// value of ANABRANCH_WEBHOOK_SECRET
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Number of events, of different streams, that are posted at the same time
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=HELD_MAX as i64))]
    concurrency: u16,
    /// Convert old events to their newest version, with the upcasters of their schema
    #[arg(long)]
    upcast: bool,
}

struct Webhook {
    group: Group,
    /// Number of attempts that the group allows.
    attempts: u32,
    target: Target,
    breaker: RefCell<Breaker>,
    opened: Notify,
}

pub async fn run(args: Args) -> Result<Exit> {
    let target = Target::new(&args.url, Secrets::read(args.secret_file.as_deref())?)?;
    let group = args.group.open().await?.upcast(args.upcast);
    let summary = required("summary", group.describe(None).await.map_err(explain)?.summary)?;
    let attempts = required("settings", summary.settings)?.attempts;
    let webhook =
        Webhook { group, attempts, target, breaker: RefCell::default(), opened: Notify::new() };
    let mut signal = Stop::listen()?;
    let stop = signal.asked().shared();
    while stop.clone().now_or_never().is_none() {
        let state = webhook.breaker.borrow().state();
        let worked = match state {
            State::Closed => webhook.post_all(args.concurrency.into(), stop.clone()).await,
            State::Open { pause, is_down } => webhook.probe(pause, is_down, stop.clone()).await,
            State::Gone => bail!("the target answers 410 Gone; the events stay in the group"),
        };
        match worked {
            Err(error) if may_pass(&error) => {
                eprintln!("{}; trying again", clean(&error.to_string()))
            }
            worked => worked.map_err(explain)?,
        }
    }
    Ok(Exit::Done)
}

impl Webhook {
    /// Posts events until the breaker opens.
    async fn post_all(&self, at_once: usize, stop: impl Future) -> Result<(), ReadError> {
        let handler = async |delivery: Delivery| {
            if self.is_closed() { self.post(&delivery).await } else { delivery.give_back() }
        };
        let end = async {
            tokio::select! {
                biased;
                _ = stop => {}
                () = async { while self.is_closed() { self.opened.notified().await } } => {}
            }
        };
        self.group.consume(handler).at_once(at_once).until(end).await
    }

    /// Waits, and then posts one event. If the target is not known to be down, the events at the front may be at
    /// fault, so it chooses among many.
    async fn probe(
        &self,
        pause: Duration,
        is_down: bool,
        stop: impl Future,
    ) -> Result<(), ReadError> {
        let member = self.group.member();
        let choosing = async {
            sleep(pause).await;
            choose(&member, if is_down { 1 } else { HELD_MAX }).await
        };
        let chosen = tokio::select! {
            biased;
            _ = stop => return member.leave().await,
            chosen = choosing => chosen?,
        };
        let staying = async {
            loop {
                // If no node answers, the settlement fails too.
                let _ = member.fetch(0).await;
                sleep(BUSY).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.post(&chosen) => outcome,
            never = staying => never,
        };
        member.settle(&[(chosen.receipt, outcome)]).await?;
        member.leave().await
    }

    async fn post(&self, delivery: &Delivery) -> Outcome {
        let attempt = Attempt {
            event: delivery.event.dot.clone(),
            is_first: delivery.attempt == 1,
            is_last: delivery.attempt >= self.attempts,
            is_probe: !self.is_closed(),
        };
        // The rest of the time is for the settlement.
        let answer = self.target.post(&delivery.event, delivery.timeout / 2).await;
        let was_closed = self.is_closed();
        let verdict = self.breaker.borrow_mut().judge(attempt, &answer);
        let reason = answer.err().map(|failure| failure.reason).unwrap_or_default();
        if was_closed && !self.is_closed() {
            let Event { stream, revision, .. } = &delivery.event;
            eprintln!(
                "{}",
                clean(&format!(
                    "{stream}@{revision}: {reason}; pausing until the target accepts an event"
                ))
            );
            self.opened.notify_one();
        } else if !was_closed && self.is_closed() {
            eprintln!("the target has accepted an event; continuing");
        }
        match verdict {
            Verdict::Done => Outcome::Done,
            Verdict::Retry => Outcome::Retry(reason),
            Verdict::GiveBack => delivery.give_back(),
        }
    }

    fn is_closed(&self) -> bool {
        self.breaker.borrow().state() == State::Closed
    }
}

/// Waits for events, and returns the newest among those with the fewest attempts. Gives the others back.
async fn choose(member: &Member, among: usize) -> Result<Delivery, ReadError> {
    let mut fetched: Vec<Delivery> = Vec::new();
    while fetched.len() < among && fetched.iter().all(|one| one.attempt > 1) {
        let more = member.fetch(among - fetched.len()).await?;
        if more.is_empty() && !fetched.is_empty() {
            break;
        }
        fetched.extend(more);
    }
    fetched.sort_by_key(|one| std::cmp::Reverse(one.attempt));
    let chosen = fetched.pop().expect("the loop ends with an event");
    let others: Vec<_> = fetched.iter().map(|one| (one.receipt.clone(), one.give_back())).collect();
    if !others.is_empty() {
        member.settle(&others).await?;
    }
    Ok(chosen)
}

fn may_pass(error: &ReadError) -> bool {
    error.retryable()
        || matches!(error, ReadError::Group(refused) if refused.why == GroupRefusal::Full)
        || matches!(error, ReadError::Refused { code: tonic::Code::Unavailable, .. })
}
