//! Groups at their coordinator: storing what they decide, and changing their home.

use anabranch_core::RegionName;
use anabranch_core::kafka::{Code, group};
use tokio::time::Instant;

use super::ledger::Along;
use super::question::{Place, Question};
use super::{Coordinator, Open, Trouble, asking_region, is_on_standby, pass_of};
use crate::Gateway;

/// Distance between the epochs of two forced moves.
const EPOCHS_OF_A_MOVE: u32 = 1 << 17;

impl Coordinator {
    pub(super) async fn handle_group(
        &self,
        gateway: &Gateway,
        question: &Question,
        request: group::Request,
    ) -> Result<Result<group::Answer, Code>, Trouble> {
        let own = gateway.identity().region();
        let (mut slot, quiet_since) = self.groups.lock(&question.id).await?;
        // The slot is empty until the state is stored, so a request that fails or is dropped leaves nothing behind.
        let (mut open, place) = Open::of(gateway, question, slot.take()).await?;
        let is_new = place.head.is_none();
        let epoch = epoch_to_take_over(&place, own);
        if let Some(epoch) = epoch {
            open.ledger.state.take_over(epoch);
        }
        if open.fence(gateway, question).await? || epoch.is_some() {
            open.ledger.store(gateway, Along { epoch, ..Along::default() }).await?;
        }
        let next_home = place
            .wanted
            .or_else(|| asking_region(gateway, question).filter(|_| is_on_standby(gateway)));
        if let Some(to) = next_home.filter(|to| to != own && !is_new) {
            return Err(open.hand_over(gateway, to).await);
        }
        // The members of a group that was only out of memory have been silent all that time.
        let was_here = place.head.is_some_and(|head| head.writer == *own && head.home == *own);
        let leading = self.leading.lock().filter(|(term, _)| was_here && *term == open.term);
        let began = *open
            .began
            .get_or_insert(leading.map_or_else(Instant::now, |(_, since)| since.max(quiet_since)));
        let is_heartbeat = matches!(request, group::Request::Heartbeat(_));
        let answer = open.ledger.state.handle(began.elapsed(), request);
        // A leader that was replaced may still say these things: they give nobody a partition or an offset.
        let is_harmless = matches!(answer, Ok(group::Answer::Wait(_)))
            || (is_heartbeat && answer.is_ok() && gateway.first_shard().raft().is_in_touch());
        if open.ledger.state.take_change() {
            let pass = is_new.then(|| pass_of(gateway, &question.on_behalf));
            match open.ledger.store(gateway, Along { pass, ..Along::default() }).await {
                Err(trouble) if trouble.is_over_quota() => return Ok(Err(Code::PolicyViolation)),
                stored => stored?,
            }
        } else if !is_harmless {
            open.confirm(gateway).await?;
        }
        *slot = Some(open);
        Ok(answer)
    }
}

/// Returns the epoch with which `own` must take a group over without its old home, if that is due. Each forced move has a higher
/// epoch than any that a region can have reached by planned ones, even where this region has not heard of them.
fn epoch_to_take_over(place: &Place, own: &RegionName) -> Option<u32> {
    let epoch = place.head.as_ref().map_or(0, |head| head.epoch);
    let is_due = place.head.as_ref().is_some_and(|head| head.home != *own)
        || epoch / EPOCHS_OF_A_MOVE < place.forced;
    is_due.then(|| place.forced.max(epoch / EPOCHS_OF_A_MOVE + 1).saturating_mul(EPOCHS_OF_A_MOVE))
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Head;
    use super::*;

    #[test]
    fn a_forced_move_outranks_the_moves_before_it() {
        let eu: RegionName = "eu".parse().unwrap();
        let take_over = |known: Option<(u32, &str)>, forced| {
            let head = known.map(|(epoch, home)| Head {
                epoch,
                writer: eu.clone(),
                revision: 0,
                home: home.parse().unwrap(),
            });
            epoch_to_take_over(&Place { head, home: eu.clone(), wanted: None, forced }, &eu)
                .map(|epoch| epoch / EPOCHS_OF_A_MOVE)
        };
        assert_eq!(take_over(Some((1, "eu")), 0), None);
        assert_eq!(take_over(Some((1, "us")), 0), Some(1), "an heir");
        assert_eq!(take_over(Some((1, "us")), 2), Some(2), "back after a planned move");
        assert_eq!(
            take_over(Some((1, "eu")), 2),
            Some(2),
            "back after a forced move whose state has not arrived"
        );
        assert_eq!(take_over(None, 1), Some(1));
        assert_eq!(take_over(Some((2 * EPOCHS_OF_A_MOVE, "eu")), 2), None, "once is enough");
    }
}
