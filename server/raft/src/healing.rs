//! A node whose disk was set back to an older copy catches up, and then votes again.
//!
//! 1. The node learns from the leader that it has acknowledged more than it holds ([`memory`](super::memory)).
//!    From then on it has a *debt*: it neither votes nor stands for election. It also refuses the leader, because
//!    it may have forgotten a vote for a later one.
//! 2. The leader makes sure that there is no later leader: a quorum confirms it, without that node.
//! 3. The leader *forgives* the node, and sends the missing entries. They pay the debt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::status::voters_of;
use super::types::{Raft, Vote};

/// Longest wait for the quorum. The node's next refusal starts another attempt.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// Entries that this node has acknowledged and lost. Clones share it.
#[derive(Clone)]
pub(super) struct Debt {
    /// Returns the last entry that the node holds.
    held: Arc<dyn Fn() -> u64 + Send + Sync>,
    owed: Arc<AtomicU64>,
}

impl Debt {
    pub(super) fn new(held: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { held: Arc::new(held), owed: Arc::default() }
    }

    /// Notes that this node once held the log up to `owed`.
    pub(super) fn owe(&self, owed: u64) {
        let held = (self.held)();
        if held < owed && self.owed.fetch_max(owed, Ordering::Relaxed) < owed {
            tracing::warn!(
                held,
                acknowledged = owed,
                "the disk of this node was set back to an older copy; the node catches up, and does not vote \
                 until then (docs/runbooks/lost-disk.md)"
            );
        }
    }

    /// Returns true while the node must stay out of elections.
    pub(super) fn is_open(&self) -> bool {
        (self.held)() < self.owed.load(Ordering::Relaxed)
    }
}

/// Entries that one node has acknowledged to one leader.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Account {
    /// Last entry, from 1, since the node was last forgiven.
    pub(super) acknowledged: u64,
    /// Last entry before that.
    pub(super) owed: u64,
}

/// Accounts of the other nodes, each with the vote of the leader that keeps it. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Accounts(Arc<Mutex<BTreeMap<u64, (Vote, Account)>>>);

impl Accounts {
    pub(super) fn of(&self, node: u64, vote: &Vote) -> Account {
        let known = self.0.lock().get(&node).copied();
        known.filter(|(to, _)| to == vote).map(|(_, account)| account).unwrap_or_default()
    }

    pub(super) fn note(&self, node: u64, vote: Vote, index: u64) {
        let mut account = self.of(node, &vote);
        account.acknowledged = account.acknowledged.max(index);
        self.0.lock().insert(node, (vote, account));
    }

    fn forgive(&self, node: u64) {
        if let Some((_, account)) = self.0.lock().get_mut(&node) {
            account.owed = account.owed.max(std::mem::take(&mut account.acknowledged));
        }
    }
}

/// Forgives the nodes that report that they were set back. Never returns.
pub(super) async fn forgive(raft: Raft, accounts: Accounts, mut set_back: mpsc::Receiver<u64>) {
    while let Some(node) = set_back.recv().await {
        // Of two voters, neither can have been elected without this one.
        let is_sure = voters_of(&raft.metrics().borrow_watched()).len() <= 2;
        let confirmed =
            tokio::time::timeout(CONFIRM_WITHIN, raft.get_read_linearizer(ReadPolicy::ReadIndex));
        if is_sure || matches!(confirmed.await, Ok(Ok(_))) {
            accounts.forgive(node);
        }
    }
    std::future::pending().await
}
