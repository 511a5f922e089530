//! Purges of a region in memory.

use std::sync::Arc;

use anabranch_core::purge::thin_below;
use anabranch_core::retention::{DELETED, Record, Scope};
use anabranch_core::{Bundle, Context, EventRef, Stamp};
use anabranch_log::RecordId;
use anabranch_log::store::SnapshotWriter;

use super::{Rng, Site, event, global, play, world};
use crate::read::View;

impl Site {
    /// Purges the sealed segments that end at or before a position. All their events must be final.
    pub fn purge_before(&self, position: u64) {
        let mut ends = self.store().boundaries().into_iter();
        let end = ends.rfind(|end| end.frontier.next_position <= position).unwrap();
        let held = end.frontier.held();
        let dots = global(self).into_iter().map(|one| one.dot);
        let horizon = dots.take_while(|dot| held.covers_dot(dot)).map(|dot| (dot.origin, dot.seq));
        let writer = self.thin(end.entry, &horizon.collect(), |_, _| false);
        writer.finish_purge(end.entry, &[]).unwrap().commit().unwrap();
    }

    /// Replaces the whole store by a thinned one, as a snapshot from another node does.
    pub fn purge_keeping(
        &self,
        horizon: &Context,
        is_needed: impl FnMut(&Bundle, &EventRef<'_>) -> bool,
    ) {
        let last = RecordId { index: self.inner.lock().index, term: 1, leader: 1 };
        let writer = self.thin(last.index + 1, horizon, is_needed);
        writer.finish_install(last, self.store().frontier().stamp, &[]).unwrap().commit().unwrap();
    }

    fn thin(
        &self,
        end_entry: u64,
        horizon: &Context,
        is_needed: impl FnMut(&Bundle, &EventRef<'_>) -> bool,
    ) -> SnapshotWriter {
        let mut pages = self.store().commands(end_entry);
        let pages = std::iter::from_fn(|| pages.next_page(1 << 20).unwrap());
        let commands = Vec::from_iter(pages.flatten());
        let mut writer = self.store().begin_snapshot().unwrap();
        for command in self.region(|region| thin_below(&commands, region, horizon, is_needed)) {
            writer.push(&command).unwrap();
        }
        self.horizon.lock().merge(horizon);
        writer
    }
}

/// Returns a [`world`] in which most events are deleted. Some that are left are concurrent with deleted ones, or older.
pub fn deleting_world(seed: u64, steps: u64) -> Vec<Arc<Site>> {
    let sites = world(seed, steps / 2);
    let mut rng = Rng(seed);
    let mut ms = 1_020 + steps;
    let delete = |scope, cut| {
        vec![Record::Deleted { not_before: Stamp::ZERO, cuts: vec![(scope, cut)] }.event()]
    };
    for site in &sites[1..] {
        sites[0].append(ms, vec![vec![event("cart-1", "Added", 1), event("rare-1", "Added", 1)]]);
        site.append(ms + 1, vec![vec![event("cart-1", "Added", 1), event("gone-1", "Added", 1)]]);
        let mut requests = vec![vec![event("plain", DELETED, 0)]];
        for name in ["cart", "order", "gone"] {
            requests.push(delete(Scope::Category(name.into()), site.frontier()));
        }
        site.append(ms + 2, requests);
        ms = play(&sites, &mut rng, ms + 3, steps / 4);
    }
    let known = sites[0].known();
    let cut = known[..known.len() * 9 / 10].iter().map(|one| (one.dot.origin.clone(), one.dot.seq));
    let requests = vec![
        delete(Scope::Stream("cart-2".into()), cut.collect()),
        delete(Scope::Stream("order-2".into()), sites[0].frontier()),
    ];
    sites[0].append(ms, requests);
    play(&sites, &mut rng, ms + 1, 0);
    sites
}
