//! No repair brings revoked access back.

use anabranch_server::utc::utc;

use super::*;
use crate::backup::destroy;

const NEW_PASSWORD: &str = "another horse";

async fn add_users(node: &Node) {
    for name in ["eve", "bob", "ada"] {
        node.user(name, &["read *"]).await;
    }
}

async fn lock_out(node: &Node) {
    // The changes are made, whether or not another region confirms them.
    node.run("access remove user eve");
    let changed = node.root().change_access([password("bob", NEW_PASSWORD)]).await;
    assert!(matches!(changed, Ok(()) | Err(anabranch_client::ReadError::Unconfirmed(_))));
    node.user("mallory", &["read *"]).await;
}

/// Returns the users who can read with their first password.
fn readers(node: &Node) -> Vec<&'static str> {
    let reads =
        |name: &&str| node.run(&format!("read --stream probe --user {name}")).status.success();
    ["eve", "bob", "mallory", "ada"].into_iter().filter(reads).collect()
}

#[tokio::test]
async fn a_restore_to_an_earlier_time_keeps_users_out_from_its_first_answer_on() {
    let (dir, mut eu) = Node::alone();
    let (place, config) = (dir.path().join("backup").display().to_string(), eu.process.config());
    add_users(&eu).await;
    let good_ms = eu.root().append("order-1", event("Placed")).await.unwrap().stamp.unix_ms();
    while eu.root().append("order-2", event("Bad")).await.unwrap().stamp.unix_ms() == good_ms {}
    lock_out(&eu).await;
    eu.done(&format!("backup create --new {place} --config {config}"));
    destroy(&mut eu.process);

    let said = eu.done(&format!(
        "restore {place} --as installation --until {} --config {config}",
        utc(good_ms)
    ));
    eu.process.spawn(anabranch::<&str>([]));
    eventually("it serves", || {
        let readers = readers(&eu);
        assert!(readers.iter().all(|name| *name == "ada"), "{readers:?}");
        !readers.is_empty()
    });
    assert!(
        ["user eve", "user bob", "user mallory"].iter().all(|user| said.contains(user)),
        "{said}"
    );
    let bob = eu.builder().login(Login::password("bob", NEW_PASSWORD)).build().unwrap();
    assert_eq!(bob.read_stream("order-1").collect().await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_recovery_repeats_what_took_access_away_and_names_the_rest() {
    let (_dir, regions) = two_regions_down();
    let [mut eu, mut us] = Node::start(regions, |_| {});
    add_users(&eu).await;
    eu.user("admin", &["administer"]).await;
    eu.await_done("append probe Probed --regions 2");
    us.process.stop();
    lock_out(&eu).await;
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("append probe Probed");
    us.done(&format!("regions remove eu --accept-loss test --config {}", us.process.config()));
    eu.process.spawn(anabranch::<&str>([]));

    let recover = format!("regions recover-events --from {} --user admin", eu.url);
    us.await_done(&format!("{recover} --dry-run"));
    assert_eq!(readers(&us), ["eve", "bob", "ada"]);
    let said = us.done(&recover);
    assert_eq!(readers(&us), ["ada"], "{said}");
    assert!(
        said.contains("user bob loses: password  repeated; its new password is lost"),
        "{said}"
    );
    assert!(
        said.lines().any(|line| line.contains("user mallory") && line.ends_with("not repeated")),
        "{said}"
    );
}

#[tokio::test]
async fn an_import_after_a_restore_repeats_what_took_access_away() {
    let (dir, mut eu) = Node::alone();
    let [place, file] =
        ["backup", "saved.ndjson"].map(|name| dir.path().join(name).display().to_string());
    let config = eu.process.config();
    add_users(&eu).await;
    eu.done(&format!("backup create --new {place} --config {config}"));
    lock_out(&eu).await;
    eu.user("admin", &["administer"]).await;
    eu.done(&format!("export {file} --user admin"));
    assert!(!std::fs::read_to_string(&file).unwrap().contains("argon2"));
    destroy(&mut eu.process);
    eu.done(&format!("restore {place} --as installation --config {config}"));
    eu.process.spawn(anabranch::<&str>([]));
    eu.await_done("append probe Probed");
    assert_eq!(readers(&eu), ["eve", "bob", "ada"]);

    eu.done(&format!("import {file}"));
    assert_eq!(readers(&eu), ["ada"]);
}

#[tokio::test]
async fn a_recovery_brings_back_who_has_deleted_and_revoked() {
    let (_dir, regions) = two_regions_down();
    let [mut eu, mut us] = Node::start(regions, |_| {});
    add_users(&eu).await;
    for name in ["admin", "carol"] {
        eu.user(name, &["administer"]).await;
    }
    eu.await_done("append order-1 Placed --regions 2");
    us.process.stop();
    // Both changes are made, whether or not the command can report that another region has them.
    eu.run("delete order-1 --user carol");
    eu.run("access remove user eve --user carol");
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("append probe Probed");
    us.done(&format!("regions remove eu --accept-loss test --config {}", us.process.config()));
    eu.process.spawn(anabranch::<&str>([]));

    let recover = format!("regions recover-events --from {}", eu.url);
    us.await_done(&format!("{recover} --user admin"));
    assert!(us.done(&format!("{recover} --user admin")).ends_with("appended: 0\n"));
    let audit = us.done("audit");
    let of_carol = Vec::from_iter(audit.lines().filter(|line| line.contains(r#""user":"carol""#)));
    assert!(of_carol.iter().all(|line| line.contains(r#""recovered":"eu/"#)), "{audit}");
    for words in ["order-1", "user eve"] {
        assert!(of_carol.iter().any(|line| line.contains(words)), "{words}: {audit}");
    }
    us.refuses(&recover, "--user");
    let forged = event("Allowed").metadata(anabranch_core::happened::RECOVERED_KEY, "eu/1");
    let clerk = us.user("clerk", &["append *", "operate"]).await;
    let refused = clerk.append("$audit-eu", forged).await.unwrap_err();
    assert!(matches!(refused.refusal(), Some(Refusal::Denied(_))), "{refused}");
}
