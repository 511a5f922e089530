//! A walk through the global order that gives every final event to the ordered fields of its category.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::Context;
use anabranch_core::event::category;

use super::projection::Projection;
use super::seen::seen;
use super::settled::Settled;
use crate::follow::{PASS_EVENTS, Pass, PassError, work};
use crate::read::{Order, View};
use crate::stability::Stability;

/// A walk through the global order.
pub(super) struct Walk {
    order: Order,
    stability: Stability,
}

/// Result of a pass.
pub(super) struct Walked {
    pub(super) pass: Pass,
    /// True if readers may see something new.
    pub(super) news: bool,
}

impl Walk {
    /// Begins after `cut`, which is a cut of the global order.
    pub(super) fn after(cut: Context) -> Self {
        Self { order: Order::after(cut), stability: Stability::default() }
    }

    /// Gives final events to the projections in `to` (by category) that have ordered fields. Looks at about
    /// [`PASS_EVENTS`] events.
    pub(super) fn pass(
        &mut self,
        view: &impl View,
        to: &BTreeMap<String, Arc<Projection>>,
    ) -> Result<Walked, PassError> {
        let finality = view.finality();
        view.region(|region| self.stability.hear(region));
        let mut done = 0;
        let settled = |name: &str| to.get(name).and_then(|of| of.settled());
        let mut news = false;
        let mut before = self.order.cut().clone();
        while done < PASS_EVENTS {
            let Some(next) = self.order.next(view.store(), &finality)? else {
                let cut = self.order.cut();
                // After a start, the node may still be applying again what it had applied before.
                if finality.frontier().covers(cut) {
                    for of in to.values().filter_map(|of| of.settled()) {
                        news |= of.came_to_the_end(cut);
                    }
                }
                return Ok(Walked { pass: Pass::Done, news });
            };
            let slice = &next.bundle.item;
            done += work(slice);
            self.stability.pass_in_order(slice.bundle(), self.order.cut());
            let wanted = seen(slice, |name| settled(name).is_some());
            let wanted = wanted.filter(|seen| seen.dot.seq >= next.first);
            let mut by_category: BTreeMap<String, Vec<_>> = BTreeMap::new();
            for seen in wanted {
                by_category.entry(category(&seen.event.stream).to_owned()).or_default().push(seen);
            }
            for (name, events) in by_category {
                if let Some(of) = settled(&name) {
                    if let Err(error) = of.take(view, &before, &events, self.stability.cut()) {
                        // The next pass must come to this bundle again.
                        *self = Self::after(before);
                        return Err(error);
                    }
                    news = true;
                }
            }
            before.advance(&next.origin, next.bundle.last);
        }
        to.values().filter_map(|of| of.settled()).for_each(|of| of.passed(&before));
        Ok(Walked { pass: Pass::More, news })
    }

    /// Returns everything before the next bundle.
    pub(super) fn cut(&self) -> &Context {
        self.order.cut()
    }
}

/// Returns the earliest cut of all. A walk that begins there passes every event that one of them needs.
pub(super) fn earliest<'a>(all: impl Iterator<Item = &'a Settled>) -> Option<Context> {
    all.map(Settled::cut).reduce(|a, b| if a.covers(&b) { b } else { a })
}
