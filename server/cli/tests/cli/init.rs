//! `init`, and `serve --check` on its output. scripts/production-drill.py and scripts/helm.sh run the nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anabranch_gossip::dev_ca::names_host;
use anabranch_gossip::{DevCa, TlsIdentity};
use anabranch_server::config::Config;
use anabranch_server::env::{Clock, SystemClock};
use tempfile::tempdir;

use crate::{anabranch, text};

const REGIONS: &str = "
regions.eu.hosts = ['eu-1.example', '', '::1']
regions.us = { hosts = ['us-1.example'], listen.gossip = '0.0.0.0:9000' }
";

/// Runs a command that must end with `code`, and returns its errors and warnings.
fn ends(dir: &Path, command: &str, code: i32) -> String {
    let output = anabranch(command.split(' ')).current_dir(dir).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command}: {}", text(&output.stderr));
    text(&output.stderr)
}

fn init(dir: &Path, more: &str, code: i32) -> String {
    fs::write(dir.join("plan.toml"), format!("cluster = 'shop'{REGIONS}{more}")).unwrap();
    ends(dir, "init plan.toml", code)
}

#[test]
fn each_node_gets_its_addresses_its_variables_and_only_its_own_keys() {
    let dir = tempdir().unwrap();
    init(dir.path(), r#"environment.ODD = '{region} "$HOME" `id` \'"#, 0);
    let site = dir.path().join("site");
    let config = Config::read(&site.join("eu-3/node.toml")).unwrap();
    assert_eq!((config.node, &*config.nodes[1].raft), (3, "[::1]:7102"));
    assert_eq!(config.regions[0].gossip, ["us-1.example:9000"]);
    assert!(config.access.enabled && config.disk_key_file.is_some());
    let read = |file: &str| fs::read(site.join(file)).unwrap();
    assert_eq!(read("eu-3/master.key"), read("us-1/master.key"));
    let foreign = ["keys/ca-key.pem", "us-1/tls.key", "us-1/disk.key"].map(read);
    for file in fs::read_dir(site.join("eu-3")).unwrap().map(Result::unwrap) {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0, "{file:?}");
        assert!(!foreign.contains(&fs::read(file.path()).unwrap()), "{file:?}");
    }
    let script = r#". eu-3/environment; printf %s "$ODD""#;
    let shell = Command::new("sh").args(["-c", script]).current_dir(site).output().unwrap();
    assert_eq!(text(&shell.stdout), r#"eu "$HOME" `id` \"#);
}

#[test]
fn a_plan_may_mix_the_names_of_keys_with_their_aliases() {
    let dir = tempdir().unwrap();
    let plan = "cluster = 'shop'\npark-after = '1h'\n[regions]\neu.hosts = ['eu-1']\n\
                us = { hosts = ['us-1'], guest = true, suspend-after = '2h', tls.withdrawn = 'own.pem' }";
    fs::write(dir.path().join("plan.toml"), plan).unwrap();
    ends(dir.path(), "init plan.toml", 0);
    let file = fs::read_to_string(dir.path().join("site/us-1/node.toml")).unwrap();
    for line in ["learner = true", "suspend-after = \"2h\"", "revoked = \"own.pem\""] {
        assert!(file.contains(line), "{file}");
    }
}

#[test]
fn a_second_run_never_replaces_a_key() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let read = |file: &str| fs::read_to_string(dir.join("site").join(file)).unwrap();
    let kept = || ["eu-1/master.key", "eu-1/disk.key", "eu-1/ca.crt", "us-1/tls.crt"].map(read);
    init(dir, "", 0);
    let before = kept();
    init(dir, "regions.eu.names = ['*.shop.example']", 0);
    assert!(names_host(&read("eu-1/tls.crt"), "events.shop.example"));
    fs::remove_file(dir.join("site/keys/ca-key.pem")).unwrap();
    init(dir, "", 0);
    assert!(init(dir, "names = ['new.example']", 1).contains("does not name new.example"));
    for key in ["eu/disk.key", "master.key"] {
        fs::remove_file(dir.join("site/keys").join(key)).unwrap();
        assert!(init(dir, "", 1).contains(&format!("{key} is missing")));
    }
    assert_eq!(kept(), before);
}

#[test]
fn a_certificate_near_its_end_is_renewed_or_named() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    init(dir, "", 0);
    let keys = dir.join("site/keys");
    let now = Duration::from_secs(SystemClock::new().unix_ms() / 1000);
    let day = Duration::from_secs(86_400);
    let ca = DevCa::of_installation(&keys, now.saturating_sub(day)..now + day * 60).unwrap();
    let old = ca.issue(&"us".parse().unwrap(), &["us-1.example".to_owned()]).unwrap();
    let put_old = || old.write(&keys.join("us/tls.crt"), &keys.join("us/tls.key")).unwrap();
    put_old();
    init(dir, "", 0);
    fs::remove_file(keys.join("ca-key.pem")).unwrap();
    assert!(!init(dir, "", 0).contains("expires"));
    put_old();
    assert!(init(dir, "", 0).contains("us/tls.crt expires within 90 days"));
}

