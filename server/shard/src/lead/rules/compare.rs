//! Finds the events that give a shard the rules of the first one.
//!
//! A copy can reach a region before its original. To overwrite it would undo a change that was acknowledged. So a shard
//! is repaired only if the first shard has a later setting, or holds everything up to the stamp of the copy.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::aggregate::Definition;
use anabranch_core::class::{self, Change, Home, Homes};
use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declare;
use anabranch_core::region::Region;
use anabranch_core::retention::Record;
use anabranch_core::{Dot, Event, RegionName, ShardId, Stamp};
use anabranch_log::store::StoreError;
use anabranch_views::retention::rules_in_force;

use super::catalog::{Catalog, Setting};
use super::groups::{GroupStep, GroupSteps, version};

/// Event that a shard lacks.
pub(super) struct Repair {
    pub(super) shard: ShardId,
    pub(super) event: Event,
    /// Number of events that its stream had. The record of a group has a condition of its own.
    pub(super) events_before: Option<u64>,
    /// True if this region wrote the setting that it follows.
    pub(super) began_here: bool,
}

/// Returns the repairs that this region can make now. Waits for the disk.
pub(super) fn repairs(catalogs: &mut [Catalog]) -> Result<Vec<Repair>, StoreError> {
    // A guest has only a part of the history, and a region on standby hands its homes over in an order of its own.
    let active = |catalog: &Catalog| {
        catalog.state.region(|region| {
            region.origin().filter(|_| region.inactive().is_none()).map(|own| own.region.clone())
        })
    };
    let mut found = Vec::new();
    let Some((first, others)) = catalogs.split_first_mut() else { return Ok(found) };
    let Some(own) = active(first) else { return Ok(found) };
    for other in others.iter_mut().filter(|other| active(other).is_some()) {
        let mut pair = Pair { own: &own, first, other, found: &mut found };
        pair.retention()?;
        pair.documents()?;
        pair.homes()?;
        pair.groups()?;
    }
    Ok(found)
}

/// Comparison of one shard with the first.
struct Pair<'a> {
    own: &'a RegionName,
    first: &'a mut Catalog,
    other: &'a mut Catalog,
    found: &'a mut Vec<Repair>,
}

