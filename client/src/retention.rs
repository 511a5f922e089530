//! Deleting events: docs/manage-data/deletion-and-retention.md.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::refusal::Invalid;
use anabranch_core::retention::{DELETED, RetentionPolicy, Rule, Scope, TOMBSTONED};
use anabranch_core::{EventId, subject};
use anabranch_proto::v1;
use anabranch_proto::v1::retention_client::RetentionClient;

use crate::append::Append;
use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::ReadError;
use crate::event::{Event, NewEvent, event};

/// Longest time that a node waits for other regions to confirm an erasure.
const ERASURE_WITHIN: Duration = Duration::from_secs(6);
/// Number of streams in one request for deleted ids.
const STREAMS_AT_ONCE: usize = 1_000;

impl NewEvent {
    /// Names the person whom the payload is about, so that [`Client::forget`] can erase it. The name itself stays readable.
    pub fn subject(self, subject: impl Into<String>) -> Self {
        self.metadata(subject::SUBJECT, subject)
    }
}

impl Event {
    /// Returns true if the payload is empty because its subject is forgotten.
    pub fn is_forgotten(&self) -> bool {
        self.metadata.contains_key(subject::FORGOTTEN)
    }
}

/// Deleted events of a stream of which a node has nothing left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Purged {
    /// Their number.
    pub events: u64,
    /// Time after which none of them was appended.
    pub until_unix_ms: u64,
}

impl Client {
    /// Deletes the events of a stream that the region holds. This is an append, so it can have an expectation. The stream
    /// then begins with an event of type `$stream-deleted`, and its revisions go on.
    ///
    /// Each deletion waits for a second region, if there is one, or ends with [`RegionsShort`](crate::AppendError::RegionsShort).
    pub fn delete(&self, stream: impl Into<String>) -> Append {
        self.append(stream, event(DELETED))
    }

    /// Does as [`delete`](Self::delete). Later appends get [`Refusal::Tombstoned`](crate::Refusal::Tombstoned).
    pub fn tombstone(&self, stream: impl Into<String>) -> Append {
        self.append(stream, event(TOMBSTONED))
    }

    /// Deletes the events of a stream before a revision of the client's own region.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if there is no such revision, or the category has aggregates. After any other error, repeat it.
    pub async fn truncate(&self, stream: &str, before: u64) -> Result<(), ReadError> {
        let request = &v1::TruncateRequest {
            stream: stream.to_owned(),
            before,
            session_token: self.session().to_send(),
        };
        let ask = |channel| async { RetentionClient::new(channel).truncate(request.clone()).await };
        Ok(self.session().merge_answer(&self.ask(self.asking(false), ask).await?.session_token)?)
    }

    /// Replaces the rule of a stream or a category. The default rule keeps all events.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if the category has aggregates. After any other error, repeat it.
    pub async fn set_retention(&self, scope: Scope, rule: Rule) -> Result<(), ReadError> {
        self.set_retention_policy(scope, rule.into()).await
    }

    /// Does as [`set_retention`](Self::set_retention), with a policy that can also let whole streams expire.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if the category has bounded counters, or has aggregates and the policy limits single events.
    /// After any other error, repeat it.
    pub async fn set_retention_policy(
        &self,
        scope: Scope,
        policy: RetentionPolicy,
    ) -> Result<(), ReadError> {
        let request = &v1::SetRuleRequest {
            rule: Some((scope, policy).into()),
            session_token: self.session().to_send(),
        };
        let ask = |channel| async { RetentionClient::new(channel).set_rule(request.clone()).await };
        let changed = self.ask(self.asking(true), ask).await?;
        self.session().merge_answer(&changed.session_token)?;
        Ok(())
    }

    /// Makes every node destroy the keys of a subject, for good: docs/manage-data/crypto-shredding.md. It may be repeated.
    pub fn forget(&self, subject: &str) -> Append {
        self.append([subject::STREAM_PREFIX, subject].concat(), event(subject::EVENT_TYPE))
    }

