//! The port for probes and metrics, on a region of three nodes that talks to another region.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anabranch_client::access::{Change, Holder, Limit, Rule, Setting};
use anabranch_client::wire::{ReportRequest, WorkerKind};
use anabranch_client::{Expect, Login, Outcome};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

/// Returns regions `eu` with three nodes and `us` with one. All nodes have a console.
fn two_regions() -> (TempDir, Vec<Config>, Config) {
    let dir = tempfile::tempdir().unwrap();
    let plan = Plan::on_free_ports("test", dir.path(), &[("eu", 3), ("us", 1)]);
    let [mut eu, mut us] = [0, 1].map(|region| plan.install(region).unwrap());
    for config in eu.iter_mut().chain(&mut us) {
        make_steady(config);
        config.listen.console = Some(free_address().to_string());
    }
    (dir, eu, us.remove(0))
}

/// Returns a client that knows only this node.
fn client_of(config: &Config) -> Client {
    let own = config.nodes.iter().find(|node| node.id == config.node).unwrap();
    let address = format!("http://{}", own.api);
    Client::builder().region(&config.region, [address]).timeout(SOON).build().unwrap()
}

/// Asks the console of a node, and returns the status code and the text.
async fn get(config: &Config, path: &str) -> (u16, String) {
    let address = config.listen.console.as_ref().unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, text) = answer.split_once("\r\n\r\n").unwrap();
    let code = head.split(' ').nth(1).unwrap().parse().unwrap();
    (code, text.to_owned())
}

/// One scrape: every sample by its name and labels, without those of the region and the node.
struct Scrape {
    text: String,
    samples: BTreeMap<String, f64>,
}

impl Scrape {
    async fn of(config: &Config) -> Self {
        let (code, text) = get(config, "/metrics").await;
        assert_eq!(code, 200);
        let Config { cluster, region, node, .. } = config;
        let common = format!("installation={cluster:?},region={region:?},node=\"{node}\"");
        let samples = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            assert!(name.contains(&common), "{line}");
            let name = name.replace(&format!("{common},"), "").replace(&common, "");
            (name.replace("{}", "").replace('"', ""), value.parse().unwrap())
        });
        let samples = samples.collect();
        Self { text, samples }
    }

    fn value(&self, name: &str) -> Option<f64> {
        self.samples.get(&format!("anabranch_{name}")).copied()
    }
}

