//! The events of a stopped node whose files are damaged, in the form in which a read gives them (ADR 0049).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use anabranch_base::keys::{Keys, plain};
use anabranch_core::event::category;
use anabranch_core::kafka::kind::is_topic_stream;
use anabranch_core::system::SystemStream;
use anabranch_core::{Command, Region, RegionName};
use anabranch_log::store::{BundleRef, BundleSlice, Losses, PlacedEvent, Salvage};
use anabranch_proto::v1;
use anabranch_views::read::{Delivered, unless_deleted};

use super::reading::reveal;
use super::recorded;
use super::sources::{add_source, sources};

/// Result of a salvage, besides the events.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// Records that could not be read.
    pub losses: Losses,
    /// Number of whole events that were left out, because the key of their subject is missing.
    pub keyless: u64,
    /// Numbers of the given events that the node may have refused, by stream.
    pub unconfirmed: BTreeMap<String, u64>,
    /// Home and number of partitions of each log topic, including those of its deleted topics.
    pub topics: BTreeMap<String, (RegionName, u64)>,
}

/// One shard of the node.
struct Shard {
    log: Salvage,
    /// Its newest saved state, with the deletions and members of all later commands that are whole.
    region: Region,
    /// Categories that have had an aggregate definition.
    defined: BTreeSet<String>,
}

/// Gives `take` the events of each shard in turn, with their sources. Deleted events and forgotten payloads are left
/// out. `shards` has the files and the newest saved state of each shard. Waits for the disk.
///
/// # Errors
/// As [`Salvage::read`].
pub fn salvage<E: From<io::Error>>(
    shards: Vec<(Salvage, Region)>,
    keys: Option<&Arc<Keys>>,
    take: &mut dyn FnMut(v1::RecordedEvent) -> Result<(), E>,
) -> Result<Salvaged, E> {
    let shards = shards.into_iter().map(|(log, region)| Shard::skimmed(log, region, keys));
    let shards = shards.collect::<io::Result<Vec<Shard>>>()?;
    let places = Vec::from_iter(shards.iter().map(|it| it.region.membership().places().clone()));
    let mut salvaged = Salvaged::default();
    for Shard { log, region, defined } in &shards {
        let losses = log.read(&mut |entry, command| -> Result<(), E> {
            // The events of an import were accepted in their own region.
            let is_unconfirmed =
                log.is_unconfirmed(entry) && matches!(command, Command::Local { .. });
            let mut events = Vec::new();
            for event in events_of(entry, command) {
                salvaged.note_partition(region, &event);
                let shown = unless_deleted(region, |category| defined.contains(category), event);
                events.extend(shown.map(|event| Delivered { event, global_position: None }));
            }
            for (one, source) in events.iter().zip(sources(&events, &places, true)) {
                let Ok(payload) = plain(keys, &one.event.event) else {
                    salvaged.keyless += 1;
                    continue;
                };
                let mut event = recorded(one);
                reveal(payload, &mut event);
                add_source(&mut event, source);
                if is_unconfirmed {
                    *salvaged.unconfirmed.entry(one.event.event.stream.to_string()).or_default() +=
                        1;
                }
                take(event)?;
            }
            Ok(())
        })?;
        salvaged.losses.records.extend(losses.records);
        salvaged.losses.events += losses.events;
    }
    Ok(salvaged)
}

impl Shard {
    /// Reads the shard once, because a deletion comes after the events that it deletes.
    fn skimmed(log: Salvage, mut region: Region, keys: Option<&Arc<Keys>>) -> io::Result<Self> {
        let mut defined = BTreeSet::new();
        log.read(&mut |entry, command| -> io::Result<()> {
            region.skim(&command);
            keys.inspect(|keys| keys.apply(&command));
            for placed in events_of(entry, command) {
                if let Some(SystemStream::Definition(of)) = SystemStream::of(&placed.event.stream) {
                    defined.insert(of.to_owned());
                }
            }
            Ok(())
        })?;
        Ok(Self { log, region, defined })
    }
}

impl Salvaged {
    fn note_partition(
        &mut self,
        region: &Region,
        PlacedEvent { event, revision, .. }: &PlacedEvent,
    ) {
        let name = category(&event.stream);
        if is_topic_stream(&event.stream)
            && let Some(declared) = region.homes().of_category(name)
        {
            self.topics.insert(name.to_owned(), (declared.home.region.clone(), revision + 1));
        }
    }
}

fn events_of(entry: u64, command: Command) -> Vec<PlacedEvent> {
    let mut position = command.position().unwrap_or_default();
    let command = Arc::new(command);
    let mut events = Vec::new();
    for ordinal in 0..command.bundles().len() {
        let source =
            BundleRef { command: Arc::clone(&command), entry, ordinal, position, skipped: 0 };
        position = source.end_position();
        events.extend(BundleSlice::whole(source).events());
    }
    events
}
