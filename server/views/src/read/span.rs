//! The shards of one read, and their common global order.

use std::sync::Arc;

use anabranch_core::order::Finality;
use anabranch_core::{Context, Origin, ShardId};
use anabranch_log::store::Store;

use super::view::View;

/// The shards that a read goes through: any one, or all of the region by their numbers.
pub struct Span<V>(Vec<Arc<V>>);

impl<V> From<Arc<V>> for Span<V> {
    fn from(shard: Arc<V>) -> Self {
        Self(vec![shard])
    }
}

impl<V> FromIterator<Arc<V>> for Span<V> {
    fn from_iter<I: IntoIterator<Item = Arc<V>>>(shards: I) -> Self {
        Self(shards.into_iter().collect())
    }
}

impl<V: View> Span<V> {
    /// Returns the shard, if there is just one.
    pub(super) fn one(&self) -> Option<&V> {
        if let [one] = &self.0[..] { Some(one) } else { None }
    }
    pub(super) fn iter(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|shard| &**shard)
    }
    /// Returns the shard of an origin that has events here.
    pub(super) fn of(&self, origin: &Origin) -> &V {
        self.one().unwrap_or_else(|| &self.0[usize::from(origin.shard.0)])
    }
    pub(super) fn store(&self, origin: &Origin) -> &Store {
        self.of(origin).store()
    }
    /// Returns each shard with its part of a context.
    pub(super) fn parts<'a>(&'a self, all: &'a Context) -> impl Iterator<Item = (&'a V, Context)> {
        let part = |id| if self.0.len() == 1 { all.clone() } else { all.of_shard(ShardId(id)) };
        self.iter().zip((0..).map(part))
    }
    pub(super) fn finality(&self) -> Arc<Finality> {
        let across = || Arc::new(Finality::across(self.iter().map(V::finality).collect()));
        self.one().map_or_else(across, V::finality)
    }

    /// Returns the number of final events from a global position on. `has_ended` tells if a walk has just found none.
    pub(super) fn final_after(&self, position: u64, has_ended: bool) -> u64 {
        // Events that are final in their own shard may still wait for another one.
        if has_ended && self.one().is_none() {
            return 0;
        }
        self.iter().map(V::final_position).sum::<u64>().saturating_sub(position)
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::order::MARK_EVERY;
    use anabranch_core::{Cursor, Dot, ReadOrder};

    use super::super::testing::{Known, Site, event, settle, world_of};
    use super::super::{Content, Direction, From, Reader, Spec, Target, Tuning};
    use super::*;

    /// Time after the last event of any shard.
    const END_MS: u64 = 10_000;

    /// Returns the three regions of each of three shards. All events are final across the shards.
    fn shards(steps: u64) -> Vec<Vec<Arc<Site>>> {
        let shards: Vec<_> = (0..3).map(|nth| world_of(ShardId(nth), nth.into(), steps)).collect();
        shards.iter().for_each(|sites| settle(sites, END_MS));
        shards
    }

    fn sorted(shards: &[Vec<Arc<Site>>]) -> Vec<Known> {
        let mut all: Vec<_> = shards.iter().flat_map(|sites| sites[0].known()).collect();
        all.sort_by_key(|known| (known.stamp, known.dot.clone()));
        all
    }

    /// Returns the events with their global positions, and the last cursor.
    async fn read(
        shards: &[Vec<Arc<Site>>],
        region: usize,
        spec: Spec,
    ) -> (Vec<(Dot, Option<u64>)>, Option<Cursor>) {
        let span: Span<_> = shards.iter().map(|sites| Arc::clone(&sites[region])).collect();
        let Spec { runs: wants_runs, order, .. } = spec;
        let mut reader = Reader::open(span, spec, Tuning::DEFAULT).await.unwrap();
        let mut read = (Vec::new(), None);
        while let Some(frame) = reader.next().await.unwrap() {
            match frame.content {
                Content::Batch(events) => {
                    assert!(!wants_runs || events.is_empty());
                    read.0.extend(events.iter().map(|one| (one.event.dot(), one.global_position)));
                }
                Content::Runs(runs) => {
                    let events = runs.iter().flat_map(|run| run.slice.events().zip(run.position..));
                    read.0.extend(
                        events.map(|(one, at)| {
                            (one.dot(), (order == ReadOrder::Global).then_some(at))
                        }),
                    );
                }
                _ => {}
            }
            read.1 = frame.cursor;
        }
        read
    }

    fn global() -> Spec {
        Spec { order: ReadOrder::Global, ..Spec::of(Target::All) }
    }

    #[tokio::test]
    async fn the_global_order_is_one_over_all_shards_from_any_place() {
        let shards = shards(500);
        let known = sorted(&shards);
        let order: Vec<_> =
            known.iter().zip(0..).map(|(one, at)| (one.dot.clone(), Some(at))).collect();
        assert!(order.len() as u64 > 3 * MARK_EVERY, "a seek must have to search");
        for (nth, at) in (0..order.len()).step_by(397).chain([order.len() - 1]).enumerate() {
            let from = Spec { from: From::Position(at as u64), max_events: Some(50), ..global() };
            assert!(
                read(&shards, nth % 3, from.clone()).await.0.iter().eq(order[at..].iter().take(50)),
                "from {at}"
            );
            let back =
                read(&shards, nth % 3, Spec { direction: Direction::Backwards, ..from.clone() })
                    .await
                    .0;
            assert!(back.iter().eq(order[..=at].iter().rev().take(50)), "back from {at}");
            let ms = known[at].stamp.unix_ms();
            let first = known.partition_point(|one| one.stamp.unix_ms() < ms);
            let since = read(&shards, nth % 3, Spec { from: From::UnixMs(ms), ..from }).await.0;
            assert!(since.iter().eq(order[first..].iter().take(50)), "since {ms}");
        }
        let back =
            read(&shards, 1, Spec { direction: Direction::Backwards, from: From::End, ..global() })
                .await
                .0;
        assert!(back.iter().eq(order.iter().rev()));
    }

    #[tokio::test]
    async fn an_event_that_is_final_in_its_shard_waits_for_the_promises_of_the_others() {
        let shards = shards(20);
        let before = sorted(&shards).len();
        shards[1][0].append(END_MS + 100, vec![vec![event("cart-1", "Added", 1)]]);
        settle(&shards[1], END_MS + 200);
        settle(&shards[0], END_MS + 200);
        assert_eq!(read(&shards, 0, global()).await.0.len(), before);
        settle(&shards[2], END_MS + 200);
        assert_eq!(read(&shards, 0, global()).await.0.len(), before + 1);
    }

    #[tokio::test]
    async fn runs_over_shards_have_the_events_and_cursors_of_a_plain_read() {
        let shards = shards(60);
        let known = sorted(&shards);
        let middle = From::UnixMs(known[known.len() / 2].stamp.unix_ms());
        for (order, from) in [ReadOrder::Regional, ReadOrder::Global]
            .into_iter()
            .flat_map(|order| [(order, From::Start), (order, middle.clone())])
        {
            let plain = Spec { order, from, ..Spec::of(Target::All) };
            let (wanted, end) = read(&shards, 0, plain.clone()).await;
            let mut spec = Spec { runs: true, max_events: Some(7), ..plain };
            let mut got = Vec::new();
            let mut cursor = None;
            // The last page is empty.
            for _ in 0..=wanted.len().div_ceil(7) {
                let page = read(&shards, 0, spec.clone()).await;
                got.extend(page.0);
                cursor = page.1;
                spec.from = From::Cursor(cursor.clone().unwrap());
            }
            assert_eq!((got, cursor), (wanted, end), "{order:?}");
        }
    }

    #[tokio::test]
    async fn a_cursor_over_shards_goes_on_in_any_region() {
        let shards = shards(60);
        let carts = sorted(&shards).into_iter().filter(|one| one.stream.starts_with("cart-"));
        let mut wanted: Vec<_> = carts.map(|one| one.dot).collect();
        wanted.sort();
        for order in [ReadOrder::Regional, ReadOrder::Global] {
            let mut spec =
                Spec { order, max_events: Some(7), ..Spec::of(Target::Category("cart".into())) };
            let mut got = Vec::new();
            for region in (0..3).cycle().take(wanted.len().div_ceil(7)) {
                let (events, cursor) = read(&shards, region, spec.clone()).await;
                got.extend(events.into_iter().map(|(dot, _)| dot));
                spec.from = From::Cursor(cursor.unwrap());
            }
            // This keeps the order within each origin.
            got.sort_by_key(|dot| dot.origin.clone());
            assert_eq!(got, wanted, "{order:?}");
        }
    }
}
