//! Projections of the Rust client, as a user with TLS and a password.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_client::testing::DevStore;
use anabranch_client::{Event, Filter, OnError, Projection, ProjectionError, ReadModel, WriteLost};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;

use super::*;

#[derive(Clone, Default)]
struct Tables {
    cursors: BTreeMap<String, String>,
    dead_letters: Vec<String>,
    applied: Vec<Event>,
    switches: u32,
}

/// Database that runs one transaction at a time. jepsen/clients/cases/projections.py has real ones.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Tables>>);

impl Database {
    fn connect(&self) -> Connection {
        Connection { database: self.clone(), open: None, on_error: OnError::Stop, busy: 0 }
    }

    fn run(&self, projection: &Projection) -> JoinHandle<Result<(), ProjectionError>> {
        let (projection, connection) = (projection.clone(), self.connect());
        tokio::spawn(async move { projection.run(connection).await })
    }

    async fn revisions(&self) -> Vec<u64> {
        self.0.lock().await.applied.iter().map(|event| event.revision).collect()
    }

    async fn comes_to(&self, revisions: &[u64]) {
        until(async || self.revisions().await == revisions).await;
    }
}

struct Connection {
    database: Database,
    /// The tables of the transaction, and those at its last savepoint.
    open: Option<(OwnedMutexGuard<Tables>, Tables, Tables)>,
    on_error: OnError,
    /// Number of commits that fail because the database is busy.
    busy: u32,
}

fn failure(field: &str) -> ProjectionError {
    ReadError::Invalid { field: field.into(), problem: String::new() }.into()
}

impl Connection {
    fn draft(&mut self) -> &mut Tables {
        &mut self.open.as_mut().unwrap().1
    }
}

impl ReadModel for Connection {
    type Error = ProjectionError;

    async fn query(&mut self, sql: &str) -> Result<Option<String>, ProjectionError> {
        let texts = Vec::from_iter(sql.split('\'').skip(1).step_by(2).map(str::to_owned));
        let select = |tables: &Tables| match sql.contains("count(*)") {
            true => Some(tables.dead_letters.len().to_string()),
            false => tables.cursors.get(&texts[0]).cloned(),
        };
        match (sql.split(' ').next().unwrap(), &mut self.open) {
            ("BEGIN", None) => {
                let locked = Arc::clone(&self.database.0).lock_owned().await;
                let draft = locked.clone();
                self.open = Some((locked, draft, Tables::default()));
            }
            ("COMMIT", Some(_)) if self.busy > 0 => {
                self.busy -= 1;
                return Err(failure("busy"));
            }
            ("COMMIT", open) => {
                let (mut locked, draft, _) = open.take().unwrap();
                *locked = draft;
            }
            ("SAVEPOINT", Some((_, draft, saved))) => *saved = draft.clone(),
            ("ROLLBACK", Some((_, draft, saved))) if sql.contains(" TO ") => *draft = saved.clone(),
            ("ROLLBACK", open) => *open = None,
            ("SELECT", None) => return Ok(select(&*self.database.0.lock().await)),
            ("SELECT", Some((_, draft, _))) => return Ok(select(draft)),
            ("INSERT", Some((_, draft, _))) if sql.contains("dead_letters") => {
                draft.dead_letters.push(texts[2].clone());
            }
            ("INSERT", Some((_, draft, _))) => {
                let known = draft.cursors.get(&texts[0]);
                if known.is_none_or(|known| sql.contains("DO UPDATE") && !known.starts_with('>')) {
                    draft.cursors.insert(texts[0].clone(), texts[1].clone());
                    return Ok(Some(String::new()));
                }
            }
            ("UPDATE", Some((_, draft, _))) if draft.cursors[&texts[1]] == texts[2] => {
                return Ok(draft.cursors.insert(texts[1].clone(), texts[0].clone()));
            }
            _ => {}
        }
        Ok(None)
    }

    async fn reset(&mut self) -> Result<(), ProjectionError> {
        self.draft().applied.clear();
        Ok(())
    }

