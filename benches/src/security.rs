//! Measures what TLS, a log-in with permissions and quotas, and encryption at rest cost one node, and what
//! signatures cost three regions.

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::access::{Change, Holder, Limit, Rule, Setting};
use anabranch_client::{Client, Login, Regions, event};
use anabranch_core::signing::Scheme;
use anabranch_server::env::Ed25519;
use clap::Args;
use tokio::time::Instant;

use crate::disasters::{kill, start};
use crate::spread::Spread;
use crate::target::{Target, scratch};
use crate::writers::{self, Load, Writer};

const PASSWORD: &str = "correct horse";
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Length of the measurement.
#[derive(Debug, Clone, Args)]
pub struct SecurityArgs {
    /// Number of times that each case is measured, by turns
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Seconds of writing for each load
    #[arg(long, default_value_t = 3)]
    pub seconds: u64,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Each case has all that the cases before it have.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Case {
    Open,
    Tls,
    User,
    Encrypted,
}

const CASES: [(Case, &str); 4] = [
    (Case::Open, "nothing"),
    (Case::Tls, "TLS"),
    (Case::User, "and a user with ten rules and a quota"),
    (Case::Encrypted, "and encryption at rest"),
];

/// Prints the node's processor time for each event.
///
/// # Errors
/// A node does not start, or an append fails.
pub async fn run(args: &SecurityArgs) -> anyhow::Result<()> {
    let mut measured = CASES.map(|_| Vec::new());
    for _ in 0..args.rounds {
        for ((case, _), figures) in CASES.iter().zip(&mut measured) {
            figures.push(measure(*case, args).await?);
        }
    }
    println!("| protection | single appends, µs | batches of 1000, µs |\n|---|---|---|");
    for ((_, name), figures) in CASES.iter().zip(measured) {
        let cells = [0, 1].map(|load| {
            Spread::by(&figures, |us| us[load]).map(|spread| spread.to_string()).unwrap_or_default()
        });
        println!("| {name} | {} |", cells.join(" | "));
    }
    println!(
        "\n| events in an append | three regions, µs an append | signatures, µs | share, % |\n|---|---|---|---|"
    );
    for batch in [1, 100, 1_000] {
        let mut figures = Vec::new();
        for _ in 0..args.rounds {
            let (all, signatures) = (append_everywhere(batch, args).await?, sign_and_check()?);
            figures.push([all, signatures, 100.0 * signatures / all]);
        }
        let cells = [0, 1, 2].map(|nth| {
            Spread::by(&figures, |row| row[nth])
                .map(|spread| spread.to_string())
                .unwrap_or_default()
        });
        println!("| {batch} | {} |", cells.join(" | "));
    }
    Ok(())
}

/// Returns the microseconds for the signatures of one bundle: it is signed for two regions, and both check it.
fn sign_and_check() -> anyhow::Result<f64> {
    const BUNDLES: u8 = 200;
    let key = Ed25519.private_key(&[7; 32]);
    let began = Instant::now();
    for message in (0..BUNDLES).flat_map(|nth| [[nth; 64]; 2]) {
        anyhow::ensure!(
            Ed25519.verify(&key.public(), &message, &key.sign(&message)),
            "a signature is wrong"
        );
    }
    Ok(began.elapsed().as_secs_f64() * 1e6 / f64::from(BUNDLES))
}

/// Returns the processor time of three regions of one node for an append, in microseconds. There is one client, so each
/// append is a bundle of its own. That is the worst case for signatures.
async fn append_everywhere(batch: usize, args: &SecurityArgs) -> anyhow::Result<f64> {
    let folder = scratch(args.data.as_deref())?;
    let mut target = Target::start(3, 1, folder.path())?;
    let nodes = target.processes()?;
    let site = &nodes.endpoints()[0];
    let client = Client::builder()
        .region(site.region.as_str(), &site.nodes)
        .timeout(READY_WITHIN)
        .build()?;
    let everywhere = async |client: &Client| {
        client.append("load-all", event("Held")).acknowledge(Regions(3), READY_WITHIN).await
    };
    everywhere(&client).await?;
    let load = Load {
        batch,
        clients: 1,
        payload: 256,
        within: Duration::from_secs(args.seconds),
        at_most: u64::MAX,
    };
    let before = nodes.cpu()?;
    let events = writers::write_by(
        vec![("load-1".to_owned(), Box::new(client.clone()) as Box<dyn Writer>)],
        load,
    )
    .await?
    .events;
    everywhere(&client).await?;
    Ok((nodes.cpu()? - before).as_secs_f64() * 1e6 * batch as f64 / events as f64)
}

async fn measure(case: Case, args: &SecurityArgs) -> anyhow::Result<[f64; 2]> {
    let folder = scratch(args.data.as_deref())?;
    let mut target = Target::start(1, 1, folder.path())?;
    let nodes = target.processes()?;
    let places = nodes.places(0);
    kill(nodes, &places).await?;
    // Only a new folder can be encrypted. The node may not have made the old one yet.
    let _ = std::fs::remove_dir_all(nodes.data(places[0])?);
    nodes.reconfigure(0, "enabled = false", &format!("enabled = {}", case >= Case::User))?;
    nodes.reconfigure(0, "[tls]", &format!("[tls]\napi = {}", case >= Case::Tls))?;
    if case == Case::Encrypted {
        nodes.reconfigure(
            0,
            "[access]",
            &format!("disk-key-command = [\"echo\", \"{:064}\"]\n[access]", 7),
        )?;
    }
    start(nodes, &places)?;

    let site = &nodes.endpoints()[0];
    let address = if case >= Case::Tls {
        site.nodes[0].replace("http", "https")
    } else {
        site.nodes[0].clone()
    };
    let pem = |name: &str| std::fs::read(folder.path().join(format!("{name}.pem")));
    let ca = pem("ca")?;
    let builder = || {
        let plain =
            Client::builder().region(site.region.as_str(), [&address]).timeout(READY_WITHIN);
        if case >= Case::Tls { plain.ca_pem(&ca) } else { plain }
    };
    let mut login = Login::default();
    if case >= Case::User {
        let operator = builder()
            .identity_pem(pem(site.region.as_str())?, pem(&format!("{}-key", site.region))?);
        operator.build()?.change_access(user()?).await?;
        login = Login::password("ann", PASSWORD);
    }
    let client = || builder().login(login.clone()).build();
    Writer::append(&mut client()?, "load-first", vec!["the node is ready".into()]).await?;

    let mut figures = [0.0; 2];
    for ((batch, clients), figure) in [(1, 64), (1_000, 8)].into_iter().zip(&mut figures) {
        let writer = |nth| Ok((format!("load-{nth}"), Box::new(client()?) as Box<dyn Writer>));
        let writers = (0..clients).map(writer).collect::<anyhow::Result<_>>()?;
        let load = Load {
            batch,
            clients,
            payload: 256,
            within: Duration::from_secs(args.seconds),
            at_most: u64::MAX,
        };
        let before = nodes.cpu()?;
        let events = writers::write_by(writers, load).await?.events;
        *figure = (nodes.cpu()? - before).as_secs_f64() * 1e6 / events as f64;
    }
    Ok(figures)
}

/// Returns the settings of a user. The last of her rules allows the load.
fn user() -> anyhow::Result<Vec<Change>> {
    let settings = [
        Setting::Password(PASSWORD.into()),
        Setting::Role("writers".into()),
        Setting::Quota(Limit::EventsPerSecond, u64::from(u32::MAX).try_into()?),
    ];
    let mut changes = Vec::from(settings.map(|setting| Change {
        holder: Holder::User("ann".into()),
        setting,
        removed: false,
    }));
    for category in "a b c d e f g h i load".split(' ') {
        changes.push(Change {
            holder: Holder::Role("writers".into()),
            setting: Setting::Rule(Rule::parse("append", category)?),
            removed: false,
        });
    }
    Ok(changes)
}
