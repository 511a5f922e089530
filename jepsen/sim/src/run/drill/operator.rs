//! The operator of a drill: the tools, and the steps that all disasters share.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::access::{Change, Holder, Setting};
use anabranch_client::wire::ChangeRegionRequest;
use anabranch_client::{Client, Event, HandOver, ReadError};
use anabranch_history::checks::Verdict;
use anabranch_procedures::region::{Dial, Region};
use anabranch_server::config::Config;
use anabranch_server::env::{Net, dial_node};
use anabranch_server::node::Certificates;
use anabranch_workload::{Sites, Wanted, unless_unconfirmed};
use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use super::box_office::BoxOffice;
use super::disasters::Disaster;
use super::hands::{Action, Hands};
use super::judge::{self, Told};
use crate::cluster::{NodeAt, Seat, Shape, SimSites, region_name};
use crate::journal::Journal;
use crate::run::Run;
use crate::run::hosts::Stage;
use crate::world::SimNet;

/// Longest time for one step of a repair.
pub const STEP_WITHIN: Duration = Duration::from_secs(150);
/// User who loses her role, and user who gets a new password.
pub const DISMISSED: &str = "eve";
pub const LEAKED: &str = "bob";
pub const OLD_PASSWORD: &str = "leaked password";

pub struct Operator {
    pub shape: Shape,
    /// Region that the disaster strikes, and the one in which the operator works while that is away.
    pub struck: usize,
    pub kept: usize,
    pub hands: Hands,
    pub office: BoxOffice,
    pub sites: SimSites,
    /// Seats and configurations of the nodes of the struck region.
    pub nodes: Vec<(Arc<Seat>, Config)>,
    /// Seats of all nodes.
    pub seats: Vec<Arc<Seat>>,
    pub regions: Vec<Region>,
    pub told: Arc<parking_lot::Mutex<Told>>,
    pub journal: Journal,
    random: RefCell<SmallRng>,
    stage: watch::Sender<Stage>,
}

/// Connections with the certificate of a region.
struct Certified(Config);

#[async_trait::async_trait]
impl Dial for Certified {
    async fn dial(&self, at: &str, within: Duration) -> Result<Channel> {
        let address = at.trim_start_matches("https://");
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.timeout(within);
        let tls = Certificates::read(&self.0.clone().validate()?)?.live();
        Ok(dial_node(&endpoint, &(Arc::new(SimNet::default()) as Arc<dyn Net>), address, Some(tls)))
    }
}

impl Operator {
    pub fn new(run: &Run, struck: usize, hands: Hands, random: SmallRng) -> Self {
        let cluster = &run.cluster;
        let shape = cluster.shape().clone();
        let region = |region| {
            let config = cluster.config(NodeAt(region, 0));
            Region::new(&config, Arc::new(Certified(config.clone())))
        };
        Self {
            struck,
            kept: (struck + 1) % shape.regions(),
            hands,
            office: BoxOffice::default(),
            sites: cluster.sites(&BTreeSet::new()),
            nodes: shape
                .nodes_of(struck)
                .map(|at| (cluster.seat(at).clone(), cluster.config(at)))
                .collect(),
            seats: shape.all_nodes().map(|at| cluster.seat(at).clone()).collect(),
            regions: (0..shape.regions()).map(region).collect(),
            told: Arc::default(),
            journal: cluster.journal().clone(),
            random: random.into(),
            stage: run.stage.clone(),
            shape,
        }
    }

    /// Runs the drill, and judges it. A repair that fails breaks the law too.
    pub async fn drill(self, disaster: Disaster) -> Verdict {
        let mut verdict = Verdict::new(
            "repairs",
            "a repair brings each lost append back whole and once, or lists it",
        );
        let ran = async {
            self.prepare().await?;
            let region = self.strike(disaster).await?;
            self.rest();
            judge::check(&self, region, &mut verdict).await
        };
        let ran = ran.await;
        verdict.check(ran.is_ok(), || {
            format!("{disaster:?} was not repaired: {:#}", ran.as_ref().unwrap_err())
        });
        verdict
    }

    async fn prepare(&self) -> Result<()> {
        let client = self.client(self.struck);
        self.persist("open the box office", async || {
            BoxOffice::found(&client, &region_name(self.struck)).await
        })
        .await?;
        let users = [
            (DISMISSED, Setting::Role("clerk".into())),
            (LEAKED, Setting::Role(anabranch_workload::user::NAME.into())),
            (LEAKED, Setting::Password(OLD_PASSWORD.into())),
        ];
        let users = users.map(|(name, setting)| Change {
            holder: Holder::User(name.into()),
            setting,
            removed: false,
        });
        let add = async || Ok(unless_unconfirmed(client.change_access(users.clone()).await)?);
        self.persist("add users", add).await?;
        self.open_office(self.struck);
        self.pause(4..9).await;
        Ok(())
    }

