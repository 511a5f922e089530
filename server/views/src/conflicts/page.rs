//! Pages of the list: the conflicts within streams and the breaches, merged by position.

use std::sync::Arc;

use anabranch_core::conflict::{Conflict, Policy, Run, Standing};
use anabranch_core::event::category;
use anabranch_core::{Context, Cursor, ReadOrder};
use anabranch_log::derived::states::StateError;

use super::breaches::BreachRow;
use super::rows::Row;
use super::{ConflictError, LOOKED_AT_MAX, Page, Query, Side};
use crate::read::{Target, View};

/// Place between two entries of a list. At each position, the breaches come first, then the conflict within the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub(super) position: u64,
    /// Rank of the last breach at this position that lies before the place, or 0.
    pub(super) rank: u64,
}

impl Place {
    pub(super) fn before(position: u64) -> Self {
        Self { position, rank: 0 }
    }
}

enum Entry {
    Conflict(Arc<Row>),
    Breach(Box<BreachRow>),
}

impl Entry {
    fn end(&self) -> Place {
        match self {
            Self::Conflict(row) => Place::before(row.position + 1),
            Self::Breach(row) => row.place(),
        }
    }
    fn cursor(&self, order: ReadOrder) -> Cursor {
        match self {
            Self::Conflict(row) => row.cursor(order),
            Self::Breach(row) => row.cursor(order),
        }
    }
}

impl Side {
    /// Returns the first entries after a place, and the events that were searched.
    fn entries(&self, query: &Query, from: Place) -> Result<(Vec<Entry>, Context), StateError> {
        let stream = match &query.target {
            Target::Stream(stream) => Some(stream.as_str()),
            Target::Category(_) | Target::All => None,
        };
        let (rows, walked) = self.rows(stream, from.position, LOOKED_AT_MAX)?;
        let mut entries = Vec::from_iter(rows.into_iter().map(Entry::Conflict));
        if query.with_breaches {
            let mut breaches = self.breaches(stream, from, LOOKED_AT_MAX)?;
            breaches.retain(|row| row.before.events() < walked.events());
            entries.extend(breaches.into_iter().map(Box::new).map(Entry::Breach));
            entries.sort_by_cached_key(Entry::end);
            entries.truncate(LOOKED_AT_MAX);
        }
        Ok((entries, walked))
    }

    /// Returns the entries after `from`, except those whose events are all in `after`.
    pub(super) fn page(
        &self,
        view: &impl View,
        query: &Query,
        after: &Context,
        from: Place,
    ) -> Result<Page, ConflictError> {
        let order = query.order;
        let (entries, walked) = self.entries(query, from)?;
        let mut more = entries.len() == LOOKED_AT_MAX;
        let mut shown = Vec::new();
        let mut looked_at = None;
        // Only a resolver leaves a conflict open, and other outcomes may have to be read from the log.
        let may_be_open = |row: &Row| self.policy(&row.conflict.stream) == Policy::Resolver;
        for entry in entries {
            if shown.len() == query.limit {
                more = true;
                break;
            }
            let one = match &entry {
                Entry::Conflict(row) if query.open_only && !may_be_open(row) => None,
                Entry::Conflict(row) if is_wanted(query, after, &row.conflict) => {
                    Some(self.show(view, row, &walked)?)
                }
                Entry::Breach(row) if is_wanted(query, after, &row.breach.conflict()) => {
                    Some(row.show(self)?)
                }
                Entry::Conflict(_) | Entry::Breach(_) => None,
            };
            shown.extend(one.filter(|one| !query.open_only || one.standing == Standing::Open));
            looked_at = Some(entry);
        }
        let (next, cursor) = match looked_at {
            Some(entry) if more => (entry.end(), entry.cursor(order)),
            _ => (Place::before(walked.events()), Cursor { order, context: walked }),
        };
        // Another region's cursor stays the same until everything that it covers was passed here. Only then
        // is it certain that the caller was told every pair among these events.
        let is_passed = from <= next && cursor.context.covers(after);
        let cursor = if is_passed { cursor } else { Cursor { order, context: after.clone() } };
        Ok(Page { shown, cursor, more, next: next.max(from) })
    }
}

fn is_wanted(query: &Query, after: &Context, conflict: &Conflict) -> bool {
    let told = |run: &Run| after.covers_dot(&run.newest());
    let of = match &query.target {
        Target::Category(name) => category(&conflict.stream) == name,
        Target::Stream(_) | Target::All => true,
    };
    of && !(told(&conflict.events) && conflict.against.iter().all(told))
}
