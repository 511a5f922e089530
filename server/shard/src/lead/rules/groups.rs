//! Finds the record that makes a consumer group in one shard follow the first shard.
//!
//! A start in the first shard names, in its metadata, the place where the group begins in all shards. A copy names the
//! start that it follows. So anyone can complete a change, and no shard is reset twice for it.

use std::collections::BTreeMap;

use anabranch_core::class::Home;
use anabranch_core::groups::{self, Change, Group, Record, Settings};
use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, Event, RegionName, SessionToken, ShardId, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::apply::state::ShardState;

/// Keys of the metadata of an original, and of a copy.
const PLACE: &str = "place";
const FOLLOWS: &str = "follows";

/// Returns the metadata for the start of a group in the first of several shards. `after` has the events of all.
pub fn group_place(after: &Context) -> BTreeMap<String, String> {
    let bytes = SessionToken { context: after.clone() }.encode();
    [(PLACE.to_owned(), BASE64_STANDARD.encode(bytes))].into()
}

/// Record that a shard lacks.
pub struct GroupStep {
    /// The record. The sequencer refuses it if the group has changed since.
    pub event: Event,
    /// Region that can write it.
    pub writer: RegionName,
    /// Record that it would undo, if the original of that one may still come to the first shard.
    pub undoes: Option<(Dot, Stamp)>,
}

/// Number of a group's next start, the id of its present start with its home, and the number of its updates. Each change by an
/// operator alters it.
pub(super) type Version = (u32, Option<(u64, Home)>, u32);

pub(super) fn version(region: &Region, name: &str) -> Version {
    let group = region.groups().named(name).ok();
    (
        region.groups().next_number(name),
        group.map(|group| (group.start(), group.home().clone())),
        group.map_or(0, Group::updates),
    )
}

/// A group in one shard, by its last start or deletion.
#[derive(Default)]
struct Last {
    number: u32,
    written: Option<(Dot, Stamp)>,
    /// Number and stamp of the original. A record that names none stands for itself.
    follows: (u32, Stamp),
    live: Option<Live>,
}

struct Live {
    start: u64,
    home: Home,
    settings: Settings,
    after: Context,
    /// `None` in a copy, and if an earlier version wrote the record.
    place: Option<Context>,
    /// Hand-over to the present home.
    moved: Option<(Dot, Stamp)>,
    is_forced: bool,
    /// Number of the last filter that has gone through the log again, or 0.
    again: u8,
}

impl Last {
    /// Returns `None` if the group changes meanwhile.
    fn read(state: &ShardState, name: &str) -> Result<Option<Self>, StoreError> {
        let stream = groups::stream_of(name);
        let ((next, group, _), head) =
            state.region(|region| (version(region, name), region.stream(&stream)));
        let Some(head) = head else { return Ok(Some(Self::default())) };
        let is_start = |dot: &Dot, start| {
            state.region(|region| {
                region
                    .groups()
                    .named(name)
                    .is_ok_and(|now| now.start() == start && now.is_started_by(dot))
            })
        };
        let mut moved = None;
        let mut is_forced = false;
        let mut again = 0;
        for revision in (0..head.next_revision).rev() {
            let Some(one) =
                state.store().read_applied(&stream, revision, Direction::Forward, 1, 1)?.pop()
            else {
                break;
            };
            let written = Some((one.dot(), one.stamp()));
            let (number, live) =
                match (Record::read(&one.event.kind, &one.event.payload), group.clone()) {
                    (Ok(Record::Deleted { number }), None) if number == next - 1 => (number, None),
                    (Ok(Record::Started { number, settings, after, .. }), Some((start, home)))
                        if is_start(&one.dot(), start) =>
                    {
                        let place = place_in(&one);
                        (
                            number,
                            Some(Live {
                                start,
                                home,
                                settings,
                                after,
                                place,
                                moved,
                                is_forced,
                                again,
                            }),
                        )
                    }
                    (
                        Ok(Record::Changed {
                            start,
                            change: Change::HandOver { home, is_forced: by_force },
                        }),
                        Some(now),
                    ) if start == now.0 && home == now.1 => {
                        (moved, is_forced) = (written, by_force);
                        continue;
                    }
                    (Ok(Record::Changed { start, change: Change::Update(update) }), Some(now))
                        if start == now.0 && update.again_after.is_some() =>
                    {
                        again = again.max(update.edition);
                        continue;
                    }
                    _ => continue,
                };
            let follows = follows_in(&one).unwrap_or((number, one.stamp()));
            return Ok(Some(Self { number, written, follows, live }));
        }
        Ok(None)
    }

    /// Returns the time at which the group got its home.
    fn homed_at(&self) -> Stamp {
        let moved = self.live.as_ref().and_then(|live| live.moved.as_ref());
        moved.map_or(self.follows.1, |(_, stamp)| *stamp)
    }
}

