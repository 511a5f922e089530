//! Cuts, kills and seals running regions, and fires their timers, on orders from another terminal.
//!
//! An order is one line of JSON on the first port of the cluster, which only this machine reaches. So is its
//! answer. A web page cannot send such a line.

use std::convert::Infallible;
use std::time::Duration;

use anabranch_client::wire::RegionStatus;
use anabranch_procedures::region;
use anabranch_proto::convert::Role;
use anabranch_server::config::Span;
use anyhow::{Context as _, anyhow, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::timeout;

use super::cluster::Cluster;

/// Longest line, in bytes.
const LINE_BYTES_MAX: u64 = 16_384;
/// Longest wait for an order, once its caller has connected.
const ORDER_WITHIN: Duration = Duration::from_secs(5);
/// Longest wait for an answer. A rebuild may take 60 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(90);
/// Longest wait for the leaders.
const SERVES_WITHIN: Duration = Duration::from_secs(30);

/// Order to running regions.
#[derive(Debug, Serialize, Deserialize, clap::Subcommand)]
pub enum Order {
    /// Cut a region off from all others, or cut the link between two regions
    Cut {
        /// Region to cut off
        region: String,
        /// Cut only the link to this region
        other: Option<String>,
    },
    /// Restore all links
    Heal,
    /// Stop all nodes of a region at once, as a power failure does; their data stays
    Kill {
        /// Region to kill
        region: String,
    },
    /// Start a killed region again, with its data
    Start {
        /// Region to start
        region: String,
    },
    /// Force-remove a region that is killed or cut off; this cannot be undone
    ///
    /// This runs `anabranch regions remove --fire-timers` in the first other running region, which takes over the homes.
    #[command(name = "remove")]
    Seal {
        /// Region to remove
        region: String,
    },
    /// Bring a removed region back: delete its data, start it as a learner, and admit it
    ///
    /// This runs `anabranch regions rebuild --take-rights --fire-timers` in the first other running region.
    Rebuild {
        /// Region to rebuild
        region: String,
    },
    /// Fire timers early, in the order of their due times; the clock does not move
    FireTimers {
        /// Fire the timers that are due within this time, such as 14d
        #[arg(long, value_name = "DURATION")]
        within: Span,
        /// Only fire the timers of this stream
        #[arg(long)]
        stream: Option<String>,
    },
}

/// Sentence for the user: what was done, or why not.
type Answer = Result<String, String>;

impl Order {
    /// Gives the order to the regions whose first port is `port`. Returns what was done.
    ///
    /// # Errors
    /// If no regions run there, or they refuse.
    pub async fn send(&self, port: u16) -> anyhow::Result<String> {
        let asked = async {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
            write(&mut stream, self).await?;
            read::<Answer>(&mut stream, ANSWER_WITHIN).await
        };
        let nobody = || {
            format!("no regions run at port {port}; start them with `anabranch dev --regions 3`")
        };
        asked.await.with_context(nobody)?.map_err(|refusal| anyhow!(refusal))
    }

    async fn carry_out(&self, cluster: &mut Cluster) -> anyhow::Result<String> {
        let names: Vec<_> = cluster.endpoints().iter().map(|at| at.region.to_string()).collect();
        let find = |region: &String| {
            let unknown =
                || format!("there is no region {region}; the regions are {}", names.join(", "));
            names.iter().position(|name| name == region).with_context(unknown)
        };
        match self {
            Self::Kill { region } => {
                cluster.kill_region(find(region)?).await;
                Ok(format!("{region} is down; `anabranch dev start {region}` starts it again"))
            }
            Self::Start { region } => {
                cluster.start_region(find(region)?).await?;
                Ok(format!("{region} is started"))
            }
            Self::Seal { region } => {
                let successor = successor_of(cluster, find(region)?, &names)?;
                operate(cluster, successor, &["remove", region]).await
            }
            Self::Rebuild { region } => {
                let successor = successor_of(cluster, find(region)?, &names)?;
                let status = cluster.endpoints()[successor].client()?.status().await?;
                let is_out =
                    |known: &RegionStatus| known.is(Role::Removed) || known.is(Role::Learner);
                ensure!(
                    region::find(&status, region).is_some_and(is_out),
                    "{region} is not removed, so its data stays; first run `anabranch dev remove {region}`"
                );
                cluster.heal(find(region)?);
                cluster.start_region_empty(find(region)?).await?;
                operate(cluster, successor, &["rebuild", region, "--take-rights", "--within", "60"])
                    .await
            }
            Self::FireTimers { within, stream } => {
                let fired = fire_timers(cluster, within.0, stream).await?;
                Ok(format!("timers that have fired: {fired}"))
            }
            _ if names.len() == 1 => {
                bail!("one region has no links; start three with `anabranch dev --regions 3`")
            }
            Self::Cut { region, other: None } => {
                cluster.cut_off(find(region)?);
                Ok(format!(
                    "{region} is cut off: it continues to write, and the global order waits for it unless it is suspended"
                ))
            }
            Self::Cut { region, other: Some(other) } if region == other => {
                bail!("{region} has no link to itself; name two different regions")
            }
            Self::Cut { region, other: Some(other) } => {
                cluster.cut(find(region)?, find(other)?);
                Ok(format!("the link between {region} and {other} is cut"))
            }
            Self::Heal => {
                (0..names.len()).for_each(|region| cluster.heal(region));
                Ok("all links are restored".into())
            }
        }
    }
}

/// Returns the number of timers that have fired. Each region fires those of the streams that are at home there.
async fn fire_timers(
    cluster: &Cluster,
    within: Duration,
    stream: &Option<String>,
) -> anyhow::Result<usize> {
    timeout(SERVES_WITHIN, cluster.serves()).await.context("wait for a leader in each region")?;
    let mut fired = 0;
    for node in cluster.running() {
        fired += node.fire_timers(within, stream.clone()).await?;
    }
    Ok(fired)
}

/// Returns the first other region that runs.
fn successor_of(cluster: &Cluster, lost: usize, names: &[String]) -> anyhow::Result<usize> {
    let successor = (0..names.len()).find(|&other| other != lost && cluster.runs(other));
    successor.with_context(|| format!("no other region runs beside {}", names[lost]))
}

/// Runs a subcommand of `regions` in a region, and returns its output.
async fn operate(cluster: &Cluster, at: usize, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .arg("regions")
        .args(args)
        .args(["--fire-timers", "--config"])
        .arg(cluster.config_file(at));
    let done = command.kill_on_drop(true).output().await.context("run `anabranch regions`")?;
    let problem = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{}", problem.trim().trim_start_matches("error: "));
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

/// Carries out orders, one after the other, for ever.
pub(super) async fn obey(cluster: &mut Cluster) -> anyhow::Result<Infallible> {
    let listener = cluster.own_port().try_clone()?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (mut stream, _) =
            listener.accept().await.context("wait for orders such as `dev cut`")?;
        if let Ok(order) = read::<Order>(&mut stream, ORDER_WITHIN).await {
            let answer: Answer =
                order.carry_out(cluster).await.map_err(|error| format!("{error:#}"));
            // A caller that is gone needs no answer.
            let _ = write(&mut stream, &answer).await;
        }
    }
}

async fn write(stream: &mut TcpStream, value: &impl Serialize) -> anyhow::Result<()> {
    let line = serde_json::to_string(value)? + "\n";
    Ok(stream.write_all(line.as_bytes()).await?)
}

async fn read<T: DeserializeOwned>(stream: &mut TcpStream, within: Duration) -> anyhow::Result<T> {
    let mut line = String::new();
    let mut lines = BufReader::new(stream.take(LINE_BYTES_MAX));
    timeout(within, lines.read_line(&mut line)).await??;
    Ok(serde_json::from_str(&line)?)
}
