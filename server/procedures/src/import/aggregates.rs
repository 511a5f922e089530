//! Gives imported aggregates the values that they had.
//!
//! One region appends all events, so each of them has seen all earlier ones. A removal then takes away an
//! addition that was concurrent with it, and the importing region earns all rights. For the streams in which this
//! can happen, the import folds the file with the old contexts. It compares the result with the aggregate here,
//! and appends *corrections*: ordinary operations that make up the difference (ADR 0009).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{AppendError, Client, EventId, Expect, ReadError, event};
use anabranch_core::aggregate::{self, Definition, Input, Kind, Ordered, Origins, State};
use anabranch_core::conflict::Contest;
use anabranch_core::event::category;
use anabranch_core::happened::Happened;
use anabranch_core::json::Map;
use anabranch_core::{Context, Dot, retention, rights, subject};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::counters::is_marked;
use super::own::{Fate, Own};
use super::replay::{Checked, Step};
use super::{Remarks, TIMEOUT, difference};
use crate::errors::explain;
use crate::history::{Entry, Source};

/// Metadata key that marks a correction.
const CORRECTION_KEY: &str = "$correction";
/// Most aggregates in memory. For more, the file is read again.
const FOLDS_MAX: usize = 100_000;
/// Number of aggregates that are compared at the same time.
const AT_ONCE: usize = 16;
/// Pause before a node is asked again about a definition.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Reason why an aggregate does not have its old value.
#[derive(Debug, thiserror::Error)]
enum Unequal {
    #[error("its stream has other events here than in the file")]
    OtherEvents,
    #[error("its category has another definition here")]
    OtherDefinition,
    #[error("its events have subjects, and a correction could not be forgotten")]
    Subjects,
    #[error(
        "a correction would reach regions that do not hold its events; --widen-holders accepts that"
    )]
    Confined,
    #[error("no operation gives field {0} its old value")]
    Field(String),
    #[error(
        "field {0} was oversold by {1}; it is 0 here, and later increments do not pay that back"
    )]
    Oversold(String, String),
    #[error("the node makes no progress with its definition; run the import again")]
    NotBuilt,
    #[error(
        "its rights cannot be passed on: {0}. To give them to another region, use --map-region"
    )]
    Rights(Box<AppendError>),
    #[error(transparent)]
    Append(Box<AppendError>),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Corrects the aggregates of these streams. All of them must have a definition in the file.
pub async fn correct(
    client: &Client,
    file: &Checked,
    own: &Own,
    streams: &BTreeSet<String>,
    remarks: &mut Remarks,
) -> anyhow::Result<()> {
    let mut definitions = BTreeMap::new();
    for name in streams.iter().map(|stream| category(stream)).collect::<BTreeSet<_>>() {
        let definition = own.definition(name).expect("the streams have definitions");
        match await_served(client, definition).await {
            Ok(()) => drop(definitions.insert(name, definition)),
            Err(why) => tell(remarks, &format!("{name}-*"), &why),
        }
    }
    let mut folds = streams
        .iter()
        .filter_map(|stream| Some((stream.as_str(), Fold::new(definitions.get(category(stream))?))))
        .peekable();
    let mut corrected = 0;
    while folds.peek().is_some() {
        let mut folds: BTreeMap<_, _> = folds.by_ref().take(FOLDS_MAX).collect();
        find_losers(file, own, &mut folds, remarks)?;
        let mut replay = file.replay()?;
        let mut origins = Origins::default();
        while let Some(step) = replay.step()? {
            if own.void(&step.entry).is_all() {
                replay.leave_out(&step);
            }
            if let Some(fold) = folds.get_mut(step.entry.stream.as_str()) {
                fold.take(&step, own, replay.stable(), &mut origins);
            }
        }
        let here = &client.status().await.map_err(explain)?.region;
        let results = stream::iter(folds).map(|(stream, fold)| async move {
            let result = fold.correct(client, stream, own, here).await;
            (stream, result, fold.oversold())
        });
        let mut results = results.buffered(AT_ONCE);
        while let Some((stream, result, oversold)) = results.next().await {
            oversold.iter().for_each(|why| tell(remarks, stream, why));
            match result {
                Ok(is_corrected) => corrected += u64::from(is_corrected),
                Err(Unequal::Read(error)) if error.is_unreachable() => return Err(explain(error)),
                Err(why) => tell(remarks, stream, &why),
            }
        }
    }
    remarks.count(
        corrected,
        "aggregates got a correction, which gives them their old values and rights",
    );
    Ok(())
}

