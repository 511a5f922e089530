//! The lines of a file that this installation has written and lost, such as after the backup that it was restored from.
//!
//! They are [replayed](crate::replay) as whole appends. Another installation gets no timers or acknowledgements, because
//! the old one may still act on them.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::wire::StatusResponse;
use anabranch_client::{
    Client, Code, Context, Dot, Event, EventId, Origin, Place, ReadError, Stamp,
};
use anabranch_core::Seq;
use anabranch_core::kafka::is_ledger;
use anabranch_core::system::SystemStream;
use anabranch_proto::convert::Role;
use anabranch_server::gateway::appends::validate::HOLDERS_KEY;
use anabranch_server::gateway::topics::recovery::LostCommits;
use anyhow::{Result, bail};

use super::replay::Checked;
use super::send::label;
use super::{Options, Remark, Remarks, Tally};
use crate::history::Entry;
use crate::region::find;
use crate::replay::{
    self, Appends, Listed, LostAppend, Mark, Outcome, Reason, Replay, Tail, access, fork_point,
    marks_in,
};

/// Returns the border of the lost lines; `None` if another installation has written the file.
pub async fn find_tail(
    client: &Client,
    status: &StatusResponse,
    file: &Checked,
) -> Result<Option<Tail>> {
    let held: Context = status.frontier.clone().unwrap_or_default().try_into()?;
    if !held.iter().any(|(origin, _)| file.has_origin(origin)) {
        return Ok(None);
    }
    let mut tail = Tail { kept: held.clone(), forked: BTreeSet::new() };
    for (origin, last) in file.origins() {
        let end = last.min(held.seq(origin));
        let marks = async |after| {
            let mut ours = marks_in(client, &held, origin, after, end).await?;
            // A line with another stream was edited, and is no sign of a fork.
            ours.iter_mut().for_each(|(.., stream)| stream.clear());
            Ok([ours, marks_of(file, origin, after, end)?])
        };
        match fork_point(end, marks).await {
            Ok(common) => common.into_iter().for_each(|common| tail.fork(origin, common)),
            Err(error) if is_denied(&error) => {}
            Err(error) => return Err(error),
        }
        if last > tail.kept.seq(origin) && may_still_come(status, &held, origin) {
            let region = &origin.region;
            bail!(
                "nothing was imported, because the file has events of {region} that may still come from there. Wait \
                 until they have come, or remove {region} first"
            );
        }
    }
    Ok(Some(tail))
}

fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ReadError::Refused { code: Code::PermissionDenied, .. }))
}

fn marks_of(file: &Checked, origin: &Origin, after: Seq, end: Seq) -> Result<Vec<Mark>> {
    let mut marks: Vec<Mark> = Vec::new();
    let mut entries = file.open();
    while marks.last().is_none_or(|(seq, ..)| *seq < end)
        && let Some(entry) = entries.next().transpose()?
    {
        let source = entry.source.filter(|it| it.dot.origin == *origin && it.dot.seq > after);
        marks.extend(source.map(|source| (source.dot.seq, source.stamp, String::new())));
    }
    Ok(marks)
}

/// Returns true if an origin is the present log of another region that is not removed.
fn may_still_come(status: &StatusResponse, held: &Context, origin: &Origin) -> bool {
    let other = find(status, origin.region.as_str()).filter(|it| it.region != status.region);
    let mut former = status.former.iter().filter_map(|last| Dot::try_from(last.clone()).ok());
    other.is_some_and(|other| {
        let is_known = held.seq(origin) > Seq(0)
            || other.incarnation[..] == origin.incarnation.0.to_be_bytes();
        is_known && !other.is(Role::Removed) && !former.any(|last| last.origin == *origin)
    })
}

/// Returns true if a line is lost, and is replayed. The import sets homes and residency rules in its own way.
pub fn is_replayed(tail: Option<&Tail>, entry: &Entry) -> bool {
    let is_set = matches!(
        SystemStream::of(&entry.stream),
        Some(SystemStream::Home(_) | SystemStream::Residency(_))
    );
    !is_set && tail.zip(entry.source.as_ref()).is_some_and(|(tail, source)| tail.has(&source.dot))
}

/// The replay of the lost lines.
pub struct Lines<'a> {
    replay: Replay<'a>,
    appends: Appends,
    /// Stamp and first number of the last batch of each origin, for lines that do not name their append.
    batches: BTreeMap<Origin, (Stamp, Seq)>,
    /// Streams with an event that was left out.
    incomplete: BTreeSet<String>,
    /// Number of deletions that were left out, because the operator has not asked for them.
    deletions: u64,
    skips_withheld: bool,
}