impl Pair<'_> {
    fn retention(&mut self) -> Result<(), StoreError> {
        let rules = |region: &Region| {
            rules_in_force(region).map(|(scope, rule)| (scope.clone(), rule)).collect()
        };
        for (scope, wanted) in self.differences(rules) {
            let original = self.first.last(&scope.records(), Some(&scope))?;
            let copy = self.other.last(&scope.records(), Some(&scope))?;
            let event = Record::Rule(scope, wanted.unwrap_or_default()).event();
            self.overwrite(original.as_deref(), copy.as_deref(), event);
        }
        Ok(())
    }

    fn homes(&mut self) -> Result<(), StoreError> {
        let homes = |region: &Region| {
            let homes = region.homes().categories();
            homes.map(|(name, declared)| (name.to_owned(), declared.home.region.clone())).collect()
        };
        for (category, wanted) in self.differences(homes) {
            let original = self.first.last(&class::stream_of(&category), None)?;
            let copy = self.other.last(&class::stream_of(&category), None)?;
            let steps = self
                .other
                .state
                .region(|region| steps(region.homes(), self.own, &category, wanted));
            for step in steps {
                self.overwrite(original.as_deref(), copy.as_deref(), step.event());
            }
        }
        Ok(())
    }

    fn groups(&mut self) -> Result<(), StoreError> {
        let Catalog { shard, state, agreed, .. } = &mut *self.other;
        let states = [&self.first.state, &*state];
        let mut changed = BTreeSet::new();
        for (nth, state) in states.iter().enumerate() {
            state.region(|region| {
                agreed.retain(|name, versions| versions[nth] == version(region, name));
            });
        }
        for state in states {
            state.region(|region| {
                let names = region.groups().iter().map(|(name, _)| name);
                changed.extend(names.filter(|name| !agreed.contains_key(*name)).cloned());
            });
        }
        let is_due = |step: &GroupStep| {
            step.writer == *self.own
                && step
                    .undoes
                    .as_ref()
                    .is_none_or(|(dot, stamp)| has_passed(self.first, dot, *stamp))
        };
        for name in changed {
            let versions = states.map(|state| state.region(|region| version(region, &name)));
            let found = GroupSteps::find(states[0], states[1], *shard, &name)?;
            let Some(GroupSteps { start, hand_over, update }) = found else { continue };
            // The settings are compared only between two copies of one start, in one home.
            let is_aligned = start.is_none() && hand_over.is_none();
            if is_aligned && update.is_none() {
                agreed.insert(name, versions);
            } else if let Some(GroupStep { event, .. }) =
                start.into_iter().chain(hand_over).chain(update.filter(|_| is_aligned)).find(is_due)
            {
                self.found.push(Repair {
                    shard: *shard,
                    event,
                    events_before: None,
                    began_here: true,
                });
            }
        }
        Ok(())
    }

    fn documents(&mut self) -> Result<(), StoreError> {
        let streams = self.first.documents().iter().chain(self.other.documents());
        for stream in streams.cloned().collect::<BTreeSet<_>>() {
            let original = self.first.last(&stream, None)?;
            let copy = self.other.last(&stream, None)?;
            match (original.as_deref(), copy.as_deref()) {
                (Some(original), Some(copy)) => {
                    match self.first.definition(&stream).zip(self.other.definition(&stream)) {
                        Some((wanted, held)) => self.definition((original, &wanted), (copy, &held)),
                        None => self.document(original, copy),
                    }
                }
                (Some(original), None) => {
                    self.overwrite(Some(original), None, original.event.clone())
                }
                (None, Some(copy)) => self.adopt(copy, copy.event.clone()),
                (None, None) => {}
            }
        }
        Ok(())
    }

    /// Compares merged definitions, because every declaration of the highest version counts. Each comes with its last
    /// declaration.
    fn definition(
        &mut self,
        (original, wanted): (&Setting, &Definition),
        (copy, held): (&Setting, &Definition),
    ) {
        if held == wanted {
            return;
        }
        let stream = &*copy.event.stream;
        // The first shard skips no version.
        let next = |of: &Definition| Definition {
            version: wanted.version.saturating_add(1),
            ..of.clone()
        };
        let both = self.other.definition_after(stream, wanted);
        if held.version > wanted.version {
            self.adopt(copy, declaring(&next(held)));
        } else if *both == *wanted {
            let is_whole = declared::<Definition>(original).as_ref() == Some(wanted);
            let event = if is_whole { original.event.clone() } else { declaring(wanted) };
            self.overwrite(Some(original), Some(copy), event);
        } else if let Some(previous) = self.other.lacks_previous(stream, self.first) {
            self.overwrite(Some(original), Some(copy), declaring(&*previous));
        } else if self.first.takes_definition(stream, &both) {
            self.adopt(copy, declaring(&*both));
        } else {
            // The shards have different earlier versions, so no merge gives the same in both.
            self.adopt(copy, declaring(&next(wanted)));
        }
    }

    fn document(&mut self, original: &Setting, copy: &Setting) {
        if original.event.payload == copy.event.payload {
            return;
        }
        if copy.version <= original.version {
            self.overwrite(Some(original), Some(copy), original.event.clone());
        } else if let Some(policy) = declared::<Declaration>(original) {
            // Each shard counts the versions of a policy by itself.
            let policy = Declaration { version: copy.version, ..policy };
            if declared::<Declaration>(copy).is_none_or(|known| known.policy != policy.policy) {
                self.overwrite(Some(original), Some(copy), declaring(&policy));
            }
        }
    }

    /// Returns the keys whose values differ between the shards, each with the value of the first shard.
    fn differences<K: Ord + Clone, V: PartialEq + Clone>(
        &self,
        rules: impl Fn(&Region) -> BTreeMap<K, V>,
    ) -> BTreeMap<K, Option<V>> {
        let wanted = self.first.state.region(&rules);
        let held = self.other.state.region(&rules);
        let keys = wanted.keys().chain(held.keys()).filter(|key| wanted.get(key) != held.get(key));
        keys.map(|key| (key.clone(), wanted.get(key).cloned())).collect()
    }

    /// Notes an event for the other shard, unless it is the first one that may be behind.
    fn overwrite(&mut self, original: Option<&Setting>, copy: Option<&Setting>, event: Event) {
        let is_outdated = |copy: &Setting| {
            original.is_some_and(|one| (copy.version, copy.stamp) < (one.version, one.stamp))
        };
        if copy
            .is_none_or(|copy| is_outdated(copy) || has_passed(self.first, &copy.dot, copy.stamp))
        {
            self.found.push(self.repair(self.other, original, event));
        }
    }

    /// Notes an event for the first shard, which has lost the original of `copy` with a region or a backup. A
    /// declaration cannot be taken back.
    fn adopt(&mut self, copy: &Setting, event: Event) {
        let is_noted =
            |known: &Repair| known.shard == self.first.shard && known.event.stream == event.stream;
        if has_passed(self.first, &copy.dot, copy.stamp) && !self.found.iter().any(is_noted) {
            self.found.push(self.repair(self.first, Some(copy), event));
        }
    }

    fn repair(&self, of: &Catalog, follows: Option<&Setting>, event: Event) -> Repair {
        let began_here = follows.is_some_and(|setting| setting.dot.origin.region == *self.own);
        Repair {
            shard: of.shard,
            events_before: Some(of.events_read(&event.stream)),
            event,
            began_here,
        }
    }
}

