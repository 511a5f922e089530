//! The coordinator of one group: members, generations and committed offsets.
//!
//! A rebalance has two steps. Every member joins again, which makes a new generation. Then one member, the leader, says who
//! gets what, and the others ask for their parts.
//!
//! The coordinator has no timer, and never keeps a request waiting. It looks at the time with each request, and a member that
//! has to wait asks again. So a request can be repeated, and can come from any node of any region.
//!
//! After each request, the caller must store a group that [has changed](Group::take_change) before it passes the answer on.

mod instance;

pub use instance::Instance;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Code;
use crate::planted::{self, Bug};

/// Beginning of a group's name where it stands beside our own groups, which cannot have a colon.
pub const SHOWN_PREFIX: &str = "kafka:";
/// Largest number of members.
pub const MEMBERS_MAX: usize = 1024;
/// Bytes of what all members say about themselves. Compressed, the whole group must fit into one event.
const MEMBERS_BYTES: usize = 7 * 1024 * 1024;
/// Largest number of protocols of a member.
const PROTOCOLS_MAX: usize = 16;
/// Time-outs that a member may ask for, in milliseconds.
const SESSION_MS: RangeInclusive<u32> = 1_000..=1_800_000;
/// Time for which a group without members waits for more, so that members that start together need one rebalance.
const GATHER: Duration = Duration::from_secs(1);
/// The same, while only one has joined. The wait delays each start of a single consumer, and some count it as time without a poll.
const GATHER_ALONE: Duration = Duration::from_millis(300);
/// Times by which a request can be overtaken. A larger difference comes from a wrong clock.
const LATE_MS: RangeInclusive<u64> = 1..=60_000;
/// Generations that are left to an old home that may still be at work.
const LEFT_TO_OLD_HOME: i32 = 1 << 16;

/// Committed offsets, by topic and partition.
pub type Offsets = BTreeMap<String, BTreeMap<i32, Offset>>;

/// Committed offset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    /// Offset of the next record to handle.
    pub next: i64,
    /// Text of the client.
    pub metadata: String,
    /// Time at which a node got the request, in Unix milliseconds.
    pub asked_ms: u64,
    /// Leader epoch of the last record that was handled, if the client has named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i32>,
    /// Leader epoch in which a node got the request, if the client has named none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_epoch: Option<i32>,
    /// Life of the topic, unless it is the first. An offset of a deleted life does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u32>,
}

/// Member of a group. Only clients read subscriptions and assignments; here they are text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Name that the client gives itself.
    pub client: String,
    /// Address of the client.
    pub host: String,
    /// Silence after which it is removed.
    pub session_ms: u32,
    /// Time that it may need to join again.
    pub rebalance_ms: u32,
    /// Topics that it subscribes to.
    pub topics: BTreeSet<String>,
    /// Ways to assign partitions that it knows, the preferred one first, each with a subscription.
    pub protocols: Vec<(String, String)>,
    /// Its part in this generation.
    pub assignment: String,
    /// Identity of a static member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<Instance>,
}

impl Member {
    /// Returns the subscription for a protocol, if the member knows that protocol.
    pub fn subscription(&self, protocol: &str) -> Option<&str> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, text)| &**text)
    }

    fn bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|(name, text)| 8 + name.len() + text.len());
        let topics = self.topics.iter().map(|topic| 3 + topic.len());
        let instance = self.instance_name().map_or(0, |name| 64 + name.len());
        256 + instance + self.client.len() + protocols.chain(topics).sum::<usize>()
    }
}

/// Offsets that count once a transaction commits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The transactional id.
    pub id: String,
    /// The offsets.
    pub offsets: Offsets,
}

/// Sender of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct By {
    /// Id of the member.
    pub member: String,
    /// Generation that it knows. Negative for a client that is not a member.
    pub generation: i32,
    /// Instance id of a static member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

/// Request to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Id of the member.
    pub id: String,
    /// True if the id was made for this request.
    pub is_new: bool,
    /// Generation from [`Answer::Wait`], if the member asks again.
    pub since: Option<i32>,
    /// Kind of the group, such as `consumer`.
    pub kind: String,
    /// The member.
    pub member: Member,
}

