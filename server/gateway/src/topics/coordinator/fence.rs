//! Members and transactional producers from before a seal or a restore.
//!
//! A member may have read lost records, and many clients check no leader epochs.
//! It would read on behind the heir's first records, and commit that. So it is removed from its group. It then joins
//! again, and begins at the committed offsets.
//!
//! A producer may have staged lost batches, or ended its transaction. Its commit would then publish the wrong records.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::members::Change;
use anabranch_core::kafka::category_of;
use anabranch_core::kafka::group::{Group, Request};
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::transaction::Transaction;

use super::question::Question;
use super::{Open, Trouble, ledger};
use crate::Gateway;
use crate::topics::epochs::{FIRST, after};

impl<T> Open<T> {
    /// Returns the number of changes of regions that were decided at the ledger's last request.
    async fn changes_known(
        &mut self,
        gateway: &Gateway,
        question: &Question,
    ) -> Result<usize, Trouble> {
        let log = gateway.first_shard().state();
        let now = log.region(|region| region.membership().decided().len());
        let known = match (self.changes.replace(now), self.ledger.head.as_ref()) {
            (Some(known), _) => known,
            (None, Some(head)) if now > 0 => {
                let reader = Arc::clone(log);
                let stream = ledger::stream_of(&question.ledger(), &head.writer);
                let revision = head.revision;
                let last = blocking(move || ledger::read(&reader, &stream, revision)).await?;
                log.region(|region| region.membership().known_to(&last.held())) as usize
            }
            (None, _) => now,
        };
        Ok(known)
    }
}

impl Open<Transaction> {
    /// Fences the producer if the end of the ledger may be lost.
    pub(super) async fn fence(
        &mut self,
        gateway: &Gateway,
        question: &Question,
    ) -> Result<(), Trouble> {
        let known = self.changes_known(gateway, question).await?;
        let Some(head) = &self.ledger.head else { return Ok(()) };
        let may_be_cut = gateway.region(|region| {
            region.membership().decided()[known..].iter().any(|one| match &one.what {
                Change::Seal { region, .. } => *region == head.home,
                other => matches!(other, Change::Restore { .. }),
            })
        });
        if may_be_cut {
            self.ledger.state.fence_all();
        }
        Ok(())
    }
}

impl Open<Group> {
    /// Removes all members if a topic of the group may have been cut since its last request. Returns true if the group
    /// must be stored.
    pub(super) async fn fence(
        &mut self,
        gateway: &Gateway,
        question: &Question,
    ) -> Result<bool, Trouble> {
        let log = gateway.first_shard().state();
        let known = self.changes_known(gateway, question).await?;
        let group = &mut self.ledger.state;
        let may_be_cut = log.region(|region| {
            let mut categories = group.topics().flat_map(category_of);
            let changes = &region.membership().decided()[known..];
            changes.iter().any(|one| matches!(one.what, Change::Restore { .. }))
                || (after(changes) > FIRST
                    && categories.any(|category| log_partitions(region, &category).is_some()))
        });
        if may_be_cut {
            let time = self.began.map_or(Duration::ZERO, |began| began.elapsed());
            for member in Vec::from_iter(group.members().keys().cloned()) {
                // This fails only for a member that has just timed out.
                let _ = group.handle(time, Request::Leave(member));
            }
        }
        Ok(group.take_change())
    }
}
