//! The recipes of the manual, run across a partition by a user who logs in.

use super::*;
use crate::page::{blocks, run_block};
use crate::region::two_linked_regions_down;

#[tokio::test(flavor = "multi_thread")]
async fn the_recipes_work_across_a_partition() {
    let (_dir, regions, link) = two_linked_regions_down();
    let [eu, us] = Node::start(regions, |_| {});
    eu.user("shop", &["read *", "append *", "declare *", "delete *", "operate"]).await;
    us.await_done("status --user shop");
    let exports = format!(
        "export EU={} US={} ANABRANCH_CA={} ANABRANCH_USER=shop ANABRANCH_PASSWORD='{PASSWORD}'",
        eu.url,
        us.url,
        eu.config.tls.ca.display()
    );
    // Each recipe has three blocks: before, during and after the partition.
    let blocks = blocks("docs/model/recipes.md");
    assert_eq!(blocks.len(), 6 * 3);
    let run = |phase: usize| -> usize {
        blocks.iter().skip(phase).step_by(3).map(|block| run_block(block, &exports)).sum()
    };
    assert_eq!(run(0), 21);
    link.cut();
    assert_eq!(run(1), 17);
    link.heal();
    assert_eq!(run(2), 23);
}
