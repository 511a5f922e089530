//! Students in three regions who race for the last seat of a course. Each appends to a stream of their own.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::{Client, Condition, EventQuery, HandOver, Policy, event};
use anabranch_core::{Dot, Refusal};
use anabranch_local::Plan;
use anabranch_server::node::Node;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::{SOON, start, until};

const REGIONS: [&str; 3] = ["eu", "us", "asia"];
/// Number of races that run at the same time.
const AT_ONCE: usize = 20;

struct School {
    _dir: TempDir,
    nodes: Vec<Node>,
    clients: Vec<Client>,
}

impl School {
    /// Starts the regions. Each course has two seats, of which one is taken.
    async fn open(courses: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan::on_free_ports("test", dir.path(), &REGIONS.map(|name| (name, 1)));
        let mut school = Self { _dir: dir, nodes: Vec::new(), clients: Vec::new() };
        for (at, name) in REGIONS.into_iter().enumerate() {
            school.nodes.push(start(&plan.install(at).unwrap()[0]).await);
            let address = format!("http://{}", plan.members(at)[0].api);
            let client = Client::builder().region(name, [address]).timeout(SOON);
            school.clients.push(client.build().unwrap());
        }
        for first in (0..courses).step_by(50) {
            let taken = (first..first + 50).map(|course| event("Enrolled").tag(tag(course)));
            school.clients[0].append("student-early", taken.collect::<Vec<_>>()).await.unwrap();
        }
        for client in &school.clients {
            until("the courses arrive", async || enrolled(client).await.len() == courses).await;
        }
        school
    }

    /// Lets each region see the free seat, and then ask for it twice. Returns the events that the answers name.
    async fn race(&self, course: usize, strict: bool) -> BTreeSet<Dot> {
        let query = EventQuery::new(&["Enrolled"], &[&tag(course)]);
        let read = |client: &Client| client.read_query(query.clone()).collect_with_cursor();
        let mut conditions = Vec::new();
        for seen in join_all(self.clients.iter().map(read)).await {
            let (taken, cursor) = seen.unwrap();
            assert_eq!(taken.len(), 1, "course {course} has a free seat");
            conditions.push(Condition::new(query.clone()).after(cursor).strict(strict));
        }
        // The second student of a region has the cursor of another region.
        let students = (0..6).map(|student| {
            let condition = &conditions[(student + student / 3) % 3];
            enrol(&self.clients[student % 3], student, course, condition)
        });
        join_all(students).await.into_iter().collect()
    }

    /// Checks that each region ends with the winners, and with no other new student.
    async fn assert_enrolled(&self, winners: &[BTreeSet<Dot>]) {
        let told: BTreeSet<_> = winners.iter().flatten().cloned().collect();
        let seats = winners.len() + told.len();
        for client in &self.clients {
            until("the winners arrive", async || enrolled(client).await.len() >= seats).await;
            let stored = enrolled(client).await.split_off(winners.len());
            assert_eq!(BTreeSet::from_iter(stored), told);
        }
    }

    async fn close(self) {
        join_all(self.nodes.iter().map(Node::drain)).await;
    }
}

fn tag(course: usize) -> String {
    format!("course:{course}")
}

async fn enrolled(client: &Client) -> Vec<Dot> {
    let events = client.read_category("student").collect().await.unwrap();
    events.into_iter().map(|event| event.dot).collect()
}

/// Asks for the seat. Returns the event that took it: the student's own, or the one that the refusal names.
async fn enrol(client: &Client, student: usize, course: usize, condition: &Condition) -> Dot {
    // A region has a head start in every third race. Otherwise the home would always win.
    if student % 3 != course % 3 {
        sleep(Duration::from_millis(course as u64 % 20)).await;
    }
    let deadline = Instant::now() + SOON;
    loop {
        let append =
            client.append(format!("student-{student}"), event("Enrolled").tag(tag(course)));
        let error = match append.condition(condition.clone()).await {
            Ok(appended) => return appended.first,
            Err(error) => error,
        };
        if let Some(failed) = error.refusal().and_then(Refusal::condition_failed) {
            return failed.event;
        }
        // The condition also makes it safe to ask again after an unknown outcome.
        assert!(Instant::now() < deadline, "course {course}: {error}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Returns each conditional append with each event that breaches its condition.
async fn breaches(client: &Client) -> BTreeSet<(Dot, Dot)> {
    let page = client.conflicts().limit(1_000).page().await.unwrap();
    assert!(!page.more);
    let breaches = page.conflicts.iter().filter(|conflict| conflict.is_breach());
    breaches.map(|breach| (breach.events.oldest(), breach.against[0].oldest())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_a_thousand_races_has_one_winner_while_the_home_moves() {
    let school = School::open(1_000).await;
    let classes = school.clients[0].homes();
    until("the home is declared", async || classes.declare("*", "eu").await.is_ok()).await;
    assert!(classes.await_all("*", SOON).await.unwrap().is_empty());
    let race = async |course| {
        if course == 333 || course == 666 {
            let to = || HandOver::category("*", REGIONS[course / 333]);
            until("the home moves", async || classes.hand_over(to()).await.is_ok()).await;
        }
        let winners = school.race(course, true).await;
        assert_eq!(winners.len(), 1, "course {course}: {winners:?}");
        winners
    };
    let winners: Vec<_> = stream::iter(0..1_000).map(race).buffered(AT_ONCE).collect().await;
    let homes: BTreeSet<_> = winners.iter().flatten().map(|dot| &dot.origin).collect();
    assert_eq!(homes.len(), 3, "each region has decided races");
    school.assert_enrolled(&winners).await;
    for client in &school.clients {
        assert_eq!(breaches(client).await, BTreeSet::new());
    }
    school.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_home_a_region_has_at_most_one_winner_and_all_list_the_breaches() {
    let school = School::open(100).await;
    for client in &school.clients {
        client.set_policy("student", &Policy::KeepAll, None).await.unwrap();
    }
    let races = stream::iter(0..100).map(|course| school.race(course, false));
    let winners: Vec<_> = races.buffered(AT_ONCE).collect().await;
    let mut pairs = BTreeSet::new();
    for race in &winners {
        for one in race {
            for other in race.iter().filter(|other| *other != one) {
                assert_ne!(one.origin, other.origin, "one region gave a seat away twice");
                pairs.insert((one.clone(), other.clone()));
            }
        }
    }
    school.assert_enrolled(&winners).await;
    for client in &school.clients {
        assert_eq!(breaches(client).await, pairs);
    }
    school.close().await;
}
