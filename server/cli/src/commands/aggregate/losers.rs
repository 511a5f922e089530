//! Warning for aggregates that count events which have lost a conflict, unless their definition says so.
//!
//! A node refuses to declare that. But it may be stored, or two regions may have declared one half each.
//! The warning never fails a command: the caller may not be allowed to see policies or definitions.

use std::time::Duration;

use anabranch_client::{Client, DeclaredPolicy, Order, Policy};
use serde_json::Value;
use tokio::time::timeout;

use crate::commands::print::clean;

/// Longest delay of a command for one question.
const PATIENCE: Duration = Duration::from_secs(5);

/// Warns about this category, or about all if it is empty.
pub async fn warn(client: &Client, category: &str) {
    for declared in policies(client, category).await {
        warn_of_policy(client, &declared.category, &declared.policy).await;
    }
}

async fn warn_of_policy(client: &Client, category: &str, policy: &Policy) {
    if *policy != Policy::KeepAll
        && let Ok(Ok(known)) = timeout(PATIENCE, client.definitions(category)).await
        && let Some(newest) = known.iter().max_by_key(|status| status.version)
    {
        tell(category, &newest.definition, policy);
    }
}

async fn policies(client: &Client, category: &str) -> Vec<DeclaredPolicy> {
    match timeout(PATIENCE, client.policies(category, Order::Regional)).await {
        Ok(Ok(known)) => known.policies,
        _ => Vec::new(),
    }
}

fn tell(category: &str, definition: &Value, policy: &Policy) {
    if *policy != Policy::KeepAll && definition.get("losers").is_none() {
        let text = format!(
            "the aggregates of {category} also count events that lose under its policy {policy}; \
             choose with losers = \"ignore\" or losers = \"count\" in the next version of the definition"
        );
        eprintln!("warning: {}", clean(&text));
    }
}
