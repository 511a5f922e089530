//! Checks of everything around a valid configuration that can hurt later.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anabranch_backup::{Error, Place, Write};
use anabranch_gossip::TlsIdentity;
use anabranch_gossip::dev_ca::names_host;
use anabranch_log::archive::{marker_of, was_used};
use anabranch_server::config::{Config, ConfigError, ValidConfig};
use anabranch_server::env::{OsSeeds, RealStorage, Seeds, Storage, raise_open_files};
use anabranch_server::identity::{DataFolder, FolderError};
use anabranch_server::keys::at_rest::{AtRest, AtRestError};
use anabranch_server::keys::{KeyError, Keys, MasterSource};
use anabranch_server::node::Certificates;
use anyhow::{Context, anyhow};
use futures_util::future::join_all;

use crate::commands::certs::host;
use crate::input::read;

/// Number of open files that a busy node needs. With fewer, it accepts fewer connections than it could.
const OPEN_FILES: u64 = 8192;
/// Size of the receive buffer that gossip asks for.
const RECEIVE_BYTES: u64 = 4 << 20;
const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// Reads the files without which a node does not start. Commands that print keys are not run, because they may have effects.
pub async fn files(config: &Config, valid: &ValidConfig) -> Result<(), ConfigError> {
    let certificates = Certificates::read(valid)?;
    certificates.check(valid)?;
    certificates.check_api(valid, Duration::ZERO)?;
    // A node starts without its archive, but not without the root certificates and options of the store's client.
    if let Some(archive) = config.archive.as_ref().filter(|archive| archive.to.contains("://")) {
        Place::open(&archive.to).map_err(|error| ConfigError::Invalid {
            key: "archive.to".to_owned(),
            value: archive.to.clone(),
            allowed: format!("{:#}", anyhow::Error::from(error)),
        })?;
    }
    for (key, file) in
        [("master-key-file", &config.master_key_file), ("disk-key-file", &config.disk_key_file)]
    {
        let Some(file) = file else { continue };
        MasterSource::File(file.clone()).read_all().await.map_err(|error| {
            ConfigError::Invalid {
                key: key.to_owned(),
                value: file.display().to_string(),
                allowed: format!("cannot be read: {error}"),
            }
        })?;
    }
    Ok(())
}

/// Refuses a data folder with which the node would not start: that of another node, or of another key. Returns
/// warnings about what could not be compared.
pub async fn data(config: &Config, valid: &ValidConfig) -> anyhow::Result<Vec<String>> {
    let folder = &config.data_dir;
    let disk = RealStorage.disk(folder);
    let mut warnings = Vec::new();
    let unread = |error: anyhow::Error| {
        format!("data-dir = {}: is not compared with this file: {error:#}", folder.display())
    };
    match DataFolder::check(folder, &*disk, &valid.owner()) {
        Err(error @ FolderError::Io { .. }) => return Ok(vec![unread(error.into())]),
        checked => checked?,
    }
    if config.master_key_command.is_empty() {
        let master = match &config.master_key_file {
            Some(file) => Some(MasterSource::File(file.clone()).read().await?),
            None => None,
        };
        match Keys::check_master(&*disk, master.as_ref()) {
            Err(error @ KeyError::Disk(_)) => warnings.push(unread(error.into())),
            checked => checked.context("see docs/manage-data/crypto-shredding.md")?,
        }
    }
    if config.disk_key_command.is_empty() {
        let disk_keys = match &config.disk_key_file {
            Some(file) => MasterSource::File(file.clone()).read_all().await?,
            None => Vec::new(),
        };
        match AtRest::check(&*disk, &disk_keys) {
            Err(error @ AtRestError::Disk(_)) => warnings.push(unread(error.into())),
            checked => checked.context("see docs/secure/encryption-at-rest.md")?,
        }
    }
    if config.archive.is_none() && has_used_archive(config, valid) {
        warnings.push(
            "archive.to is not set, but this node has used an archive; it does not start if segments have moved there"
                .to_owned(),
        );
    }
    Ok(warnings)
}

fn has_used_archive(config: &Config, valid: &ValidConfig) -> bool {
    let disk = RealStorage.disk(&config.data_dir);
    (0..valid.shards()).any(|shard| was_used(&*disk, Path::new(&format!("shard-{shard}/log"))))
}

/// Fails if the node would start, and could not read its old events. A store that does not answer may only be down.
pub async fn archive(config: &Config, valid: &ValidConfig) -> anyhow::Result<()> {
    let Some(archive) = config.archive.as_ref().filter(|_| has_used_archive(config, valid)) else {
        return Ok(());
    };
    let marker = marker_of(valid.region());
    let wrong =
        || format!("archive.to = {}: this node could not read its archived events", archive.to);
    match Place::has_briefly(&archive.to, &marker).await {
        Ok(false) => Err(anyhow!("it lacks {marker}; is the address right, and is it mounted?")),
        Err(error @ (Error::Denied(_) | Error::Folder(..))) => Err(error.into()),
        Ok(true) | Err(_) => Ok(()),
    }
    .with_context(wrong)
}

