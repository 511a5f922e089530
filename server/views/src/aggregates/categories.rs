//! The aggregates that readers see, by category.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::projection::Projection;
use crate::board::Board;

/// The aggregates of all categories.
pub(super) type Categories = BTreeMap<String, Category>;

/// The aggregates of a category.
#[derive(Default)]
pub(super) struct Category {
    /// Aggregates that readers see.
    pub(super) serving: Option<Arc<Projection>>,
    /// Aggregates of a newer definition. They take over when they have seen as many events.
    pub(super) building: Option<Arc<Projection>>,
    /// Statements that the merge of the newest declarations has left out.
    pub(super) dropped: Vec<String>,
}

impl Board<Categories> {
    /// Returns the aggregates that are served, by category.
    pub(super) fn serving(&self) -> BTreeMap<String, Arc<Projection>> {
        self.look(|categories| {
            let served = categories.iter().filter_map(|(name, category)| {
                Some((name.clone(), Arc::clone(category.serving.as_ref()?)))
            });
            served.collect()
        })
    }
    /// Returns the aggregates of a category: those that are served, and those being built.
    pub(super) fn of(&self, category: &str) -> (Option<Arc<Projection>>, Option<Arc<Projection>>) {
        self.look(|categories| {
            let both = categories.get(category);
            both.map(|both| (both.serving.clone(), both.building.clone())).unwrap_or_default()
        })
    }
    pub(super) fn building(&self, category: &str) -> Option<Arc<Projection>> {
        self.look(|categories| categories.get(category)?.building.clone())
    }
    /// Removes the aggregates of a category and returns them. Readers wait for the next ones.
    pub(super) fn take(&self, category: &str) -> Vec<Arc<Projection>> {
        let old = self.change(|categories| categories.get_mut(category).map(std::mem::take));
        old.into_iter().flat_map(|both| [both.serving, both.building]).flatten().collect()
    }
    /// Removes all aggregates from the board and returns them.
    pub(super) fn clear(&self) -> Vec<Arc<Projection>> {
        // The position goes first: a reader that finds no category then knows that no event was looked at.
        self.publish(None);
        let cleared = self.change(std::mem::take);
        cleared.into_values().flat_map(|both| [both.serving, both.building]).flatten().collect()
    }
}
