//! Decides what becomes of each event of a lost append, or why the whole append is left out.

use anabranch_client::{Dot, Expect, Stamp};
use anabranch_core::{Event, prepared, retention, subject, timer};
use anabranch_server::gateway::topics::recovery::Fate;
use anyhow::Result;

use super::Replay;
use super::copies::{Lost, erase};
use super::kinds::Kind;
use super::outcome::Reason;

/// Dot and stamp of the member's event that stands for a lost one.
pub(super) type StandIn = (Dot, Stamp);

/// Decision about one event of an append that comes back.
pub(super) enum Part {
    /// The copy is to be written, if the stream is as expected.
    Write { copy: Event, expected: Option<Expect> },
    /// The replay has just written it.
    Written(StandIn),
    /// The member has it, or has had it.
    There(Option<StandIn>),
    /// The others do without it, as if it had come back and was then deleted.
    Skip(Reason),
}

impl Part {
    pub(super) fn write(copy: Event) -> Self {
        Self::Write { copy, expected: None }
    }

    pub(super) fn is_written(&self) -> bool {
        matches!(self, Self::Write { .. })
    }
}

/// One part for each event, or the reason to leave them all out.
pub(super) type Decision = Result<Vec<Part>, Reason>;

impl Replay<'_> {
    pub(super) async fn decide(&mut self, lost: &[Lost]) -> Result<Decision> {
        let mut found = Vec::new();
        for one in lost {
            let is_asked = one.kind.is_found_by_id() && is_wanted(one);
            found.push(if is_asked { self.known.find(self.member, one).await? } else { None });
        }
        // An append is atomic. So if one event is there, a retry or an earlier replay has written the append.
        let is_repeated = found.iter().any(Option::is_some);
        let mut parts = Vec::new();
        let mut erased = Vec::new();
        for (one, found) in lost.iter().zip(found) {
            let mut part = match found {
                Some(copy) => Part::There(copy),
                None => match self.part(one, lost, is_repeated).await? {
                    Ok(part) => part,
                    Err(reason) => return Ok(Err(reason)),
                },
            };
            if one.kind == Kind::Commit && matches!(part, Part::There(_)) {
                return Ok(Ok(lost.iter().map(|_| Part::There(None)).collect()));
            }
            if part.is_written() && self.is_forgotten(one).await? {
                erased.extend((one.kind != Kind::Timer).then_some(parts.len()));
                part = Part::Skip(Reason::Forgotten);
            }
            parts.push(part);
        }
        if !parts.iter().any(Part::is_written) {
            return Ok(Ok(parts));
        }
        for nth in erased {
            let mut copy = lost[nth].copy();
            erase(&mut copy);
            parts[nth] = Part::write(copy);
        }
        let mut written = lost.iter().zip(&parts).filter(|(_, part)| part.is_written());
        let objection = written.find_map(|(one, _)| {
            self.timers.contradiction(one).filter(|_| !is_repeated).or_else(|| self.barred(one))
        });
        Ok(objection.map_or(Ok(parts), Err))
    }

    /// Decides about an event that the member lacks.
    async fn part(
        &mut self,
        one: &Lost,
        all: &[Lost],
        is_repeated: bool,
    ) -> Result<Result<Part, Reason>> {
        Ok(match one.kind {
            _ if one.fate == Some(Fate::Redone) => Ok(Part::Skip(Reason::TransactionRedone)),
            _ if one.fate == Some(Fate::Interrupted) => {
                Ok(Part::Skip(Reason::TransactionInterrupted))
            }
            Kind::Bookkeeping | Kind::Prepare | Kind::Elsewhere => {
                Ok(Part::Skip(Reason::Bookkeeping))
            }
            Kind::Setting => Err(Reason::Setting),
            Kind::Deletion | Kind::Truncation if !self.settings.repeats_deletions => {
                Err(Reason::Deletion)
            }
            Kind::Event => Ok(match self.known.objection(&self.tail, one) {
                Some(reason) => Part::Skip(reason),
                None => Part::Write { copy: one.copy(), expected: self.known.expected(one) },
            }),
            Kind::Deletion | Kind::Declaration => self.known.replacement(&self.tail, one),
            Kind::Truncation => Ok(self.truncation(one)),
            Kind::Timer => self.timers.part(self.member, one, is_repeated, all.len() == 1).await?,
            Kind::Acknowledgement if is_repeated => Ok(Part::There(None)),
            Kind::Acknowledgement => self.groups.part(&self.tail, one, all.len() > 1),
            Kind::Commit => self.commit(one).await?,
        })
    }

    /// The lost events that it deleted are not replayed, so it only has to delete the others.
    fn truncation(&self, lost: &Lost) -> Part {
        let Lost { event, .. } = lost;
        let Ok(retention::Record::Deleted { not_before, mut cuts }) =
            retention::Record::read(&event.stream, &event.kind, &event.payload)
        else {
            return Part::Skip(Reason::Bookkeeping);
        };
        cuts.iter_mut().for_each(|(_, cut)| *cut = cut.meet(&self.tail.kept));
        let payload = retention::Record::Deleted { not_before, cuts }.event().payload;
        Part::write(Event { payload, ..lost.copy() })
    }

    /// Lets the events of a commit come back by themselves if its prepare is lost too, or was aborted since.
    async fn commit(&self, lost: &Lost) -> Result<Result<Part, Reason>> {
        let without_record = Ok(Part::Skip(Reason::Bookkeeping));
        if self.prepared.contains(&lost.event.stream) {
            return Ok(without_record);
        }
        let mut records = self
            .member
            .read_stream(&lost.event.stream)
            .payloads_required(false)
            .backwards()
            .events();
        let mut decision = None;
        while let Some(record) = records.next().await.transpose()? {
            if !self.tail.has_held(&lost.event, &record.dot) {
                decision = Some(record.kind);
            } else if record.kind == prepared::PREPARED && decision.is_none() {
                return Ok(Err(Reason::InDoubt));
            } else {
                break;
            }
        }
        let is_committed = decision.is_some_and(|kind| kind == prepared::COMMITTED);
        Ok(if is_committed { Ok(Part::There(None)) } else { without_record })
    }

    /// Returns true if the source or the member has forgotten the event's subject.
    async fn is_forgotten(&self, Lost { event, .. }: &Lost) -> Result<bool> {
        let Some(subject) = event.metadata.get(subject::SUBJECT) else {
            return Ok(event.is_forgotten());
        };
        let records = self.member.read_stream([subject::STREAM_PREFIX, subject].concat()).limit(1);
        Ok(!records.collect().await?.is_empty())
    }

    /// Returns the reason why residency rules keep a payload from the member, if they do.
    fn barred(&self, lost: &Lost) -> Option<Reason> {
        if lost.event.is_withheld() {
            return Some(Reason::Withheld);
        }
        let stream = timer::target_of(&lost.event.stream);
        if let Some(holders) = lost.holders.as_ref().filter(|it| !self.rules.confine(stream, it)) {
            return Some(Reason::NeedsRule(holders.to_string()));
        }
        let has_payload = lost.kind == Kind::Event || lost.event.kind == timer::SCHEDULED;
        let (_, holders) = self.rules.covering(stream).filter(|_| has_payload)?;
        let is_excluded = holders.names().all(|name| name != self.region);
        is_excluded.then(|| Reason::NotHolder(holders.to_string()))
    }
}

/// Returns false for an event of a Kafka transaction that does not count.
fn is_wanted(lost: &Lost) -> bool {
    matches!(lost.fate, None | Some(Fate::Complete))
}
