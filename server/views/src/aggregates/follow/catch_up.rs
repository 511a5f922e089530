//! Building the aggregates of a new definition until they have seen as many events as the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_log::index::Wanted;

use super::super::categories::Category;
use super::super::projection::Projection;
use super::super::seen::seen;
use super::super::walk::{Walk, Walked};
use super::Follower;
use crate::follow::{PASS_EVENTS, Pass, PassError, SKIP_WORK, work};
use crate::read::View;
use crate::stability::Stability;

/// State of a definition that is not served yet.
#[derive(Default)]
pub(super) struct CatchingUp {
    /// Events that every region holds, as of the place that the definition has reached.
    stability: Stability,
    /// The definition's own walk through the global order, if it has ordered fields.
    walk: Option<Walk>,
}

impl<V: View> Follower<V> {
    /// Gives the new aggregates events that the others have seen already. Serves them once none is missing.
    pub(super) fn catch_up(&mut self, name: &str) -> Result<Pass, PassError> {
        let Some(projection) = self.board.building(name) else {
            self.catching_up.remove(name);
            return Ok(Pass::Done);
        };
        // Put back before any error returns, so that the next pass tries again.
        let mut catching_up = self.catching_up.remove(name).unwrap_or_default();
        let caught = self.take_missing(name, &projection, &mut catching_up.stability);
        let settled = self.take_final(name, &projection, &mut catching_up.walk);
        self.catching_up.insert(name.to_owned(), catching_up);
        let caught = caught?;
        let settled = settled?;
        if caught < self.next || settled == Pass::More {
            return Ok(Pass::More);
        }
        if !projection.settled().is_none_or(|settled| settled.is_current()) {
            // The node is still applying its log again after a start.
            return Ok(Pass::Done);
        }
        let caught_up = self.catching_up.remove(name);
        if self.walk.is_none() {
            self.walk = caught_up.and_then(|caught_up| caught_up.walk);
        }
        let replaced = self.board.change(|categories| {
            let category = categories.entry(name.to_owned()).or_insert_with(Category::default);
            let built = category.building.take();
            built.and_then(|built| category.serving.replace(built))
        });
        tracing::info!(shard = %self.shard, category = name, version = projection.definition().version, "serving the aggregates of a new definition");
        if let Some(replaced) = replaced {
            replaced.forget()?;
        }
        self.board.wake();
        Ok(Pass::Done)
    }

    /// Returns the position that the aggregates have reached.
    fn take_missing(
        &self,
        name: &str,
        projection: &Projection,
        stability: &mut Stability,
    ) -> Result<u64, PassError> {
        let mut at = projection.next();
        let mut done = 0;
        while at < self.next && done < PASS_EVENTS {
            let wanted = [Wanted::Category(name)];
            let candidate = self.view.store().next_candidate(at, &wanted)?;
            if candidate > at {
                at = candidate.min(self.next);
                projection.passed(at);
                done += SKIP_WORK;
                continue;
            }
            self.view.region(|region| stability.hear(region));
            let slices = self.read(at)?;
            for slice in &slices {
                stability.pass(slice.bundle(), slice.positions().start);
                let wanted = seen(slice, |of| of == name);
                for seen in wanted.filter(|seen| seen.position < self.next) {
                    projection.take(&*self.view, &seen, stability.cut())?;
                }
                done += work(slice);
                at = slice.positions().end.min(self.next);
                projection.passed(at);
            }
            if slices.is_empty() {
                break;
            }
        }
        Ok(at)
    }

    /// Gives final events to the ordered fields.
    fn take_final(
        &self,
        name: &str,
        projection: &Arc<Projection>,
        walk: &mut Option<Walk>,
    ) -> Result<Pass, PassError> {
        let Some(settled) = projection.settled() else { return Ok(Pass::Done) };
        let walk = walk.get_or_insert_with(|| Walk::after(settled.cut()));
        let only = BTreeMap::from([(name.to_owned(), Arc::clone(projection))]);
        let Walked { pass, .. } = walk.pass(&*self.view, &only)?;
        // The common walk must not be ahead when this definition joins it, or some events would be skipped.
        let ahead = self.walk.as_ref().is_some_and(|others| !walk.cut().covers(others.cut()));
        Ok(if ahead { Pass::More } else { pass })
    }
}
