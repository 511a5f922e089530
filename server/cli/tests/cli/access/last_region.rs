//! The drill of docs/runbooks/last-region.md.

use anabranch_client::wire::FetchRequest;
use anabranch_client::wire::groups_client::GroupsClient;

use super::*;
use crate::backup::{destroy, edit_config};
use crate::page::{blocks, run_block};
use crate::region::regions_down;

#[tokio::test]
async fn the_last_of_three_regions_says_why_it_refuses_users_and_goes_on_alone() {
    let (dir, regions) = regions_down(["asia", "eu", "us"]);
    let [asia, mut eu, us] =
        Node::start(regions, |config| config.access.cut_off_limit = Span::millis(5_000));
    let config = eu.process.config();
    let place = dir.path().join("backup").display().to_string();
    let exports = format!("export ANABRANCH_CONFIG={config} BACKUP={place}");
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
    let park = format!("regions park us --config {config}");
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

    run_block(&steps[0], &exports);
    destroy(&mut eu.process);
    edit_config(&eu.process, |text| text.replace("limit = \"30d\"", "limit = \"5s\""));
    eu.done(&format!("restore {place} --as installation --config {config}"));
    eu.process.spawn(anabranch::<&str>([]));
    eu.await_done("append orders-3 Probed --user alice");
    run_block(&steps[1], &exports);
    eu.root().append("orders-1", event("Sent")).await.unwrap();
    eventually("the global order has each event once", || {
        eu.done("read --all --order global").matches("orders-1@").count() == 3
    });
    assert!(eu.done("groups list").contains("home eu"));
    eu.await_done("health");
}
