//! `--regions`, for the commands whose change must not be lost with one region.

use std::time::Duration;

use anabranch_client::Client;
use anabranch_procedures::spread::{Spread, await_regions};

use super::Exit;
use super::print::clean;

/// Longest wait for the regions that the user has asked for.
const ASKED_WITHIN: Duration = Duration::from_secs(30);
/// Longest wait for a second region before a warning.
const USUAL_WITHIN: Duration = Duration::from_secs(3);

/// Regions that must have a change
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Wanted {
    /// Wait until this many regions have the change; exit with code 3 if they do not within 30 s. By default, the
    /// command warns if a change that takes something away stays in one region
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    regions: Option<u16>,
}

impl Wanted {
    /// Waits for the change that `client` has made.
    pub async fn wait(self, client: &Client, takes_away: bool) -> Exit {
        let Some(wanted) = self.regions.map(usize::from) else {
            if takes_away
                && let Ok(Spread { holding: 1, regions: 2.. }) =
                    await_regions(client, 2, USUAL_WITHIN).await
            {
                eprintln!(
                    "warning: only one region has this change so far. If that region is lost, the change is lost too"
                );
            }
            return Exit::Done;
        };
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
