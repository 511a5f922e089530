//! Backward reads in global order.

use anabranch_core::Context;
use anabranch_log::store::StoreError;

use super::filter::Selection;
use super::global::STEP_EVENTS;
use super::span::Span;
use super::stretch::Stretch;
use super::view::View;
use super::walk::{Batch, Step, Walk, pass_back};

/// A walk backwards in global order.
pub(super) struct OrderedBack {
    pub(super) stretch: Stretch,
    pub(super) selection: Selection,
}

impl<V: View> Walk<Span<V>> for OrderedBack {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        let mut looked_at = 0;
        while looked_at < STEP_EVENTS {
            while let Some((event, at)) = self.stretch.found.pop_back() {
                let view = span.of(event.origin());
                if let Some(event) = pass_back(view, &self.selection, event, Some(at), batch) {
                    self.stretch.found.push_back((event, at));
                    return Ok(Step::More);
                }
            }
            // The event beyond a reader's limit may be in the archive.
            if batch.room() == 0 {
                break;
            }
            match self.stretch.advance(span, &self.selection)? {
                Some(events) => looked_at += events,
                None => return Ok(Step::End),
            }
        }
        Ok(Step::More)
    }

    fn covered(&self) -> Option<&Context> {
        None
    }
    fn behind(&self, _span: &Span<V>) -> u64 {
        0
    }
}
