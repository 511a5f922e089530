use anabranch_core::Event;
use anabranch_core::class::Change;
use anabranch_log::derived::states::{MemoryStates, States};

use super::*;
use crate::follow::{Pass, pass};
use crate::read::testing::{Site, event};

fn site() -> Arc<Site> {
    let site = Site::new("eu", &["eu"], 8);
    site.finalize();
    let home = Change::Declared { category: "*".into(), home: "eu".parse().unwrap(), epoch: 1 };
    site.append(1, vec![vec![home.event()]]);
    site
}

fn record(stream: &str, id: &str, (key, value): (&str, String)) -> Event {
    let metadata = [("$timer", id.to_owned()), ("$type", "Rang".to_owned()), (key, value)];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value)).into();
    Event { metadata, ..Event::bare(stream.into(), "", "".into()) }.into_timer_record().unwrap()
}

fn schedule(stream: &str, id: &str, due_ms: u64) -> Event {
    record(stream, id, ("$at", due_ms.to_string()))
}

fn cancel(stream: &str, id: &str) -> Event {
    record(stream, id, ("$cancel", String::new()))
}

/// A node's view, which follows when it is asked.
struct Node(Follower<Site>, Arc<Timers>, Arc<Site>);

impl Node {
    fn start(site: &Arc<Site>, states: &Arc<SharedStates>) -> Self {
        let timers = Arc::new(Timers::new(ShardId(0), Arc::clone(states)));
        Self(Follower::new(Arc::clone(site), Arc::clone(&timers)), timers, Arc::clone(site))
    }

    fn ids(&mut self) -> Vec<String> {
        while pass(&mut self.0, true).unwrap() == Pass::More {}
        let all = self.1.by_due(Place::default(), usize::MAX).unwrap();
        let first_due_ms = all.first().map(|first| first.due_ms);
        assert_eq!(*self.1.summary().borrow(), Summary { waiting: all.len() as u64, first_due_ms });
        self.ids_at(&Vec::from_iter(all.iter().map(|place| place.position)))
    }

    fn ids_at(&self, positions: &[u64]) -> Vec<String> {
        let (timers, error) = read(self.2.store(), positions);
        assert!(error.is_none(), "{error:?}");
        timers.iter().map(|timer| timer.name().1.to_owned()).collect()
    }
}

fn empty() -> Arc<SharedStates> {
    Arc::new(SharedStates::over(Arc::new(MemoryStates::new())))
}

#[test]
fn lists_the_waiting_timers_after_a_restart_and_after_a_loss_of_its_rows() {
    let (site, states) = (site(), empty());
    let mut node = Node::start(&site, &states);
    assert_eq!(node.1.by_due(Place::default(), 1), Err(NotBuilt));
    assert!(node.ids().is_empty());
    site.append(
        2,
        vec![vec![
            schedule("a-1", "late", 900),
            event("a-1", "Held", 9),
            schedule("a-1/x", "soon", 5),
        ]],
    );
    site.append(3, vec![vec![schedule("a-1", "gone", 1), schedule("a-1", "middle", 70)]]);
    site.append(4, vec![vec![cancel("a-1", "gone")]]);
    assert_eq!(node.ids(), ["soon", "middle", "late"]);
    assert_eq!(node.ids_at(&of_stream(&*site, "a-1", "", 9)), ["late", "middle"]);
    assert_eq!(node.ids_at(&of_stream(&*site, "a-1", "late", 9)), ["middle"]);

    site.append(5, vec![vec![cancel("a-1/x", "soon")]]);
    let mut node = Node::start(&site, &states);
    assert_eq!(node.ids(), ["middle", "late"]);
    states.remove_all(&[]).unwrap();
    assert_eq!(node.1.by_due(Place::default(), 1), Err(NotBuilt));
    assert_eq!(node.ids(), ["middle", "late"]);
}

#[test]
fn an_append_may_have_more_timers_than_one_write_has_rows() {
    let site = site();
    let mut node = Node::start(&site, &empty());
    assert!(node.ids().is_empty());
    site.append(2, vec![(0..6_000).map(|nth| schedule("a-1", &nth.to_string(), nth)).collect()]);
    assert_eq!(node.ids().len(), 6_000);
}

#[test]
fn the_rows_of_another_log_are_not_used() {
    let (first, second, states) = (site(), site(), empty());
    first.append(2, vec![vec![schedule("a-1", "first", 1)]]);
    second.append(3, vec![vec![schedule("a-1", "second", 1)]]);
    assert_eq!(Node::start(&first, &states).ids(), ["first"]);
    assert_eq!(Node::start(&second, &states).ids(), ["second"]);
}