    /// Returns the streams of a subject, and the nodes that have and have not destroyed its keys.
    pub async fn erasure(&self, subject: &str) -> Result<v1::ErasureResponse, ReadError> {
        let request = &v1::ErasureRequest { subject: subject.to_owned(), ..Default::default() };
        let ask = |channel| async { RetentionClient::new(channel).erasure(request.clone()).await };
        let mut asking = self.asking(true);
        asking.answer_within += ERASURE_WITHIN;
        asking.patience += ERASURE_WITHIN;
        self.ask(asking, ask).await
    }

    /// Calls `found` with the stream and the id of each deleted event in these streams, and with a time that
    /// its own does not exceed. That is 0 unless a client gave the id.
    /// Leaves out streams that the user may not read.
    ///
    /// Returns the streams that also had deleted events whose ids are purged.
    pub async fn deleted_ids(
        &self,
        mut streams: &[String],
        found: &mut (dyn FnMut(&str, EventId, u64) + Send),
    ) -> Result<BTreeMap<String, Purged>, ReadError> {
        let mut purged = BTreeMap::<_, Purged>::new();
        let mut revision = 0;
        while let Some(part) = streams.chunks(STREAMS_AT_ONCE).next() {
            // Revisions differ between regions.
            let page = self.deleted_page(part, revision, false).await?;
            for stream in &page.streams {
                let ids = stream.ids.iter().filter_map(|id| id[..].try_into().ok());
                let times = stream.dated_until_unix_ms.iter().copied().chain(std::iter::repeat(0));
                ids.zip(times).for_each(|(id, until)| found(&stream.name, EventId(id), until));
                if stream.purged > 0 {
                    let all = purged.entry(stream.name.clone()).or_default();
                    all.events += stream.purged;
                    all.until_unix_ms = all.until_unix_ms.max(stream.purged_until_unix_ms);
                }
            }
            streams = &streams[part.len().min(page.streams_done as usize)..];
            revision = page.revision;
        }
        Ok(purged)
    }

    /// Returns the number of deleted events of a stream from a revision on.
    pub(crate) async fn count_deleted(
        &self,
        stream: &str,
        mut revision: u64,
        portable: bool,
    ) -> Result<u64, ReadError> {
        let mut count = 0;
        loop {
            let page = self.deleted_page(&[stream.to_owned()], revision, portable).await?;
            count += page
                .streams
                .iter()
                .map(|stream| stream.ids.len() as u64 + stream.purged)
                .sum::<u64>();
            if page.streams_done > 0 {
                return Ok(count);
            }
            revision = page.revision;
        }
    }

    async fn deleted_page(
        &self,
        streams: &[String],
        revision: u64,
        portable: bool,
    ) -> Result<v1::DeletedIdsResponse, ReadError> {
        let session_token = self.session().to_send();
        let request = &v1::DeletedIdsRequest { streams: streams.to_vec(), revision, session_token };
        let ask =
            |channel| async { RetentionClient::new(channel).deleted_ids(request.clone()).await };
        self.ask(self.asking(portable), ask).await
    }

    /// Returns the rules of retention that apply to single events.
    pub async fn retention(&self) -> Result<Vec<(Scope, Rule)>, ReadError> {
        let policies = self.retention_policies().await?.into_iter();
        let rules = policies.map(|(scope, policy)| (scope, policy.rule));
        Ok(rules.filter(|(_, rule)| rule.has_limit()).collect())
    }

    /// Returns the retention policies that apply, with the expiry of whole streams.
    pub async fn retention_policies(&self) -> Result<Vec<(Scope, RetentionPolicy)>, ReadError> {
        let request = &v1::ListRulesRequest { session_token: self.session().to_send() };
        let ask = |channel| async {
            RetentionClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .list_rules(request.clone())
                .await
        };
        let rules =
            self.ask(self.asking(true), ask).await?.rules.into_iter().map(TryInto::try_into);
        rules
            .collect::<Result<_, _>>()
            .map_err(|Invalid { field, problem, .. }| ReadError::Invalid { field, problem })
    }
}