/// Request to the coordinator of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Begins a rebalance, or takes part in it.
    Join(Join),
    /// Asks for the member's part. The leader brings the parts of all members.
    Sync(By, BTreeMap<String, String>),
    /// Says that the member lives.
    Heartbeat(By),
    /// Removes a member.
    Leave(String),
    /// Commits offsets.
    Commit(By, Offsets),
    /// Keeps offsets aside under the ticket of a transaction.
    Pend(By, String, Pending),
    /// Commits the offsets under a ticket.
    Keep(String),
    /// Drops the offsets under a ticket.
    Discard(String),
    /// Asks for the offsets.
    Progress,
    /// Asks for everything.
    Describe,
    /// Forgets the offsets of a group without members.
    Delete,
    /// Forgets the offsets of these partitions, unless their topic has subscribers.
    Forget(Vec<(String, i32)>),
}

/// Answer of the coordinator of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The request was carried out.
    Done,
    /// Other members must act first. The group has this generation now.
    Wait(i32),
    /// The member is in a new generation.
    Joined {
        /// Number of the generation.
        generation: i32,
        /// Protocol that all members know.
        protocol: String,
        /// Member that assigns the partitions.
        leader: String,
        /// Subscriptions of all members. Only the leader gets them.
        members: BTreeMap<String, String>,
        /// Instance ids of the static ones among them.
        #[serde(default)]
        instances: BTreeMap<String, String>,
        /// True if the generation has its parts already.
        #[serde(default)]
        is_assigned: bool,
    },
    /// The member's part.
    Assigned(String),
    /// The offsets.
    Progress {
        /// Those that count.
        offsets: Offsets,
        /// Those of transactions, by ticket.
        pending: BTreeMap<String, Pending>,
        /// Result of [`Group::topics`].
        topics: BTreeSet<String>,
    },
    /// The stored part of the group.
    Described(Box<Group>),
    /// The offsets are forgotten, except those of these topics.
    Subscribed(BTreeSet<String>),
}

/// State of a group. The JSON of this type is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Group {
    generation: i32,
    /// Number of generations that the next one passes over.
    skip: i32,
    is_rebalancing: bool,
    is_assigned: bool,
    kind: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    offsets: Offsets,
    pending: BTreeMap<String, Pending>,
    #[serde(skip)]
    round: Round,
}

/// The part of a group that is not stored. A new coordinator gives each member a whole session, and joining members ask again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Round {
    began: Duration,
    heard: BTreeMap<String, Duration>,
    joined: BTreeMap<String, Member>,
    is_changed: bool,
}

impl Group {
    /// Takes a request. `now` is the time since the group was loaded.
    ///
    /// # Errors
    /// The code for the client. The group may have changed all the same, because a member has timed out.
    pub fn handle(&mut self, now: Duration, request: Request) -> Result<Answer, Code> {
        self.look_at_time(now);
        match request {
            Request::Join(join) => return self.join(now, join),
            Request::Sync(by, parts) => return self.sync(now, &by, parts),
            Request::Heartbeat(by) => {
                self.hear(now, &by)?;
                if self.is_rebalancing {
                    return Err(Code::RebalanceInProgress);
                }
            }
            Request::Leave(member) => self.remove(now, &member).ok_or(Code::UnknownMemberId)?,
            Request::Commit(by, offsets) => {
                if by.generation >= 0 || !self.members.is_empty() {
                    self.check_commit(now, &by)?;
                }
                self.commit(offsets);
            }
            Request::Pend(by, ticket, Pending { id, offsets }) => {
                if by.generation >= 0 {
                    self.hear(now, &by)?;
                }
                let pending = self.pending.entry(ticket).or_default();
                pending.id = id;
                merge(&mut pending.offsets, offsets);
                self.round.is_changed = true;
            }
            Request::Keep(ticket) => {
                let offsets = self.end_pending(&ticket);
                self.commit(offsets);
            }
            Request::Discard(ticket) => drop(self.end_pending(&ticket)),
            Request::Progress => {
                let topics = self.topics().map(str::to_owned).collect();
                return Ok(Answer::Progress {
                    offsets: self.offsets.clone(),
                    pending: self.pending.clone(),
                    topics,
                });
            }
            Request::Describe => return Ok(Answer::Described(Box::new(self.clone()))),
            Request::Delete => self.delete()?,
            Request::Forget(partitions) => return self.forget(partitions),
        }
        Ok(Answer::Done)
    }

