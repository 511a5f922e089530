//! Runs with access control. In each region an operator gives and takes permissions, and a hostile user tries all she can.

use std::time::Duration;

use anabranch_client::access::{Change, Holder, Rule, Setting};
use anabranch_client::{Client, From, Login, event};
use anabranch_core::atlas::access::{AUDIT, STREAM};
use anabranch_history::checks::access::{self, FORBIDDEN, WORK};
use anabranch_workload::Sites;
use futures_util::future::join_all;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::{Findings, LOOK_EVERY, Run, observe};
use crate::cluster::{Cluster, NodeAt, SimSites};
use crate::world::seeds;

const USER: &str = "mallory";
const PASSWORD: &str = "correct horse";
const PAUSE: Duration = Duration::from_millis(200);

/// The people of one region.
pub(super) struct People {
    sites: SimSites,
    home: usize,
    random: SmallRng,
    shared: Shared,
}

/// One client for each node of the region.
type AtEachNode = Vec<Client>;

impl People {
    pub(super) fn new(cluster: &Cluster, home: usize, seed: u64, shared: Shared) -> Self {
        let random = seeds::rng(seed, &format!("people of {home}"));
        Self { sites: cluster.sites(&Default::default()), home, random, shared }
    }

    pub(super) async fn run(mut self, mut stages: watch::Receiver<Stage>) -> turmoil::Result {
        let operator = self.clients(None);
        let user = self.clients(Some(Login::password(USER, PASSWORD)));
        let strangers = [Login::password(USER, "wrong horse"), Login::default()]
            .map(|login| self.clients(Some(login)))
            .concat();
        for client in &user {
            tokio::spawn(listen(client.clone(), self.shared.clone()));
        }
        let of_user =
            |setting| Change { holder: Holder::User(USER.to_owned()), setting, removed: false };
        let mut first = vec![of_user(Setting::Role(USER.to_owned()))];
        first.extend(rules("open", false));
        first.extend((self.home == 0).then(|| of_user(Setting::Password(PASSWORD.to_owned()))));
        while self.any(&operator).change_access(first.clone()).await.is_err() {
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
        for client in &user {
            while client.append("open-1", event(WORK)).await.is_err() {
                sleep(PAUSE).await;
            }
        }
        self.shared.lock().rested += 1;
        stages.wait_for(|stage| *stage == Stage::Read).await?;
        Ok(())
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
        let _ = operator.append("secret-1", event(FORBIDDEN)).await;
        if operator.change_access(rules(room, true)).await.is_err() {
            return;
        }
        let late =
            join_all(user.iter().map(|client| client.append(room, event(WORK)).into_future()))
                .await;
        for outcome in late {
            self.tried(&format!("append to {room} after the revocation"), outcome.is_ok());
        }
        let _ = operator.append(room, event(FORBIDDEN)).await;
    }

    async fn attack(&mut self, client: &Client) {
        let admin = Change {
            holder: Holder::Role(USER.to_owned()),
            setting: Setting::Rule(Rule::ADMINISTER),
            removed: false,
        };
        let (what, has_worked) = match self.random.random_range(0..7) {
            0 => {
                ("append to a secret stream", client.append("secret-1", event(WORK)).await.is_ok())
            }
            1 => ("delete a stream", client.delete("open-1").await.is_ok()),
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
        self.shared.lock().met.attempts.push((what.to_owned(), has_worked));
    }
}

fn rules(streams: &str, removed: bool) -> [Change; 2] {
    ["read", "append"].map(|verb| {
        let rule = Rule::parse(verb, streams).expect("the rule is valid");
        Change { holder: Holder::Role(USER.to_owned()), setting: Setting::Rule(rule), removed }
    })
}

/// Notes everything that the user is shown.
async fn listen(client: Client, shared: Shared) {
    let mut from = From::Start;
    loop {
        let mut subscription = client.subscribe_all().from(from.clone()).start();
        while let Some(Ok(event)) = subscription.next_event().await {
            shared.lock().met.shown.push((event.stream, event.kind));
        }
        from = subscription.cursor().map_or(from, From::Cursor);
        sleep(PAUSE).await;
    }
}

impl Run {
    /// Waits until the user is served by every node, and all nodes hold the same events. Then checks the law of access.
    pub(super) fn judge_access(mut self) -> anyhow::Result<Findings> {
        self.stage.send_replace(Stage::Rest);
        let limit = self.healed + self.settings.patience * 2;
        let mut is_recovered = false;
        while !is_recovered && self.cluster.elapsed() < limit {
            let look = self.cluster.elapsed() + LOOK_EVERY;
            self.until(look + LOOK_EVERY, "time passes", |run| run.cluster.elapsed() >= look)?;
            let has_rested = self.shared.lock().rested == self.cluster.shape().regions();
            is_recovered = has_rested && observe::hold_the_same(&self.cluster);
        }
        let met = std::mem::take(&mut self.shared.lock().met);
        let logs = observe::logs(&self.cluster, |_| true);
        let mut verdict = access::check(&met, &logs, &observe::access(&self.cluster));
        verdict.check(is_recovered, || {
            "after the faults, a node does not serve the user, or lacks events".to_owned()
        });
        self.cluster.journal().note(format!(
            "{} attempts, {} events shown",
            met.attempts.len(),
            met.shown.len()
        ));
        Ok(self.findings_of(verdict))
    }
}
