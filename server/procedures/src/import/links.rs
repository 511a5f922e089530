//! Events that name a revision: links, and settings with `$tb`. Revisions are new after an import.
//!
//! An export pins each link to the id of its event. Exports of earlier releases have no pins. Their revisions can be
//! counted, but only if the file lacks no event.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use anabranch_client::{Client, EventId};
use anabranch_core::retention::{SETTINGS_TYPE, settings_of};
use anabranch_server::gateway::kurrentdb::link::{GONE, PIN, pin_of, target_in};
use anabranch_server::gateway::kurrentdb::settings::StreamSettings;
use anyhow::Result;

use super::Remarks;
use super::own::Fate;
use super::replay::{Checked, Step};
use crate::history::Entry;

/// Events of one stream that links point to.
#[derive(Default)]
struct Targets {
    /// Pin for each old revision that a link without a pin names.
    pins: HashMap<u64, Option<String>>,
    /// New revision and id for each pin.
    places: HashMap<String, Option<(u64, EventId)>>,
    /// Numbers of events that were counted: in the file, and among those that are appended.
    old_end: u64,
    new_end: u64,
}

impl Targets {
    fn place(&mut self, old: EventId, revision: u64, new: EventId) {
        if let Some(place) = self.places.get_mut(&pin_of(old)) {
            place.get_or_insert((revision, new));
        }
    }
}

/// Targets of the links in an export, by stream.
#[derive(Default)]
pub struct Links(BTreeMap<String, Targets>);

/// Returns the target of an exported link. Other files name the revisions that they mean here.
fn target_of(entry: &Entry) -> Option<(u64, &str)> {
    let is_gone = entry.metadata.get(PIN).is_some_and(|pin| pin == GONE);
    target_in(&entry.kind, &entry.payload).filter(|_| entry.source.is_some() && !is_gone)
}

impl Links {
    /// Notes the next event of the file.
    pub fn note(&mut self, entry: &Entry) {
        let Some((revision, stream)) = target_of(entry) else { return };
        let targets = self.0.entry(stream.to_owned()).or_default();
        if let Some(pin) = entry.metadata.get(PIN) {
            targets.places.insert(pin.clone(), None);
        } else {
            targets.pins.insert(revision, None);
        }
    }

    /// Finds the new places of all targets. An earlier import may have brought some of them.
    pub async fn locate(&mut self, client: &Client, file: &Checked) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        if file.is_whole() && self.0.values().any(|targets| !targets.pins.is_empty()) {
            self.pin_by_counting(file)?;
        }
        let mut replay = file.replay()?;
        while let Some(Step { entry, id, is_retry, .. }) = replay.step()? {
            if let Some(targets) = self.0.get_mut(&entry.stream)
                && Fate::of(&entry) == Fate::Appended
                && !is_retry
            {
                targets.place(entry.id.unwrap_or(id), targets.new_end, id);
                targets.new_end += 1;
            }
        }
        for (stream, targets) in &mut self.0 {
            if targets.places.values().any(Option::is_none) {
                let mut events = client.read_stream(stream).payloads_required(false).events();
                while let Some(event) = events.next().await.transpose()? {
                    targets.place(event.id(), event.revision, event.id());
                }
            }
        }
        Ok(())
    }

    fn pin_by_counting(&mut self, file: &Checked) -> Result<()> {
        for entry in file.open() {
            let entry = entry?;
            let Some(targets) = self.0.get_mut(&entry.stream) else { continue };
            if let Some(pin) = targets.pins.get_mut(&targets.old_end) {
                *pin = entry.id.map(pin_of);
                targets.places.extend(pin.clone().map(|pin| (pin, None)));
            }
            targets.old_end += 1;
        }
        Ok(())
    }

    /// Gives a link the revision that its event has here. Drops `$tb`, because the events before it are not exported.
    pub fn carry(&self, entry: &mut Entry, remarks: &mut Remarks) {
        if entry.source.is_some() && settings_of(&entry.stream).is_some() {
            entry.payload = without_revision(&entry.kind, &entry.payload).into_owned().into();
        }
        let Some((revision, stream)) = target_of(entry) else { return };
        let Some(targets) = self.0.get(stream) else { return };
        let link =
            format!("line {}: the link in {} to {revision}@{stream}", entry.line, entry.stream);
        let Some(pin) = entry.metadata.get(PIN).or_else(|| targets.pins.get(&revision)?.as_ref())
        else {
            remarks.lose(&format!("the target of {link} may point to another event here; the file does not say which one it means"));
            return;
        };
        let pin = if let Some(Some((revision, id))) = targets.places.get(pin) {
            entry.payload = format!("{revision}@{stream}").into();
            pin_of(*id)
        } else {
            remarks.note(&format!("{link} points to nothing, because that event is not imported"));
            GONE.to_owned()
        };
        entry.metadata.insert(PIN.to_owned(), pin);
    }
}

/// Returns the part of a payload that is the same in every installation.
pub fn without_revision<'a>(kind: &str, payload: &'a [u8]) -> Cow<'a, [u8]> {
    if kind == SETTINGS_TYPE
        && let Some(settings) =
            StreamSettings::read(payload).ok().and_then(StreamSettings::without_revision)
    {
        return settings.payload().to_vec().into();
    }
    target_in(kind, payload).map_or(payload, |(_, stream)| stream.as_bytes()).into()
}