    /// Returns true if the group must be stored, and forgets that.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.round.is_changed)
    }

    /// Takes the group over from a home that was not asked. No generation of that home gets its number a second time. The next
    /// one is also above `epoch`, so that two regions that take over from the same state differ.
    pub fn take_over(&mut self, epoch: u32) {
        let to_epoch = i32::try_from(epoch).unwrap_or(i32::MAX) - self.generation;
        self.skip = self.skip.saturating_add(LEFT_TO_OLD_HOME).max(to_epoch);
    }

    /// Returns Kafka's word for the state.
    pub fn state(&self) -> &'static str {
        if self.is_rebalancing {
            "PreparingRebalance"
        } else if !self.exists() {
            "Dead"
        } else if self.members.is_empty() {
            "Empty"
        } else if self.is_assigned {
            "Stable"
        } else {
            "CompletingRebalance"
        }
    }
    /// Returns true if the group was joined or has offsets, and was not deleted since.
    pub fn exists(&self) -> bool {
        !self.kind.is_empty() || !self.offsets.is_empty()
    }
    /// Returns the kind that the members have named.
    pub fn kind(&self) -> &str {
        &self.kind
    }
    /// Returns the protocol of this generation.
    pub fn protocol(&self) -> &str {
        if self.members.is_empty() { "" } else { &self.protocol }
    }
    /// Returns the members of this generation.
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }
    /// Returns the committed offsets.
    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }
    /// Returns the topics that have offsets or subscribers, some of them several times.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        let subscribed = self.everyone().flat_map(|(_, member)| &member.topics);
        self.offsets.keys().chain(subscribed).map(String::as_str)
    }

    fn is_stable(&self) -> bool {
        self.is_assigned && !self.is_rebalancing
    }

    /// Returns those who have joined the next generation, and the members who have not done so yet.
    fn everyone(&self) -> impl Iterator<Item = (&String, &Member)> {
        let joined = &self.round.joined;
        self.members.iter().filter(|(id, _)| !joined.contains_key(*id)).chain(joined)
    }

    fn look_at_time(&mut self, now: Duration) {
        let is_silent = |(id, member): &(&String, &Member)| {
            let heard = self.round.heard.get(*id).copied().unwrap_or_default();
            now.saturating_sub(heard) > Duration::from_millis(member.session_ms.into())
        };
        let silent: Vec<_> = self.everyone().filter(is_silent).map(|(id, _)| id.clone()).collect();
        for member in silent {
            self.remove(now, &member);
        }
        self.end_round_if_due(now);
    }

    fn remove(&mut self, now: Duration, member: &str) -> Option<()> {
        self.round.heard.remove(member);
        let has_joined = self.round.joined.remove(member).is_some();
        if self.members.remove(member).is_none() {
            return has_joined.then_some(());
        }
        self.round.is_changed = true;
        self.begin_round(now);
        self.end_round_if_due(now);
        Some(())
    }

    fn begin_round(&mut self, now: Duration) {
        if !self.is_rebalancing {
            self.is_rebalancing = true;
            self.round.began = now;
            self.round.is_changed = true;
        }
    }

    fn end_round_if_due(&mut self, now: Duration) {
        if !self.is_rebalancing {
            return;
        }
        let waited = now.saturating_sub(self.round.began);
        let is_due = if self.members.is_empty() {
            match self.round.joined.len() {
                0 => true,
                1 => waited >= GATHER_ALONE,
                _ => waited >= GATHER,
            }
        } else {
            let patience = self.members.values().map(|member| member.rebalance_ms).max();
            self.members.keys().all(|id| self.round.joined.contains_key(id))
                || waited >= Duration::from_millis(patience.unwrap_or_default().into())
        };
        if !is_due {
            return;
        }
        self.members = std::mem::take(&mut self.round.joined);
        self.round.heard = self.members.keys().map(|id| (id.clone(), now)).collect();
        self.generation =
            self.generation.saturating_add(1).saturating_add(std::mem::take(&mut self.skip));
        self.is_rebalancing = false;
        self.is_assigned = false;
        self.round.is_changed |= !planted::is(Bug::KafkaGenerationNotStored);
        if !self.members.contains_key(&self.leader) {
            self.leader = self.members.keys().next().cloned().unwrap_or_default();
        }
        let shared = self
            .members
            .get(&self.leader)
            .and_then(|leader| shared_protocol(leader, || self.members.values()));
        self.protocol = shared.unwrap_or_default().to_owned();
        // Members bring their other subscriptions again for the next generation.
        for (name, text) in self.members.values_mut().flat_map(|member| &mut member.protocols) {
            if *name != self.protocol {
                *text = String::new();
            }
        }
    }

    fn join(&mut self, now: Duration, join: Join) -> Result<Answer, Code> {
        // A member that was removed must learn that it owns nothing any more.
        if !join.is_new && !self.members.contains_key(&join.id) {
            return Err(self.stranger(&join.id, join.member.instance_name()));
        }
        let has_part = self.succeed(now, &join)? || self.is_repeated(&join);
        let Join { id, since, kind, member, .. } = join;
        let since = since.unwrap_or(self.generation);
        let has_joined = |group: &Self| {
            has_part || (group.generation > since && group.members.contains_key(&id))
        };
        if !has_joined(self) && self.round.joined.get(&id) != Some(&member) {
            self.check_join(&id, &kind, &member)?;
            self.kind = kind;
            self.round.joined.insert(id.clone(), member);
            self.begin_round(now);
            self.end_round_if_due(now);
        }
        self.round.heard.insert(id.clone(), now);
        if !has_joined(self) {
            return Ok(Answer::Wait(since));
        }
        let subscription = |(id, member): (&String, &Member)| {
            Some((id.clone(), member.subscription(&self.protocol)?.to_owned()))
        };
        let instance = |(id, member): (&String, &Member)| {
            Some((id.clone(), member.instance_name()?.to_owned()))
        };
        let told = || self.members.iter().filter(|_| id == self.leader);
        Ok(Answer::Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: told().filter_map(subscription).collect(),
            instances: told().filter_map(instance).collect(),
            is_assigned: self.is_assigned,
        })
    }

    /// Returns true if a join changes nothing, so that the member gets the present generation. The leader of a stable
    /// group joins again to assign anew, for example after a topic has grown.
    fn is_repeated(&self, Join { id, is_new, since, member, .. }: &Join) -> bool {
        let assigns_anew = *id == self.leader && self.is_assigned;
        !(*is_new || since.is_some() || self.is_rebalancing || assigns_anew)
            && self.members.get(id).is_some_and(|known| known.protocols == member.protocols)
    }

    fn check_join(&self, id: &str, kind: &str, member: &Member) -> Result<(), Code> {
        let others = || self.everyone().filter(|(other, _)| *other != id).map(|(_, member)| member);
        let is_other_kind = others().next().is_some() && kind != self.kind;
        if !SESSION_MS.contains(&member.session_ms) {
            Err(Code::InvalidSessionTimeout)
        } else if kind.is_empty()
            || is_other_kind
            || member.protocols.len() > PROTOCOLS_MAX
            || shared_protocol(member, others).is_none()
        {
            Err(Code::InconsistentGroupProtocol)
        } else if others().count() >= MEMBERS_MAX
            || others().chain([member]).map(Member::bytes).sum::<usize>() > MEMBERS_BYTES
        {
            Err(Code::GroupMaxSizeReached)
        } else {
            Ok(())
        }
    }

    fn sync(
        &mut self,
        now: Duration,
        by: &By,
        mut parts: BTreeMap<String, String>,
    ) -> Result<Answer, Code> {
        self.hear(now, by)?;
        if !self.is_assigned {
            if self.is_rebalancing {
                return Err(Code::RebalanceInProgress);
            }
            if by.member != self.leader {
                return Ok(Answer::Wait(self.generation));
            }
            for (id, member) in &mut self.members {
                member.assignment = parts.remove(id).unwrap_or_default();
            }
            self.is_assigned = true;
            self.round.is_changed |= !planted::is(Bug::KafkaGenerationNotStored);
        }
        Ok(Answer::Assigned(self.members[&by.member].assignment.clone()))
    }

    /// Refuses unless the sender is a member of this generation.
    fn hear(&mut self, now: Duration, by: &By) -> Result<(), Code> {
        if !self.members.contains_key(&by.member) {
            return Err(self.stranger(&by.member, by.instance.as_deref()));
        }
        if by.generation != self.generation {
            return Err(Code::IllegalGeneration);
        }
        self.round.heard.insert(by.member.clone(), now);
        Ok(())
    }

    fn check_commit(&mut self, now: Duration, by: &By) -> Result<(), Code> {
        if planted::is(Bug::KafkaOldGenerationCommits) {
            return Ok(());
        }
        self.hear(now, by)?;
        if self.is_assigned || self.is_rebalancing {
            Ok(())
        } else {
            Err(Code::RebalanceInProgress)
        }
    }

    fn commit(&mut self, offsets: Offsets) {
        self.round.is_changed |= merge(&mut self.offsets, offsets);
    }

    fn end_pending(&mut self, ticket: &str) -> Offsets {
        let pending = self.pending.remove(ticket);
        self.round.is_changed |= pending.is_some();
        pending.unwrap_or_default().offsets
    }

    fn forget(&mut self, partitions: Vec<(String, i32)>) -> Result<Answer, Code> {
        if !self.exists() {
            return Err(Code::GroupIdNotFound);
        }
        // Only the subscriptions of consumers can be read.
        if self.kind != "consumer" && self.everyone().next().is_some() {
            return Err(Code::NonEmptyGroup);
        }
        let subscribed: BTreeSet<_> =
            self.everyone().flat_map(|(_, member)| &member.topics).cloned().collect();
        for (topic, partition) in partitions {
            let known = self.offsets.get_mut(&topic).filter(|_| !subscribed.contains(&topic));
            self.round.is_changed |= known.and_then(|known| known.remove(&partition)).is_some();
        }
        self.offsets.retain(|_, partitions| !partitions.is_empty());
        Ok(Answer::Subscribed(subscribed))
    }

    fn delete(&mut self) -> Result<(), Code> {
        if !self.exists() {
            return Err(Code::GroupIdNotFound);
        }
        if self.everyone().next().is_some() {
            return Err(Code::NonEmptyGroup);
        }
        *self = Self { generation: self.generation, skip: self.skip, ..Self::default() };
        self.round.is_changed = true;
        Ok(())
    }
}

