//! Backward reads in global order.
//!
//! The order can only be walked forwards. So it is read in blocks: each begins at a mark, is walked forwards,
//! and is then delivered with the newest event first. Only the newest part of a large block is kept in
//! memory; the rest is walked again when its turn comes.

use std::collections::VecDeque;
use std::sync::Arc;

use anabranch_core::order::{Finality, Next};
use anabranch_core::{Context, Stamp};
use anabranch_log::store::{BundleSlice, PlacedEvent, StoreError};

use super::filter::Selection;
use super::global::{Order, placed};
use super::span::Span;
use super::view::View;
use super::walk::{Batch, Step, Walk, pass_back};

/// Largest number of bytes that are kept of a block. One bundle is always kept.
const BLOCK_BYTES: usize = 8 * 1024 * 1024;
/// Bundles that are walked in one step.
const STEP_BUNDLES: usize = 2048;

/// The end of the events that are still to come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Before {
    /// The end of the final part.
    End,
    /// This global position.
    Position(u64),
    /// The first event with this stamp or a later one.
    Stamp(Stamp),
}

/// A walk backwards in global order.
pub(super) struct OrderedBack {
    before: Before,
    finality: Arc<Finality>,
    block: Option<Block>,
    /// Events of the newest bundle in a walked block, oldest first.
    pending: VecDeque<(PlacedEvent, u64)>,
    selection: Selection,
}

/// The bundles between a mark and the place that the block's own walk has reached.
struct Block {
    /// Global position of the mark.
    start: u64,
    order: Order,
    bundles: VecDeque<Next<BundleSlice>>,
    bytes: usize,
    walked: bool,
}

impl OrderedBack {
    /// Reads the final events before `before`.
    pub(super) fn new(before: Before, finality: Arc<Finality>, selection: Selection) -> Self {
        Self { before, finality, block: None, pending: VecDeque::new(), selection }
    }

    /// Begins the block that ends at the walk's place. Returns None at the start of the order.
    fn begin_block(&self, span: &Span<impl View>) -> Result<Option<Block>, StoreError> {
        let cut = match self.before {
            Before::End => span.seek(&self.finality, u64::MAX)?,
            Before::Position(0) => return Ok(None),
            Before::Position(end) => span.seek(&self.finality, end - 1)?,
            Before::Stamp(stamp) => span.seek_before(&self.finality, stamp)?,
        };
        let order = Order::after(cut);
        let start = order.position();
        Ok(Some(Block { start, order, bundles: VecDeque::new(), bytes: 0, walked: false }))
    }

    /// Delivers the pending events. Returns false if the frame is full before all are delivered.
    fn deliver(&mut self, span: &Span<impl View>, batch: &mut Batch) -> bool {
        while let Some((event, position)) = self.pending.pop_back() {
            let view = span.of(event.origin());
            if let Some(event) = pass_back(view, &self.selection, event, Some(position), batch) {
                self.pending.push_back((event, position));
                return false;
            }
            self.before = Before::Position(position);
        }
        true
    }
}

impl Block {
    /// Walks on by one step, and not beyond `before`.
    fn walk(
        &mut self,
        span: &Span<impl View>,
        finality: &Finality,
        before: Before,
    ) -> Result<(), StoreError> {
        for _ in 0..STEP_BUNDLES {
            let reached = matches!(before, Before::Position(end) if self.order.position() >= end);
            let next = if reached {
                None
            } else {
                self.order.next_of(|origin| span.store(origin), finality)?
            };
            let beyond = |next: &Next<BundleSlice>| matches!(before, Before::Stamp(stamp) if stamp <= next.bundle.stamp);
            let Some(next) = next.filter(|next| !beyond(next)) else {
                self.walked = true;
                return Ok(());
            };
            self.bytes += next.bundle.item.bundle().encoded().len();
            self.bundles.push_back(next);
            while self.bytes > BLOCK_BYTES && self.bundles.len() > 1 {
                let oldest = self.bundles.pop_front().expect("there are two");
                self.bytes -= oldest.bundle.item.bundle().encoded().len();
            }
        }
        Ok(())
    }
}

impl<V: View> Walk<Span<V>> for OrderedBack {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        loop {
            if !self.deliver(span, batch) {
                return Ok(Step::More);
            }
            let mut block = match self.block.take() {
                Some(block) => block,
                None => match self.begin_block(span)? {
                    Some(block) => block,
                    None => return Ok(Step::End),
                },
            };
            if !block.walked {
                block.walk(span, &self.finality, self.before)?;
                if block.walked && block.bundles.is_empty() {
                    // The mark lies exactly at the walk's place, so the next block is the one before it.
                    self.before = Before::Position(block.start);
                    return Ok(if block.start == 0 { Step::End } else { Step::More });
                }
                self.block = Some(block);
                return Ok(Step::More);
            }
            if let Some(newest) = block.bundles.pop_back() {
                self.pending = placed(&newest);
                if let Before::Position(end) = self.before {
                    self.pending.retain(|(_, position)| *position < end);
                }
                self.block = Some(block);
            }
        }
    }

    fn covered(&self) -> Option<&Context> {
        None
    }
    fn behind(&self, _span: &Span<V>) -> u64 {
        0
    }
}
