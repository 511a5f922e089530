//! Static members (KIP-345). A process that joins under the instance id of a member takes its place, and fences it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Code, Group, Join, LATE_MS, Member};

/// Identity of a member that outlives its process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The client's `group.instance.id`.
    pub name: String,
    /// Time at which a node got the request to join, in Unix milliseconds.
    pub asked_ms: u64,
}

impl Member {
    /// Returns the instance id of a static member.
    pub fn instance_name(&self) -> Option<&str> {
        self.instance.as_ref().map(|instance| &*instance.name)
    }
}

impl Group {
    /// Returns the id of the member that has an instance id.
    pub fn holder(&self, name: &str) -> Option<(&String, &Instance)> {
        self.everyone()
            .filter_map(|(id, member)| Some((id, member.instance.as_ref()?)))
            .find(|(_, instance)| instance.name == name)
    }

    /// Returns the code for a sender that is not a member.
    pub(super) fn stranger(&self, id: &str, instance: Option<&str>) -> Code {
        match instance.and_then(|name| self.holder(name)) {
            Some((holder, _)) if holder != id => Code::FencedInstanceId,
            _ => Code::UnknownMemberId,
        }
    }

    /// Gives a new static member the place of its predecessor. Returns true if it has its part without a rebalance.
    pub(super) fn succeed(&mut self, now: Duration, join: &Join) -> Result<bool, Code> {
        let Some(new) = &join.member.instance else { return Ok(false) };
        let Some((holder, old)) = self.holder(&new.name) else { return Ok(false) };
        if *holder != join.id {
            if !join.is_new {
                return Err(Code::FencedInstanceId);
            }
            // The request of a process that has ended must not fence its successor. A client that lives asks again.
            let late_ms = old.asked_ms.saturating_sub(new.asked_ms);
            if LATE_MS.contains(&late_ms) || (late_ms > 0 && join.since.is_some()) {
                return Err(Code::CoordinatorLoadInProgress);
            }
            let holder = holder.clone();
            self.check_join(&holder, &join.kind, &join.member)?;
            self.replace(now, &holder, join);
        }
        Ok(join.is_new && self.is_stable() && self.members.contains_key(&join.id))
    }

    fn replace(&mut self, now: Duration, holder: &str, Join { id, kind, member, .. }: &Join) {
        self.round.heard.remove(holder);
        self.round.joined.remove(holder);
        let Some(old) = self.members.remove(holder) else { return };
        let is_alike = old.topics == member.topics
            && *kind == self.kind
            && member.subscription(&self.protocol).is_some();
        // A leader that is still assigning would give the part to the old id.
        if !is_alike || !self.is_assigned {
            self.begin_round(now);
        }
        if self.leader == holder {
            self.leader.clone_from(id);
        }
        self.members.insert(id.clone(), Member { assignment: old.assignment, ..member.clone() });
        self.round.is_changed = true;
    }
}
