//! `--regions`, for a change that is to be in more regions than the node waits for.

use std::time::Duration;

use anabranch_client::Client;
use anabranch_procedures::spread::{Spread, await_regions};

use super::Exit;
use super::print::clean;

/// Longest wait for the regions that the user has asked for.
const ASKED_WITHIN: Duration = Duration::from_secs(30);

/// Regions that must have a change
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Wanted {
    /// Wait until this many regions have the change; exit with code 3 if they do not within 30 s. A deletion always
    /// needs a second region, and a revocation needs all
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    regions: Option<u16>,
}

impl Wanted {
    /// Waits for the change that `client` has made.
    pub async fn wait(self, client: &Client) -> Exit {
        let Some(wanted) = self.regions.map(usize::from) else { return Exit::Done };
        let problem = match await_regions(client, wanted, ASKED_WITHIN).await {
            Ok(Spread { holding, .. }) if holding >= wanted => return Exit::Done,
            Ok(Spread { holding, regions }) => {
                format!("only {holding} of {regions} regions have it so far")
            }
            Err(error) => format!("the regions cannot be counted: {error:#}"),
        };
        eprintln!("error: the change is made, but {}", clean(&problem));
        Exit::Unknown
    }
}