/// Returns the warnings of every start. First raises the limit on open files as far as the system allows.
pub fn machine(config: &Config, valid: &ValidConfig) -> Vec<String> {
    let mut warnings = Vec::from_iter(valid.memory_warning());
    match raise_open_files() {
        Ok(OPEN_FILES..) => {}
        Ok(files) => warnings.push(format!(
            "the limit on open files is low, which also limits connections: {files}; see \
             docs/runbooks/open-files.md"
        )),
        Err(error) => warnings.push(format!("cannot raise the limit on open files: {error}")),
    }
    let keys = [&config.tls.api_key, &config.master_key_file, &config.disk_key_file];
    let keys = keys.into_iter().flatten().map(|key| (key, 600));
    for (path, mode) in [(&config.tls.key, 600), (&config.data_dir, 700)].into_iter().chain(keys) {
        // Access for a group is allowed, since it is given on purpose.
        if path.metadata().is_ok_and(|found| found.permissions().mode() & 0o007 != 0) {
            let path = path.display();
            warnings.push(format!(
                "every user of this machine can read {path}; run: chmod {mode} {path}"
            ));
        }
    }
    warnings
}

/// Returns the further warnings of `--check`. Leaves nothing on the disk or in a store.
pub async fn surroundings(config: &Config, valid: &ValidConfig) -> Vec<String> {
    let mut warnings = certificate(config, valid);
    warnings.extend(data_dir(&config.data_dir));
    if !config.regions.is_empty()
        && let Ok(limit) = std::fs::read_to_string("/proc/sys/net/core/rmem_max")
    {
        warnings.extend(receive_buffer(&limit));
    }
    for (key, command) in [
        ("master-key-command", &config.master_key_command),
        ("disk-key-command", &config.disk_key_command),
    ] {
        if let Some(program) = command.first().filter(|program| !is_installed(program)) {
            warnings.push(format!("{key}: the program {program} is not found"));
        }
    }
    // A node starts without these files, and looks for them again later.
    for (name, issuer) in &config.access.issuers {
        if let Some(Err(error)) = issuer.keys_file.as_deref().map(read) {
            warnings.push(format!("access.issuers.{name}.keys-file: {error:#}"));
        }
    }
    let stores = [
        ("archive.to", config.archive.as_ref().map(|archive| &archive.to), Write::IfAbsent),
        ("backup.to", config.backup.as_ref().map(|backup| &backup.to), Write::Plain),
        ("backup.keys-to", config.backup.as_ref().and_then(|it| it.keys_to.as_ref()), Write::Plain),
    ];
    let stores = stores.map(|(key, address, write)| store(key, address, valid, write));
    warnings.extend(join_all(stores).await.into_iter().flatten());
    warnings.extend(foreign_archive(config, valid).await);
    warnings
}

/// Warns if only other nodes have claimed the archive's place, such as those of another installation.
async fn foreign_archive(config: &Config, valid: &ValidConfig) -> Option<String> {
    let address = &config.archive.as_ref().filter(|_| has_used_archive(config, valid))?.to;
    let claims = Place::claims_briefly(address, valid.region().as_str()).await.ok()?;
    let others: Option<Vec<_>> =
        claims.iter().map(|file| config.claim().check(Some(file)).err()).collect();
    let other = others?.pop()?;
    Some(format!("archive.to = {address}: either the address is wrong, or {other}"))
}

fn certificate(config: &Config, valid: &ValidConfig) -> Vec<String> {
    let tls = &config.tls;
    let mut warnings = Vec::new();
    let identity = TlsIdentity::from_files(&tls.ca, &tls.cert, &tls.key);
    if let Err(error) = identity.and_then(|identity| identity.check(MONTH)) {
        warnings.push(format!("tls.cert expires within 30 days: {error}"));
    }
    if let Err(error) = Certificates::read(valid).and_then(|read| read.check_api(valid, MONTH)) {
        warnings.push(error.to_string());
    }
    if !tls.api {
        return warnings;
    }
    let own: Vec<_> = config.nodes.iter().filter(|node| node.id == config.node).cloned().collect();
    let mut told = config.advertise.all(&own);
    told.extend(config.advertise.api.is_none().then(|| valid.api_address().to_owned()));
    let hosts: BTreeSet<_> = told.iter().map(|address| host(address)).collect();
    let shown: Vec<_> =
        tls.api_cert.iter().chain([&tls.cert]).flat_map(|file| read(file)).collect();
    for host in hosts.iter().filter(|host| !shown.iter().any(|pem| names_host(pem, host))) {
        warnings.push(format!("tls.cert does not name {host}, which this node tells its clients"));
    }
    warnings
}

fn data_dir(folder: &Path) -> Option<String> {
    let folder = std::path::absolute(folder).ok()?;
    let error = tempfile::tempfile_in(folder.ancestors().find(|above| above.exists())?).err()?;
    Some(format!("data-dir = {}: cannot be written: {}", folder.display(), error.kind()))
}

fn receive_buffer(limit: &str) -> Option<String> {
    let limit = limit.trim().parse::<u64>().ok().filter(|bytes| *bytes < RECEIVE_BYTES)?;
    Some(format!(
        "net.core.rmem_max is {limit}, so a busy node drops packets of other regions; run: \
         sysctl net.core.rmem_max={RECEIVE_BYTES}"
    ))
}

fn is_installed(program: &str) -> bool {
    if program.contains('/') {
        return Path::new(program).is_file();
    }
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).any(|folder| folder.join(program).is_file())
}

async fn store(
    key: &str,
    address: Option<&String>,
    valid: &ValidConfig,
    write: Write,
) -> Option<String> {
    let address = address?;
    let file = format!("check-{:016x}", OsSeeds.next_u64());
    let error = Place::probe(address, valid.region().as_str(), &file, write).await.err()?;
    Some(format!("{key} = {address}: {:#}", anyhow::Error::from(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_receive_buffer_is_reported() {
        assert!(receive_buffer("212992\n").unwrap().starts_with("net.core.rmem_max is 212992,"));
        assert_eq!(receive_buffer("4194304\n"), None);
    }
}