    /// Takes access away in the struck region.
    pub async fn revoke(&self) -> Result<()> {
        let changes = [
            Change {
                holder: Holder::User(DISMISSED.into()),
                setting: Setting::Role("clerk".into()),
                removed: true,
            },
            Change {
                holder: Holder::User(LEAKED.into()),
                setting: Setting::Password("a new password".into()),
                removed: false,
            },
        ];
        let client = self.client(self.struck);
        let revoke = async || Ok(unless_unconfirmed(client.change_access(changes.clone()).await)?);
        self.persist("revoke access", revoke).await?;
        self.told.lock().has_revoked = true;
        Ok(())
    }

    /// Returns a client with a new session.
    pub fn client(&self, home: usize) -> Client {
        self.sites.client(Wanted { home, roams: false, seed: self.random.borrow_mut().random() })
    }

    pub fn open_office(&self, region: usize) {
        let random = SmallRng::seed_from_u64(self.random.borrow_mut().random());
        self.office.open(&self.client(region), random);
    }

    /// Lets the clients of the other features finish.
    pub fn rest(&self) {
        self.stage.send_replace(Stage::Rest);
    }

    pub fn chance(&self, chance: f64) -> bool {
        self.random.borrow_mut().random_bool(chance)
    }

    pub fn any_node(&self, region: usize) -> usize {
        self.random.borrow_mut().random_range(0..self.shape.nodes[region])
    }

    pub async fn pause(&self, seconds: std::ops::Range<u64>) {
        let ms = self.random.borrow_mut().random_range(seconds.start * 1_000..seconds.end * 1_000);
        sleep(Duration::from_millis(ms)).await;
    }

    /// Carries actions out, and waits until they are done.
    pub async fn act(&self, region: usize, actions: impl IntoIterator<Item = Action>) {
        self.hands.act(region, actions);
        sleep(2 * self.shape.tick).await;
    }

    /// Runs a command until it succeeds.
    pub async fn persist<T>(&self, what: &str, command: impl AsyncFn() -> Result<T>) -> Result<T> {
        let until = Instant::now() + STEP_WITHIN;
        loop {
            match command().await {
                Err(error) if Instant::now() < until => {
                    self.journal.note(format!("operator: {what}: {error:#}"))
                }
                ended => return ended.context(what.to_owned()),
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Interrupts a command a few times, each time a little later, and then lets it finish.
    /// A node of `region` may be killed with it.
    pub async fn interrupt<T>(
        &self,
        what: &str,
        region: usize,
        command: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let mut after = Duration::from_millis(self.random.borrow_mut().random_range(5..400));
        while self.chance(0.75) {
            match timeout(after, command()).await {
                Ok(Ok(done)) => return Ok(done),
                Ok(Err(error)) => self.journal.note(format!("operator: {what}: {error:#}")),
                Err(_) => self.journal.note(format!("operator: {what} is interrupted")),
            }
            self.told.lock().interruptions += 1;
            if self.chance(0.2) {
                self.act(region, [Action::Bounce(self.any_node(region))]).await;
            }
            after = (after * 3).min(Duration::from_secs(20));
        }
        self.persist(what, command).await
    }

    /// Returns the terms on which the kept region gives up the struck one.
    pub fn terms(&self) -> ChangeRegionRequest {
        let accept_loss = if self.shape.regions() == 2 { "it is gone" } else { "" };
        ChangeRegionRequest {
            region: region_name(self.struck),
            accept_loss: accept_loss.to_owned(),
            lose_payloads: true,
            take_rights: true,
            fire_timers: true,
            ..Default::default()
        }
    }

    /// Moves the default home to the kept region, as a takeover of rights asks for.
    pub async fn fetch_default_home(&self) {
        let homes = self.client(self.kept).homes();
        if homes
            .get("*")
            .await
            .is_ok_and(|home| home.is_some_and(|it| it.home.region != region_name(self.struck)))
        {
            let _ = homes.hand_over(HandOver::category("*", region_name(self.kept))).await;
        }
    }

    /// Reads all that a client's node shows, each event with its part in its append.
    pub async fn read(
        &self,
        client: &Client,
    ) -> Result<Vec<(Event, Option<anabranch_client::AppendPart>)>, ReadError> {
        let mut events = client.read_all().with_sources().with_copies().events();
        let mut all = Vec::new();
        while let Some(event) = events.next().await.transpose()? {
            all.push((event, events.append_part()));
        }
        Ok(all)
    }

    /// Notes the events on the disks that the repair will use.
    pub async fn note_found(&self, client: &Client) -> Result<()> {
        let found = self.persist("read the disks", async || Ok(self.read(client).await?)).await?;
        self.told.lock().found.extend(found.into_iter().map(|(event, _)| event));
        Ok(())
    }
}
