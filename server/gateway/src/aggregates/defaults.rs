//! The choices that a node makes for a definition that leaves them open: about bad events, and about the losers of conflicts.
//!
//! A stored definition without these keys skips bad events and counts losers. So the node writes its choices into the event.

use anabranch_core::aggregate::{Definition, Losers};
use anabranch_core::conflict::Policy;
use anabranch_shard::Shard;
use tonic::Status;

use super::{newest, refused};
use crate::refusal::not_now;

/// Definition as a caller has sent it.
pub(super) struct Sent {
    pub(super) definition: Definition,
    /// True if it has the key `bad_events`.
    pub(super) names_bad_events: bool,
}

impl Sent {
    /// Returns the definition to declare. One that is declared already keeps the choices that it got then.
    pub(super) async fn with_defaults(self, shard: &Shard) -> Result<Definition, Status> {
        let declared = shard.aggregates().declarations(&self.definition).await.map_err(refused)?;
        if let Some(same) = declared.into_iter().rfind(|one| self.may_mean(one)) {
            return Ok(same);
        }
        let mut definition = self.definition;
        definition.refuses_bad_events |= !self.names_bad_events;
        if definition.losers.is_none() {
            let policy = shard.aggregates().policy(&definition.category).await.map_err(refused)?;
            definition.losers = losers_under(&policy, &definition)?;
        }
        Ok(definition)
    }

    /// Returns true if a declared definition differs at most in what this one leaves open.
    fn may_mean(&self, declared: &Definition) -> bool {
        let mut sent = self.definition.clone();
        sent.losers = sent.losers.or(declared.losers);
        if !self.names_bad_events {
            sent.refuses_bad_events = declared.refuses_bad_events;
        }
        sent == *declared
    }
}

fn losers_under(policy: &Policy, definition: &Definition) -> Result<Option<Losers>, Status> {
    if *policy == Policy::KeepAll {
        Ok(None)
    } else if definition.has_ordered() || definition.has_bounded_counter() {
        let problem = format!(
            "is missing: {} has the policy {policy}, but ordered fields and bounded counters cannot leave out the losers \
             of conflicts. Accept that with losers = \"count\", or move these fields to another category",
            definition.category
        );
        Err(not_now("definition.losers", problem))
    } else {
        Ok(Some(Losers::Ignore))
    }
}

/// Refuses a policy that decides conflicts, for a category or a pattern, if aggregates would count the losers without anyone's choice.
pub(crate) async fn check_losers_chosen(
    shard: &Shard,
    name: &str,
    policy: &Policy,
) -> Result<(), Status> {
    if *policy == Policy::KeepAll {
        return Ok(());
    }
    for category in shard.region(|region| region.aggregates_under_policy(name)) {
        if let Some(open) = newest(shard, &category).await?.filter(|it| it.losers.is_none()) {
            return Err(without_effect(&open));
        }
    }
    Ok(())
}

fn without_effect(open: &Definition) -> Status {
    let category = &open.category;
    let problem = format!(
        "would have no effect on the aggregates of {category}. First declare version {} with losers = \"ignore\", or \
         with losers = \"count\"",
        open.version.saturating_add(1)
    );
    not_now("policy", problem)
}
