//! `anabranch serve`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_server::config::{Config, ConfigError, Overrides};
use anabranch_server::env::{
    OffsetClock, RealStorage, forbid_core_dumps, memory_granted, raise_open_files,
};
use anabranch_server::keys::MasterSource;
use anabranch_server::node::{Certificates, Environment, INHERITED_OPEN, Node, looks_inherited};
use anabranch_server::telemetry::log_to_stderr;
use anyhow::{Context, Result};

use super::Exit;
use super::stop::Stop;

/// Run a node
///
/// Reads the configuration file. A flag overrides the environment variable, and the variable overrides
/// the file.
///
/// SIGTERM or SIGINT (Ctrl-C) shuts the node down in an orderly way. A second signal stops it at once.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Configuration file; docs/configuration.md lists its keys
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    /// Check the configuration and the files of certificates and keys, print the values in effect, and exit
    #[arg(long)]
    check: bool,
    /// For tests only: shifts the wall clock by the milliseconds in this file, which is read again and
    /// again
    // Deliberately neither a key nor a variable, so that no forgotten setting can set a clock wrong.
    #[arg(long, value_name = "FILE", hide = true)]
    test_clock_offset: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

/// Error text that names the page for a node that does not start.
const START: &str = "the node cannot start (see docs/runbooks/does-not-start.md)";
const OPEN: &str = "access control is off: whoever reaches this node may read, append and delete everything; \
                    see docs/access.md";
/// Number of open files that a busy node needs. With fewer, it accepts fewer connections than it could.
const OPEN_FILES: u64 = 8192;

/// Raises the limit on open files as far as the system allows. Warns if the limit is still low.
fn open_files() {
    match raise_open_files() {
        Ok(files) if files < OPEN_FILES => tracing::warn!(
            files,
            "the limit on open files is low, which also limits connections; see \
             docs/runbooks/open-files.md"
        ),
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "cannot raise the limit on open files"),
    }
}

/// Warns if every user of this machine can read the node's key or its data.
fn look_at_permissions(key: &Path, data_dir: &Path) {
    for (path, mode) in [(key, 600), (data_dir, 700)] {
        if is_open_to_all(path) {
            let path = path.display();
            tracing::warn!(%path, "every user of this machine can read {path}; run: chmod {mode} {path}");
        }
    }
}

/// Returns true if every user can read the path. Access for a group is allowed, since it is given on
/// purpose.
/// A missing path counts as safe: the node will create it with the right permissions.
fn is_open_to_all(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o007 != 0)
}

/// Runs a node until a signal arrives or the node fails.
pub async fn run(args: Args) -> Result<Exit> {
    let (mut config, names_access) = Config::read_noting_access(&args.config)?;
    args.overrides.apply(&mut config);
    let is_open = !config.access.enabled;
    let mut effective = config.clone().for_showing();
    let has_secrets = !is_open || config.master_key()?.is_some() || config.disk_key()?.is_some();
    let key = config.tls.key.clone();
    let data_dir = config.data_dir.clone();
    let log_format = config.log_format;
    let config =
        if names_access { config.validate()? } else { config.validate_inheriting_access()? };
    let config = config.with_memory_granted(memory_granted());
    if args.check {
        Certificates::read(&config)?.check(&config)?;
        check_key_files(&effective).await?;
        if is_open {
            eprintln!("warning: {OPEN}");
        } else if looks_inherited(&config, &RealStorage) {
            eprintln!("warning: {INHERITED_OPEN}");
            effective.access.enabled = false;
        }
        effective.tls.api |= effective.access.enabled || effective.tls.client_certificates;
        if let Some(warning) = config.memory_warning() {
            eprintln!("warning: {warning}");
        }
        config.show_sizes(&mut effective);
        print!("{}", effective.to_toml());
        return Ok(Exit::Done);
    }
    log_to_stderr(config.log_level(), log_format);
    if is_open {
        tracing::warn!("{OPEN}");
    }
    if let Some(warning) = config.memory_warning() {
        tracing::warn!("{warning}");
    }
    open_files();
    // Tools that measure a node need to look into its process, and a node without these has only its certificate to hide.
    if has_secrets && let Err(error) = forbid_core_dumps() {
        tracing::warn!(%error, "cannot forbid core dumps; one would hold keys and passwords");
    }
    look_at_permissions(&key, &data_dir);
    let environment = environment(args.test_clock_offset)?;
    let mut stop = Stop::listen()?;
    let node = tokio::select! {
        biased;
        () = stop.asked() => return Ok(Exit::Done),
        node = Node::start(config, environment) => node.context(START)?,
    };
    let exit = tokio::select! {
        biased;
        () = stop.asked() => Exit::Done,
        () = node.follow_certificates() => unreachable!("certificates are followed for ever"),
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

/// Reads the files with keys. Commands that print keys are not run, because they may have effects.
async fn check_key_files(config: &Config) -> Result<(), ConfigError> {
    for (key, file, most) in [
        ("master-key-file", &config.master_key_file, 1),
        ("disk-key-file", &config.disk_key_file, usize::MAX),
    ] {
        let Some(file) = file else { continue };
        let allowed = match MasterSource::File(file.clone()).read_all().await {
            Ok(keys) if keys.len() <= most => continue,
            Ok(_) => "must hold only one key".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        return Err(ConfigError::Invalid {
            key: key.to_owned(),
            value: file.display().to_string(),
            allowed,
        });
    }
    // A node starts without these files, and looks for them again later.
    for (name, issuer) in &config.access.issuers {
        if let Some(Err(error)) = issuer.keys_file.as_deref().map(crate::input::read) {
            eprintln!("warning: access.issuers.{name}.keys-file: {error:#}");
        }
    }
    Ok(())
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
