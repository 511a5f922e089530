//! The event that a link without a pin means. The rule uses only the events, never the order in which they arrived here.
//!
//! A link counts revisions as the region that wrote it. That region's own events have the revisions that they got there: the
//! number of the stream's events in their context. Events of other regions fill the remaining revisions in the order of
//! their stamps, first those that the link's context holds. So a link that came after its event never changes its meaning.
//!
//! A purged event is concurrent with no event that is left. So the rule is applied to the others, and each of them moves
//! up by the number of purged events before it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_core::{Context, Dot, Origin, Seq, Stamp};
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_views::read::groups::by_dots;
use anabranch_views::read::{View, revisions, visit};
use parking_lot::Mutex;

/// Number of rows at which other streams are forgotten, and the number of rows that a stream itself counts as.
const ROWS_MAX: u64 = 1 << 20;
const ROWS_OF_A_STREAM: u64 = 32;

/// Place of one event.
struct Row {
    seq: Seq,
    stamp: Stamp,
    /// Revision in the region that wrote it, without purged events.
    at_origin: u64,
    /// Revision in this region.
    here: u64,
    /// Number of purged events before it.
    purged: u64,
}

/// The first events of a stream.
#[derive(Default)]
struct Outline {
    rows: BTreeMap<Origin, Vec<Row>>,
    /// All values of [`Row::purged`].
    shifts: BTreeSet<u64>,
    /// First revision that was not read.
    next: u64,
    /// Log in which the revisions count. A new incarnation may have another order.
    log: Option<Origin>,
}

impl Outline {
    fn len(&self) -> u64 {
        self.rows.values().map(|rows| rows.len() as u64).sum()
    }

    fn add(&mut self, one: &PlacedEvent) {
        let held = one.held();
        let before = self
            .rows
            .iter()
            .map(|(origin, rows)| rows.partition_point(|row| row.seq <= held.seq(origin)) as u64);
        let purged = one.revision.saturating_sub(self.len());
        let row = Row {
            seq: one.seq(),
            stamp: one.stamp(),
            at_origin: before.sum(),
            here: one.revision,
            purged,
        };
        self.rows.entry(one.origin().clone()).or_default().push(row);
        self.shifts.insert(purged);
        self.next = one.revision + 1;
    }

    fn resolve(&self, writer: &Origin, held: &Context, revision: u64) -> Option<u64> {
        self.shifts.range(..=revision).rev().find_map(|shift| {
            let row = self.row_at(writer, held, revision - shift)?;
            (row.purged == *shift).then_some(row.here)
        })
    }

    /// Applies the rule as if the purged events had never been written.
    fn row_at(&self, writer: &Origin, held: &Context, revision: u64) -> Option<&Row> {
        let own = self.rows.get(writer).map_or(&[][..], Vec::as_slice);
        let wanted = match own.binary_search_by_key(&revision, |row| row.at_origin) {
            Ok(nth) => return Some(&own[nth]),
            Err(before) => revision as usize - before,
        };
        let others = || self.rows.iter().filter(|(origin, _)| *origin != writer);
        let key = |origin, row: &Row| (row.seq > held.seq(origin), row.stamp, origin, row.seq);
        let rank = |of| -> usize {
            others().map(|(origin, rows)| rows.partition_point(|row| key(origin, row) < of)).sum()
        };
        others().find_map(|(origin, rows)| {
            let nth = rows.binary_search_by_key(&wanted, |row| rank(key(origin, row))).ok()?;
            Some(&rows[nth])
        })
    }
}

/// Outlines of the streams that links pointed to lately. With them, a stream is read once, and not for each link.
#[derive(Default)]
pub(crate) struct Outlines(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    /// Each outline, with the rows that it counts as.
    streams: BTreeMap<String, (u64, Arc<Mutex<Outline>>)>,
    rows: u64,
}

