//! Users, permissions, quotas and the audit log, at real nodes.

mod applications;
mod arrival;
mod certificates;
mod conditions;
mod exports;
mod half_way;
mod http_api;
mod kurrentdb;
mod lanes;
mod last_region;
mod methods;
mod projections;
mod quotas;
mod readers;
mod recipes;
mod revoked;
mod tricks;
pub mod webhook;

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anabranch_client::access::{Change, Holder, Rule, Setting};
use anabranch_client::{
    Builder, Channel, Client, Code, Login, Order, ReadError, Refusal, Subscription, event,
};
use anabranch_server::config::{Config, Issuer, Span};
use tempfile::{TempDir, tempdir};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use crate::page::run_page;
use crate::region::{Region, eventually, two_regions_down};
use crate::{anabranch, certificates, done, text};

const PASSWORD: &str = "correct horse";
const SOON: Duration = Duration::from_secs(60);

/// A node with access control.
struct Node {
    process: Region,
    config: Config,
    url: String,
}

impl Node {
    /// Starts the nodes, and waits until all of them take appends.
    fn start<const N: usize>(processes: [Region; N], change: impl Fn(&mut Config)) -> [Self; N] {
        let nodes = processes.map(|mut process| {
            let mut config = Config::read(process.config().as_ref()).unwrap();
            config.access = Default::default();
            change(&mut config);
            std::fs::write(process.config(), config.to_toml()).unwrap();
            process.spawn(anabranch::<&str>([]));
            Self { url: process.endpoint.replace("http", "https"), config, process }
        });
        nodes.iter().for_each(|node| node.await_done("append probe Probed"));
        nodes
    }

    fn alone() -> (TempDir, Self) {
        let dir = tempdir().unwrap();
        certificates(dir.path(), "eu");
        let [node] = Self::start([Region::new(dir.path(), "eu", &[])], |_| {});
        (dir, node)
    }

    fn variables(&self) -> [(&str, &str); 5] {
        let tls = &self.config.tls;
        let [ca, cert, key] = [&tls.ca, &tls.cert, &tls.key].map(|file| file.to_str().unwrap());
        [
            ("ANABRANCH_ENDPOINT", &self.url),
            ("ANABRANCH_CA", ca),
            ("ANABRANCH_CERT", cert),
            ("ANABRANCH_KEY", key),
            ("ANABRANCH_PASSWORD", PASSWORD),
        ]
    }

    /// Runs a command with the region's certificate, unless it names other credentials.
    fn run(&self, command: &str) -> Output {
        anabranch(command.split(' ')).envs(self.variables()).output().unwrap()
    }

    fn done(&self, command: &str) -> String {
        let output = self.run(command);
        assert!(output.status.success(), "{command}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    fn await_done(&self, command: &str) {
        anabranch_local::wait::retry(Duration::from_millis(50), || {
            let output = self.run(command);
            output
                .status
                .success()
                .then_some(())
                .ok_or(format!("{command}: {}", text(&output.stderr)))
        });
    }

    fn refuses(&self, command: &str, words: &str) {
        let said = text(&self.run(command).stderr);
        assert!(said.contains(words), "{command}: {said}");
    }

    fn await_refusal(&self, command: &str, words: &str) {
        eventually(words, || text(&self.run(command).stderr).contains(words));
    }

    fn builder(&self) -> Builder {
        Client::builder()
            .region(&self.config.region, [&self.url])
            .ca_pem(read(&self.config.tls.ca))
            .timeout(SOON)
            .attempt_timeout(SOON)
    }

    fn root(&self) -> Client {
        self.builder()
            .identity_pem(read(&self.config.tls.cert), read(&self.config.tls.key))
            .build()
            .unwrap()
    }

    /// Makes a user, and a role of the same name with these rules.
    async fn user(&self, name: &str, rules: &[&str]) -> Client {
        let rule = |text: &&str| {
            let (verb, streams) = text.split_once(' ').unwrap_or((text, ""));
            Change {
                holder: Holder::Role(name.into()),
                setting: Setting::Rule(Rule::parse(verb, streams).unwrap()),
                removed: false,
            }
        };
        let role = Change { setting: Setting::Role(name.into()), ..password(name, PASSWORD) };
        self.root()
            .change_access(rules.iter().map(rule).chain([role, password(name, PASSWORD)]))
            .await
            .unwrap();
        self.builder().login(Login::password(name, PASSWORD)).build().unwrap()
    }

    /// Opens a connection that neither retries nor moves to the leader.
    fn channel(&self, user: Option<&str>) -> Channel {
        self.channel_to(self.url.clone(), user)
    }

    fn channel_to(&self, url: String, user: Option<&str>) -> Channel {
        let tls =
            ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(&self.config.tls.ca)));
        let channel = Endpoint::from_shared(url).unwrap().tls_config(tls).unwrap().connect_lazy();
        Channel::new(channel, user.map(|user| Login::password(user, PASSWORD)).unwrap_or_default())
    }
}

