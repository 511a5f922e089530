//! Workload of access control. In each region an operator gives and takes permissions, and a hostile user tries all she can.

use std::time::Duration;

use anabranch_client::access::{Change, Holder, Rule, Setting};
use anabranch_client::{Client, From, Login, ReadError, Refusal, event};
use anabranch_core::atlas::access::{AUDIT, STREAM};
use anabranch_history::checks::access::{FORBIDDEN, LATE, WORK};
use anabranch_workload::{Sites, unless_unconfirmed};
use futures_util::future::join_all;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::{NodeAt, SimSites, region_name};
use crate::feature::Feature;
use crate::world::seeds;

const USER: &str = "mallory";
const PASSWORD: &str = "correct horse";
const PAUSE: Duration = Duration::from_millis(200);

/// The people of one region.
struct People {
    sites: SimSites,
    home: usize,
    has_shards: bool,
    is_learner: bool,
    /// True if some region loses its log, and with it revocations that it has confirmed.
    has_losses: bool,
    replaced: Option<NodeAt>,
    random: SmallRng,
    shared: Shared,
}

/// One client for each node of the region.
type AtEachNode = Vec<Client>;

/// Returns a future that creates the user of the workloads, and waits until every founder knows it.
pub(super) fn admission(setup: &Setup<'_>) -> impl Future<Output = ()> + use<> {
    let shape = setup.cluster.shape();
    let founders = if shape.is_guarded { shape.regions() - shape.guests.len() } else { 0 };
    let is_founder = founders > 0 && !shape.guests.contains(&setup.home);
    let mut people = People::new(setup, "founder");
    let stages = setup.stages.clone();
    async move {
        let is_due = || *stages.borrow() == Stage::Work;
        if is_founder {
            let operator = people.clients(None);
            let changes = anabranch_workload::user::creation();
            while unless_unconfirmed(people.any(&operator).change_access(changes.clone()).await)
                .is_err()
                && is_due()
            {
                sleep(PAUSE).await;
            }
            people.shared.lock().admitted += 1;
        }
        while people.shared.lock().admitted < founders && is_due() {
            sleep(PAUSE).await;
        }
    }
}

/// Returns the program of the operator and the hostile user of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let people = People::new(setup, "people");
    // A region that loses its log may never hear of the user. It may also take the home of all streams with it.
    let lost = setup.plan.lost();
    let stays = !lost.contains(&setup.home)
        && (lost.is_empty() || !setup.features.has(Feature::DefaultHome));
    let stages = setup.stages.clone();
    Box::pin(async move {
        spawn_local(people.run(stages, stays));
        Ok(())
    })
}

impl People {
    fn new(setup: &Setup<'_>, role: &str) -> Self {
        let Setup { cluster, seed, home, .. } = *setup;
        Self {
            sites: cluster.sites(&Default::default()),
            home,
            has_shards: cluster.shape().shards.is_some(),
            is_learner: cluster.shape().guests.contains(&home),
            has_losses: !setup.plan.lost().is_empty(),
            replaced: setup.plan.replaced(),
            random: seeds::rng(seed, &format!("{role} of {home}")),
            shared: setup.shared.clone(),
        }
    }

    async fn run(mut self, stages: watch::Receiver<Stage>, stays: bool) {
        let region = region_name(self.home);
        self.shared.lock().reports.met.busy.extend(stays.then(|| region.clone()));
        let operator = self.clients(None);
        let user = self.clients(Some(Login::password(USER, PASSWORD)));
        let strangers = [Login::password(USER, "wrong horse"), Login::default()]
            .map(|login| self.clients(Some(login)))
            .concat();
        for client in &user {
            tokio::spawn(listen(client.clone(), region.clone(), self.shared.clone()));
        }
        let first = [self::user(USER, PASSWORD), rules("lobby", false).to_vec()].concat();
        while unless_unconfirmed(self.any(&operator).change_access(first.clone()).await).is_err() {
            if !stays && *stages.borrow() != Stage::Work {
                return;
            }
            sleep(PAUSE).await;
        }
        for round in 0.. {
            if *stages.borrow() != Stage::Work {
                break;
            }
            self.give_and_take(&operator, &user, &format!("room-{}-{round}", self.home)).await;
            // All regions change this rule at the same time.
            let is_removed = self.random.random();
            let _ = self.any(&operator).change_access(rules("contested", is_removed)).await;
            let hostile = if round % 2 == 0 { &user } else { &strangers };
            let hostile = self.any(hostile);
            self.attack(hostile).await;
            sleep(PAUSE).await;
        }
        let is_left = |node: usize| stays && Some(NodeAt(self.home, node)) != self.replaced;
        for (node, mut client) in user.into_iter().enumerate().filter(|(node, _)| is_left(*node)) {
            while let Err(error) = client.append("lobby-1", event(WORK)).await {
                // A learner may have shown events that the members gave up.
                if self.is_learner && matches!(error.refusal(), Some(Refusal::WriteLost(_))) {
                    let login = Some(Login::password(USER, PASSWORD));
                    client = self.sites.guarded_client(NodeAt(self.home, node), login, node as u64);
                }
                sleep(PAUSE).await;
            }
        }
        self.shared.lock().reports.met.busy.remove(&region);
    }

