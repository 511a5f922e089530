//! Readers and consumers that need payloads. They ask excluded regions too.

use anabranch_client::{Event, From, Outcome};
use anabranch_history::checks::residency::Tour;
use anabranch_history::checks::residency::marks::Medium;

use super::rules::{MOVING, PAIR, ZONE};
use super::{Actor, PAUSE};
use crate::cluster::region_name;
use crate::run::hosts::Stage;

impl Actor {
    /// Reads a category, each time in any region, and as far as that region gives payloads.
    pub(super) async fn tour(mut self) {
        self.custody().busy.insert(self.name.clone());
        let category = [MOVING, PAIR, ZONE][self.home % 3];
        let mut tour = Tour { category: category.to_owned(), ..Tour::default() };
        let mut from = From::Start;
        while self.stage() == Stage::Work {
            let region = self.any_region();
            let read = self.connect(region).read_category(category);
            let mut events = read.from(from.clone()).timeout(4 * PAUSE).events();
            while let Some(Ok(event)) = events.next().await {
                self.search(region, &event);
                tour.events.push(event);
            }
            if let Some(cursor) = events.cursor() {
                tour.passed = cursor.context.clone();
                tour.needs = cursor.context.given();
                from = From::Cursor(cursor);
            }
            self.pause(3 * PAUSE).await;
        }
        self.custody().tours.push(tour);
        self.custody().busy.remove(&self.name);
    }

    /// Works as a member of a group that all regions share. With `founds`, it creates the group.
    pub(super) async fn consume(mut self, mut founds: bool) {
        self.custody().busy.insert(self.name.clone());
        let group = self.client.group("carers");
        while self.stage() == Stage::Work {
            if founds {
                founds =
                    group.create().category(PAIR).timeout(5 * PAUSE).attempts(100).await.is_err();
            }
            let member = group.member();
            let mut settled = Vec::new();
            for delivery in member.fetch(2).await.unwrap_or_default() {
                self.search(self.home, &delivery.event);
                self.custody().delivered.push(delivery.event);
                settled.push((delivery.receipt, Outcome::Done));
            }
            if !settled.is_empty() {
                let _ = member.settle(&settled).await;
            }
            self.pause(4 * PAUSE).await;
        }
        self.custody().busy.remove(&self.name);
    }

    fn search(&self, region: usize, event: &Event) {
        self.sightings.lock().search(&region_name(region), Medium::Answers, &event.payload);
    }
}