impl<'a> Lines<'a> {
    /// Repeats the changes that took access away, and begins the replay.
    pub async fn begin(
        client: &'a Client,
        tail: &Tail,
        file: &Checked,
        options: &Options,
        remarks: &mut Remarks,
    ) -> Result<Self> {
        let mut commits = LostCommits::default();
        let mut changes = access::Settings::default();
        let mut lost_lines = 0;
        for entry in file.open() {
            let entry = entry?;
            if options.wants(&entry) {
                changes.take_line(&entry);
            }
            let Entry { source: Some(source), stream, kind, payload, .. } = &entry else {
                continue;
            };
            let is_lost = tail.has(&source.dot);
            lost_lines += u64::from(is_lost);
            if is_ledger(stream) {
                commits.note(stream, kind, payload, is_lost.then_some(source.dot.seq));
            }
        }
        let lost: u64 = file
            .origins()
            .map(|(origin, last)| last.0.saturating_sub(tail.kept.seq(origin).0))
            .sum();
        if lost > lost_lines && client.groups().await.is_ok_and(|groups| !groups.is_empty()) {
            remarks.count(
                lost - lost_lines,
                "lost events are not in the file, because they were deleted or purged. Acknowledgements are purged after \
                 log.purge-after, and their consumer groups then hand those events out again",
            );
        }
        let has_users = async || {
            client.list_access().await.is_ok_and(|it| it.enabled && !it.settings.is_empty())
        };
        if lost > lost_lines && changes.is_empty() && has_users().await {
            remarks.note(
                "the file does not tell the changes of access, so a user who was removed may be back; check \
                 `anabranch access list`",
            );
        }
        changes.retain(|dot| tail.has(dot));
        match access::repeat(client, &changes, false).await {
            Ok(changes) => changes.iter().for_each(|change| remarks.note(&change.to_string())),
            Err(error) => remarks.lose(&format!("changes of access: {error:#}")),
        }
        let settings = replay::Settings {
            hold: client.status().await?.region,
            is_dry: false,
            repeats_deletions: options.repeat_deletions,
        };
        Ok(Self {
            replay: Replay::begin(client, tail.clone(), commits, settings).await?,
            appends: Appends::default(),
            batches: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            deletions: 0,
            skips_withheld: options.skip_withheld,
        })
    }

    /// Takes the next lost line. `other_id` tells it from another event that has its id.
    pub async fn push(
        &mut self,
        mut entry: Entry,
        other_id: Option<EventId>,
        tally: &mut Tally,
        remarks: &mut Remarks,
    ) -> Result<()> {
        if !entry.stream.starts_with('$') {
            label(&mut entry);
        }
        let Some(source) = entry.source else { return Ok(()) };
        // As a read with sources has them.
        entry
            .metadata
            .extend(entry.holders.map(|holders| (HOLDERS_KEY.to_owned(), holders.to_string())));
        let index = source.index.unwrap_or_else(|| {
            let batch = self.batches.entry(source.dot.origin.clone()).or_default();
            if batch.0 != source.stamp {
                *batch = (source.stamp, source.dot.seq);
            }
            source.dot.seq.0 - batch.1.0
        });
        let given = entry.id.filter(|id| *id != EventId::of_dot(&source.dot));
        let identity = other_id.unwrap_or(source.identity);
        let event = Event {
            own_id: other_id.or(given),
            dot: source.dot,
            stream: entry.stream,
            kind: entry.kind,
            metadata: entry.metadata,
            payload: entry.payload,
            stamp: source.stamp,
            revision: u64::MAX,
            place: Place::Regional(0),
            concurrency: None,
            source: Some(Box::new(anabranch_client::Source {
                context: source.context,
                identity,
                place: source.place,
            })),
        };
        match self.appends.push(event, index, source.producer) {
            Some(ended) => self.take(ended, tally, remarks).await,
            None => Ok(()),
        }
    }

    /// Replays the last appends, and ends the hold on timers. Returns the streams with an event that was left out.
    pub async fn finish(
        mut self,
        tally: &mut Tally,
        remarks: &mut Remarks,
    ) -> Result<BTreeSet<String>> {
        while let Some(last) = self.appends.pop() {
            self.take(last, tally, remarks).await?;
        }
        remarks
            .count(self.deletions, "deletions are not repeated; pass --repeat-deletions for that");
        remarks.tell(Remark::Replayed(self.replay.finish().await?));
        Ok(self.incomplete)
    }

    async fn take(
        &mut self,
        append: LostAppend,
        tally: &mut Tally,
        remarks: &mut Remarks,
    ) -> Result<()> {
        // A batch may have several appends. They are kept together only if a record may belong to one of them.
        let is_batch = self.batches.contains_key(&append.first.origin);
        let appends = if is_batch && append.events.iter().all(|one| !one.stream.starts_with('$')) {
            let alone = |one: Event| LostAppend {
                first: one.dot.clone(),
                producer: None,
                events: vec![one],
            };
            append.events.into_iter().map(alone).collect()
        } else {
            vec![append]
        };
        for append in appends {
            for listed in self.replay.take(append).await? {
                self.count(&listed, tally, remarks);
            }
        }
        Ok(())
    }

    fn count(&mut self, listed: &Listed, tally: &mut Tally, remarks: &mut Remarks) {
        let is_of_user = !listed.stream.starts_with('$');
        let is_event = is_of_user && !anabranch_core::system::is_marker(&listed.kind);
        match &listed.outcome {
            Outcome::Appended | Outcome::WouldBeAppended => {
                tally.added += 1;
                if listed.follows.is_some() {
                    remarks.tell(Remark::Listed { listed: listed.clone(), is_lost: false });
                }
            }
            Outcome::There => tally.known += 1,
            Outcome::LeftOut(Reason::Deletion) if !is_event => self.deletions += 1,
            Outcome::LeftOut(reason) if !reason.leaves_a_gap() => {
                tally.known += u64::from(is_of_user)
            }
            // The group acknowledges its input again, or has done so.
            Outcome::LeftOut(Reason::HandledAgain | Reason::InputLeftOut) if !is_of_user => {}
            Outcome::LeftOut(Reason::NotHolder(_)) if self.skips_withheld => {
                tally.withheld += u64::from(is_event);
                self.incomplete.insert(listed.stream.clone());
                remarks.tell(Remark::Listed { listed: listed.clone(), is_lost: false });
            }
            Outcome::LeftOut(_) if is_event => {
                self.incomplete.insert(listed.stream.clone());
                remarks.has_lost = true;
                remarks.tell(Remark::Listed { listed: listed.clone(), is_lost: true });
            }
            Outcome::LeftOut(_) => {
                remarks.tell(Remark::Listed { listed: listed.clone(), is_lost: false })
            }
        }
    }
}