impl Outlines {
    /// Returns the revision that the event of a link has in this region. May wait for the disk.
    pub(crate) fn resolve(
        &self,
        view: &impl View,
        link: &Dot,
        stream: &str,
        revision: u64,
    ) -> Result<Option<u64>, StoreError> {
        let store = view.store();
        let end = view.region(|region| revisions(region, stream));
        if revision >= end {
            return Ok(None);
        }
        let log = view.region(|region| region.origin().cloned());
        if log.as_ref() == Some(&link.origin)
            && store
                .read_revision(stream, revision)?
                .is_some_and(|one| *one.origin() == link.origin)
        {
            return Ok(Some(revision));
        }
        let outline = self.of(stream, end);
        let mut outline = outline.lock();
        if outline.log != log {
            *outline = Outline { log, ..Outline::default() };
        }
        visit(store, stream, outline.next..end, |one| outline.add(one))?;
        let held = by_dots(store, vec![link.clone()], |one| one.held())?;
        Ok(held.get(link).and_then(|held| outline.resolve(&link.origin, held, revision)))
    }

    fn of(&self, stream: &str, events: u64) -> Arc<Mutex<Outline>> {
        let mut kept = self.0.lock();
        let (counted, outline) = kept.streams.remove(stream).unwrap_or_default();
        kept.rows -= counted;
        // One long stream must not push out all others at each link.
        let rows = (ROWS_OF_A_STREAM + events).min(ROWS_MAX / 4);
        if kept.rows + rows > ROWS_MAX {
            *kept = Kept::default();
        }
        kept.rows += rows;
        kept.streams.insert(stream.to_owned(), (rows, Arc::clone(&outline)));
        outline
    }
}

#[cfg(test)]
mod tests {
    use anabranch_views::read::is_deleted;
    use anabranch_views::read::testing::{Site, deleting_world, world};

    use super::*;

    fn dots(site: &Site, stream: &str) -> Vec<Dot> {
        let mut dots = Vec::new();
        let end = site.region(|region| revisions(region, stream));
        visit(site.store(), stream, 0..end, |one| dots.push(one.dot())).unwrap();
        dots
    }

    #[test]
    fn a_purge_changes_the_meaning_of_no_link() {
        for (seed, site) in (0..4)
            .flat_map(|seed| deleting_world(seed, 100).into_iter().map(move |site| (seed, site)))
        {
            let all = by_dots(site.store(), dots(&site, "cart-2"), |one| one).unwrap();
            let left = Vec::from_iter(all.values().filter(|one| !is_deleted(&*site, one)));
            let meanings = || {
                let outlines = Outlines::default();
                let mut meanings = Vec::new();
                for link in &left {
                    for revision in 0..all.len() as u64 {
                        let found =
                            outlines.resolve(&*site, &link.dot(), "cart-2", revision).unwrap();
                        meanings
                            .push(found.filter(|at| left.iter().any(|one| one.revision == *at)));
                    }
                }
                meanings
            };
            let before = meanings();
            site.purge_keeping(&site.frontier(), |bundle, event| {
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                all.contains_key(&dot) && left.iter().any(|one| !one.held().covers_dot(&dot))
            });
            assert!(dots(&site, "cart-2").len() < all.len() / 2);
            assert_eq!(meanings(), before, "seed {seed}");
        }
    }

    #[test]
    fn all_regions_give_each_revision_the_same_event_and_each_event_one_revision() {
        let mut orders_differ = false;
        for seed in 0..4 {
            let sites = world(seed, 60);
            orders_differ |= dots(&sites[0], "cart-1") != dots(&sites[1], "cart-1");
            for link in dots(&sites[0], "order-1") {
                let meanings = BTreeSet::from_iter(sites.iter().map(|site| {
                    let outlines = Outlines::default();
                    let here = dots(site, "cart-1");
                    Vec::from_iter((0..here.len() as u64).map(|revision| {
                        let found = outlines.resolve(&**site, &link, "cart-1", revision);
                        here[found.unwrap().unwrap() as usize].clone()
                    }))
                }));
                assert_eq!(meanings.len(), 1, "seed {seed}, link {link}");
                assert!(meanings.iter().all(|all| BTreeSet::from_iter(all).len() == all.len()));
            }
        }
        assert!(orders_differ);
    }
}
