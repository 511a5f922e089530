//! Transactions of all regions that have staged batches, from this node's log.

use std::collections::BTreeSet;

use anabranch_base::env::blocking;
use anabranch_core::kafka::transaction::Transaction;
use anabranch_core::kafka::{Code, STAGED_PREFIX, TRANSACTION_PREFIX};

use super::Trouble;
use super::ledger::{Head, Ledger};
use crate::Gateway;

/// Returns the ids whose batches are neither committed nor aborted.
pub(super) fn ids(gateway: &Gateway) -> BTreeSet<String> {
    gateway.region(|region| {
        let streams = region.retention().deleted().copies().open();
        let id =
            |stream: &str| Some(stream.strip_prefix(STAGED_PREFIX)?.rsplit_once('/')?.0.into());
        streams.filter_map(id).collect()
    })
}

/// Reads the state of an id. One that is damaged can commit nothing, so it counts as unknown. Waits for the disk.
fn read(gateway: &Gateway, id: &str) -> Result<Option<(Head, Transaction)>, Trouble> {
    let name = format!("{TRANSACTION_PREFIX}{id}");
    let ledger = Head::of(gateway.first_shard().state(), &name)
        .and_then(|head| Ledger::load(gateway, &name, head));
    match ledger {
        Ok(Ledger { head, state, .. }) => Ok(head.map(|head| (head, state))),
        Err(Trouble::Damaged(_)) => Ok(None),
        Err(trouble) => Err(trouble),
    }
}

/// Returns the states of all these ids, or a code after which consumers ask again.
pub(in crate::topics) async fn open_transactions(
    gateway: &Gateway,
) -> Result<Vec<Transaction>, Code> {
    let (ids, gateway) = (ids(gateway), gateway.clone());
    let states = move || {
        let ledgers = ids.iter().filter_map(|id| read(&gateway, id).transpose());
        ledgers.map(|ledger| Ok(ledger?.1)).collect::<Result<_, Trouble>>()
    };
    blocking(states).await.map_err(|trouble| {
        tracing::debug!(%trouble, "cannot read the open transactions; the Kafka client will ask again");
        Code::NotLeaderOrFollower
    })
}

/// Returns the ids whose transaction this region must abort, because its time is over or its region is sealed. Waits for the disk.
pub(super) fn overdue(gateway: &Gateway) -> Vec<String> {
    let now_ms = gateway.clock().unix_ms();
    let is_due = |(head, state): (Head, Transaction)| {
        let own = gateway.identity().region();
        gateway.region(|region| {
            let is_inherited =
                region.membership().heir(&head.home) == Some(own) && region.is_settled(&head.home);
            is_inherited || (head.home == *own && state.is_overdue(now_ms))
        })
    };
    ids(gateway)
        .into_iter()
        .filter(|id| read(gateway, id).ok().flatten().is_some_and(is_due))
        .collect()
}