/// Tells each fold the events that it must leave out, because they had lost a conflict.
fn find_losers(
    file: &Checked,
    own: &Own,
    folds: &mut BTreeMap<&str, Fold<'_>>,
    remarks: &Remarks,
) -> anyhow::Result<()> {
    let judged = |stream: &&str| own.policy_for_losers(category(stream)).is_some();
    let mut contests: BTreeMap<_, _> =
        folds.keys().copied().filter(judged).map(|stream| (stream, Contest::default())).collect();
    if contests.is_empty() {
        return Ok(());
    }
    let mut in_doubt = BTreeSet::new();
    for entry in file.open() {
        let entry = entry?;
        let Some((contest, source)) =
            contests.get_mut(entry.stream.as_str()).zip(entry.source.as_ref())
        else {
            continue;
        };
        contest.take(&input(&entry, source, &source.held()));
        let is_beside = |(marker, held): (&Dot, &Context)| {
            *marker != source.dot
                && !held.covers_dot(&source.dot)
                && !source.held().covers_dot(marker)
        };
        if own.markers.of(&entry.stream).any(is_beside) {
            in_doubt.insert(entry.stream);
        }
    }
    for stream in in_doubt {
        remarks.note(&format!(
            "check aggregate {stream}: its events may have lost against deleted ones, which the file lacks"
        ));
    }
    for (stream, fold) in folds {
        if let Some((contest, policy)) =
            contests.get(stream).zip(own.policy_for_losers(category(stream)))
        {
            fold.losers = contest.losers(policy);
        }
    }
    Ok(())
}

/// Returns an event as its old installation has folded it.
fn input<'a>(entry: &'a Entry, source: &'a Source, held: &'a Context) -> Input<'a> {
    Input {
        is_marked: is_marked(entry),
        dot: &source.dot,
        stamp: source.stamp,
        held,
        identity: u128::from_be_bytes(source.identity.0),
        stream: &entry.stream,
        kind: &entry.kind,
        payload: &entry.payload,
        happened: Happened { unix_ms: Some(entry.unix_ms), region: Some(&entry.region) },
    }
}

fn tell(remarks: &mut Remarks, stream: &str, why: &Unequal) {
    if matches!(why, Unequal::OtherEvents | Unequal::OtherDefinition) {
        remarks.note(&format!("aggregate {stream} is not corrected: {why}"));
    } else {
        remarks.lose(&format!("the value of aggregate {stream}: {why}"));
    }
}

/// Waits until the node shows aggregates by this definition, for as long as it makes progress.
async fn await_served(client: &Client, definition: &Definition) -> Result<(), Unequal> {
    let imported = client.status().await?.position;
    let mut before = Vec::new();
    let mut give_up = Instant::now() + TIMEOUT;
    loop {
        let now = client.definitions(&definition.category).await?;
        match now.as_slice() {
            [only] if only.serving && only.position >= imported => {
                let is_same = only.definition == definition.to_json();
                return is_same.then_some(()).ok_or(Unequal::OtherDefinition);
            }
            _ if now != before => give_up = Instant::now() + TIMEOUT,
            _ if Instant::now() >= give_up => return Err(Unequal::NotBuilt),
            _ => {}
        }
        before = now;
        sleep(ASK_AGAIN).await;
    }
}

/// Sum of the ids in a stream, without corrections. Equal sums stand for equal events.
#[derive(Debug, Default, PartialEq, Eq)]
struct Ids {
    count: u64,
    sum: u128,
}

impl Ids {
    fn add(&mut self, id: EventId, metadata: &BTreeMap<String, String>) {
        if !metadata.contains_key(CORRECTION_KEY) {
            self.count += 1;
            self.sum = self.sum.wrapping_add(u128::from_be_bytes(id.0));
        }
    }
}

/// Aggregate as the old installation had it.
struct Fold<'a> {
    definition: &'a Definition,
    merged: State,
    ordered: Ordered,
    ids: Ids,
    has_subjects: bool,
    losers: BTreeSet<Dot>,
}

impl<'a> Fold<'a> {
    fn new(definition: &'a Definition) -> Self {
        Self {
            definition,
            merged: State::new(definition),
            ordered: Ordered::new(definition),
            ids: Ids::default(),
            has_subjects: false,
            losers: BTreeSet::new(),
        }
    }