    async fn apply(&mut self, event: &Event) -> Result<(), ProjectionError> {
        self.draft().applied.push(event.clone());
        if event.kind == "Poison" { Err(failure("poison")) } else { Ok(()) }
    }

    fn is_busy(&self, error: &ProjectionError) -> bool {
        matches!(error, ProjectionError::Read(ReadError::Invalid { field, .. }) if field == "busy")
    }

    fn on_error(&mut self, _: &Event, _: &ProjectionError) -> OnError {
        self.on_error.clone()
    }

    async fn undo(&mut self, lost: &[WriteLost]) -> Result<bool, ProjectionError> {
        let has = |WriteLost { first, last }: &WriteLost, event: &Event| {
            first.origin == event.dot.origin && (first.seq..=*last).contains(&event.dot.seq)
        };
        self.draft().applied.retain(|event| !lost.iter().any(|range| has(range, event)));
        Ok(true)
    }

    async fn forget(&mut self, subject: &str) -> Result<(), ProjectionError> {
        let is_kept = |event: &Event| event.metadata.get("$subject").is_none_or(|it| it != subject);
        self.draft().applied.retain(is_kept);
        Ok(())
    }

    async fn switch(&mut self) -> Result<(), ProjectionError> {
        self.draft().switches += 1;
        Ok(())
    }
}

async fn app(node: &Node) -> Client {
    node.user("app", &["append show", "read show"]).await
}

async fn until(holds: impl AsyncFn() -> bool) {
    let polled = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, polled).await.expect("it comes to that");
}

#[tokio::test]
async fn two_copies_of_a_projection_apply_each_event_once_and_a_request_waits_for_its_own() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let database = Database::default();
    let connect = || database.connect();
    let of = |client: &Client| {
        client.projection("seats").category("show").filter(Filter::new().types(["Sold"]))
    };
    let projection = of(&client);
    let has = async |count: u64| {
        projection.wait(&mut connect()).await.unwrap();
        assert_eq!(database.revisions().await, Vec::from_iter(0..count));
    };
    let requests = async {
        for count in 1..30 {
            client.append("show-1", event("Sold")).await.unwrap();
            client.append("show-2", event("Opened")).await.unwrap();
            has(count).await;
        }
        projection.rebuild(connect()).await.unwrap();
        has(29).await;
    };
    tokio::select! {
        biased;
        ended = projection.run(connect()) => panic!("{ended:?}"),
        ended = projection.run(connect()) => panic!("{ended:?}"),
        () = requests => {}
    }
    let hasty =
        node.builder().login(Login::password("app", PASSWORD)).timeout(Duration::from_secs(2));
    let hasty = hasty.build().unwrap();
    hasty
        .session()
        .merge(
            &client
                .append("show-1", event("Sold"))
                .await
                .map(|_| client.session().token())
                .unwrap(),
        )
        .unwrap();
    assert!(matches!(of(&hasty).wait(&mut connect()).await, Err(ProjectionError::Behind { .. })));
    assert!(
        client.projection("a'b").run(connect()).await.unwrap_err().to_string().starts_with("name")
    );
}

#[tokio::test]
async fn an_event_that_fails_is_named_and_can_be_parked_also_in_a_busy_database() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let database = Database::default();
    let projection = client.projection("seats").category("show");
    client.append("show-1", ["Sold", "Poison", "Sold"].map(event)).await.unwrap();
    assert!(projection.run(database.connect()).await.unwrap_err().to_string().contains("poison"));
    assert_eq!(projection.status().problem.unwrap().r#type, "Poison");
    assert!(node.done("workers").contains("show-1  Poison: `apply` has failed"));
    assert!(node.user("other", &["read cart"]).await.workers().await.unwrap().is_empty());

    let parking =
        Connection { on_error: OnError::Park("bad".into()), busy: 2, ..database.connect() };
    let running = projection.clone();
    tokio::spawn(async move { running.run(parking).await });
    projection.wait(&mut database.connect()).await.unwrap();
    assert_eq!(database.revisions().await, [0, 2]);
    assert_eq!(database.0.lock().await.dead_letters, ["show-1"]);
    until(async || client.workers().await.unwrap()[0].parked == 1).await;
    assert_eq!(projection.status().problem, None);
}

