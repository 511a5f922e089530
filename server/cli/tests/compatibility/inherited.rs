//! The way from release 0.1, which had no access control, to TLS and users.

use std::fs;

use crate::folders::unpack;
use crate::ports::free_address;
use crate::release;
use crate::site::Site;

const VERDICT: &str = "eu/access-as-configured";

/// Starts `eu` with more keys, and returns true if it serves a caller without TLS and without a log-in.
fn starts_open(site: &mut Site, more: &str) -> bool {
    site.configure(more);
    site.start("eu");
    let api = site.addresses["eu"][0];
    site.done(&format!("status -e https://{api} --ca ca.pem --cert eu.pem --key eu-key.pem"));
    site.run("read --stream cart-1").is_ok()
}

#[test]
fn an_old_folder_stays_open_and_warns_until_its_file_names_access_control() {
    for stated in ["access.enabled = true", "access.enabled = false", "[access]"] {
        let mut site = unpack(&release("0.1.0"));
        let identity = fs::read(site.path("eu/identity.toml")).unwrap();
        site.configure("");
        assert!(site.done("serve --check --config eu.toml").contains("enabled = false"));
        for signal in ["TERM", "KILL", "TERM"] {
            assert!(starts_open(&mut site, ""));
            site.logged("eu", "ACCESS CONTROL IS OFF");
            site.done("access assign alice clerks");
            site.end("eu", signal);
        }
        assert_eq!(starts_open(&mut site, stated), stated.ends_with("false"));
        site.end("eu", "KILL");
        assert!(!starts_open(&mut site, ""), "after {stated}");
        assert_eq!(fs::read(site.path("eu/identity.toml")).unwrap(), identity);
    }
}

/// Each folder is that of a killed node of a real release, and is named after its runs.
#[test]
fn a_killed_node_stays_open_if_no_later_release_can_have_run() {
    for runs in ["0.1", "0.1-0.2", "0.1-states-removed-0.2", "0.2"] {
        let mut site = Site::new();
        site.tool("tar", &["-xpzf", release("0.1.0/killed.tar.gz").to_str().unwrap()]);
        fs::rename(site.path(runs), site.path("eu")).unwrap();
        for _ in 0..2 {
            assert_eq!(starts_open(&mut site, ""), runs == "0.1", "{runs}");
            site.end("eu", "KILL");
        }
    }
}

#[test]
fn the_folder_of_a_restarted_and_killed_node_is_in_doubt_and_the_log_names_the_remedy() {
    let mut site = unpack(&release("0.1.0"));
    site.configure("");
    site.start("us");
    site.logged("us", "set `enabled = false`");
    site.run("read --all --endpoint $US").unwrap_err();
}

/// Release 0.2 leaves what a run with `[access]` leaves, but for the verdict.
#[test]
fn each_trace_of_a_later_release_keeps_a_folder_closed() {
    for trace in ["verdict", "checkpoint", "no checkpoint", "kill", "user", "none"] {
        let mut site = unpack(&release("0.1.0"));
        site.tool("cp", &["-r", "eu/checkpoints", "old"]);
        starts_open(&mut site, "access.enabled = false");
        site.done(if trace == "user" { "access assign alice clerks" } else { "append a-1 Added" });
        site.end("eu", if trace == "kill" { "KILL" } else { "TERM" });
        if trace != "verdict" {
            fs::remove_file(site.path(VERDICT)).unwrap();
        }
        if trace != "checkpoint" {
            fs::remove_dir_all(site.path("eu/checkpoints")).unwrap();
        }
        if !trace.ends_with("checkpoint") {
            fs::rename(site.path("old"), site.path("eu/checkpoints")).unwrap();
        }
        assert_eq!(starts_open(&mut site, ""), trace == "none", "{trace}");
    }
}

#[test]
fn a_folder_stays_closed_after_a_way_back_to_the_release_with_access_control() {
    let mut site = unpack(&release("0.1.0"));
    assert!(starts_open(&mut site, ""));
    site.end("eu", "TERM");
    assert!(!starts_open(&mut site, "[access]"));
    site.end("eu", "KILL");
    // Release 0.2 would have left the verdict as it was.
    fs::rename(site.path(VERDICT), site.path("eu/access-off-since-0.1")).unwrap();
    assert!(!starts_open(&mut site, ""));
}

#[test]
fn newer_folders_are_closed() {
    assert!(!starts_open(&mut Site::new(), ""));
    assert!(!starts_open(&mut unpack(&release("0.2.0")), "master-key-file = 'master.key'"));
}

#[test]
fn every_node_takes_appends_while_a_region_moves_to_tls_node_by_node() {
    let mut site = Site::new();
    let nodes = [1, 2, 3].map(|id| (id, [(); 3].map(|()| free_address())));
    let members = nodes.map(|(id, [api, raft, gossip])| {
        format!("{{ id = {id}, api = '{api}', raft = '{raft}', gossip = '{gossip}' }}")
    });
    let start = |site: &mut Site, id: usize, is_required: bool| {
        let text = format!(
            "cluster = 'test'\nregion = 'eu'\nnode = {id}\ndata-dir = '{id}'\naccess.enabled = false\n\
             tls = {{ ca = 'ca.pem', cert = 'eu.pem', key = 'eu-key.pem', api = {is_required} }}\nnodes = [{}]",
            members.join(",")
        );
        fs::write(site.path(&format!("{id}.toml")), text).unwrap();
        site.start(&id.to_string());
    };
    (1..=3).for_each(|id| start(&mut site, id, false));
    let check = |site: &Site, moved: usize| {
        for (id, [api, ..]) in nodes {
            site.done(&format!("append a-1 Added -e https://{api} --ca ca.pem"));
            let plain = format!("append a-1 Added -e http://{api}");
            if id <= moved {
                site.run(&plain).unwrap_err();
            } else {
                site.done(&plain);
            }
        }
    };
    check(&site, 0);
    // The first restart of node 3 leaves it behind a leader that requires TLS.
    for (id, moved) in [(1, 1), (2, 2), (3, 2), (3, 3)] {
        site.end(&id.to_string(), "TERM");
        start(&mut site, id, id <= moved);
        check(&site, moved);
    }
}
