//! `anabranch completions`: lets a shell complete commands and flags.

use std::io::{ErrorKind, Write};

use anyhow::Context;
use clap_complete::Shell;

use super::{Exit, help};

/// Print a shell completion script
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Shell that will read the script
    shell: Shell,
}

pub(super) fn run(args: Args) -> anyhow::Result<Exit> {
    // The generator panics if a write fails, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut help::command(), "anabranch", &mut script);
    match std::io::stdout().write_all(&script) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(error).context("print the script")
        }
        _ => Ok(Exit::Done),
    }
}