fn read(file: &Path) -> Vec<u8> {
    std::fs::read(file).unwrap()
}

fn password(user: &str, password: &str) -> Change {
    Change {
        holder: Holder::User(user.into()),
        setting: Setting::Password(password.into()),
        removed: false,
    }
}

pub fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Returns the maker of the tokens in the tests of `anabranch-login`.
pub fn issuer() -> Issuer {
    Issuer {
        issuer: "https://login.example".into(),
        audience: "anabranch".into(),
        keys_file: Some(in_repository("server/login/testdata/jwks.json")),
        roles_claim: Some("roles".into()),
        ..Issuer::default()
    }
}

/// Returns the stream of the next event.
async fn next(subscription: &mut Subscription) -> Result<String, ReadError> {
    Ok(tokio::time::timeout(SOON, subscription.next_event()).await.unwrap().unwrap()?.stream)
}

#[tokio::test]
async fn the_page_shows_what_happens_and_all_of_it_outlives_a_restart() {
    let (_dir, mut node) = Node::alone();
    node.root()
        .change_access(["root", "alice"].map(|user| password(user, PASSWORD)))
        .await
        .unwrap();
    let exports = node.variables().map(|(name, value)| format!("export {name}='{value}'\n"));
    assert!(run_page("docs/secure/access-control.md", &exports.concat()) > 10);
    node.refuses("access revoke clerks read order", "role clerks does not have `read order`");
    node.refuses("append $audit-eu Forged", "belongs to the audit log");
    node.refuses("read --stream $access --user root", "no role of root allows");
    node.refuses("audit --user alice", "no role of alice allows");
    node.refuses("status --user typed-a-secret", "the user or the password is wrong");
    node.done("delete orders-1 --user root");
    let records = ["NotLoggedIn", "append wages-1", "$stream-deleted in orders-1"];
    eventually("the refusals are recorded", || {
        records.iter().all(|words| node.done("audit").contains(words))
    });
    let all = node.done("read --all --json --user root");
    assert!(
        ["argon2", PASSWORD, "typed-a-secret"].iter().all(|secret| !all.contains(secret)),
        "{all}"
    );

    let before = node.done("access list");
    assert_eq!(node.process.stop(), Some(0));
    node.process.spawn(anabranch::<&str>([]));
    node.await_done("append probe Probed --user root");
    assert_eq!(node.done("access list"), before);
    node.done("access remove user alice");
    node.refuses("status --user alice", "the user or the password is wrong");
}

#[test]
fn certificates_and_tokens_name_their_users() {
    let dir = tempdir().unwrap();
    let at = dir.path().display();
    certificates(dir.path(), "eu,us");
    done(["certs", "client", "alice", "--dir", &at.to_string()]);
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        config.tls.client_ca = Some(dir.path().join("client-ca.pem"));
        config.access.issuers.insert("corp".into(), issuer());
    });
    let certificate = |name: &str| format!("--cert {at}/{name}.pem --key {at}/{name}-key.pem");
    node.refuses(&format!("status {}", certificate("us")), "counts only in that region");
    node.refuses(&format!("status {}", certificate("users/alice")), "alice has no role");
    node.done("access allow writers append orders");
    node.done("access assign alice writers");
    node.done(&format!("append orders-1 Placed {}", certificate("users/alice")));

    let token = text(&read(&in_repository("server/login/testdata/alice.jwt")));
    std::fs::write(dir.path().join("good"), &token).unwrap();
    std::fs::write(dir.path().join("unsigned"), &token[..=token.rfind('.').unwrap()]).unwrap();
    node.done("access allow readers read orders");
    assert!(node.done(&format!("read --all --token-file {at}/good")).contains("Placed"));
    node.refuses(
        &format!("append orders-1 Placed --token-file {at}/good"),
        "no role of corp:alice",
    );
    node.refuses(&format!("read --all --token-file {at}/unsigned"), "signature");
}

