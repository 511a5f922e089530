//! The loss of regions: the drill of docs/runbooks/last-region.md, and the recovery of lost events.

use anabranch_client::wire::FetchRequest;
use anabranch_client::wire::groups_client::GroupsClient;

use super::*;
use crate::backup::{edit_config, start_when_asked};
use crate::page::{blocks, run_plan};
use crate::region::regions_down;

#[tokio::test]
async fn the_last_of_three_regions_says_why_it_refuses_users_and_goes_on_alone() {
    let (_dir, regions) = regions_down(["asia", "eu", "us"]);
    let [asia, mut eu, us] =
        Node::start(regions, |config| config.access.cut_off_limit = Span::millis(5_000));
    let config = eu.process.config();
    let exports = format!("export ANABRANCH_CONFIG={config}");
    let steps = blocks("docs/runbooks/last-region.md");
    eu.user("alice", &["consume orders", "append orders"]).await;
    us.done("append orders-1 Placed");
    us.done("groups create billing --category orders");
    asia.await_done("append probe Probed --regions 3");
    eventually("eu has the group", || eu.done("groups list").contains("billing"));
    drop((asia, us));

    let cause = "access.cut-off-limit; restore the links, or raise the limit";
    eu.await_refusal("health", cause);
    eventually("the status agrees", || {
        eu.done("status").contains("does not serve clients: this node of eu serves no users")
    });
    eu.await_refusal("append orders-2 Refused --user alice --within 1", cause);
    let plain = format!("status --endpoint {}", eu.process.endpoint);
    eu.await_refusal(&plain, "use an https address");
    let park = format!("regions suspend us --config {config}");
    assert!(eu.done(&format!("{park} --dry-run")).contains("such as: billing."));
    eu.await_refusal(&park, "last-region.md");

    eu.process.kill();
    edit_config(&eu.process, |text| text.replace("limit = \"5s\"", "limit = \"30d\""));
    eu.process.spawn(anabranch::<&str>([]));
    eu.await_done("health");
    eu.await_done("append orders-2 Probed --user alice");
    eu.root().append("orders-1", event("Paid")).await.unwrap();
    let fetch = FetchRequest {
        group: "billing".into(),
        member: 1,
        number: 1,
        credits: 1,
        ..Default::default()
    };
    let waits = GroupsClient::new(eu.channel(Some("alice"))).fetch(fetch).await.unwrap_err();
    assert!(waits.message().starts_with("group billing waits for its home us"), "{waits:?}");

    eu.process.stop();
    edit_config(&eu.process, |text| text.replace("limit = \"30d\"", "limit = \"5s\""));
    run_plan(&steps[0], &exports, || start_when_asked(&mut eu.process));
    eu.await_done("append orders-3 Probed --user alice");
    assert!(!eu.done(&format!("regions list --config {config}")).contains("from a backup"));
    eu.root().append("orders-1", event("Sent")).await.unwrap();
    eventually("the global order has each event once", || {
        eu.done("read --all --order global").matches("orders-1@").count() == 3
    });
    assert!(eu.done("groups list").contains("home eu"));
    eu.await_done("health");
}

#[tokio::test]
async fn a_recovery_that_would_lose_retry_keys_is_refused() {
    let (_dir, regions) = two_regions_down();
    let [mut eu, mut us] = Node::start(regions, |_| {});
    eu.user("clerk", &["read *", "append *"]).await;
    eu.user("operator", &["read *", "append *", "operate"]).await;
    eu.await_done("append probe Probed --regions 2");
    us.process.stop();
    let pay = async |node: &Node| {
        let producer = node.root().producer_with(anabranch_client::ProducerId([7; 16]), 0, 1);
        producer.append("payment-1", event("Paid")).await.unwrap().repeated
    };
    assert!(!pay(&eu).await);
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("append probe Probed");
    us.done(&format!("regions remove eu --accept-loss test --config {}", us.process.config()));
    eu.process.spawn(anabranch::<&str>([]));

    let recover = format!("regions recover-events --from {}", eu.url);
    us.await_refusal(
        &format!("{recover} --user clerk"),
        "nothing was appended: eu tells retry keys only",
    );
    assert!(us.done(&format!("{recover} --user clerk --dry-run")).contains("would be appended"));
    assert!(us.done(&format!("{recover} --user operator")).ends_with("appended: 1\n"));
    assert!(pay(&us).await);
}
