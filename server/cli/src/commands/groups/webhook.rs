//! `anabranch groups webhook`.

mod headers;
mod probe;
mod signing;
mod target;

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_client::{ReadError, WriteLost};
use anabranch_core::groups::HELD_MAX;
use anabranch_procedures::webhook::{Error, Webhook};
use anyhow::{Result, bail};

use super::Named;
use crate::commands::Exit;
use crate::commands::connect::explain;
use crate::commands::print::clean;
use crate::commands::stop::Stop;
use signing::Secrets;
use target::Url;

/// Post the events of a group to a URL, signed as in the Standard Webhooks specification, until Ctrl-C
///
/// Each event is posted at least once, and in the order of its stream. While the target is down, the events wait in the
/// group. docs/develop/webhooks.md has an example.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    group: Named,
    /// Address that gets the events, with http or https
    url: String,
    /// File with the signing secret (`whsec_` and base64), or with several, one on each line. The default is the
    /// value of ANABRANCH_WEBHOOK_SECRET
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Header of each post, as `Name: value`, or `@FILE` for a file with one on each line. Can be repeated
    #[arg(long, value_name = "HEADER")]
    header: Vec<String>,
    /// Number of events, of different streams, that are posted at the same time. Posts that hang do not count
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=HELD_MAX as i64))]
    concurrency: u16,
    /// Convert old events to their newest version, with the upcasters of their schema
    #[arg(long)]
    upcast: bool,
    /// Addresses of the nodes of another region, separated by commas. They are used while the own region is down. Can be
    /// repeated
    #[arg(long, value_name = "URL")]
    fallback_region: Vec<String>,
    /// Address on which to serve /ready and /metrics, such as 0.0.0.0:9100
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
}

pub async fn run(args: Args) -> Result<Exit> {
    let secrets = Secrets::read(args.secret_file.as_deref())?;
    let target = Url::new(&args.url, secrets, headers::read(&args.header)?)?;
    let Named { connect, .. } = &args.group;
    let client = if args.fallback_region.is_empty() {
        connect.client().await?
    } else {
        connect.roaming_client(&args.fallback_region).await?
    };
    let group = client.group(args.group.own()?).upcast(args.upcast);
    let webhook = Webhook::new(client, group, target, args.concurrency.into()).await;
    let webhook = Arc::new(webhook.map_err(explain)?);
    let mut signal = Stop::listen()?;
    if let Some(address) = &args.listen {
        probe::serve(address, Arc::clone(&webhook)).await?;
    }
    match webhook.run(signal.asked(), |notice| eprintln!("{}", clean(&notice.to_string()))).await {
        Ok(()) => Ok(Exit::Done),
        Err(Error::Store(ReadError::WriteLost(WriteLost { first, last }))) => {
            bail!(
                "the events {first} to {last} are lost, and may have been posted; start the webhook again to continue"
            )
        }
        Err(Error::Store(error)) => Err(explain(error)),
        Err(gone @ Error::Gone) => Err(gone.into()),
    }
}
