//! Mistakes of operators that must not stop a region.

use std::fs;

use anabranch_local::process::Signal;
use tempfile::tempdir;

use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region, two_regions};
use crate::{anabranch, certificates};

pub fn start_all(nodes: &mut [Region]) {
    nodes.iter_mut().for_each(|node| node.spawn(anabranch::<&str>([])));
    nodes.iter().for_each(await_appends);
}

pub fn await_appends(node: &Region) {
    eventually("it takes appends", || try_at(node, "append a-1 Noted").is_ok());
}

#[test]
fn voters_without_a_running_majority_are_refused_and_the_right_list_still_works() {
    let dir = tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    start_all(&mut nodes);
    nodes[2].kill();
    await_appends(&nodes[0]);
    refused(&nodes[0], "members --voters 1,3 --within 20", "nodes [3] do not answer");
    refused(&nodes[0], "members --voters 3 --within 2", "nodes [3] do not answer");
    eventually("node 3 is removed", || try_at(&nodes[0], "members --voters 1,2").is_ok());
    await_appends(&nodes[0]);
}

#[test]
fn a_node_is_ok_to_stop_only_if_the_others_keep_a_majority() {
    let dir = tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    start_all(&mut nodes);
    assert_eq!(at(&nodes[0], "members --ok-to-stop 1"), "ok to stop [1]\n");
    refused(&nodes[0], "members --ok-to-stop 1,2 --within 1", "stop fewer at a time");
    refused(&nodes[0], "members --ok-to-stop 4 --within 1", "node 4 is not in the configuration");
    nodes[2].kill();
    await_appends(&nodes[0]);
    refused(&nodes[0], "members --ok-to-stop 1 --within 1", "nodes [3] do not serve");
    at(&nodes[0], "members --ok-to-stop 3");
    // Waiting would not help a region of two.
    eventually("node 3 is removed", || try_at(&nodes[0], "members --voters 1,2").is_ok());
    at(&nodes[0], "members --ok-to-stop 1");
}

#[test]
fn check_refuses_a_file_that_does_not_fit_the_data_of_a_running_node() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut node = Region::new(dir.path(), "eu", &[]);
    node.start();
    at(&node, "serve --check");
    refused(&node, "serve --check --cluster other", "the configuration says cluster other");
    let file = fs::read_to_string(node.config()).unwrap().replace("shards = 1\n", "");
    fs::write(node.config(), format!("shards = 2\n{file}")).unwrap();
    refused(&node, "serve --check", "the configuration says cluster test with 2 shards");
}

#[test]
fn an_endpoint_of_another_region_is_refused_beside_an_inherited_configuration() {
    let (_dir, [eu, us]) = two_regions();
    refused(&eu, &format!("members --voters 1 --endpoint {}", us.endpoint), "is in region us");
    at(&eu, &format!("members --voters 1 --endpoint {0},{0}", eu.endpoint));
    at(&eu, &format!("members --config {}", us.config()));
}

#[test]
fn a_node_stops_when_its_data_folder_is_emptied() {
    let (_dir, mut node) = one_region();
    // The node may create a file meanwhile.
    eventually("the folder is removed", || fs::remove_dir_all(node.data()).is_ok());
    fs::create_dir_all(node.data()).unwrap();
    eventually("it stops", || node.ended().is_some_and(|code| code != 0));
}

#[test]
fn sighup_stops_only_a_node_that_another_program_has_started() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut node = Region::new(dir.path(), "eu", &[]);
    // Under `nohup`, every process would inherit that it ignores the signal.
    let in_terminal = || {
        let mut command = crate::tool("env");
        command.args(["--default-signal=HUP", "anabranch"]);
        command
    };
    let mut command = in_terminal();
    command.env_remove("ANABRANCH_STOP_ON_HANGUP");
    node.start_by(command);
    node.signal(Signal::HUP);
    await_appends(&node);
    assert_eq!(node.stop(), Some(0));

    node.start_by(in_terminal());
    node.signal(Signal::HUP);
    eventually("it has ended", || try_at(&node, "status").is_err());
}