    fn take(&mut self, step: &Step, own: &Own, stable: &Context, origins: &mut Origins) {
        let entry = &step.entry;
        let is_marker = retention::is_marker(&entry.kind);
        let Some(source) =
            entry.source.as_ref().filter(|_| is_marker || Fate::of(entry) == Fate::Appended)
        else {
            return;
        };
        self.has_subjects |= entry.metadata.contains_key(subject::SUBJECT);
        let held = source.held();
        let input = input(entry, source, &held);
        let void = own.void(entry);
        if is_marker || void.others {
            self.merged.apply_deleted(self.definition, &input, stable);
        } else if self.losers.contains(&source.dot) {
            self.merged.apply_lost(self.definition, &input);
        } else if !entry.is_forgotten() {
            // A bad event had no effect in the old installation either.
            let _ = self.merged.apply(self.definition, &input, stable, origins);
            let _ = self.ordered.apply(self.definition, &input, stable, origins);
        }
        if !step.is_retry && !is_marker && !void.is_all() {
            self.ids.add(step.id, &entry.metadata);
        }
    }

    /// Returns the debts of the old counters. No operation can make one.
    fn oversold(&self) -> Vec<Unequal> {
        if !self.definition.has_bounded_counter() {
            return Vec::new();
        }
        let value = self.merged.value(self.definition);
        let counters =
            self.definition.fields.iter().filter(|(_, kind)| **kind == Kind::BoundedCounter);
        let debt = |(name, _): (&String, _)| {
            Some(Unequal::Oversold(name.clone(), value.get(name)?.get("oversold")?.to_string()))
        };
        counters.filter_map(debt).collect()
    }

    /// Returns the old value, with the rights in the regions of this installation.
    fn value(&self, own: &Own) -> Map {
        let mut value = self.merged.value(self.definition);
        value.extend(self.ordered.value(self.definition));
        for (name, kind) in &self.definition.fields {
            if *kind == Kind::BoundedCounter
                && let Some(counter) = value.get_mut(name)
            {
                difference::move_rights(counter, |old| own.region_for(old).to_owned());
            }
        }
        value
    }

    /// Compares the aggregate in region `here` with this one. Returns true if it needed a correction.
    async fn correct(
        &self,
        client: &Client,
        stream: &str,
        own: &Own,
        here: &str,
    ) -> Result<bool, Unequal> {
        let old = self.value(own);
        let now = client.aggregate(stream).get_exact().await?.value;
        let fields = difference::fields(self.definition, &old, &now);
        if fields.is_empty() {
            return Ok(false);
        }
        let mut revision = self.last_revision(client, stream).await?;
        if self.has_subjects {
            return Err(Unequal::Subjects);
        }
        if own.confined.contains(stream) {
            return Err(Unequal::Confined);
        }
        // Read again: the expected revision protects only what was read after it.
        let now = client.aggregate(stream).get_exact().await?.value;
        let fields = difference::fields(self.definition, &old, &now);
        let values =
            (aggregate::EVENT_TYPE, difference::operations(&fields), Unequal::Append as fn(_) -> _);
        let passes =
            (rights::EVENT_TYPE, difference::passes(&fields, here), Unequal::Rights as fn(_) -> _);
        for (kind, payloads, failed) in [values, passes] {
            let correction = event(kind).metadata(CORRECTION_KEY, "import");
            let events: Vec<_> =
                payloads.iter().map(|one| correction.clone().payload(one.to_json())).collect();
            if !events.is_empty() {
                let append = client
                    .append(stream, events)
                    .expect(Expect::Revision(revision))
                    .regional_checks(true);
                append.timeout(TIMEOUT).await.map_err(|error| failed(Box::new(error)))?;
                revision += payloads.len() as u64;
            }
        }
        let now = client.aggregate(stream).get_exact().await?.value;
        match difference::fields(self.definition, &old, &now).first() {
            Some(field) => Err(Unequal::Field(field.name.to_owned())),
            None => Ok(true),
        }
    }

    /// Returns the stream's revision, if it has exactly the events of the file. Otherwise a correction would undo
    /// what others have written.
    async fn last_revision(&self, client: &Client, stream: &str) -> Result<u64, Unequal> {
        let mut events = client.read_stream(stream).payloads_required(false).events();
        let mut ids = Ids::default();
        let mut revision = None;
        while let Some(event) = events.next().await.transpose()? {
            ids.add(event.id(), &event.metadata);
            revision = Some(event.revision);
        }
        revision.filter(|_| ids == self.ids).ok_or(Unequal::OtherEvents)
    }
}
