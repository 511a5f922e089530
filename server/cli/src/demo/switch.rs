//! Cuts and heals the links of running regions, on orders from another terminal.
//!
//! An order is one line of JSON on the first port of the cluster, which only this machine reaches. So is its
//! answer. A web page cannot send such a line.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::cluster::Cluster;

/// Longest line, in bytes.
const LINE_BYTES_MAX: u64 = 1024;
/// Longest wait for a line.
const LINE_WITHIN: Duration = Duration::from_secs(5);

/// Change of the links between regions.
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
            read::<Answer>(&mut stream).await
        };
        let nobody = || {
            format!("no regions run at port {port}; start them with `anabranch dev --regions 3`")
        };
        asked.await.with_context(nobody)?.map_err(|refusal| anyhow!(refusal))
    }

    fn carry_out(&self, cluster: &Cluster) -> Answer {
        let names: Vec<_> = cluster.endpoints().iter().map(|at| at.region.to_string()).collect();
        let find = |region: &String| {
            let unknown =
                || format!("there is no region {region}; the regions are {}", names.join(", "));
            names.iter().position(|name| name == region).ok_or_else(unknown)
        };
        match self {
            _ if names.len() == 1 => {
                Err("one region has no links; start three with `anabranch dev --regions 3`".into())
            }
            Self::Cut { region, other: None } => {
                cluster.cut_off(find(region)?);
                Ok(format!(
                    "{region} is cut off: it continues to write, and the global order waits for it"
                ))
            }
            Self::Cut { region, other: Some(other) } if region == other => {
                Err(format!("{region} has no link to itself; name two different regions"))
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

/// Carries out orders, one after the other, for ever.
pub(super) async fn obey(cluster: &Cluster) -> anyhow::Result<Infallible> {
    let listener = cluster.own_port().try_clone()?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (mut stream, _) =
            listener.accept().await.context("wait for `dev cut` and `dev heal`")?;
        if let Ok(order) = read::<Order>(&mut stream).await {
            // A caller that is gone needs no answer.
            let _ = write(&mut stream, &order.carry_out(cluster)).await;
        }
    }
}

async fn write(stream: &mut TcpStream, value: &impl Serialize) -> anyhow::Result<()> {
    let line = serde_json::to_string(value)? + "\n";
    Ok(stream.write_all(line.as_bytes()).await?)
}

async fn read<T: DeserializeOwned>(stream: &mut TcpStream) -> anyhow::Result<T> {
    let mut line = String::new();
    let mut lines = BufReader::new(stream.take(LINE_BYTES_MAX));
    timeout(LINE_WITHIN, lines.read_line(&mut line)).await??;
    Ok(serde_json::from_str(&line)?)
}
