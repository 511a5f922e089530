//! Lost appends that the members make again: the outputs of consumer groups, and commits in two phases.
//!
//! Such an append ends with a record of the store, which is lost too. Its other events have no ids in common with the new ones.

use std::collections::BTreeSet;

use anabranch_client::{Client, Event, From};
use anabranch_core::{groups, prepared};
use anyhow::Result;

#[derive(Default)]
pub(super) struct Outputs {
    /// Names of the member's groups, once they are needed.
    groups: Option<BTreeSet<String>>,
}

impl Outputs {
    /// Returns the reason to leave out the events of an append, if it is one of these.
    pub(super) async fn objection(
        &mut self,
        member: &Client,
        lost: &[Event],
    ) -> Result<Option<&'static str>> {
        let [_, .., record] = lost else { return Ok(None) };
        if record.stream.starts_with(prepared::PREFIX) {
            return objection_to_commit(member, record).await;
        }
        let Some(name) = groups::name_in(&record.stream) else { return Ok(None) };
        let groups = match &self.groups {
            Some(groups) => groups,
            None => {
                let all = member.groups().await?;
                self.groups.insert(all.into_iter().map(|one| one.group).collect())
            }
        };
        Ok(groups.contains(name).then_some("left out: its group handles the input again"))
    }
}

/// Returns the reason to leave out the events of a lost commit. There is none if its prepare is lost too, or was aborted since.
async fn objection_to_commit(member: &Client, commit: &Event) -> Result<Option<&'static str>> {
    let prepare = From::Revision(commit.revision.saturating_sub(1));
    let known = member.read_stream(&commit.stream).from(prepare).limit(2).collect().await?;
    let at = |revision| known.iter().find(|one| one.revision == revision);
    Ok(match at(commit.revision) {
        Some(decision) => (decision.kind == prepared::COMMITTED).then_some("is there already"),
        None => at(commit.revision.saturating_sub(1))
            .map(|_| "left out: its transaction is in doubt again; commit that instead"),
    })
}