#[tokio::test]
async fn a_new_projection_takes_the_place_of_the_old_one_once() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let database = Database::default();
    let old = client.projection("seats").category("show");
    let ended = database.run(&old);
    client.append("show-1", event("Sold")).await.unwrap();
    database.comes_to(&[0]).await;
    let new = client.projection("seats2").category("show").replaces("seats");
    let _copies = [database.run(&new), database.run(&new)];
    ended.await.unwrap().unwrap();
    client.append("show-1", event("Sold")).await.unwrap();
    old.wait(&mut database.connect()).await.unwrap();
    assert_eq!(database.revisions().await, [0, 1]);
    assert!(old.rebuild(database.connect()).await.unwrap_err().to_string().contains("replaced"));
    assert_eq!(database.0.lock().await.switches, 1);
}

#[tokio::test]
async fn a_projection_erases_a_forgotten_subject_of_a_timer_that_was_fired_early() {
    let options = DevStore::options(1).binary(env!("CARGO_BIN_EXE_anabranch"));
    let store = options.master_key().login().start().await.unwrap();
    let admin = store.client("eu").unwrap().timeout(SOON).build().unwrap();
    let rule = |verb, streams| Change {
        holder: Holder::Role("app".into()),
        setting: Setting::Rule(Rule::parse(verb, streams).unwrap()),
        removed: false,
    };
    let role = Change { setting: Setting::Role("app".into()), ..password("app", PASSWORD) };
    let changes =
        [rule("read", "show"), rule("read", "$forgotten"), role, password("app", PASSWORD)];
    admin.change_access(changes).await.unwrap();
    let app = store.client("eu").unwrap().login(Login::password("app", PASSWORD)).build().unwrap();
    let database = Database::default();
    let of = |client: &Client| client.projection("seats").category("show").with_forgetting();
    let _running = database.run(&of(&app));

    admin.homes().declare("show", "eu").await.unwrap();
    let day = Duration::from_secs(86_400);
    let timers = [("bob", 2), ("ann", 1), ("eve", 20)]
        .map(|(who, days)| event("Sold").subject(who).schedule_after(who, day * days));
    admin.append("show-1", timers).await.unwrap();
    store.fire_timers(14 * day, None).await.unwrap();
    assert_eq!(admin.timers(None, "").await.unwrap().timers.len(), 1);
    database.comes_to(&[0, 1]).await;
    admin.forget("ann").await.unwrap();
    of(&admin).wait(&mut database.connect()).await.unwrap();
    assert_eq!(database.revisions().await, [1]);
}

#[tokio::test]
async fn the_loss_of_a_region_fails_no_wait_and_its_events_are_undone() {
    let (_dir, regions) = two_regions_down();
    let [mut eu, mut us] = Node::start(regions, |_| {});
    app(&eu).await;
    eu.await_done("append show-1 Sold --regions 2");
    let roaming =
        eu.builder().fallback_region("us", [&us.url]).login(Login::password("app", PASSWORD));
    let client = roaming.attempt_timeout(Duration::from_secs(3)).build().unwrap();
    let projection = client.projection("seats").category("show");
    let database = Database::default();
    let patient = database.run(&projection);
    us.process.kill();
    client.append("show-1", event("Sold")).await.unwrap();
    projection.wait(&mut database.connect()).await.unwrap();
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));

    projection.wait(&mut database.connect()).await.unwrap();
    let names_loss = async || {
        us.root().workers().await.is_ok_and(|all| format!("{all:?}").contains("lacks events"))
    };
    until(names_loss).await;
    assert_eq!(database.revisions().await, [0, 1]);
    patient.abort();
    let _running = database.run(&projection.give_up_after(Duration::ZERO));
    database.comes_to(&[0]).await;
    eu.process.spawn(anabranch::<&str>([]));
    database.comes_to(&[0, 1]).await;
}
