//! Lost appends that the members make again: the outputs of consumer groups, and commits in two phases.
//!
//! Such an append ends with a record of the store, which is lost too. Its other events have no ids in common with the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{Client, Cursor, Dot, From, Origin};
use anabranch_core::{Seq, groups, prepared};
use anabranch_proto::convert::required;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::{self, read_request};
use anyhow::Result;

use crate::commands::connect::Connect;

/// Longest wait until the sealed region begins to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// First event of each such append and the reason to leave it out, by its last event.
pub(super) struct Outputs(BTreeMap<Dot, (Seq, &'static str)>);

impl Outputs {
    /// Finds them after a cursor. The client library does not tell the place of an event in its append.
    pub(super) async fn find(
        member: &Client,
        (connect, sealed): (&Connect, &str),
        after: &Cursor,
        origins: &BTreeSet<Origin>,
    ) -> Result<Self> {
        let stream_prefixes = vec![groups::stream_of(""), prepared::PREFIX.to_owned()];
        let request = v1::ReadRequest {
            target: Some(read_request::Target::All(read_request::All {})),
            from: Some(read_request::From::Cursor(after.encode())),
            filter: Some(v1::Filter { stream_prefixes, ..Default::default() }),
            with_sources: true,
            ..Default::default()
        };
        let events = EventsClient::new(connect.channel(sealed, ANSWER_WITHIN).await?);
        let mut frames =
            events.max_decoding_message_size(usize::MAX).read(request).await?.into_inner();
        let mut groups = None;
        let mut found = BTreeMap::new();
        while let Some(response) = frames.message().await? {
            let Some(Frame::Batch(batch)) = response.frame else { continue };
            for record in batch.events {
                let dot: Dot = required("dot", record.dot.clone())?.try_into()?;
                let before = record.source.as_ref().map_or(0, |source| source.index);
                if before == 0 || !origins.contains(&dot.origin) {
                    continue;
                }
                let reason = if let Some(name) = groups::name_in(&record.stream) {
                    let all = match &groups {
                        Some(all) => all,
                        None => groups.insert(member.groups().await?),
                    };
                    let exists = all.iter().any(|one| one.group == name);
                    exists.then_some("left out: its group handles the input again")
                } else {
                    objection_to_commit(member, &record).await?
                };
                let first = Seq(dot.seq.0.saturating_sub(before));
                found.extend(reason.map(|reason| (dot, (first, reason))));
            }
        }
        Ok(Self(found))
    }

    /// Returns the reason not to append an event, if it belongs to such an append.
    pub(super) fn objection(&self, lost: &Dot) -> Option<&'static str> {
        let (last, (first, reason)) = self.0.range(lost..).next()?;
        (last.origin == lost.origin && *first <= lost.seq).then_some(*reason)
    }
}

/// Returns the reason to leave out the events of a lost commit. There is none if its prepare is lost too, or was aborted since.
async fn objection_to_commit(
    member: &Client,
    commit: &v1::RecordedEvent,
) -> Result<Option<&'static str>> {
    let prepare = From::Revision(commit.revision.saturating_sub(1));
    let known = member.read_stream(&commit.stream).from(prepare).limit(2).collect().await?;
    let at = |revision| known.iter().find(|one| one.revision == revision);
    Ok(match at(commit.revision) {
        Some(decision) => (decision.kind == prepared::COMMITTED).then_some("is there already"),
        None => at(commit.revision.saturating_sub(1))
            .map(|_| "left out: its transaction is in doubt again; commit that instead"),
    })
}
