//! Conditions of users who may read only some streams.

use super::*;

#[tokio::test]
async fn a_cursor_that_passed_over_hidden_events_guards_only_the_visible_streams() {
    let (dir, node) = Node::alone();
    node.user("ada", &["read orders", "append orders"]).await;
    node.await_done("append wages-1 Claimed --tag seat --unless tag=seat");
    let cursor = dir.path().join("seen").display().to_string();
    node.done(&format!("read --tag seat --save-cursor {cursor} --user ada"));
    node.user("ada", &["read *"]).await;
    let claim = format!("append orders-1 Claimed --unless tag=seat --after {cursor} --user ada");
    node.refuses(&claim, "fewer permissions");
    node.refuses(&format!("{claim} --unless-category wages"), "fewer permissions");
    node.done(&format!("{claim} --unless-category orders"));
}
