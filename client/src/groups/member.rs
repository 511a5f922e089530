//! A member of a group: it fetches events, and settles them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use anabranch_core::Dot;
use anabranch_core::groups::{DELAY_MAX, GroupRefused, Outcome, POSTPONED_MAX, Receipt};
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use anabranch_proto::v1::fetch_request::Postponed;
use anabranch_proto::v1::settlement::Outcome as Wire;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{Group, service};
use crate::call::Asking;
use crate::error::ReadError;
use crate::event::{Event, of_stored};
use crate::nodes::Node;

/// Longest pause between two attempts. A new leader waits only a moment for members to say what they hold.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Event that a member has to settle.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The event.
    pub event: Event,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// Time that the member has. After it, the event goes to another member.
    pub timeout: Duration,
    /// Right to settle the event.
    pub receipt: Bytes,
    pub(crate) group: Arc<str>,
    retries: Retries,
}

/// Special ways in which a member retries events, by their receipts. [`Outcome`] is exhaustive, so it cannot carry them.
#[derive(Debug, Clone, Default)]
struct Retries(Arc<std::sync::Mutex<BTreeMap<Bytes, Retry>>>);

#[derive(Debug, Clone, Copy)]
enum Retry {
    After(Duration),
    Postponed(Duration),
}

impl Retries {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Retry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Delivery {
    /// Returns an [`Outcome::Retry`] after which this event comes again only after `delay`. Its stream waits.
    ///
    /// It uses up an attempt, as any retry does. The longest delay is 7 days. With a longer one, this is a plain retry
    /// whose reason says so.
    #[must_use = "the event is retried only if it is settled with this outcome"]
    pub fn retry_after(&self, delay: Duration, reason: impl Into<String>) -> Outcome {
        if delay > DELAY_MAX {
            return Outcome::Retry(format!("a delay of {delay:?} is longer than 7 days"));
        }
        self.retries.lock().insert(self.receipt.clone(), Retry::After(delay));
        Outcome::Retry(reason.into())
    }

    /// Returns an outcome that frees this event with the member's next fetch. It comes again after `delay`, and uses up no
    /// attempt.
    #[doc(hidden)]
    #[must_use = "the event is postponed only if it is settled with this outcome"]
    pub fn postpone(&self, delay: Duration) -> Outcome {
        self.retries.lock().insert(self.receipt.clone(), Retry::Postponed(delay));
        Outcome::Retry(String::new())
    }
}

/// Member of a group, for programs that need their own loop. Most use [`Group::consume`].
///
/// Call [`fetch`](Self::fetch) at least every 10 s, with 0 credits if the member is busy. Otherwise it counts as gone.
pub struct Member {
    group: Group,
    id: u64,
    requests: AtomicU64,
    held: Mutex<BTreeSet<Bytes>>,
    retries: Retries,
    /// Events that are postponed, until a fetch has told the leader.
    postponed: Mutex<Vec<Postponed>>,
}

impl Group {
    /// Parks one of the failing events that [`describe`](Self::describe) shows, so that its stream goes on.
    pub async fn park(&self, event: &Dot, reason: &str) -> Result<(), ReadError> {
        let member = self.member();
        let mut answer = member
            .ask(v1::FetchRequest { seize: Some(event.into()), ..Default::default() })
            .await?;
        let receipt = required("deliveries", answer.deliveries.pop())?.receipt;
        let refused = member.settle(&[(receipt, Outcome::Park(reason.to_owned()))]).await?.pop();
        refused.map_or(Ok(()), |refused| Err(refused.into()))
    }

    /// Returns a new member. Sends nothing yet.
    pub fn member(&self) -> Member {
        Member {
            group: self.clone(),
            id: self.client.random(),
            requests: AtomicU64::new(1),
            held: Mutex::default(),
            retries: Retries::default(),
            postponed: Mutex::default(),
        }
    }
}

impl Member {
    /// Returns the number of events that are fetched, and not settled yet. It can be 500 at most.
    pub fn held(&self) -> usize {
        self.held.lock().len()
    }

    /// Returns up to `credits` events, all of different streams. Returns none if there are none for a second.
    ///
    /// Make one such call at a time. It may be cancelled: the next one frees the events of the lost answer.
    pub async fn fetch(&self, credits: usize) -> Result<Vec<Delivery>, ReadError> {
        let credits = credits.try_into().unwrap_or(u32::MAX);
        let answer =
            self.ask(v1::FetchRequest { credits, stored: true, ..Default::default() }).await?;
        let timeout = Duration::from_millis(answer.timeout_ms.into());
        let group = Arc::from(&*self.group.name);
        let receipts = answer.deliveries.iter().map(|one| one.receipt.clone()).collect();
        let deliveries = answer.deliveries.into_iter().zip(Receipt::decode_all(receipts)?);
        let deliveries =
            deliveries.map(|(v1::Delivery { event, receipt, attempt, stored }, read)| {
                let event = match stored {
                    Some(stored) => of_stored(read.dot, &stored)?,
                    None => (*required("event", event)?).try_into()?,
                };
                let (group, retries) = (Arc::clone(&group), self.retries.clone());
                Ok(Delivery { event, attempt, timeout, receipt, group, retries })
            });
        let mut deliveries = deliveries.collect::<Result<Vec<_>, ReadError>>()?;
        let mut held = self.held.lock();
        deliveries.retain(|delivery| held.insert(delivery.receipt.clone()));
        Ok(deliveries)
    }

