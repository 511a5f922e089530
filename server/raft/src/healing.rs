//! A node whose disk was lost, or set back to an older copy, catches up and then votes again.
//!
//! 1. The node learns that it lacks entries ([`memory`](super::memory)). It refuses the leader, because it may have
//!    forgotten a vote for a later one. The refusal is a [`Plea`].
//! 2. The leader commits a blank entry without that node. So there is no later leader, and a quorum of the others holds
//!    all that the node has forgotten. A candidate that still counts a forgotten vote lacks the entry, and cannot win.
//! 3. The leader *forgives* the node, and sends the log. The entries up to the blank one are the node's
//!    [debt](super::debt).
//!
//! A new node takes the same steps, because it cannot know that it is new.
//!
//! Source: docs/adr/0043-lost-disk.md.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::status::voters_of;
use super::types::{Raft, Vote, index_of};

/// Longest wait for the quorum. The node's next refusal starts another attempt.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

/// Request of a node to be forgiven.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plea {
    pub(super) node: u64,
    /// Random number of the node's process, so that no answer to an earlier process counts.
    pub(super) nonce: u64,
}

/// Entries that one node has acknowledged to one leader.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Account {
    /// Last entry, from 1, since the node was last forgiven.
    pub(super) acknowledged: u64,
    /// Last entry of its debt.
    pub(super) owed: u64,
    /// Nonce of the plea that was last granted.
    pub(super) forgiven: u64,
    /// True if its disk was full at its last answer.
    pub(super) is_full: bool,
}

/// Accounts of the other nodes, each with the vote of the leader that keeps it. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Accounts(Arc<Mutex<BTreeMap<u64, (Vote, Account)>>>);

impl Accounts {
    pub(super) fn of(&self, node: u64, vote: &Vote) -> Account {
        let known = self.0.lock().get(&node).copied();
        known.filter(|(to, _)| to == vote).map(|(_, account)| account).unwrap_or_default()
    }

    pub(super) fn note(&self, node: u64, vote: Vote, index: u64, is_full: bool) {
        self.change(node, vote, |account| {
            account.acknowledged = account.acknowledged.max(index);
            account.is_full = is_full;
        });
    }

    fn change(&self, node: u64, vote: Vote, change: impl FnOnce(&mut Account)) {
        let mut accounts = self.0.lock();
        let known = accounts.entry(node).or_insert((vote, Account::default()));
        if known.0 < vote {
            *known = (vote, Account::default());
        }
        if known.0 == vote {
            change(&mut known.1);
        }
    }
}

/// Forgives the nodes that ask for it. Never returns.
pub(super) async fn forgive(raft: Raft, accounts: Accounts, mut pleas: mpsc::Receiver<Plea>) {
    while let Some(Plea { node, nonce }) = pleas.recv().await {
        let vote = raft.metrics().borrow_watched().vote;
        // Refusals arrive until the node has the answer.
        if nonce != 0 && accounts.of(node, &vote).forgiven == nonce {
            continue;
        }
        if let Ok(Some((vote, owed))) = timeout(CONFIRM_WITHIN, confirm(&raft, node)).await {
            let forgiven = Account { acknowledged: 0, owed, forgiven: nonce, is_full: false };
            accounts.change(node, vote, |account| *account = forgiven);
        }
    }
    std::future::pending().await
}

/// Makes sure that nothing depends on the memory of `node`. Returns the vote of this leader, and the node's debt.
async fn confirm(raft: &Raft, node: u64) -> Option<(Vote, u64)> {
    let metrics = raft.metrics().borrow_watched().clone();
    let voters = voters_of(&metrics);
    // Of two voters, the other one has decided nothing without this one.
    let is_pair = voters == [metrics.id, node].into();
    if is_pair || planted::is(Bug::ForgivenWithoutQuorum) {
        return Some((metrics.vote, metrics.last_log_index? + 1));
    }
    // Without a quorum, each attempt would leave an entry in the log.
    let _confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
    let entry = raft.write_blank().await.ok()?.log_id;
    Some((Vote { leader_id: entry.leader_id, committed: true }, index_of(&entry)))
}
