//! Runs with feeds of aggregates. In each region, a client spends from budgets, and adds fields to their definition. Another
//! one writes to streams that expire. Others copy categories from their feeds, and change regions on the way.

use std::time::Duration;

use anabranch_client::{
    ChangePage, Client, EventId, ReadError, RetentionPolicy, Rule, Scope, event,
};
use anabranch_history::checks::baskets::SHOPPED;
use anabranch_history::checks::deletion::{AGE_MS, IDLE};
use anabranch_history::checks::feeds::{
    BUDGET, Compared, FIRST, FORMS, Followed, Form, SPENT, Spent, Table,
};
use anabranch_workload::{Sites, Wanted};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::{Value as Json, json};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::feature::Feature;
use crate::world::seeds;

/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(400);
/// Longest wait for a region while faults happen.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// Time that a copy has to become equal to the aggregates, once nothing changes any more.
const EQUAL_WITHIN: Duration = Duration::from_secs(30);

/// One client of one region.
struct Actor {
    name: String,
    home: usize,
    /// A client for each region.
    clients: Vec<Client>,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, features, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let deletes = features.has(Feature::Deletion);
    let forgets = features.has(Feature::Forgetting);
    let mut categories = vec![BUDGET];
    categories.extend(features.has(Feature::Definitions).then(|| SHOPPED[home % 2]));
    categories.extend(deletes.then_some(IDLE));
    let actor = move |role: &str| {
        let name = format!("{role}-of-{}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        let client = |home| sites.client(Wanted { home, roams: false, seed: random.random() });
        let clients = (0..sites.regions().len()).map(client).collect();
        Actor { name, home, clients, random, shared: shared.clone(), stages: stages.clone() }
    };
    Box::pin(async move {
        spawn_local(actor("budgeter").spend());
        if deletes {
            spawn_local(actor("visitor").visit(forgets));
        }
        let copy = |category| actor(&format!("{category}-copier")).copy(category);
        join_all(categories.into_iter().map(copy)).await;
        Ok(())
    })
}

impl Actor {
    fn followed(&self) -> MappedMutexGuard<'_, Followed> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.followed)
    }

    fn stage(&self) -> Stage {
        *self.stages.borrow()
    }

    async fn pause(&mut self) {
        sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
    }

    /// Declares the first version of a category, unless the region has one. Gives up when the faults are over.
    async fn define(&mut self, category: &str) {
        let client = self.clients[self.home].clone();
        while self.stage() == Stage::Work
            && client.define(first_version(category).to_string()).await.is_err()
            && !client.definitions(category).await.is_ok_and(|all| !all.is_empty())
        {
            self.pause().await;
        }
    }

    /// Writes to streams that expire, until the faults are over. If it `forgets`, their events have subjects.
    async fn visit(mut self, forgets: bool) {
        self.followed().busy.insert(self.name.clone());
        self.define(IDLE).await;
        let client = self.clients[self.home].clone();
        let policy = RetentionPolicy::new(Rule::default(), Some(AGE_MS)).expect("the age is not 0");
        let mut has_rule = false;
        while self.stage() == Stage::Work {
            has_rule = has_rule
                || anabranch_workload::unless_unconfirmed(
                    client.set_retention_policy(Scope::Category(IDLE.into()), policy).await,
                )
                .is_ok();
            let stream = format!("{IDLE}-{}", self.random.random_range(0..30));
            let subject = format!("v{}", self.random.random_range(0..30));
            if forgets && self.random.random_ratio(1, 5) {
                let _ = timeout(PATIENCE, client.forget(&subject).into_future()).await;
            } else {
                let visited =
                    if forgets { event("Visited").subject(subject) } else { event("Visited") };
                let _ = client.append(stream, visited).timeout(PATIENCE).await;
            }
            self.pause().await;
        }
        self.followed().busy.remove(&self.name);
    }

    /// Writes to budgets, and extends their definition, until the faults are over.
    async fn spend(mut self) {
        self.followed().busy.insert(self.name.clone());
        self.define(BUDGET).await;
        let client = self.clients[self.home].clone();
        while self.stage() == Stage::Work {
            if self.random.random_ratio(1, 6) {
                let form = FORMS[FIRST..].choose(&mut self.random).expect("not empty");
                let _ = timeout(PATIENCE, extend(&client, form)).await;
            } else {
                self.append().await;
            }
            self.pause().await;
        }
        self.followed().busy.remove(&self.name);
    }

    /// Appends an event, which may lack members. Some go to a second region at the same time, and some after a correction.
    async fn append(&mut self) {
        let random = &mut self.random;
        let mut spent = Spent {
            amount: random.random_bool(0.8).then(|| random.random_range(1..10)),
            who: random.random_bool(0.8).then(|| format!("p{}", random.random_range(0..4))),
            lines: (0..random.random_range(0..3)).map(|_| random.random_range(0..6)).collect(),
            at: format!(
                "2027-0{}-1{}T10:00:00Z",
                random.random_range(1..4),
                random.random_range(0..3)
            ),
            tip: random.random_range(1..5).to_string(),
            labels: [(format!("l{}", random.random_range(0..6)), true)].into(),
        };
        let stream = format!("{BUDGET}-{}", random.random_range(0..12));
        let id = EventId(random.random());
        let second = random.random_bool(0.3).then(|| random.random_range(0..self.clients.len()));
        let began = Instant::now();
        let send = |region: usize, spent: &Spent, id| {
            let event = event(SPENT).payload(json!(spent).to_string()).id(id);
            let append = self.clients[region].append(&stream, event);
            append.first_sent(began.elapsed()).timeout(PATIENCE).into_future()
        };
        let Some(second) = second.filter(|_| id.0[0].is_multiple_of(2)) else {
            join_all(second.into_iter().chain([self.home]).map(|to| send(to, &spent, id))).await;
            return;
        };
        // No later patch has this key, so a retry that overwrites the correction leaves a trace.
        let key = id.to_string();
        spent.labels = [(key.clone(), false)].into();
        if send(self.home, &spent, id).await.is_ok() {
            let corrected = Spent { labels: [(key, true)].into(), ..spent.clone() };
            let _ = send(self.home, &corrected, EventId(id.0.map(|byte| !byte))).await;
            let _ = send(second, &spent, id).await;
        }
    }

