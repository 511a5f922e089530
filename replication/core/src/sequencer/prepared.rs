//! Rules for appends in two phases: one region writes the records, and each prepare gets one decision.

use super::{Expected, Sequencer, Submission};
use crate::class::Home;
use crate::event::Event;
use crate::planted::{self, Bug};
use crate::prepared::{self, ABORTED, COMMITTED, PREPARED};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;

impl Sequencer {
    /// Checks the prepare or the decision in a submission, if it has one.
    pub(super) fn check_prepared(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<(), Refusal> {
        let events = &submission.request.events;
        let Some(at) = events.iter().position(|event| event.stream.starts_with(prepared::PREFIX))
        else {
            return Ok(());
        };
        if submission.condition.is_some() {
            let problem =
                "have a condition, which cannot be held between two phases; append in one phase";
            return Err(Invalid::new("expectations", problem, 0, 0).into());
        }
        let Event { stream, kind, .. } = &events[at];
        let names_prepare = submission.expectations.iter().any(|on| {
            on.stream == *stream
                && matches!(on.expected, Expected::Revision(revision) if revision % 2 == 0)
        });
        let is_record = at + 1 == events.len()
            && (kind == PREPARED || ([COMMITTED, ABORTED].contains(&&**kind) && names_prepare));
        let Some((name, writer)) = prepared::parts(stream).filter(|_| is_record) else {
            let problem = "is a stream of prepared transactions; use the calls for them";
            return Err(Invalid::new(format!("events[{at}].stream"), problem, 0, 0).into());
        };
        if !region.speaks_for(&writer) && !planted::is(Bug::AnyRegionDecides) {
            let decider = region.membership().heir(&writer).unwrap_or(&writer).clone();
            return Err(if decider == self.own.region {
                Refusal::no_leader(format!(
                    "{decider} takes over the transactions of {writer} once it has heard from all regions"
                ))
            } else {
                Refusal::NotHome {
                    stream: stream.clone(),
                    home: Home { region: decider, epoch: 1 },
                }
            });
        }
        if kind == PREPARED
            && prepared::is_in_doubt(self.next_revision(region, stream))
            && !planted::is(Bug::PreparedOverDoubt)
        {
            let problem = format!("{name} has a transaction in doubt; commit or abort it first");
            return Err(Refusal::NotNow(Invalid::new("name", problem, 0, 0)));
        }
        self.check_all_here(region, submission, stream)
    }
}