/// Returns the first protocol of `member` that all `others` know.
fn shared_protocol<'a, 'b, I: Iterator<Item = &'b Member>>(
    member: &'a Member,
    others: impl Fn() -> I,
) -> Option<&'a str> {
    let mut names = member.protocols.iter().map(|(name, _)| name.as_str());
    names.find(|name| others().all(|other| other.subscription(name).is_some()))
}

/// Adds offsets, and returns true if that changes any. A client may go back on purpose, but a request that was overtaken may not.
fn merge(known: &mut Offsets, new: Offsets) -> bool {
    let mut is_changed = false;
    for (topic, partitions) in new {
        for (partition, new) in partitions {
            let known = known.entry(topic.clone()).or_default();
            let is_news = known.get(&partition).is_none_or(|old| {
                if new.life != old.life {
                    return new.life > old.life;
                }
                let is_overtaken = new.next < old.next
                    && LATE_MS.contains(&old.asked_ms.saturating_sub(new.asked_ms));
                let is_later = new.epoch.or(new.asked_epoch) > old.epoch.or(old.asked_epoch);
                !is_overtaken && (new.next != old.next || new.metadata != old.metadata || is_later)
            });
            if is_news {
                known.insert(partition, new);
                is_changed = true;
            }
        }
    }
    is_changed
}
