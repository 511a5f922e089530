//! The check that no log is sealed while the regions that stay hold different events of it, or of another one.

use anabranch_shard::compare_with;
use futures_util::future::join_all;

use super::{ASK_EVERY, ChangeError, Procedure};

impl Procedure<'_> {
    /// Refuses if a region that answers holds another branch than this one. A silent region cannot be compared, but
    /// a member that is silent for a moment is awaited if the vote needs it.
    pub(super) async fn check_branches(&self) -> Result<(), ChangeError> {
        loop {
            let linked: Vec<_> = self.look(|state, links| {
                state
                    .regions()
                    .iter()
                    .filter(|other| links.direct(other).is_some())
                    .cloned()
                    .collect()
            });
            let compare =
                |other| compare_with(self.shard.state(), self.gossip, self.shard.id(), other);
            let mut silent = Vec::new();
            for (other, forks) in linked.iter().zip(join_all(linked.iter().map(compare)).await) {
                match forks.map(|forks| forks.into_iter().next()) {
                    Some(Some(fork)) => return Err(ChangeError::Forked { fork }),
                    None if other != self.region => silent.push(other),
                    _ => {}
                }
            }
            let lacks_majority = self.look(|state, links| {
                let voters = state.members().iter().filter(|member| {
                    *member == self.own
                        || (*member != self.region
                            && links.hears(state, member)
                            && !silent.contains(member))
                });
                voters.count() < state.membership().majority()
            });
            let Some(other) = silent.first().filter(|_| lacks_majority) else { return Ok(()) };
            self.pause(ASK_EVERY, format!("{other} has not said yet which events it holds"))
                .await?;
        }
    }
}
