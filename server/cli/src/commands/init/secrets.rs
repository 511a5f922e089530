//! The folder `keys`: the only output that cannot be made again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_gossip::dev_ca::{self, names_host};
use anabranch_gossip::{DevCa, TlsIdentity};
use anabranch_server::env::{Clock, SystemClock};
use anabranch_server::hex::to_hex;
use anabranch_server::keys::parse_keys;
use anyhow::{Context, Result, ensure};
use rand::TryRngCore;
use rand::rngs::OsRng;

use super::Files;
use super::plan::{Region, key_files};
use crate::input::read;

const DAY: Duration = Duration::from_secs(86_400);
const VALID_DAYS: u32 = 730;
/// A certificate with fewer days left is renewed.
const RENEW_DAYS: u32 = 90;

/// Folder that has the keys and certificates of all regions.
pub struct Secrets(PathBuf);

impl Secrets {
    /// Makes what is missing. Never replaces a key that encrypts data.
    pub fn provide(folder: &Path, regions: &[Region]) -> Result<Self> {
        let secrets = Self(folder.to_owned());
        let record = folder.with_file_name("regions");
        let mut known = if record.exists() { read(&record)? } else { String::new() };
        let is_first_run = known.is_empty();
        provide_key(&folder.join("master.key"), is_first_run)?;
        for region in regions {
            let is_new = !known.lines().any(|name| name == region.name.as_str());
            provide_key(&secrets.of(region, "disk.key"), is_new)?;
            secrets.provide_certificate(region, is_first_run)?;
            if is_new {
                known += &format!("{}\n", region.name);
            }
            if is_new && !is_first_run && !region.config().guest {
                let name = &region.name;
                eprintln!("warning: region {name} is new; if others have run, set learner = true");
            }
        }
        dev_ca::write(&record, &known, 0o600)?;
        Ok(secrets)
    }

    /// Makes a CA that issues all later certificates. Those of the old one stay valid.
    pub fn add_ca(&self) -> Result<()> {
        let [ca, key] = ["ca.pem", "ca-key.pem"].map(|file| self.0.join(file));
        let ca = ca.display();
        ensure!(key.exists(), "this site uses your own CA; add the new CA's certificate to {ca}");
        DevCa::replace_in(&self.0)?;
        println!("{ca} has a new CA; docs/deploy/production.md#replace-the-ca has the next steps");
        Ok(())
    }

    /// Returns the files that the nodes of a region need.
    pub fn files(&self, region: &Region) -> Result<Files> {
        let mut files = Files::from([("ca.crt", read(&self.0.join("ca.pem"))?)]);
        for name in ["tls.crt", "tls.key"] {
            files.insert(name, read(&self.of(region, name))?);
        }
        let used = key_files(&region.settings, "");
        if used.contains_key("disk-key-file") {
            files.insert("disk.key", read_keys(&self.of(region, "disk.key"))?);
        }
        if used.contains_key("master-key-file") {
            files.insert("master.key", read_keys(&self.0.join("master.key"))?);
        }
        let withdrawn = self.0.join("withdrawn.pem");
        let withdrawn = withdrawn.exists().then(|| read(&withdrawn)).transpose()?;
        files.insert("withdrawn.pem", withdrawn.unwrap_or_default());
        Ok(files)
    }

    fn of(&self, region: &Region, file: &str) -> PathBuf {
        self.0.join(region.name.as_str()).join(file)
    }

    fn provide_certificate(&self, region: &Region, is_first_run: bool) -> Result<()> {
        let [cert, key] = ["tls.crt", "tls.key"].map(|file| self.of(region, file));
        let [ca, ca_key] = ["ca.pem", "ca-key.pem"].map(|file| self.0.join(file));
        let check = |ahead| {
            let identity = TlsIdentity::from_files(&ca, &cert, &key)?;
            identity.check(ahead)?;
            identity.server_config()?;
            ensure!(identity.region()? == region.name, "it names another region");
            let pem = read(&cert)?;
            for name in &region.names {
                ensure!(names_host(&pem, &name.replace('*', "any")), "it does not name {name}");
            }
            anyhow::Ok(())
        };
        if !ca_key.exists() && (ca.exists() || !is_first_run) {
            let (cert, ca_key) = (cert.display(), ca_key.display());
            let refusal = || format!("{cert} cannot be used, or issued without {ca_key}");
            check(Duration::ZERO).with_context(refusal)?;
            if check(DAY * RENEW_DAYS).is_err() {
                eprintln!("warning: {cert} expires within {RENEW_DAYS} days; renew it at your CA");
            }
            return Ok(());
        }
        if check(DAY * RENEW_DAYS).is_ok() {
            return Ok(());
        }
        if cert.exists() {
            // The old certificate stays valid, and can only be withdrawn with a copy of it.
            let replaced = self.of(region, "replaced.pem");
            let earlier = replaced.exists().then(|| read(&replaced)).transpose()?;
            dev_ca::write(&replaced, &(earlier.unwrap_or_default() + &read(&cert)?), 0o600)?;
        }
        let now = Duration::from_secs(SystemClock::new().unix_ms() / 1000);
        let validity = now.saturating_sub(DAY)..now + DAY * VALID_DAYS;
        let names = Vec::from_iter(region.names.iter().cloned());
        let issued = DevCa::of_installation(&self.0, validity)?.issue(&region.name, &names)?;
        issued.write(&cert, &key)?;
        check(Duration::ZERO).with_context(|| format!("issue {}", cert.display()))?;
        println!("issued {}, for {VALID_DAYS} days", cert.display());
        Ok(())
    }
}

fn read_keys(file: &Path) -> Result<String> {
    let text = read(file)?;
    parse_keys(&text).with_context(|| format!("read {}", file.display()))?;
    Ok(text)
}

fn provide_key(file: &Path, may_make: bool) -> Result<()> {
    if file.try_exists().with_context(|| format!("read {}", file.display()))? {
        return Ok(());
    }
    ensure!(
        may_make,
        "{} is missing; put it back, because a new key opens no data",
        file.display()
    );
    let mut key = [0; 32];
    OsRng.try_fill_bytes(&mut key).context("make a key")?;
    Ok(dev_ca::write(file, &(to_hex(&key) + "\n"), 0o600)?)
}