#[test]
fn nodes_before_and_after_each_step_of_a_new_ca_trust_each_other() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let site = dir.join("site");
    let installed = || ["ca.crt", "tls.crt", "tls.key"].map(|file| site.join("us-1").join(file));
    let installed = || installed().map(|file| fs::read_to_string(file).unwrap());
    let trusts = |[ca, ..]: &[String; 3], [_, cert, key]: &[String; 3]| {
        TlsIdentity::from_pem(ca, cert, key).and_then(|it| it.check(Duration::ZERO)).is_ok()
    };
    init(dir, "", 0);
    let mut steps = vec![installed()];
    ends(dir, "init plan.toml --new-ca", 0);
    steps.push(installed());

    let ca = site.join("keys/ca.pem");
    let new = steps[1][0].strip_suffix(&steps[0][0]).unwrap().to_owned();
    // The order of the two does not matter.
    fs::write(&ca, format!("{}{new}", steps[0][0])).unwrap();
    fs::remove_file(site.join("keys/eu/tls.crt")).unwrap();
    fs::remove_file(site.join("keys/us/tls.crt")).unwrap();
    init(dir, "", 0);
    steps.push(installed());
    fs::write(&ca, new).unwrap();
    init(dir, "", 0);
    steps.push(installed());
    for pair in steps.windows(2) {
        assert!(trusts(&pair[0], &pair[1]) && trusts(&pair[1], &pair[0]));
    }
    assert!(!trusts(&steps[3], &steps[0]));

    fs::remove_file(site.join("keys/ca-key.pem")).unwrap();
    assert!(ends(dir, "init plan.toml --new-ca", 1).contains("your own CA"));
}

#[test]
fn a_wrong_plan_is_refused_with_its_cause_and_leaves_no_files() {
    let dir = tempdir().unwrap();
    for (more, cause) in [
        ("shards =", "line 4"),
        ("log.compres = true", "unknown field `compres`"),
        ("raft.heartbeat = '1ms'", "raft.heartbeat"),
        ("tls.key = 'mine'", "cannot set tls.key"),
        ("data-dir = 'data'", "absolute"),
        ("environment.'A B' = ''", "not the name of a variable"),
        ("regions.eu.shards = 2", "the same in all regions"),
        ("regions.asia.hosts = []", "at least one host"),
        ("regions.asia.hosts = ['EU-1.example']", "listed twice"),
        ("regions.asia.hosts = ['asia:7101']", "without a port"),
        ("regions.asia.hosts = ['-v']", "DNS name"),
        ("regions.'../asia'.hosts = ['asia']", "region ../asia"),
    ] {
        let said = init(dir.path(), more, 2);
        assert!(said.contains(cause), "{more}: {said}");
        assert!(!dir.path().join("site").exists(), "{more}");
    }
}

#[test]
fn check_names_what_will_hurt_later() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let plan = format!(
        "cluster = 'shop'\nregions.eu.hosts = ['eu.example']\nmaster-key-command = ['sh']\n\
         archive.to = '{0}/a'\nbackup = {{ to = '{0}/b', keys-to = '{0}/k' }}",
        dir.display()
    );
    fs::write(dir.join("plan.toml"), plan).unwrap();
    let stores = ["a", "b", "k"].map(|store| dir.join(store));
    stores.iter().try_for_each(fs::create_dir).unwrap();
    ends(dir, "init plan.toml", 0);
    let check = "serve --check --config site/eu-1/node.toml --data-dir data";
    let before = ends(dir, check, 0);

    // The check has left nothing, and tries the region's own folder once there is one.
    stores.iter().try_for_each(fs::remove_dir).unwrap();
    fs::create_dir(&stores[0]).unwrap();
    fs::write(stores[0].join("eu"), "").unwrap();
    let [file, key] = ["node.toml", "disk.key"].map(|file| dir.join("site/eu-1").join(file));
    let moved = fs::read_to_string(&file).unwrap().replace("eu.example", "moved.example");
    fs::write(file, moved.replace("\"sh\"", "\"no-vault\"")).unwrap();
    fs::write(dir.join("data"), "").unwrap();
    let after = ends(dir, &format!("{check} --strict"), 1);
    for warning in
        ["archive.to", "backup.to", "backup.keys-to", "does not name", "key-command", "data-dir"]
    {
        assert!(after.contains(warning) && !before.contains(warning), "{warning}: {before}{after}");
    }
    fs::remove_file(key).unwrap();
    assert!(ends(dir, check, 2).contains("disk-key-file"));
    fs::write(dir.join("site/keys/eu/disk.key"), "garbage\n").unwrap();
    assert!(ends(dir, "init plan.toml", 1).contains("site/keys/eu/disk.key"));
}

#[test]
fn a_plan_prints_the_commands_of_its_own_site() {
    let dir = tempdir().unwrap();
    fs::write(dir.path().join("plan.toml"), format!("cluster = 'shop'{REGIONS}")).unwrap();
    ends(dir.path(), "init plan.toml --out rehearsal", 0);
    let commands = |part: &str| {
        let restore =
            format!("rehearsal/eu-1/run restore /backup --as {part} --complete --dry-run");
        let output = crate::tool("sh").args(["-c", &restore]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        let plan = text(&output.stdout);
        Vec::from_iter(plan.lines().filter_map(|line| line.trim().strip_prefix("rehearsal/")))
            .join("; ")
    };
    let start = "install eu-1; install --empty eu-3";
    assert_eq!(commands("region"), format!("{start}; us-1/run regions rebuild eu --within 600"));
    assert_eq!(commands("installation"), format!("{start}; install --empty us-1"));
}

#[test]
fn the_plan_of_the_manual_keeps_the_payloads_of_each_region_in_buckets_of_its_own() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/deploy/production.md");
    let page = fs::read_to_string(page).unwrap();
    let plan = page.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let dir = tempdir().unwrap();
    let warnings = |plan: &str| {
        fs::write(dir.path().join("plan.toml"), plan).unwrap();
        ends(dir.path(), "init plan.toml", 0)
    };
    assert_eq!(warnings(plan), "");
    let shared = warnings(&plan.replace("-{region}", "/{region}"));
    assert!(
        shared.contains("s3://shop-archive,") && shared.contains("s3://shop-backups,"),
        "{shared}"
    );
}
