//! Compares the binary with the recordings of earlier releases (docs/contribute/compatibility-checks.md).

mod copies;
mod facts;
mod folders;
mod parked;
mod shards;
mod site;
mod surface;
mod tiers;
mod timers;
mod webhooks;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anabranch_local::ports;
use facts::Facts;
use site::{Site, eventually};

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn release(version: &str) -> PathBuf {
    in_repository("server/recorded/releases").join(version)
}

/// Returns the folders of all releases, oldest first.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(release("")).unwrap().map(|entry| entry.unwrap().path());
    let mut folders: Vec<_> = entries.filter(|path| path.is_dir()).collect();
    folders.sort_by_key(|folder| {
        let version = folder.file_name().unwrap().to_str().unwrap();
        Vec::from_iter(version.split('.').map(|number| number.parse::<u32>().unwrap()))
    });
    assert!(!folders.is_empty());
    folders
}

fn last_release() -> PathBuf {
    releases().pop().unwrap()
}

#[test]
fn flags_keep_their_names_variables_and_defaults() {
    surface::flags().cover("flags.txt").unwrap();
}

#[test]
fn configuration_keys_keep_their_names_and_defaults() {
    surface::configuration(&Site::new()).cover("configuration.txt").unwrap();
}

#[test]
#[cfg(target_os = "linux")]
fn memory_defaults_to_that_of_the_machine() {
    let site = Site::new();
    site.configure("");
    let effective: toml::Table = site.done("serve --check --config eu.toml").parse().unwrap();
    let mib = anabranch_server::env::memory_granted().unwrap() >> 20;
    let size = anabranch_server::config::Size::mib(mib);
    assert_eq!(effective["memory"].as_str().unwrap(), size.to_string());
}

#[test]
fn json_and_metrics_keep_their_names_and_types() {
    let mut site = Site::new();
    let mut facts = surface::fill(&mut site);
    eventually(|| {
        facts.0.extend(surface::outputs(&site).0);
        facts.cover("outputs.txt")
    });
}

#[test]
#[ignore = "scripts/compatibility.sh runs it to record a release"]
fn record() {
    let [Ok(version), Ok(binary)] = ["ANABRANCH_RELEASE", "ANABRANCH"].map(env::var) else {
        return;
    };
    let began = Instant::now();
    let folder = release(&version);
    let mut site = Site::of_release((&binary).into());
    surface::flags().save(&folder.join("flags.txt"));
    surface::configuration(&site).save(&folder.join("configuration.txt"));
    let mut facts = surface::fill(&mut site);
    // Only what lasts is recorded, because a later run may miss a passing state.
    let look = |_| {
        thread::sleep(Duration::from_secs(3));
        surface::outputs(&site)
    };
    facts.0.extend((0..3).map(look).reduce(|all, one| Facts(&all.0 & &one.0)).unwrap().0);
    facts.save(&folder.join("outputs.txt"));
    webhooks::record(&site);
    folders::record(&mut site, &folder);
    tiers::record(site, &folder);
    assert!(
        began.elapsed() < Duration::from_secs(300),
        "the timer `overdue` has fired; record again"
    );
    shards::record(Site::of_release(binary.into()), &folder);
}
