//! Refuses a check that would hold only in this region, while other regions append too (docs/adr/0061-checks.md).

use super::admit::Predicted;
use super::{Expected, Sequencer, Submission};
use crate::class::Lookup;
use crate::event::category;
use crate::planted::{self, Bug};
use crate::query::{Condition, Within};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;
use crate::timer::target_of;

impl Sequencer {
    /// Refuses an expected revision or a condition whose category has neither a home nor a conflict policy.
    pub(super) fn unprotected(&self, region: &Region, submission: &Submission) -> Option<Refusal> {
        let Submission { request, expectations, condition, regional_checks, .. } = submission;
        if (expectations.is_empty() && condition.is_none())
            || *regional_checks
            || !region.has_safe_defaults()
            || region.appending().nth(1).is_none()
            || planted::is(Bug::CheckHoldsOnlyHere)
        {
            return None;
        }
        let homes = Predicted { overlay: &self.overlay, region };
        let lacks_policy = |name: &&str| !name.starts_with('$') && !region.has_policy(name);
        // A stream that exists in one region exists in all.
        let exact = expectations
            .iter()
            .filter(|on| !matches!(on.expected, Expected::Any | Expected::Exists));
        let homeless = exact.filter(|on| homes.home(&on.stream).is_none());
        if let Some(name) = homeless.map(|on| category(&on.stream)).find(lacks_policy) {
            return Some(self.refusal("expectations", name, name));
        }
        // A strict condition without a home has a refusal of its own.
        let Condition { within, .. } = condition.as_deref().filter(|it| !it.strict)?;
        let name = within.name();
        if homes.home(name).is_some() {
            return None;
        }
        let lacking = match within {
            // Its breaches are listed for the streams that it writes to.
            Within::All => request
                .events
                .iter()
                .map(|event| category(target_of(&event.stream)))
                .find(lacks_policy),
            Within::Category(_) | Within::Stream(_) => Some(category(name)).filter(lacks_policy),
        };
        Some(self.refusal("condition", category(name), lacking?))
    }

    /// Names the two remedies: a home for `homed`, or a policy for `lacking`.
    fn refusal(&self, field: &str, homed: &str, lacking: &str) -> Refusal {
        let own = &self.own.region;
        let problem = format!(
            "another region could accept the same check, because '{lacking}' has no home and no conflict policy. To \
             check in one region for all, run `anabranch homes declare '{homed}' {own}`. To accept conflicts, run \
             `anabranch conflicts policy '{lacking}' keep-all`, or name another policy (docs/model/homes.md)"
        );
        Refusal::NotNow(Invalid::new(field, problem, 0, 0))
    }
}
