//! A member of a group: it fetches events, and settles them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anabranch_core::groups::{GroupRefused, Receipt};
use anabranch_core::{Dot, EventId};
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use anabranch_proto::v1::fetch_request::Postponed;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{Group, Outcome, service};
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
    /// Value that the event shares with its retry in another region.
    #[doc(hidden)]
    pub identity: Option<EventId>,
    /// Number of failed attempts after which the group parks the event. 0 if a node of release 0.5.0 has answered.
    #[doc(hidden)]
    pub attempts: u32,
    pub(crate) group: Arc<str>,
}

impl Delivery {
    /// Returns an [`Outcome::RetryAfter`]: this event comes again only after `delay`.
    #[must_use = "the event is retried only if it is settled with this outcome"]
    pub fn retry_after(&self, delay: Duration, reason: impl Into<String>) -> Outcome {
        Outcome::RetryAfter { delay, reason: reason.into() }
    }
}

/// Member of a group, for programs that need their own loop. Most use [`Group::consume`].
///
/// Keep calling [`fetch`](Self::fetch), with 0 credits if the member is busy. A new leader so learns which events it holds.
pub struct Member {
    group: Group,
    id: u64,
    requests: AtomicU64,
    held: Mutex<BTreeSet<Bytes>>,
    /// Events that are postponed, until a fetch has told the leader.
    postponed: Mutex<Vec<Postponed>>,
    gap: Mutex<String>,
}

impl Group {
    /// Parks one of the failing events that [`describe`](Self::describe) shows, so that its stream goes on.
    pub async fn park(&self, event: &Dot, reason: &str) -> Result<(), ReadError> {
        let member = self.member();
        let mut answer = member
            .ask(v1::FetchRequest { seize: Some(event.into()), ..Default::default() })
            .await?;
        // A deleted event is settled instead.
        let Some(v1::Delivery { receipt, .. }) = answer.deliveries.pop() else { return Ok(()) };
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
            postponed: Mutex::default(),
            gap: Mutex::default(),
        }
    }
}

impl Member {
    /// Returns the number of events that are fetched, and not settled yet. It can be 500 at most.
    pub fn held(&self) -> usize {
        self.held.lock().len()
    }

    /// Returns a stream in which retention has deleted events before the group handled them, as of the last fetch.
    pub fn gap(&self) -> Option<String> {
        Some(self.gap.lock().clone()).filter(|stream| !stream.is_empty())
    }

    /// Returns up to `credits` events, all of different streams. Returns none if there are none for a second.
    ///
    /// Make one such call at a time. It may be cancelled: the next one frees the events of the lost answer.
    pub async fn fetch(&self, credits: usize) -> Result<Vec<Delivery>, ReadError> {
        let credits = credits.try_into().unwrap_or(u32::MAX);
        let answer =
            self.ask(v1::FetchRequest { credits, stored: true, ..Default::default() }).await?;
        let stream = &answer.gap;
        if std::mem::replace(&mut *self.gap.lock(), stream.clone()).is_empty() && !stream.is_empty()
        {
            tracing::warn!(
                group = self.group.name,
                stream,
                "retention has deleted events before the group handled them"
            );
        }
        let timeout = Duration::from_millis(answer.timeout_ms.into());
        let group = Arc::from(&*self.group.name);
        let receipts = answer.deliveries.iter().map(|one| one.receipt.clone()).collect();
        let deliveries = answer.deliveries.into_iter().zip(Receipt::decode_all(receipts)?);
        let deliveries =
            deliveries.map(|(v1::Delivery { event, receipt, attempt, stored, identity }, read)| {
                let event = match stored {
                    Some(stored) => of_stored(read.dot, &stored)?,
                    None => (*required("event", event)?).try_into()?,
                };
                let identity = identity[..].try_into().ok().map(EventId);
                Ok(Delivery {
                    event,
                    attempts: answer.attempts,
                    attempt,
                    timeout,
                    receipt,
                    identity,
                    group: Arc::clone(&group),
                })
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
        let settlements =
            settled.iter().filter_map(|(receipt, outcome)| outcome.settlement(receipt));
        let settlements = &Vec::from_iter(settlements);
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
        for (receipt, outcome) in settled {
            if held.remove(receipt)
                && let Some(postponed) = outcome.postponed(receipt)
            {
                self.postponed.lock().push(postponed);
            }
        }
        answer.refused.into_iter().map(|refused| Ok(refused.try_into()?)).collect()
    }

    /// Gives back the events that are not settled. Other members get them at once, and no attempt is counted.
    pub async fn leave(&self) -> Result<(), ReadError> {
        self.held.lock().clear();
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
                with_identities: self.group.with_identities,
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
