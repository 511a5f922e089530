//! Certificates that are replaced and withdrawn while nodes run.

use anabranch_client::wire::ReadRequest;
use anabranch_client::wire::events_client::EventsClient;
use anabranch_client::wire::read_request::{All, Target};
use tonic::transport::Identity;

use super::lanes::{append, on_lane_alone};
use super::*;

fn withdraw(list: &Path, certificate: &[u8]) {
    std::fs::write(list, [&read(list), certificate].concat()).unwrap();
}

#[tokio::test]
async fn a_withdrawn_user_loses_her_open_connections_and_gets_no_other() {
    let dir = tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    certificates(dir.path(), "eu");
    for user in ["ann", "bob"] {
        done(["certs", "client", user, "--dir", dir.path().to_str().unwrap()]);
    }
    std::fs::write(at("withdrawn.pem"), "").unwrap();
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        config.tls.client_ca = Some(at("client-ca.pem"));
        config.tls.withdrawn = Some(at("withdrawn.pem"));
    });
    node.done("access allow readers read orders");
    node.done("access allow readers append orders");
    let identity = |user| ["", "-key"].map(|end| read(&at(&format!("users/{user}{end}.pem"))));
    let follow = async |user| {
        let [cert, key] = identity(user);
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read(&at("ca.pem"))))
            .identity(Identity::from_pem(cert, key));
        let channel = Endpoint::from_shared(node.url.clone())
            .unwrap()
            .tls_config(tls)
            .unwrap()
            .connect_lazy();
        let request =
            ReadRequest { target: Some(Target::All(All {})), follow: true, ..Default::default() };
        EventsClient::new(channel).read(request).await.map(tonic::Response::into_inner)
    };
    node.done("access assign ann readers");
    node.done("access assign bob readers");
    let [cert, key] = identity("ann");
    let builder = node.builder().identity_pem(cert, key).timeout(Duration::from_secs(4));
    let lane = on_lane_alone(&node, builder).await;
    append(&lane).await.unwrap();
    let mut ann = follow("ann").await.unwrap();
    let mut bob = follow("bob").await.unwrap();

    withdraw(&at("withdrawn.pem"), &read(&at("users/ann.pem")));
    tokio::time::timeout(SOON, async { while ann.message().await.is_ok() {} }).await.unwrap();
    assert!(follow("ann").await.is_err());
    assert!(append(&lane).await.is_err());
    // The alert can be lost if the connection is reset.
    let is_told =
        async || format!("{:?}", follow("ann").await.err()).contains("CertificateRevoked");
    tokio::time::timeout(SOON, async { while !is_told().await {} }).await.unwrap();
    node.done("append orders-1 Paid");
    while !format!("{:?}", bob.message().await.unwrap().unwrap()).contains("Paid") {}
}

#[tokio::test]
async fn a_command_that_keeps_running_reads_its_renewed_certificate() {
    let dir = tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    certificates(dir.path(), "eu");
    for user in ["ann", "bob"] {
        done(["certs", "client", user, "--dir", dir.path().to_str().unwrap()]);
    }
    std::fs::write(at("withdrawn.pem"), "").unwrap();
    let [mut node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        config.tls.client_ca = Some(at("client-ca.pem"));
        config.tls.withdrawn = Some(at("withdrawn.pem"));
    });
    for command in ["allow workers consume orders", "assign ann workers", "assign bob workers"] {
        node.done(&format!("access {command}"));
    }
    node.done("groups create mail --category orders");
    let mut command = tokio::process::Command::from(anabranch(["groups", "consume", "mail"]));
    command.envs(node.variables()).kill_on_drop(true);
    command
        .env("ANABRANCH_CERT", at("users/ann.pem"))
        .env("ANABRANCH_KEY", at("users/ann-key.pem"));
    let _consumer = command.spawn().unwrap();
    node.done("append orders-1 Placed");
    crate::groups::lag_falls_to(&node.root().group("mail"), 0).await;

    node.process.kill();
    withdraw(&at("withdrawn.pem"), &read(&at("users/ann.pem")));
    for end in [".pem", "-key.pem"] {
        std::fs::copy(at(&format!("users/bob{end}")), at(&format!("users/ann{end}"))).unwrap();
    }
    node.process.spawn(anabranch::<&str>([]));
    node.await_done("append orders-1 Paid");
    crate::groups::lag_falls_to(&node.root().group("mail"), 0).await;
}

