//! Two users who choose the same name for a savepoint or a transaction.

use super::*;

#[tokio::test]
async fn a_user_cannot_replace_the_savepoint_of_other_streams() {
    let (_dir, node) = Node::alone();
    let alice = node.user("alice", &["consume orders"]).await;
    let bob = node.user("bob", &["consume wages"]).await;
    node.user("carol", &["consume wages"]).await;
    node.done("groups create payroll --category wages");
    node.done("groups create shop --category orders");
    node.done("groups savepoint payroll night --user bob");
    node.refuses("groups savepoint shop night --user alice", "belongs to another user");
    node.done("groups savepoint payroll night --user carol");

    let cursor = bob.savepoint("night").await.unwrap();
    bob.save("plain", &cursor).await.unwrap();
    bob.save("plain", &cursor).await.unwrap();
    node.root().save("root", &cursor).await.unwrap();
    for name in ["night", "plain", "root"] {
        let refused = alice.save(name, &cursor).await.unwrap_err().to_string();
        assert!(refused.contains("belongs to another user"), "{name}: {refused}");
    }
    eventually("it is audited", || {
        node.done("audit").contains("save savepoint night of group payroll")
    });
}

#[test]
fn no_group_begins_at_a_savepoint_that_passed_over_its_events() {
    let (_dir, node) = Node::alone();
    for command in [
        "append wages-1 Raised",
        "append orders-1 Viewed",
        "append orders-1 Placed",
        "groups create payroll --category wages",
        "groups create shop --category orders --type Placed",
        "groups consume shop --limit 1",
        "groups savepoint shop night",
    ] {
        node.done(command);
    }
    node.refuses("groups reset payroll savepoint:night", "would skip");
    assert!(node.done("groups describe payroll").contains("lag: 1 event"));
    node.refuses("groups create wider --category orders --from savepoint:night", "would skip");
    node.done("groups create narrower --prefix orders-1 --type Placed --from savepoint:night");
    node.done("groups reset shop savepoint:night");
    node.done("groups consume payroll --limit 1");
    node.done("groups reset payroll savepoint:night");
}

#[tokio::test]
async fn a_plain_savepoint_drops_no_waiting_events_unless_a_like_group_was_there() {
    let (_dir, node) = Node::alone();
    let client = node.root();
    let save_as_earlier_versions = async |group: &str| {
        node.done(&format!("groups consume {group} --limit 1"));
        let cursor = client.group(group).describe(None).await.unwrap().cursor;
        client
            .save(group, &anabranch_core::Cursor::decode(cursor).unwrap().unscoped())
            .await
            .unwrap();
    };
    node.done("append wages-1 Raised");
    node.done("append orders-1 Placed");
    for group in ["payroll --category wages", "shop --category orders", "twin --category orders"] {
        node.done(&format!("groups create {group}"));
    }
    save_as_earlier_versions("shop").await;
    node.done("groups reset payroll end");
    node.done("groups reset payroll start");
    node.refuses("groups reset payroll savepoint:shop", "would skip");
    node.refuses("groups create audit --category wages --from savepoint:shop", "would skip");
    node.done("groups reset twin savepoint:shop");
    node.done("groups create new --type Placed --from savepoint:shop");
    save_as_earlier_versions("payroll").await;
    for place in ["start", "savepoint:payroll", "savepoint:shop"] {
        node.done(&format!("groups reset payroll {place}"));
    }
    node.done("groups delete shop");
    node.refuses("groups create audit --type Raised --from savepoint:shop", "would skip");
}

#[tokio::test]
async fn a_group_that_began_at_a_plain_savepoint_vouches_for_no_other() {
    let (_dir, node) = Node::alone();
    let client = node.root();
    node.done("groups create payroll --category wages");
    node.done("append wages-1 Raised");
    node.done("append orders-1 Placed");
    let mut events = client.read_all().events();
    while events.next().await.transpose().unwrap().is_some() {}
    client.save("read", &events.cursor().unwrap()).await.unwrap();
    node.done("groups create twin --category wages --from savepoint:read");
    node.refuses("groups reset payroll savepoint:read", "would skip");
    node.done("groups reset twin start");
    node.done("groups reset twin savepoint:read");
}

#[tokio::test]
async fn each_user_has_its_own_names_of_transactions() {
    let (_dir, node) = Node::alone();
    let alice = node.user("alice", &["append orders"]).await;
    node.user("bob", &["append wages"]).await;
    node.done("append wages-1 Raised --prepare job --user bob");
    node.done("append wages-1 Raised --prepare shared");
    assert_eq!(alice.in_doubt("").await.unwrap(), []);
    for name in ["job", "shared"] {
        node.done(&format!("append orders-1 Placed --prepare {name} --user alice"));
        node.refuses(&format!("append wages-1 Raised --prepare {name} --user bob"), "in doubt");
    }
    let own = alice.in_doubt("").await.unwrap();
    assert_eq!(Vec::from_iter(own.iter().map(|one| &*one.name)), ["job", "shared"]);
    node.done("transactions commit shared/eu --user alice");
    node.done("transactions abort shared --user bob");
    node.refuses("transactions abort job", "such as job@alice");
    node.done("transactions abort job@bob");
    node.done("transactions commit job");
    assert_eq!(node.root().read_stream("orders-1").collect().await.unwrap().len(), 2);
    assert_eq!(node.root().in_doubt("").await.unwrap(), []);
}

#[tokio::test]
async fn no_group_begins_after_events_that_the_author_of_the_savepoint_may_not_see() {
    let (_dir, node) = Node::alone();
    let alice = node.user("alice", &["read orders", "consume orders"]).await;
    node.done("append wages-1 Raised");
    node.done("append orders-1 Placed");
    let mut events = alice.read_all().events();
    while events.next().await.transpose().unwrap().is_some() {}
    alice.save("all", &events.cursor().unwrap()).await.unwrap();
    node.refuses("groups create payroll --category wages --from savepoint:all", "would skip");
    node.done("groups create shop --category orders --from savepoint:all");
}