/// Returns true if the original of a copy is in the first shard, or will never come.
fn has_passed(first: &Catalog, copy: &Dot, stamp: Stamp) -> bool {
    let writer = &copy.origin.region;
    first.state.region(|region| {
        // The watermark does not wait for a parked region.
        let is_awaited = region.regions().contains(writer) && region.watermark_of(writer) < stamp;
        stamp <= region.watermark() && !is_awaited
    })
}

fn declared<T: Declare>(Setting { event, .. }: &Setting) -> Option<T> {
    T::read(&event.stream, &event.kind, &event.payload).ok()
}

fn declaring<T: Declare>(declaration: &T) -> Event {
    let payload = declaration.to_json().to_string().into();
    Event::bare(T::stream_of(declaration.category()), T::EVENT_TYPE, payload)
}

/// Returns the next changes by which the region `own` moves a category towards the `wanted` home. Only a home gives
/// anything up, so each stream keeps one writer.
fn steps(
    homes: &Homes,
    own: &RegionName,
    category: &str,
    wanted: Option<RegionName>,
) -> Vec<Change> {
    let release = |stream: Option<&str>, home: &Home, to: &RegionName| {
        (home.region == *own && to != own).then(|| Change::Released {
            category: category.to_owned(),
            stream: stream.map(str::to_owned),
            from: None,
            to: to.clone(),
            epoch: home.epoch.saturating_add(1),
        })
    };
    let epoch = homes.next_epoch(category);
    let mut away = homes.away_from(category).peekable();
    match (homes.of_category(category).map(|declared| &declared.home), wanted) {
        (None, Some(home)) => vec![Change::Declared { category: category.to_owned(), home, epoch }],
        (Some(home), Some(to)) => Vec::from_iter(release(None, home, &to)),
        (Some(home), None) if home.region == *own && away.peek().is_none() => {
            vec![Change::Ended { category: category.to_owned(), epoch }]
        }
        (Some(home), None) => {
            away.filter_map(|(stream, its)| release(Some(stream), its, &home.region)).collect()
        }
        (None, None) => Vec::new(),
    }
}