#[tokio::test]
async fn open_calls_follow_each_change_of_permissions() {
    let (_dir, node) = Node::alone();
    let alice = node.user("alice", &["read orders", "append orders"]).await;
    let mut subscriptions = [Order::Regional, Order::Global].map(|order| {
        alice.subscribe_all().order(order).from(anabranch_client::From::Start).start()
    });
    alice.append("orders-1", event("Placed")).await.unwrap();
    for (commands, wanted) in [
        (&[][..], "orders-1"),
        (&["append wages-1 Paid", "append orders-2 Placed"], "orders-2"),
        (&["access allow alice read wages", "append wages-2 Paid"], "wages-2"),
        (
            &[
                "access revoke alice read,append orders",
                "append orders-3 Placed",
                "append wages-3 Paid",
            ],
            "wages-3",
        ),
    ] {
        commands.iter().for_each(|command| drop(node.done(command)));
        for subscription in &mut subscriptions {
            assert_eq!(next(subscription).await.unwrap(), wanted);
        }
    }
    let refused = alice.append("orders-1", event("Placed")).await.unwrap_err();
    assert!(matches!(refused.refusal(), Some(Refusal::Denied(_))), "{refused}");
    node.root().change_access([password("alice", "another password")]).await.unwrap();
    node.done("append wages-4 Paid");
    let ended = next(&mut subscriptions[0]).await;
    assert!(
        matches!(ended, Err(ReadError::Refused { code: Code::Unauthenticated, .. })),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_region_that_is_cut_off_serves_users_for_a_limited_time() {
    let (_dir, regions) = two_regions_down();
    let [eu, mut us] =
        Node::start(regions, |config| config.access.cut_off_limit = Span::millis(5_000));
    eu.user("alice", &["read orders"]).await;
    us.await_done("status --user alice");
    eventually("an idle region asks the other", || eu.done("streams").contains("$heartbeat"));
    us.process.kill();
    eu.await_refusal("status --user alice", "access.cut-off-limit");
    eu.done("access allow alice read wages");
    us.process.spawn(anabranch::<&str>([]));
    eu.await_done("status --user alice");
    us.await_done("read --stream wages-1 --user alice");
}

#[tokio::test]
async fn an_administrator_gets_counts_for_all_conflicts_in_the_list() {
    let (_dir, regions) = two_regions_down();
    let [mut eu, mut us] = Node::start(regions, |_| {});
    let admin = eu.user("ada", &["administer"]).await;
    us.await_done("status --user ada");
    let policy = anabranch_client::Policy::FirstWriterWins;
    us.process.kill();
    admin.set_policy("orders", &policy, None).await.unwrap();
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("status --user ada");
    let admin = us.builder().login(Login::password("ada", PASSWORD)).build().unwrap();
    admin.set_policy("orders", &policy, None).await.unwrap();
    eu.process.spawn(anabranch::<&str>([]));
    eventually("the policies conflict", || us.done("conflicts list").contains("$conflicts-orders"));
    let listed = admin.conflicts().page().await.unwrap().conflicts.len() as u64;
    let policies = admin.policies("", anabranch_client::Order::Regional).await.unwrap();
    assert_eq!(policies.counts.iter().map(|count| count.conflicts).sum::<u64>(), listed);
}

#[tokio::test]
async fn a_region_that_catches_up_lets_an_unknown_user_try_again() {
    let (_dir, regions) = two_regions_down();
    let [mut guest, _member] = Node::start(regions, |_| {});
    guest.await_done("append probe Probed --regions 2");
    crate::backup::destroy(&mut guest.process);
    guest.config.guest = true;
    std::fs::write(guest.process.config(), guest.config.to_toml()).unwrap();
    guest.process.spawn(anabranch::<&str>([]));
    guest.await_refusal("append probe Probed", "has not joined yet");
    let mut events =
        anabranch_client::wire::events_client::EventsClient::new(guest.channel(Some("ann")));
    let refused = events.read(anabranch_client::wire::ReadRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
}