#[test]
fn regions_change_their_authority_without_a_restart_and_shut_out_a_stolen_key() {
    let (dir, regions) = two_regions_down();
    let at = |name: &str| dir.path().join(name);
    for region in ["eu", "us"] {
        std::fs::write(at(&format!("withdrawn-{region}.pem")), "").unwrap();
    }
    let [eu, us] = Node::start(regions, |config| {
        config.tls.withdrawn = Some(at(&format!("withdrawn-{}.pem", config.region)))
    });
    let is_linked = || {
        text(&eu.run(&format!("regions list --config {}", eu.process.config())).stdout)
            .contains(" direct")
    };
    eventually("the regions talk", is_linked);

    withdraw(&at("withdrawn-eu.pem"), &read(&at("us.pem")));
    eventually("eu ends its sessions with us", || !is_linked());
    us.done("append orders-1 Placed");

    certificates(&at("new"), "eu,us");
    std::fs::write(at("ca.pem"), read(&at("new/ca.pem"))).unwrap();
    for file in ["eu.pem", "eu-key.pem", "us.pem", "us-key.pem"] {
        std::fs::write(at(file), read(&at("new").join(file))).unwrap();
    }
    eventually("eu takes events from the new certificate", || {
        text(&eu.run("read --category orders").stdout).contains("Placed")
    });
    eu.done("append orders-2 Paid");
    eventually("us takes events too", || {
        text(&us.run("read --category orders").stdout).contains("Paid")
    });
}

#[test]
fn a_mistake_in_the_file_keeps_no_certificate_valid_and_commands_read_it_too() {
    let (dir, regions) = two_regions_down();
    let at = |name: &str| dir.path().join(name);
    std::fs::write(at("withdrawn.pem"), "").unwrap();
    let [eu, _us] = Node::start(regions, |config| {
        config.tls.withdrawn = (config.region == "eu").then(|| at("withdrawn.pem"))
    });
    let mut config = eu.config.clone();
    config.tls.withdrawn = Some(at("operator.pem"));
    std::fs::write(at("operator.pem"), "").unwrap();
    std::fs::write(at("operator.toml"), config.to_toml()).unwrap();
    let list = || eu.run(&format!("regions list --config {}", at("operator.toml").display()));
    let is_link = |state| text(&list().stdout).contains(state);
    eventually("the regions talk", || is_link(" direct"));

    let stolen = read(&at("us.pem"));
    withdraw(&at("withdrawn.pem"), &[&stolen[..200], &stolen].concat());
    eventually("eu ends its sessions with us", || is_link(" down "));
    std::fs::write(at("withdrawn.pem"), "").unwrap();
    eventually("the earlier file counts again", || is_link(" direct"));

    withdraw(&at("operator.pem"), &read(&at("eu.pem")));
    let said = text(&list().stderr);
    assert!(said.contains("Revoked"), "{said}");
}

#[test]
fn each_list_of_openssl_counts_at_a_running_node_and_a_damaged_one_refuses_all_users() {
    let dir = tempdir().unwrap();
    let made = Path::new("tests/cli/access/openssl");
    let file = dir.path().join("withdrawn");
    certificates(dir.path(), "eu");
    std::fs::write(&file, "").unwrap();
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        config.tls.client_ca = Some(made.join("ca.pem").canonicalize().unwrap());
        config.tls.withdrawn = Some(file.clone());
    });
    node.done("access allow readers read probe");
    node.done("access assign ann readers");
    node.done("access assign bob readers");
    let reads = |user| {
        let made = made.display();
        let command = format!("read --stream probe --cert {made}/{user}.pem --key {made}/key.pem");
        node.run(&command).status.success()
    };
    let [pem, der, reason, numbered] =
        ["version-1.pem", "version-1.der", "reason.pem", "numbered.der"]
            .map(|name| read(&made.join(name)));
    let mut forged = der.clone();
    *forged.last_mut().unwrap() ^= 1;
    for (what, content, is_whole) in [
        ("version 1", Some(&pem[..]), true),
        ("version 2 without a number", Some(&reason[..]), true),
        ("DER", Some(&numbered[..]), true),
        ("DER after PEM", Some(&[read(&made.join("ca.pem")), der].concat()[..]), true),
        ("cut PEM", Some(&reason[..60]), false),
        ("cut DER", Some(&numbered[..100]), false),
        ("a wrong signature", Some(&forged[..]), false),
        ("no file", None, false),
    ] {
        std::fs::write(&file, "").unwrap();
        eventually("ann reads", || reads("ann"));
        match content {
            Some(content) => std::fs::write(&file, content).unwrap(),
            None => std::fs::remove_file(&file).unwrap(),
        }
        eventually(what, || !reads("ann"));
        assert_eq!(reads("bob"), is_whole, "{what}");
        node.done("read --stream probe");
    }
    let append =
        format!("append probe Probed --cert {0}/ann.pem --key {0}/key.pem", made.display());
    node.refuses(&append, "nothing was written");
}
