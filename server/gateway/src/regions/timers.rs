//! Keeps a successor from firing timers that a lost event may have cancelled, unless an operator has chosen that.

use anabranch_base::env::blocking;
use anabranch_core::region::Region;
use anabranch_core::timer::holds::BY_HAND;

use super::{ChangeError, Procedure, Terms};

impl Procedure<'_> {
    /// Refuses if this region would get waiting timers of the other one, and nothing holds them.
    ///
    /// A timer that is not due yet counts too: its cancellation is just as lost when its time comes.
    pub(super) async fn check_timers(&self, terms: &Terms) -> Result<(), ChangeError> {
        if terms.has_chosen_timers {
            return Ok(());
        }
        let shard = self.shard.clone();
        let holds = blocking(move || shard.shown_timer_holds()).await;
        // A restore holds timers in its own name. The hold of a third region ends without regard to this one.
        let names = [self.region.as_str(), self.own.as_str(), BY_HAND];
        if holds.iter().any(|(name, _)| names.contains(&name)) {
            return Ok(());
        }
        let is_gained = |state: &Region, stream: &str| {
            let estate = state.membership().estate(self.region);
            state.home_of_timers(stream).is_some_and(|home| estate.contains(&home))
                && !state.fires_timers_of(stream)
        };
        let region = self.region.clone();
        match self.shard.has_waiting_timer(self.deadline, is_gained).await {
            Some(false) => Ok(()),
            Some(true) => Err(ChangeError::Timers { region }),
            None => Err(ChangeError::Unfinished {
                waited: self.waited(),
                problem: format!(
                    "this node cannot tell yet if timers of {region} wait (--hold-timers and --fire-timers do not \
                     need to know)"
                ),
            }),
        }
    }
}
