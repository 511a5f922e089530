//! Walks through a shard's events in either order, bundle by bundle.

use anabranch_core::{Context, ReadOrder};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, StoreError};

use crate::read::{Order, View};

/// Events and bytes in one read.
const READ_EVENTS: usize = 512;
const READ_BYTES: usize = 1024 * 1024;
/// Bundles that are taken from the global order at a time.
const BUNDLES: usize = 128;

/// A walk through the events.
pub(super) enum Way {
    Regional,
    Global(Box<Order>),
}

impl Way {
    /// Begins after `cut`, which is a cut of `order` at the end of a bundle.
    pub(super) fn after(order: ReadOrder, cut: &Context) -> Self {
        match order {
            ReadOrder::Regional => Self::Regional,
            ReadOrder::Global => Self::Global(Box::new(Order::after(cut.clone()))),
        }
    }

    /// Returns some of the bundles that follow `walked`, in order. Returns none at the current end.
    pub(super) fn next(
        &mut self,
        view: &impl View,
        walked: &Context,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        match self {
            Self::Regional => {
                // Positions are dense, so the next position after a cut of this order is the number of its
                // events.
                let from = walked.events();
                let end = view.region(|region| region.position());
                if from >= end {
                    return Ok(Vec::new());
                }
                let forward = Direction::Forward;
                let mut slices =
                    view.store().read_positions(from, forward, READ_EVENTS, READ_BYTES)?;
                slices.retain(|slice| slice.source.end_position() <= end);
                Ok(slices)
            }
            Self::Global(order) => {
                let finality = view.finality();
                let mut bundles = Vec::new();
                while bundles.len() < BUNDLES {
                    // The order does not give a bundle twice. So bundles that were taken are returned before
                    // an error.
                    match order.next(view.store(), &finality) {
                        Ok(Some(next)) => bundles.push(next.bundle.item),
                        Ok(None) => break,
                        Err(error) if bundles.is_empty() => return Err(error),
                        Err(_) => break,
                    }
                }
                Ok(bundles)
            }
        }
    }
}
