//! `anabranch serve`.

mod check;

use std::io::{ErrorKind, Write};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use anabranch_server::config::ValidConfig;
use anabranch_server::config::{Config, Overrides};
use anabranch_server::env::{OffsetClock, forbid_core_dumps, memory_granted};
use anabranch_server::node::{Environment, Node};
use anabranch_server::telemetry::log_to_stderr;
use anyhow::{Context, Result};
use futures_util::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Exit;
use super::print::clean;
use super::stop::Stop;

/// Run a node
///
/// Reads the configuration file. A flag overrides the environment variable, and the variable overrides
/// the file.
///
/// SIGTERM or SIGINT (Ctrl-C) shuts the node down in an orderly way. A second signal stops it at once.
/// SIGHUP makes it read its certificates again, which it also does by itself when the files change.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Configuration file; docs/reference/configuration.md lists its keys
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    /// Check the configuration, certificates, keys, data directory, stores and this machine's limits, print the values in
    /// effect, and exit
    #[arg(long)]
    check: bool,
    /// With --check: exit with code 1 if there is a warning
    #[arg(long, requires = "check")]
    strict: bool,
    /// For tests only: shifts the wall clock by the milliseconds in this file, which is read again and
    /// again
    // Deliberately neither a key nor a variable, so that no forgotten setting can set a clock wrong.
    #[arg(long, value_name = "FILE", hide = true)]
    test_clock_offset: Option<PathBuf>,
    /// For programs that start nodes: the node ends with their terminal
    #[arg(long, env = "ANABRANCH_STOP_ON_HANGUP", hide = true)]
    stop_on_hangup: bool,
    #[command(flatten)]
    overrides: Overrides,
}

/// Error text that names the page for a node that does not start.
const START: &str = "the node cannot start (see docs/runbooks/does-not-start.md)";
const OPEN: &str = "access control is off: whoever reaches this node may read, append and delete everything; \
                    see docs/secure/access-control.md";

/// Runs a node until a signal arrives or the node fails.
pub async fn run(args: Args) -> Result<Exit> {
    let mut config = Config::read(&args.config)?;
    args.overrides.apply(&mut config);
    let is_open = !config.access.enabled;
    let mut effective = config.clone().for_showing();
    let has_secrets = !is_open || config.master_key()?.is_some() || config.disk_key()?.is_some();
    let log_format = config.log_format;
    let config = config.validate()?.with_memory_granted(memory_granted());
    if args.check {
        check::files(&effective, &config).await?;
        let mut warnings = check::data(&effective, &config).await.context(START)?;
        check::archive(&effective, &config).await?;
        if is_open {
            warnings.push(OPEN.to_owned());
        }
        effective.tls.api |= effective.access.enabled || effective.tls.client_certificates;
        warnings.extend(check::machine(&effective, &config));
        warnings.extend(check::surroundings(&effective, &config).await);
        config.show_sizes(&mut effective);
        let text = effective.to_toml();
        // A reader that has seen enough, such as `head`, must not hide the warnings or the result.
        if let Err(error) = std::io::stdout().write_all(text.as_bytes())
            && error.kind() != ErrorKind::BrokenPipe
        {
            return Err(error.into());
        }
        // Warnings come last, or the configuration would push them off the screen.
        for warning in &warnings {
            eprintln!("warning: {}", clean(warning));
        }
        let fails = args.strict && !warnings.is_empty();
        return Ok(if fails { Exit::Failed } else { Exit::Done });
    }
    log_to_stderr(config.log_level(), log_format);
    if is_open {
        tracing::warn!("{OPEN}");
    }
    for warning in check::machine(&effective, &config) {
        tracing::warn!("{warning}");
    }
    // Tools that measure a node need to look into its process, and a node without these has only its certificate to hide.
    if has_secrets && let Err(error) = forbid_core_dumps() {
        tracing::warn!(%error, "cannot forbid core dumps; one would hold keys and passwords");
    }
    let environment = environment(args.test_clock_offset)?;
    let mut stop = Stop::listen()?;
    let hangups = (!args.stop_on_hangup).then(|| signal(SignalKind::hangup()));
    let hangups = hangups.transpose().context("listen for SIGHUP")?;
    let node = tokio::select! {
        biased;
        () = stop.asked() => return Ok(Exit::Done),
        node = start(config, environment) => node.context(START)?,
    };
    let exit = tokio::select! {
        biased;
        () = stop.asked() => Exit::Done,
        () = follow_certificates(&node, hangups) => unreachable!("certificates are followed for ever"),
        reason = node.failed() => {
            tracing::error!(reason, "the node cannot continue and stops; see docs/runbooks/README.md");
            Exit::Stopped
        }
    };
    tracing::info!("stopping; send the signal again to stop at once");
    tokio::select! {
        biased;
        () = stop.asked() => Ok(Exit::Failed),
        () = node.drain() => Ok(exit),
    }
}

/// Starts a node. A task that gives up on a damaged file unwinds with its reason, and has printed nothing.
async fn start(config: ValidConfig, environment: Environment) -> Result<Node> {
    match AssertUnwindSafe(Node::start(config, environment)).catch_unwind().await {
        Ok(started) => Ok(started?),
        Err(reason) => match reason.downcast::<String>() {
            Ok(reason) => Err(anyhow::Error::msg(*reason)),
            Err(panic) => std::panic::resume_unwind(panic),
        },
    }
}

/// Follows the certificate files, and begins anew at each of the `hangups`. Never returns.
async fn follow_certificates(node: &Node, hangups: Option<Signal>) {
    let Some(mut hangups) = hangups else { return node.follow_certificates().await };
    loop {
        tokio::select! {
            Some(()) = hangups.recv() => {
                tracing::info!("SIGHUP: reading the certificates again; other settings need a restart");
            }
            () = node.follow_certificates() => {}
        }
    }
}

fn environment(clock_offset: Option<PathBuf>) -> Result<Environment> {
    let system = Environment::system();
    let Some(file) = clock_offset else { return Ok(system) };
    let read = || format!("read the clock's offset from {}", file.display());
    let clock = OffsetClock::follow(file.clone()).with_context(read)?;
    let offset_ms = clock.offset_ms();
    tracing::warn!(?file, offset_ms, "TEST: this node's wall clock is wrong on purpose");
    Ok(Environment { clock: Arc::new(clock), ..system })
}