fn metadata(one: &PlacedEvent, wanted: &str) -> Option<String> {
    one.event
        .metadata()
        .into_iter()
        .find(|(key, _)| **key == *wanted)
        .map(|(_, value)| value.to_string())
}

fn place_in(one: &PlacedEvent) -> Option<Context> {
    let bytes = BASE64_STANDARD.decode(metadata(one, PLACE)?).ok()?;
    Some(SessionToken::decode(bytes.into()).ok()?.context)
}

fn follows_in(one: &PlacedEvent) -> Option<(u32, Stamp)> {
    let text = metadata(one, FOLLOWS)?;
    let (number, stamp) = text.split_once(' ')?;
    Some((number.parse().ok()?, Stamp(stamp.parse().ok()?)))
}

/// Records that a group lacks in a shard. After one is written, compare again.
pub struct GroupSteps {
    /// Creation, reset or deletion.
    pub start: Option<GroupStep>,
    pub(super) hand_over: Option<GroupStep>,
    pub(super) update: Option<GroupStep>,
}

impl GroupSteps {
    /// Compares a group in `shard`, whose state is `other`, with the first shard. Waits for the disk. Returns `None` if
    /// the group changes meanwhile.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn find(
        first: &ShardState,
        other: &ShardState,
        shard: ShardId,
        name: &str,
    ) -> Result<Option<Self>, StoreError> {
        let (Some(copy), Some(original)) = (Last::read(other, name)?, Last::read(first, name)?)
        else {
            return Ok(None);
        };
        let wanted =
            first.region(|region| region.groups().named(name).map(|it| it.settings().clone()));
        Ok(Some(Self {
            update: wanted.ok().and_then(|wanted| {
                other.region(|region| update(region, name, wanted, &original, &copy))
            }),
            start: other.region(|region| start(region, shard, name, &original, &copy)),
            hand_over: first.region(|region| hand_over(region, name, &original, &copy)),
        }))
    }
}

fn start(
    other: &Region,
    shard: ShardId,
    name: &str,
    original: &Last,
    copy: &Last,
) -> Option<GroupStep> {
    let number = copy.number.saturating_add(1);
    let writer = copy.live.as_ref().or(original.live.as_ref())?.home.region.clone();
    let (original_number, original_stamp) = original.follows;
    let is_older = copy.follows.1 < original_stamp;
    let record = match &original.live {
        None => Record::Deleted { number },
        Some(Live { settings, place, .. }) => {
            // Two regions may create a group at once. Either start will do, unless it leaves out more events.
            let will_do = |held: &Live| {
                held.settings == *settings
                    && place.as_ref().is_none_or(|place| !is_older && place.covers(&held.after))
            };
            if copy.live.as_ref().is_some_and(will_do) {
                return None;
            }
            // Without a place, the group begins at the first event, and so skips none.
            let mut after = place.as_ref().map(|place| place.of_shard(shard)).unwrap_or_default();
            if other.check_not_lost(&after).is_err() {
                after = after.meet(other.frontier());
            }
            Record::Started { number, settings: settings.clone(), home: writer.clone(), after }
        }
    };
    let metadata = [(FOLLOWS.to_owned(), format!("{original_number} {}", original_stamp.0))].into();
    let is_outdated = is_older && copy.follows.0 < original_number;
    let undoes = copy.written.clone().filter(|_| !is_outdated);
    Some(GroupStep { event: Event { metadata, ..record.event(name) }, writer, undoes })
}

fn update(
    other: &Region,
    name: &str,
    wanted: Settings,
    original: &Last,
    copy: &Last,
) -> Option<GroupStep> {
    let group = other.groups().named(name).ok().filter(|group| *group.settings() != wanted)?;
    let (original, held) = (original.live.as_ref()?, copy.live.as_ref()?);
    let again_after =
        (usize::from(original.again) > group.former().len()).then(|| held.after.clone());
    let event = group.changed(Change::Update(group.update_to(wanted, again_after)?)).event(name);
    Some(GroupStep { event, writer: held.home.region.clone(), undoes: None })
}

fn hand_over(first: &Region, name: &str, original: &Last, copy: &Last) -> Option<GroupStep> {
    let wanted = original.live.as_ref()?;
    let held = copy.live.as_ref().filter(|held| held.home.region != wanted.home.region)?;
    let is_outdated = copy.homed_at() < original.homed_at();
    // The heir of a sealed region takes over by itself, once the last settlements have reached each shard.
    let is_forced =
        wanted.is_forced && is_outdated && first.membership().heir(&held.home.region).is_none();
    let home =
        Home { region: wanted.home.region.clone(), epoch: held.home.epoch.saturating_add(1) };
    Some(GroupStep {
        writer: if is_forced { &home } else { &held.home }.region.clone(),
        event: Record::Changed { start: held.start, change: Change::HandOver { home, is_forced } }
            .event(name),
        undoes: held.moved.as_ref().or(copy.written.as_ref()).filter(|_| !is_outdated).cloned(),
    })
}