/// Scrapes until a value is as wanted.
async fn becomes(config: &Config, name: &str, is: impl Fn(f64) -> bool) {
    let polled = async {
        while !Scrape::of(config).await.value(name).is_some_and(&is) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    if timeout(SOON, polled).await.is_err() {
        panic!("{name} does not become as wanted:\n{}", Scrape::of(config).await.text);
    }
}

async fn answers(config: &Config, path: &str, wanted: u16) -> String {
    let polled = async {
        loop {
            let (code, text) = get(config, path).await;
            if code == wanted {
                return text;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let answer = timeout(SOON, polled).await;
    answer.unwrap_or_else(|_| panic!("{path} of node {} is not {wanted}", config.node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_of_several_shards_name_their_shard() {
    let (_dir, mut configs) = region(1);
    let config = &mut configs[0];
    config.shards = 2;
    config.listen.console = Some(free_address().to_string());
    let _node = start(config).await;
    becomes(config, "leader{shard=1}", |leads| leads == 1.0).await;
    let scrape = Scrape::of(config).await;
    assert!(scrape.value("log_bytes{shard=0}").is_some() && scrape.value("healthy").is_some());
    assert_eq!(scrape.text.matches("# TYPE anabranch_leader ").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_metric_moves_when_its_thing_happens() {
    let (_dir, eu, us) = two_regions();
    let mut nodes = start_all(&eu).await;
    let neighbour = start(&us).await;
    for config in eu.iter().chain([&us]) {
        assert_eq!(answers(config, "/readyz", 200).await, "the node is ready\n");
    }
    let leads = leader(&nodes).await;
    let leading = &eu[leads];
    let following = &eu[(leads + 1) % 3];

    becomes(leading, "link{to=us,state=direct}", |is| is == 1.0).await;
    let here = client_of(leading);
    let there = client_of(&us);
    let before = Scrape::of(leading).await;
    here.append("s-1", vec![event("One"), event("Two")]).await.unwrap();
    here.append("s-1", event("Late")).expect(Expect::NoStream).await.unwrap_err();
    assert_eq!(here.read_stream("s-1").collect().await.unwrap().len(), 2);
    there.append("s-2", event("Elsewhere")).await.unwrap();
    becomes(leading, "events_appended_total{from=import}", |events| events == 1.0).await;
    let after = Scrape::of(leading).await;
    for (name, grows_by) in [
        ("events_appended_total{from=client}", 2.0),
        ("events_read_total", 2.0),
        ("rpc_duration_seconds_count{service=Events,method=Append,outcome=ok}", 1.0),
        ("rpc_duration_seconds_count{service=Events,method=Append,outcome=refused}", 1.0),
    ] {
        let grown = after.value(name).unwrap() - before.value(name).unwrap_or_default();
        assert_eq!(grown, grows_by, "{name}");
    }
    for name in [
        "bytes_appended_total{from=client}",
        "bytes_appended_total{from=import}",
        "commit_duration_seconds_count",
        "commit_duration_seconds_sum",
        "sync_duration_seconds_count",
        "sync_duration_seconds_sum",
    ] {
        assert!(after.value(name) > before.value(name), "{name}");
    }
    for (name, is) in [("leader", 1.0), ("healthy", 1.0), ("admission_refused_total", 0.0)] {
        assert_eq!(after.value(name), Some(is), "{name}");
    }
    let version = format!("build_info{{version={}}}", env!("CARGO_PKG_VERSION"));
    for name in ["elections_total", "log_bytes", "disk_free_bytes", "admission_bytes", &version] {
        assert!(after.value(name) > Some(0.0), "{name}");
    }
    let now = Environment::system().clock.unix_ms() as f64 / 1000.0;
    assert!(after.value("certificate_end_timestamp_seconds") > Some(now));
    for name in ["link_rtt_seconds{to=us}", "clock_offset_seconds{to=us}"] {
        becomes(leading, name, |seconds| seconds.abs() < 5.0).await;
    }
    let sent = after.value("link_sent_bytes_total{to=us}").unwrap();
    becomes(leading, "link_sent_bytes_total{to=us}", |bytes| bytes > sent).await;
    // Both regions append at the same time until neither sees the other's event.
    while Scrape::of(leading).await.value("conflicts_total") == Some(0.0) {
        let (one, other) =
            tokio::join!(here.append("s-3", event("Here")), there.append("s-3", event("There")));
        one.unwrap();
        other.unwrap();
    }
    becomes(leading, "concurrent_pairs_total", |pairs| pairs > 0.0).await;

    here.append("job-1", vec![event("Bad"), event("Good"), event("Good")]).await.unwrap();
    here.group("jobs").create().category("job").await.unwrap();
    let member = client_of(following).group("jobs").member();
    let bad = loop {
        if let Some(bad) = member.fetch(1).await.unwrap_or_default().pop() {
            break bad;
        }
        sleep(Duration::from_millis(50)).await;
    };
    member.settle(&[(bad.receipt, Outcome::Park("it is bad".into()))]).await.unwrap();
    becomes(leading, "group_parked_events{group=jobs}", |events| events == 1.0).await;
    becomes(leading, "group_lag_events{group=jobs}", |events| events == 2.0).await;
    for name in ["group_lag_bytes{group=jobs}", "group_lag_seconds{group=jobs}"] {
        becomes(leading, name, |lag| lag > 0.0).await;
    }
    let report = ReportRequest {
        kind: WorkerKind::Projection.into(),
        name: "rooms".into(),
        lag_ms: 2_000,
        parked: 3,
        problem: Some(bad.event.problem("it is bad")),
        ..Default::default()
    };
    client_of(following).reporter().report(report).await;
    let blocked = format!("worker_blocked{{kind=projection,worker=rooms,event={}}}", bad.event.dot);
    becomes(leading, &blocked, |is| is == 1.0).await;
    becomes(leading, "projection_lag_seconds{worker=rooms}", |lag| lag >= 2.0).await;
    becomes(leading, "projection_parked_events{worker=rooms}", |events| events == 3.0).await;

    let follower = Scrape::of(following).await;
    assert_eq!(follower.value("leader"), Some(0.0));
    let of_leaders = ["link{", "link_rtt", "clock_offset", "replication_", "follower_behind"];
    for known in of_leaders.map(|name| format!("anabranch_{name}")) {
        let has = |scrape: &Scrape| scrape.samples.keys().any(|name| name.starts_with(&known));
        assert!(has(&after) && !has(&follower), "{known}");
    }
    check_documentation(&[Scrape::of(leading).await, follower, with_access_control().await]);

    // A region that is cut off from the others still serves.
    neighbour.drain().await;
    becomes(leading, "link{to=us,state=down}", |is| is == 1.0).await;
    here.append("s-1", event("Alone")).await.unwrap();
    becomes(leading, "replication_lag_seconds{to=us}", |lag| lag > 0.0).await;
    becomes(leading, "global_order_lag_seconds", |lag| lag > 0.0).await;
    becomes(leading, "global_order_waits_for{to=us}", |waits| waits == 1.0).await;
    assert_eq!(get(leading, "/readyz").await.0, 200);

    // A node without a quorum does not, but a restart would not help it.
    for at in (0..3).filter(|at| *at != leads) {
        nodes[at].take().unwrap().drain().await;
    }
    let why = answers(leading, "/readyz", 503).await;
    assert!(why.starts_with("not ready: no leader, or no quorum"), "{why}");
    becomes(leading, "healthy", |healthy| healthy == 0.0).await;
    assert_eq!(get(leading, "/livez").await, (200, "the node is running\n".to_owned()));

    nodes[leads].take().unwrap().drain().await;
    let closed = TcpStream::connect(leading.listen.console.as_ref().unwrap()).await;
    assert!(closed.is_err(), "the console ends with the node");
}

/// Gives a node a root, an intermediate and a leaf that end in these years. `tls.ca` also gets an expired former root.
fn install_chain(config: &Config, [root, intermediate, leaf]: [i32; 3]) {
    let key = || KeyPair::generate().unwrap();
    let params = |name: &str, year| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        params
    };
    let authority = |name, year| {
        let mut params = params(name, year);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let former = authority("former", 2010).self_signed(&key()).unwrap();
    let root = CertifiedIssuer::self_signed(authority("root", root), key()).unwrap();
    let issuer =
        CertifiedIssuer::signed_by(authority("issuer", intermediate), key(), &root).unwrap();
    let key = key();
    let leaf = params("eu.region.anabranch", leaf).signed_by(&key, &issuer).unwrap();
    std::fs::write(&config.tls.ca, former.pem() + &root.pem()).unwrap();
    std::fs::write(&config.tls.cert, leaf.pem() + &issuer.pem()).unwrap();
    std::fs::write(&config.tls.key, key.serialize_pem()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_earliest_end_in_the_chain_shows_in_the_metric_and_in_readiness() {
    for (years, code, words) in [
        ([2020, 2090, 2080], 200, "is ready"),
        ([2090, 2020, 2080], 503, "tls.cert expired at 2020-01-01"),
        ([2090, 2080, 2020], 503, "tls.cert expired at 2020-01-01"),
    ] {
        let (_dir, mut configs) = region(1);
        let config = &mut configs[0];
        config.access = Access::default();
        config.listen.console = Some(free_address().to_string());
        install_chain(config, years);
        let node = start(config).await;
        let said = answers(config, "/readyz", code).await;
        assert!(said.contains(words), "{years:?}: {said}");
        let end = Scrape::of(config).await.value("certificate_end_timestamp_seconds");
        assert_eq!(end, Some(1_577_836_800.0), "{years:?}");
        node.drain().await;
    }
}

/// Moves the metrics of access control on a node of its own, and returns its last scrape.
async fn with_access_control() -> Scrape {
    let (_dir, mut configs) = region(1);
    let config = &mut configs[0];
    config.access = Access::default();
    config.listen.console = Some(free_address().to_string());
    let node = start(config).await;
    let [ca, cert, key] = [&config.tls.ca, &config.tls.cert, &config.tls.key]
        .map(|file| std::fs::read(file).unwrap());
    let builder = || {
        Client::builder()
            .region("eu", [format!("https://{}", config.nodes[0].api)])
            .ca_pem(&ca)
            .timeout(SOON)
    };
    let of_ann = |setting| Change { holder: Holder::User("ann".into()), setting, removed: false };
    let quota = |limit, most: u64| of_ann(Setting::Quota(limit, most.try_into().unwrap()));
    let changes = [
        Change {
            holder: Holder::Role("clerks".into()),
            ..of_ann(Setting::Rule(Rule::parse("append", "s").unwrap()))
        },
        of_ann(Setting::Role("clerks".into())),
        of_ann(Setting::Password("correct horse".into())),
        quota(Limit::Streams, 1),
        quota(Limit::EventsPerSecond, 1_000),
    ];
    builder().identity_pem(cert, key).build().unwrap().change_access(changes).await.unwrap();
    let ann = builder().login(Login::password("ann", "correct horse")).build().unwrap();
    ann.append("s-1", event("Allowed")).await.unwrap();
    ann.append("s-2", event("OneTooMany")).await.unwrap_err();
    ann.append("t-1", event("Denied")).await.unwrap_err();
    assert_eq!(get(config, "/data/regions").await.0, 401);
    let scrape = Scrape::of(config).await;
    for name in [
        "access_enabled",
        "access_refused_total{why=denied}",
        "access_refused_total{why=not-logged-in}",
        "quota_limit{holder=user ann,limit=streams}",
        "quota_used{holder=user ann,limit=streams}",
        "quota_refused_total{holder=user ann,limit=streams}",
        "quota_passed_total{holder=user ann,limit=events-per-second}",
    ] {
        assert_eq!(scrape.value(name), Some(1.0), "{name}");
    }
    assert!(scrape.value("access_time_left_seconds") > Some(86_400.0));
    node.drain().await;
    scrape
}

/// Checks that docs/reference/metrics-and-probes.md lists exactly the metrics that a node shows, with their labels and meanings.
fn check_documentation(scrapes: &[Scrape]) {
    let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for name in scrapes.iter().flat_map(|scrape| scrape.samples.keys()) {
        let (name, listed) = name.split_once('{').unwrap_or((name, ""));
        let name = ["_bucket", "_sum", "_count"]
            .iter()
            .fold(name, |name, end| name.strip_suffix(end).unwrap_or(name));
        let listed = listed.trim_end_matches('}').split(',').filter_map(|one| one.split_once('='));
        let named = listed.map(|(label, _)| label).filter(|label| *label != "le");
        labels.entry(name).or_default().extend(named);
    }
    let mut wanted = String::new();
    let mut lines = scrapes[0].text.lines();
    while let Some(line) = lines.next() {
        let Some((name, meaning)) = line.strip_prefix("# HELP ").and_then(|it| it.split_once(' '))
        else {
            continue;
        };
        let kind = lines.next().unwrap().rsplit_once(' ').unwrap().1;
        let labels: Vec<_> = labels[name].iter().map(|label| format!("`{label}`")).collect();
        let meaning = meaning.trim_end_matches('.');
        writeln!(wanted, "| `{name}` | {kind} | {} | {meaning} |", labels.join(", ")).unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics-and-probes.md");
    let page = std::fs::read_to_string(path).unwrap();
    let head = "| name | type | labels | meaning |\n|---|---|---|---|\n";
    let (before, table) = page.split_once(head).unwrap();
    let (_, after) = table.split_once("\n\n").unwrap();
    let wanted = format!("{before}{head}{wanted}\n{after}");
    if std::env::var_os("ANABRANCH_RECORD").is_some() {
        std::fs::write(path, wanted).unwrap();
    } else {
        assert!(
            page == wanted,
            "docs/reference/metrics-and-probes.md is stale; run `just references`"
        );
    }
}
