//! Appends in two phases: docs/develop/two-phase-commit.md.

use anabranch_proto::v1;
use anabranch_proto::v1::transactions_client::TransactionsClient;
use bytes::Bytes;
use tonic::Request;

use crate::append::Regions;
use crate::call::Asking;
use crate::client::Client;
use crate::error::ReadError;
use crate::event::NewEvent;

impl Client {
    /// Stores events durably, each with the name of its stream, without appending them yet. Returns the ticket
    /// for [`commit`](Self::commit) and [`abort`](Self::abort).
    ///
    /// # Errors
    /// [`ReadError::Invalid`] while the name has a transaction in doubt. After any other error, this one may be in doubt.
    pub async fn prepare<S: Into<String>>(
        &self,
        name: &str,
        events: impl IntoIterator<Item = (S, NewEvent)>,
    ) -> Result<Bytes, ReadError> {
        self.prepare_replicated(name, events, Regions(1)).await
    }

    /// Does the same as [`prepare`](Self::prepare), and waits until `regions` have stored the transaction. With two or
    /// more, you can still commit it after the loss of a region.
    ///
    /// # Errors
    /// As [`prepare`](Self::prepare). [`ReadError::Unavailable`] if too few regions have stored it within the client's time-out.
    pub async fn prepare_replicated<S: Into<String>>(
        &self,
        name: &str,
        events: impl IntoIterator<Item = (S, NewEvent)>,
        Regions(regions): Regions,
    ) -> Result<Bytes, ReadError> {
        let request = &v1::PrepareTransactionRequest {
            name: name.to_owned(),
            events: events
                .into_iter()
                .map(|(stream, event)| event.into_wire(stream.into()))
                .collect(),
            id: self.request_id(),
            session_token: self.session().to_send(),
            first_sent_ms_ago: 0,
            regions,
        };
        // Another region would not recognise a retry.
        let prepared = self
            .ask_with_age(self.asking(false), |channel, first_sent_ms_ago| async move {
                let mut request = Request::new(v1::PrepareTransactionRequest {
                    first_sent_ms_ago,
                    ..request.clone()
                });
                if regions > 1 {
                    // A node that waits longer would count as silent.
                    request.set_timeout(self.options().attempt_timeout);
                }
                TransactionsClient::new(channel).prepare(request).await
            })
            .await?;
        self.session().merge_answer(&prepared.session_token)?;
        Ok(prepared.ticket)
    }

    /// Appends the prepared events, once. Repeat it until it succeeds, at any later time and in any region.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if the transaction was aborted. [`ReadError::Refused`] with `FailedPrecondition` if it was
    /// decided long ago and is purged; that says nothing about its outcome. The last 8 of a name are never purged.
    pub async fn commit(&self, ticket: &[u8]) -> Result<(), ReadError> {
        self.decide(ticket, true).await
    }

    /// Gives the prepared events up. It may be repeated like [`commit`](Self::commit).
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if the transaction was committed. A purged one is refused as in a commit.
    pub async fn abort(&self, ticket: &[u8]) -> Result<(), ReadError> {
        self.decide(ticket, false).await
    }

    async fn decide(&self, ticket: &[u8], commit: bool) -> Result<(), ReadError> {
        let request = &v1::DecideTransactionRequest {
            ticket: Bytes::copy_from_slice(ticket),
            commit: Some(commit),
            session_token: self.session().to_send(),
        };
        // Prepared events that the region lacks concern one transaction, so the call stays.
        let asking = Asking { waits_if_behind: true, ..self.asking(true) };
        let decided = self
            .ask(asking, |channel| async {
                TransactionsClient::new(channel).decide(request.clone()).await
            })
            .await?;
        Ok(self.session().merge_answer(&decided.session_token)?)
    }

    /// Returns the transactions that are neither committed nor aborted, and whose names begin with `prefix`.
    /// A name with `/` at its end matches only that name.
    pub async fn in_doubt(&self, prefix: &str) -> Result<Vec<v1::Transaction>, ReadError> {
        let mut request = v1::InDoubtRequest {
            prefix: prefix.to_owned(),
            after: String::new(),
            session_token: self.session().to_send(),
        };
        let mut all = Vec::new();
        loop {
            let page = self
                .ask(self.asking(true), |channel| async {
                    TransactionsClient::new(channel).in_doubt(request.clone()).await
                })
                .await?;
            all.extend(page.transactions);
            if page.next.is_empty() {
                return Ok(all);
            }
            request.after = page.next;
        }
    }
}