    /// Follows the feed in small pages. In the end, it compares the copy with a query.
    async fn copy(mut self, category: &'static str) {
        let mut copy = Replica::default();
        let mut region = self.home;
        while self.stage() != Stage::Read {
            let last = region;
            if self.random.random_ratio(1, 5) {
                region = self.random.random_range(0..self.clients.len());
            }
            let changes = self.clients[region].changes(category).after(copy.cursor.clone());
            let changes = changes.limit(self.random.random_range(1..6)).wait(PAUSE);
            // A new start would hide what the feed has missed, so it is rare.
            let restarts = self.random.random_ratio(1, 20);
            let page = changes.restart_if_behind(restarts).page();
            match timeout(if restarts { 8 * PATIENCE } else { PATIENCE }, page).await {
                Ok(Ok(page)) => {
                    self.followed().moves += u64::from(region != last && !page.reset);
                    let is_behind = !page.caught_up;
                    self.followed().removals += copy.apply(page);
                    if is_behind {
                        continue;
                    }
                }
                Ok(Err(
                    error @ (ReadError::Invalid { .. }
                    | ReadError::Withheld(_)
                    | ReadError::Malformed { .. }),
                )) => {
                    self.followed().errors.push(format!("{}: {error}", self.name));
                }
                Ok(Err(_)) | Err(_) => region = last,
            }
            let is_resting = self.stage() != Stage::Work;
            sleep(if is_resting { 4 * PAUSE } else { Duration::ZERO }).await;
            self.pause().await;
        }
        self.compare(category, copy).await;
    }

    async fn compare(mut self, category: &'static str, mut copy: Replica) {
        let left = self.shared.lock().left.clone();
        let client = &self.clients[*left.choose(&mut self.random).expect("a region is left")];
        let deadline = Instant::now() + EQUAL_WITHIN;
        // Ordered fields follow the global order in the background.
        let served = loop {
            let served = copy.finish(client, category).await;
            let is_over = match &served {
                Ok(served) => *served == copy.rows,
                Err(error) => !error.retryable(),
            };
            if is_over || Instant::now() >= deadline {
                break served;
            }
            sleep(4 * PAUSE).await;
        };
        let reader = self.name.clone();
        match served {
            Ok(served) => {
                self.followed().compared.push(Compared {
                    reader,
                    category,
                    copy: copy.rows,
                    served,
                });
            }
            Err(ReadError::NoDefinition { .. }) => {}
            Err(error) => self.followed().errors.push(format!("{reader}: {error}")),
        }
    }
}

/// Rows of a category, with their cursor.
#[derive(Default)]
struct Replica {
    rows: Table,
    cursor: Bytes,
}

impl Replica {
    /// Returns the number of rows that the page has removed.
    fn apply(&mut self, page: ChangePage) -> u64 {
        if page.reset {
            self.rows.clear();
        }
        let mut removed = 0;
        for change in page.changes {
            match change.aggregate.map(|aggregate| aggregate.rounded) {
                Some(now) => drop(self.rows.insert(change.stream, (now.version, now.value.into()))),
                None => removed += u64::from(self.rows.remove(&change.stream).is_some()),
            }
        }
        self.cursor = page.cursor;
        removed
    }

    /// Applies all changes that wait, and returns the result of a query.
    async fn finish(&mut self, client: &Client, category: &str) -> Result<Table, ReadError> {
        loop {
            let changes = client.changes(category).after(self.cursor.clone());
            let page = changes.restart_if_behind(true).page().await?;
            let caught_up = page.caught_up;
            self.apply(page);
            if caught_up {
                break;
            }
        }
        let mut served = Table::new();
        let mut all = client.query(category).all();
        while let Some(aggregate) = all.next().await.transpose()? {
            served.insert(aggregate.stream, (aggregate.version, aggregate.value.into()));
        }
        Ok(served)
    }
}

fn first_version(category: &str) -> Json {
    let mut json = json!({ "category": category, "version": 1, "fields": {}, "on": { SPENT: [] } });
    if category == BUDGET {
        FORMS[..FIRST].iter().for_each(|form| add(&mut json, form));
    } else {
        json["fields"]["events"] = "g-counter".into();
        json["on"] = json!({ "*": ["events += 1"] });
    }
    json
}

fn add(definition: &mut Json, form: &Form) {
    // Some events lack an amount or a spender on purpose.
    definition["bad_events"] = "skip".into();
    definition["fields"][form.field] = form.kind.into();
    let statements = definition["on"][SPENT].as_array_mut().expect("budgets have statements");
    statements.push(form.statement.into());
}

/// Declares the next version, with one more field, as a developer would. It is not forced.
async fn extend(client: &Client, form: &Form) -> Option<()> {
    let all = client.definitions(BUDGET).await.ok()?;
    let newest = all.into_iter().max_by_key(|status| status.version)?;
    let mut json = newest.definition;
    if json["fields"].get(form.field).is_none() {
        json["version"] = (newest.version + 1).into();
        add(&mut json, form);
        client.define(json.to_string()).await.ok()?;
    }
    Some(())
}
