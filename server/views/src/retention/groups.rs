//! Lets a consumer group notice deletions: it reports gaps, and neither keeps nor waits for an event that is gone.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use anabranch_core::groups::{Change, Group, Outcome, PARKED_MAX, Record};
use anabranch_core::{Dot, Event, Region, rights};
use anabranch_log::store::{PlacedEvent, StoreError};

use crate::read::gaps::{Reads, looked_at};
use crate::read::groups::{Search, by_dots, purged};
use crate::read::{Gaps, Target, View};

/// Memory of the leader about one group, so that each event and each deletion is read only once.
#[derive(Default)]
pub struct GroupTidier {
    gaps: Gaps,
    /// Start and number of updates, for which `failed` is valid.
    version: (u64, u32),
    failed: BTreeMap<Dot, Failed>,
}

struct Failed {
    stream: String,
    is_of_counter: bool,
    is_selected: bool,
}

impl GroupTidier {
    /// Returns true if retention may have left a new gap in a group.
    pub fn may_have_gap(&mut self, view: &impl View, name: &str) -> bool {
        let target = view.region(|region| {
            let group = region.groups().named(name).ok()?;
            (group.gap().is_none() && region.has_safe_defaults()).then(|| target_of(group))
        });
        target.is_some_and(|target| self.gaps.is_due(view, &target))
    }

    /// Returns the records that this region should append for a group, in order. Waits for the disk.
    pub fn records(&mut self, view: &impl View, name: &str) -> Result<Vec<Event>, StoreError> {
        let may_have_gap = self.may_have_gap(view, name);
        let found = view.region(|region| {
            let group = region.groups().named(name).ok()?;
            let own = region.origin()?.region.clone();
            let hands_out = group.settings().is_regional || group.home().region == own;
            (hands_out && (may_have_gap || group.failures().next().is_some()))
                .then(|| (group.clone(), own, region.membership().clone()))
        });
        let Some((group, own, members)) = found else { return Ok(Vec::new()) };
        let decides = |dot: &Dot| *group.decider(&dot.origin.region, &members) == own;
        let search = Search::of(view, &group)?;
        let mut records = Vec::new();
        if may_have_gap {
            let reader = Member { view, group: &group, search: &search, decides: &decides };
            let gap = self.gaps.find(view, &target_of(&group), &group.closed(), &reader)?;
            records.extend(
                gap.map(|(deleted, stream)| group.changed(Change::Gap { deleted, stream })),
            );
        }
        let gone = self.gone(view, &group, &search)?;
        let parked = group.parked().map(|(dot, _)| dot.clone());
        let parked = BTreeSet::from_iter(parked.filter(|dot| gone.contains(dot)).take(PARKED_MAX));
        if !parked.is_empty() && group.home().region == own {
            records.push(group.changed(Change::Drop(parked)));
        }
        let waiting = gone.iter().filter(|dot| decides(dot));
        let waiting =
            waiting.filter_map(|dot| Some((group.receipt_of_failed(dot)?, Outcome::Done)));
        let waiting = Vec::from_iter(waiting.take(PARKED_MAX));
        records.extend((!waiting.is_empty()).then_some(Record::Settled(waiting)));
        Ok(records.iter().map(|record| record.event(name)).collect())
    }

    /// Returns the failed events that are deleted, and those that wait although the filter now leaves them out.
    fn gone(
        &mut self,
        view: &impl View,
        group: &Group,
        search: &Search,
    ) -> Result<BTreeSet<Dot>, StoreError> {
        let version = (group.start(), group.updates());
        let is_valid = std::mem::replace(&mut self.version, version) == version;
        let mut new = BTreeSet::from_iter(group.failures().map(|(dot, _)| dot.clone()));
        self.failed.retain(|dot, _| is_valid && new.remove(dot));
        self.failed.extend(by_dots(view.store(), new.iter().cloned().collect(), |one| Failed {
            stream: one.event.stream.to_string(),
            is_of_counter: *one.event.kind == *rights::EVENT_TYPE,
            is_selected: search.selects(group.settings(), &looked_at(&one)),
        })?);
        new.retain(|dot| !self.failed.contains_key(dot));
        let gone = self.failed.iter().filter(|(dot, failed)| {
            (!failed.is_selected && !group.has_passed(dot))
                || view.region(|region| failed.is_deleted(region, dot))
        });
        Ok(gone.map(|(dot, _)| dot.clone()).chain(purged(view.store(), new)?).collect())
    }
}

impl Failed {
    fn is_deleted(&self, region: &Region, dot: &Dot) -> bool {
        region.retention().deleted().has(&self.stream, &dot.origin, dot.seq)
            && !(self.is_of_counter && region.has_aggregates(category(&self.stream)))
    }
}

fn target_of(group: &Group) -> Target {
    match &group.settings().category {
        all if all.is_empty() => Target::All,
        name => Target::Category(name.clone()),
    }
}

/// A group as a reader, in one region that hands out its events.
struct Member<'a, V> {
    view: &'a V,
    group: &'a Group,
    search: &'a Search,
    decides: &'a dyn Fn(&Dot) -> bool,
}

impl<V: View> Reads for Member<'_, V> {
    fn minds(&self, record: &PlacedEvent) -> bool {
        record.stamp() > self.group.gaps_since()
    }

    fn misses(&self, one: &PlacedEvent) -> bool {
        let Self { view, group, search, decides } = self;
        let (dot, event) = (one.dot(), looked_at(one));
        // The group has passed a parked event, maybe under a former filter.
        let is_handled = !group.has_passed(&dot) && search.was_handled(*view, &dot, &event);
        let is_copy = view.region(|region| group.has_passed_twin(region.twins(), &dot));
        decides(&dot) && group.is_open(&dot) && search.has(&event) && !is_handled && !is_copy
    }

    fn may_miss(&self, stream: &str) -> bool {
        // With a failed event, the group's cursor also lies before events that it has handled.
        self.group.settings().has(stream) && self.group.failures().next().is_none()
    }
}