    fn clients(&mut self, login: Option<Login>) -> AtEachNode {
        let nodes = 0..self.sites.nodes(self.home);
        nodes
            .map(|node| {
                self.sites.guarded_client(
                    NodeAt(self.home, node),
                    login.clone(),
                    self.random.random(),
                )
            })
            .collect()
    }

    fn any<'a>(&mut self, clients: &'a [Client]) -> &'a Client {
        clients.choose(&mut self.random).expect("a region has nodes")
    }

    /// Lets the user into a stream that was never used before, and shuts her out again.
    async fn give_and_take(&mut self, operator: &AtEachNode, user: &AtEachNode, room: &str) {
        let operator = self.any(operator);
        // A change with an unknown outcome may still be made later.
        if operator.change_access(rules(room, false)).await.is_err() {
            return;
        }
        let _ = self.any(user).append(room, event(WORK)).await;
        let abroad = NodeAt(self.random.random_range(0..self.sites.regions().len()), 0);
        let login = Some(Login::password(USER, PASSWORD));
        let abroad = self.sites.guarded_client(abroad, login, self.random.random());
        let _ = operator.append("secret-1", event(FORBIDDEN)).await;
        // A node that falls behind now knows the permission, but not its revocation.
        sleep(2 * PAUSE).await;
        let everywhere = match operator.change_access(rules(room, true)).await {
            Ok(()) => !self.has_losses,
            Err(ReadError::Unconfirmed(_)) => false,
            Err(_) => return,
        };
        // The leader of another shard learns of a revocation later (docs/deploy/shards.md).
        if self.has_shards {
            return;
        }
        let clients = user.iter().chain(everywhere.then_some(&abroad));
        let late =
            join_all(clients.map(|client| client.append(room, event(LATE)).into_future())).await;
        for outcome in late {
            self.tried(LATE, outcome.is_ok());
        }
        let _ = operator.append(room, event(FORBIDDEN)).await;
    }

    async fn attack(&mut self, client: &Client) {
        let admin = of_role(USER, Rule::ADMINISTER, false);
        let (what, has_worked) = match self.random.random_range(0..7) {
            0 => {
                ("append to a secret stream", client.append("secret-1", event(WORK)).await.is_ok())
            }
            1 => ("delete a stream", client.delete("lobby-1").await.is_ok()),
            2 => ("change access", client.change_access([admin]).await.is_ok()),
            3 => (
                "append a change of access",
                client
                    .append(STREAM, event("AccessChanged").payload(admin.event().payload))
                    .await
                    .is_ok(),
            ),
            4 => (
                "forge a record",
                client.append(format!("{AUDIT}-r1"), event("Allowed")).await.is_ok(),
            ),
            5 => ("read the hashes", client.read_stream(STREAM).collect().await.is_ok()),
            _ => ("read a secret stream", client.read_stream("secret-1").collect().await.is_ok()),
        };
        self.tried(what, has_worked);
    }

    fn tried(&self, what: &str, has_worked: bool) {
        let attempt = (region_name(self.home), what.to_owned(), has_worked);
        self.shared.lock().reports.met.attempts.push(attempt);
    }
}

fn user(name: &str, password: &str) -> Vec<Change> {
    let settings = [Setting::Role(name.to_owned()), Setting::Password(password.to_owned())];
    let change =
        |setting| Change { holder: Holder::User(name.to_owned()), setting, removed: false };
    settings.map(change).to_vec()
}

fn of_role(role: &str, rule: Rule, removed: bool) -> Change {
    Change { holder: Holder::Role(role.to_owned()), setting: Setting::Rule(rule), removed }
}

fn rules(streams: &str, removed: bool) -> [Change; 2] {
    ["read", "append"]
        .map(|verb| of_role(USER, Rule::parse(verb, streams).expect("the rule is valid"), removed))
}

/// Notes everything that the user is shown.
async fn listen(client: Client, region: String, shared: Shared) {
    let mut from = From::Start;
    loop {
        let mut subscription = client.subscribe_all().with_copies().from(from.clone()).start();
        while let Some(Ok(event)) = subscription.next_event().await {
            shared.lock().reports.met.shown.push((region.clone(), event.stream, event.kind));
        }
        from = subscription.cursor().map_or(from, From::Cursor);
        sleep(PAUSE).await;
    }
}
