//! `anabranch init`.

mod helm;
mod plan;
mod secrets;
pub(super) mod site;
mod systemd;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anabranch_gossip::dev_ca;
use anyhow::Result;

use self::plan::Region;
use self::secrets::Secrets;
use super::{Exit, WrongUsage};

/// Generate all files of a secure installation from a list of regions and hosts
///
/// Writes certificates, keys, configurations, systemd units or Helm values, and scripts that install
/// them. Run it again after a change: it keeps the keys. docs/deploy/production.md has all steps.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// TOML file with the regions, their hosts, and any keys of the configuration
    plan: PathBuf,
    /// Directory to write the files to
    #[arg(long, value_name = "DIR", default_value = "site")]
    out: PathBuf,
    /// Write Helm values and secrets for this namespace, instead of systemd units
    #[arg(long, value_name = "NAMESPACE")]
    kubernetes: Option<String>,
    /// Create a new CA, and let the nodes trust it beside the old one; the first step of replacing the CA
    #[arg(long)]
    new_ca: bool,
}

/// Texts by the names of their files.
type Files = BTreeMap<&'static str, String>;

/// Writes nothing unless the plan gives every node a valid configuration.
pub fn run(Args { plan, out, kubernetes, new_ca }: Args) -> Result<Exit> {
    let text = crate::input::read(&plan).map_err(|error| WrongUsage(format!("{error:#}")))?;
    let regions = plan::parse(&text).and_then(|mut regions| {
        match &kubernetes {
            Some(namespace) => helm::prepare(&mut regions, namespace)?,
            None => systemd::check(&regions)?,
        }
        Ok(regions)
    });
    let regions = regions.map_err(|error| WrongUsage(format!("{}: {error:#}", plan.display())))?;
    let is_new = !out.join("add-admin").exists();
    let secrets = Secrets::provide(&out.join("keys"), &regions)?;
    // Certificates are renewed first, because no node trusts the new CA yet.
    if new_ca {
        secrets.add_ca()?;
    }
    let first = match &kubernetes {
        Some(namespace) => helm::write(&out, &regions, &secrets, namespace)?,
        None => systemd::write(&out, &regions, &secrets)?,
    };
    let add_admin = include_str!("init/add-admin.sh").replace("@FIRST@", &first);
    write_files(&out, &[("add-admin", add_admin)].into())?;
    regions.iter().for_each(warn);
    warn_of_shared_buckets(&regions);
    let out = out.display();
    println!("{out}/keys has the keys; keep a copy in a safe place");
    if is_new {
        println!("next: {out}/install, and then {out}/add-admin NAME");
    } else {
        println!("next: {out}/install");
    }
    Ok(Exit::Done)
}

fn warn(region: &Region) {
    let name = &region.name;
    if region.nodes.len() < 3 {
        eprintln!("warning: region {name} has fewer than three nodes, so it stops if one fails");
    }
    if region.config().backup.is_none() {
        eprintln!("warning: region {name} makes no backups; set backup.to");
    }
}

/// A bucket is in one jurisdiction, and a residency rule may come at any time.
fn warn_of_shared_buckets(regions: &[Region]) {
    let mut users = BTreeMap::<_, BTreeSet<&str>>::new();
    for region in regions {
        let config = region.config();
        let places =
            config.archive.iter().map(|it| &it.to).chain(config.backup.iter().map(|it| &it.to));
        for (scheme, path) in places.filter_map(|place| place.split_once("://")) {
            let bucket = path.split_once('/').map_or(path, |(bucket, _)| bucket);
            users.entry((scheme, bucket)).or_default().insert(region.name.as_str());
        }
    }
    for ((scheme, bucket), _) in users.into_iter().filter(|(_, users)| users.len() > 1) {
        eprintln!(
            "warning: several regions write payloads to {scheme}://{bucket}, which no residency rule prevents; put \
             {{region}} into the bucket's name"
        );
    }
}

/// Writes files that only their owner can use. Scripts become executable.
fn write_files(folder: &Path, files: &Files) -> Result<()> {
    for (name, text) in files {
        let mode = if text.starts_with("#!") { 0o700 } else { 0o600 };
        dev_ca::write(&folder.join(name), text, mode)?;
    }
    Ok(())
}

/// Quotes a value, so that both a shell and systemd's `EnvironmentFile` read it unchanged.
fn quoted(value: &str) -> String {
    let escape = |text: String, special: char| text.replace(special, &format!("\\{special}"));
    format!("\"{}\"", ['\\', '"', '$', '`'].into_iter().fold(value.to_owned(), escape))
}
