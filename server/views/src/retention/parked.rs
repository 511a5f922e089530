//! Finds the parked events of a consumer group that are deleted. They must not keep the group full.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use anabranch_core::groups::{Change, PARKED_MAX, Record};
use anabranch_core::{Dot, Event, rights};
use anabranch_log::store::StoreError;

use crate::read::View;
use crate::read::groups::{by_dots, purged};

/// Parked events of one group, so that each is read only once.
#[derive(Default)]
pub struct ParkedEvents(BTreeMap<Dot, Parked>);

struct Parked {
    stream: String,
    is_of_counter: bool,
}

impl ParkedEvents {
    /// Returns the record that drops the deleted ones, if there are any and this region is the group's home.
    pub fn drop_deleted(
        &mut self,
        view: &impl View,
        name: &str,
    ) -> Result<Option<Event>, StoreError> {
        let found = view.region(|region| {
            let group = region.groups().named(name).ok()?;
            let is_home = region.origin()?.region == group.home().region;
            let parked = group.parked().map(|(dot, _)| dot.clone());
            (is_home && !region.retention().deleted().is_empty())
                .then(|| (group.start(), BTreeSet::from_iter(parked)))
        });
        let Some((start, mut parked)) = found else { return Ok(None) };
        self.0.retain(|dot, _| parked.remove(dot));
        self.0.extend(by_dots(view.store(), parked.iter().cloned().collect(), |one| Parked {
            stream: one.event.stream.to_string(),
            is_of_counter: *one.event.kind == *rights::EVENT_TYPE,
        })?);
        parked.retain(|dot| !self.0.contains_key(dot));
        let purged = purged(view.store(), parked)?;
        let deleted = self.0.iter().filter(|(dot, Parked { stream, is_of_counter })| {
            view.region(|region| {
                region.retention().deleted().has(stream, &dot.origin, dot.seq)
                    && !(*is_of_counter && region.has_aggregates(category(stream)))
            })
        });
        let dots: BTreeSet<_> =
            deleted.map(|(dot, _)| dot.clone()).chain(purged).take(PARKED_MAX).collect();
        Ok((!dots.is_empty())
            .then(|| Record::Changed { start, change: Change::Drop(dots) }.event(name)))
    }
}