    /// Ends attempts, durably. Returns those that had ended before: by a time-out, or by
    /// [`Append::done`](crate::Append::done). After an error, call it again.
    pub async fn settle(
        &self,
        settled: &[(Bytes, Outcome)],
    ) -> Result<Vec<GroupRefused>, ReadError> {
        let Group { client, name, .. } = &self.group;
        let settlements: &Vec<_> = &{
            let retries = self.retries.lock();
            let of = |(receipt, outcome): &(Bytes, Outcome)| {
                settlement(receipt, outcome, retries.get(receipt).copied())
            };
            settled.iter().filter_map(of).collect()
        };
        let ask = |node: Arc<Node>| async move {
            let request = &v1::SettleRequest {
                group: name.clone(),
                settlements: settlements.clone(),
                session_token: client.session().to_send(),
            };
            let by_grpc = |channel| async { service(channel).settle(request.clone()).await };
            node.call(client.dialer(), request, None, by_grpc).await
        };
        let answer = if settlements.is_empty() && !settled.is_empty() {
            v1::SettleResponse::default()
        } else {
            client.ask_nodes(self.asking(), ask).await?
        };
        client.session().merge_answer(&answer.session_token)?;
        let mut held = self.held.lock();
        let mut retries = self.retries.lock();
        for (receipt, _) in settled {
            held.remove(receipt);
            if let Some(Retry::Postponed(delay)) = retries.remove(receipt) {
                let delay_ms = delay.min(POSTPONED_MAX).as_nanos().div_ceil(1_000_000) as u32;
                self.postponed.lock().push(Postponed { receipt: receipt.clone(), delay_ms });
            }
        }
        answer.refused.into_iter().map(|refused| Ok(refused.try_into()?)).collect()
    }

    /// Gives back the events that are not settled. Other members get them at once, and no attempt is counted.
    pub async fn leave(&self) -> Result<(), ReadError> {
        self.held.lock().clear();
        self.retries.lock().clear();
        self.ask(v1::FetchRequest { at_once: true, ..Default::default() }).await.map(drop)
    }

    async fn ask(&self, wanted: v1::FetchRequest) -> Result<v1::FetchResponse, ReadError> {
        let Group { client, name, .. } = &self.group;
        let told = AtomicUsize::new(0);
        let ask = |node: Arc<Node>| {
            let held = self.held.lock();
            let postponed = self.postponed.lock().clone();
            told.store(postponed.len(), Ordering::Relaxed);
            let request = v1::FetchRequest {
                group: name.clone(),
                member: self.id,
                number: self.requests.fetch_add(1, Ordering::Relaxed),
                held: held.iter().cloned().collect(),
                postponed,
                upcast: self.group.upcast,
                session_token: client.session().to_send(),
                ..wanted.clone()
            };
            async move {
                let by_grpc = |channel| async { service(channel).fetch(request.clone()).await };
                node.call(client.dialer(), &request, None, by_grpc).await
            }
        };
        let answer = client.ask_nodes(self.asking(), ask).await?;
        client.session().merge_answer(&answer.session_token)?;
        let mut postponed = self.postponed.lock();
        let told = told.into_inner().min(postponed.len());
        postponed.drain(..told);
        Ok(answer)
    }

    fn asking(&self) -> Asking {
        let usual = self.group.client.asking(true);
        Asking {
            pause_max: PAUSE_MAX,
            answer_within: usual.answer_within.max(Duration::from_secs(2)),
            ..usual
        }
    }
}

/// Returns `None` for an event that is postponed.
fn settlement(receipt: &Bytes, outcome: &Outcome, retry: Option<Retry>) -> Option<v1::Settlement> {
    let (outcome, reason, delay_ms) = match (outcome, retry) {
        (Outcome::Done, _) => (Wire::Done, "", 0),
        (Outcome::Park(reason), _) => (Wire::Park, &**reason, 0),
        (Outcome::Retry(reason), None) => (Wire::Retry, &**reason, 0),
        (Outcome::Retry(reason), Some(Retry::After(delay))) => {
            // On the wire, zero stands for the group's own pause.
            let millis = delay.as_nanos().div_ceil(1_000_000).max(1);
            (Wire::Retry, &**reason, millis as u32)
        }
        (Outcome::Retry(_), Some(Retry::Postponed(_))) => return None,
    };
    let reason = reason.chars().take(anabranch_core::groups::REASON_BYTES).collect();
    Some(v1::Settlement { receipt: receipt.clone(), outcome: outcome.into(), reason, delay_ms })
}
