//! Cuts of the global order. They are searched in the indexes of the origins, along which places and stamps only
//! rise. No event is read.

use std::sync::Arc;

use anabranch_core::order::Finality;
use anabranch_core::{Context, Cursor, Origin, ReadOrder, Seq, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::place::{BundleAt, Snapshot, first_uncovered, held_bundle, last_between, last_near};
use super::span::Span;
use super::view::View;

/// Place and stamp of a bundle. With the origin after them, they sort the global order.
pub(super) type Rank = (Stamp, Stamp);

pub(super) fn rank(finality: &Finality, origin: &Origin, bundle: &BundleAt) -> Rank {
    (finality.place_of(origin, bundle.last, bundle.stamp), bundle.stamp)
}

/// The global order of a span at one moment. Each `low` and `high` is a cut of it, and results lie between them.
pub(super) struct Cuts<'a, V> {
    pub(super) span: &'a Span<V>,
    pub(super) finality: &'a Finality,
}

impl<V: View> Cuts<'_, V> {
    /// Returns the end of the final part, or `low` if that is later.
    pub(super) fn final_end(&self, low: &Context) -> Result<Context, StoreError> {
        self.as_long_as(low, self.finality.frontier(), &|origin, bundle| {
            self.finality.covers(origin, bundle.last, rank(self.finality, origin, bundle).0)
        })
    }

    /// Returns the cut before the first event that has `stamp` or a later one.
    pub(super) fn at_stamp(
        &self,
        low: &Context,
        high: &Context,
        stamp: Stamp,
    ) -> Result<Context, StoreError> {
        self.as_long_as(low, high, &|_, bundle| bundle.stamp < stamp)
    }

    /// Returns the cut before the event at `position`.
    pub(super) fn at_position(
        &self,
        low: &Context,
        high: &Context,
        position: u64,
    ) -> Result<Context, StoreError> {
        if high.events() <= position {
            return Ok(high.clone());
        }
        let mut low = low.clone();
        let mut high = high.clone();
        if let Some(mark) = self.span.one().and_then(|view| view.seek_global(position)) {
            low.merge(&mark.cut);
        }
        // Each round halves the widest range of seqs that is open. The other ranges shrink with it.
        while low.events() < position {
            let missing = position - low.events();
            let open = |(origin, seq): (&Origin, Seq)| {
                (seq.0.saturating_sub(low.seq(origin).0).min(missing), origin.clone())
            };
            let open: Vec<_> = high.iter().map(open).collect();
            let Some((width @ 1.., widest)) = open.iter().max() else { break };
            let middle = low.seq(widest).plus(width.div_ceil(2));
            let pivot = held_bundle(self.span.store(widest), widest, middle)?;
            let key = (rank(self.finality, widest, &pivot), widest);
            let mut cut = low.clone();
            cut.advance(widest, Seq(pivot.first.0 - 1));
            for (width, origin) in open.iter().filter(|(_, origin)| origin != widest) {
                let before =
                    |bundle: &BundleAt| (rank(self.finality, origin, bundle), origin) < key;
                let store = self.span.store(origin);
                let known = low.seq(origin);
                cut.advance(
                    origin,
                    last_between(store, origin, known, known.plus(*width), before)?,
                );
            }
            if cut.events() < position {
                cut.advance(widest, pivot.last.min(cut.seq(widest).plus(position - cut.events())));
                low = cut;
            } else {
                high = cut;
            }
        }
        Ok(low)
    }

    /// Returns the cut before the first bundle that fails a test. Later bundles of its origin must fail it too.
    fn as_long_as(
        &self,
        low: &Context,
        high: &Context,
        test: &dyn Fn(&Origin, &BundleAt) -> bool,
    ) -> Result<Context, StoreError> {
        let passing = self.each_while(low, high, test)?;
        let mut failing = Vec::new();
        for (origin, _) in high.iter().filter(|(origin, seq)| passing.seq(origin) < *seq) {
            let bundle = held_bundle(self.span.store(origin), origin, passing.seq(origin).next())?;
            failing.push((rank(self.finality, origin, &bundle), origin));
        }
        let Some(first) = failing.into_iter().min() else { return Ok(passing) };
        self.each_while(low, &passing, &|origin, bundle| {
            (rank(self.finality, origin, bundle), origin) < first
        })
    }

    fn each_while(
        &self,
        low: &Context,
        high: &Context,
        test: &dyn Fn(&Origin, &BundleAt) -> bool,
    ) -> Result<Context, StoreError> {
        let mut cut = low.clone();
        for (origin, held) in high.iter() {
            let store = self.span.store(origin);
            let test = |bundle: &BundleAt| test(origin, bundle);
            let seqs = low.seq(origin)..=held;
            cut.advance(origin, last_near(store, origin, seqs, Direction::Backward, &test)?);
        }
        Ok(cut)
    }
}

/// Returns the last cut of a shard's global order that lies between the cuts `low` and `high`, and within `held`.
///
/// # Errors
/// [`StoreError`] if the index cannot be read.
pub fn cut_within<V: View>(
    view: &Arc<V>,
    low: &Context,
    high: &Context,
    held: &Context,
) -> Result<Context, StoreError> {
    let cuts = Cuts { span: &Arc::clone(view).into(), finality: &view.finality() };
    cuts.as_long_as(low, high, &|origin, bundle| bundle.last <= held.seq(origin))
}

/// Returns a position in the order of a cursor, before which the cursor covers all events of one shard.
///
/// # Errors
/// [`StoreError`] if the index cannot be read.
pub fn position_covered<V: View>(
    view: std::sync::Arc<V>,
    Cursor { order, context }: &Cursor,
) -> Result<u64, StoreError> {
    if *order == ReadOrder::Regional {
        return first_uncovered(view.store(), &Snapshot::of(&*view), context);
    }
    let cuts = Cuts { finality: &view.finality(), span: &Span::from(view) };
    let start = Context::new();
    let is_covered = |origin: &Origin, bundle: &BundleAt| bundle.last <= context.seq(origin);
    Ok(cuts.as_long_as(&start, &cuts.final_end(&start)?, &is_covered)?.events())
}
