//! Conditions by query: the region that checks them, and the check against the prediction.
//!
//! The sequencer reads no disk. Its caller searches the applied log, and moves the condition's cursor past the part
//! without a match. The sequencer looks at all events beyond that cursor, or gives the submission back.
//!
//! Source: docs/adr/0045-conditions.md.

use std::collections::BTreeSet;

use super::admit::{Predicted, not_held_by_all};
use super::terms::Unsearched;
use super::{Draft, Sequencer, Submission};
use crate::class::{Declared, Home, Lookup};
use crate::groups;
use crate::planted::{self, Bug};
use crate::query::{CONDITION_KEY, Condition, Within};
use crate::refusal::{ConditionFailed, Invalid, Refusal};
use crate::region::Region;

/// Remedies for a condition that cannot be checked.
const DECLARE: &str = "give it one with `anabranch homes declare`";
const NARROW: &str = "limit the condition to a homed category or stream";

/// Result of the caller's search of the applied log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// This event fails the condition.
    Failure(ConditionFailed),
    /// No event does, but a later deletion of one of these streams would.
    Guards(Guarded),
}

/// Streams whose deletion fails a condition, because the writer has read them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Guarded {
    /// These streams.
    Streams(BTreeSet<String>),
    /// All streams of the condition. The writer has read too many events to list their streams.
    All,
}

/// Reason why a submission with a condition is not written.
pub(super) enum Unmet {
    Refused(Refusal),
    Unsearched,
}

impl Sequencer {
    /// Checks the condition of a submission, if it has one, and stores a regional one in the first event. `found` is
    /// the result of the caller's search.
    pub(super) fn check_condition(
        &mut self,
        region: &Region,
        submission: &mut Submission,
        found: Option<Box<Finding>>,
        draft: &mut Draft,
    ) -> Result<(), Unmet> {
        let Some(condition) = submission.condition.as_deref() else { return Ok(()) };
        let is_strict =
            self.is_strict(region, submission, condition, draft).map_err(Unmet::Refused)?;
        let found = match found.as_deref() {
            Some(Finding::Failure(failed)) => Ok(Some(failed.clone())),
            Some(Finding::Guards(guarded)) => self.find(region, condition, Some(guarded), draft),
            None => self.find(region, condition, None, draft),
        };
        if let Some(found) = found.map_err(|Unsearched| Unmet::Unsearched)? {
            return Err(Unmet::Refused(found.into()));
        }
        if let Some(first) = submission.request.events.first_mut()
            && !is_strict
            && !planted::is(Bug::ConditionNotStored)
        {
            first.metadata.insert(CONDITION_KEY.to_owned(), condition.stored().text());
        }
        Ok(())
    }

    fn find(
        &mut self,
        region: &Region,
        condition: &Condition,
        guarded: Option<&Guarded>,
        draft: &mut Draft,
    ) -> Result<Option<ConditionFailed>, Unsearched> {
        let deleted = region.retention().deleted();
        let terms = draft.terms.get_or_insert_default();
        if !planted::is(Bug::ConditionMissesOwnBundle) {
            terms.catch_up(draft.first, &draft.requests);
        }
        match terms.find(&self.own, condition, guarded, deleted)? {
            None => self.recent.find(&self.frontier, condition, guarded, deleted),
            found => Ok(found),
        }
    }

    /// Returns true if this region checks the condition for all regions, and false if only for itself.
    fn is_strict(
        &self,
        region: &Region,
        submission: &Submission,
        condition: &Condition,
        draft: &mut Draft,
    ) -> Result<bool, Refusal> {
        let within = &condition.within;
        // There may be many homes to look at, so the appends of one command share that work.
        let keeps_homes = draft.way.categories.is_empty() && draft.way.moved.is_empty();
        if keeps_homes && draft.at_home.as_ref() == Some(within) {
            return Ok(true);
        }
        let homes = Predicted { overlay: &self.overlay, region };
        let own = &self.own.region;
        let name = within.name();
        let home = one_home(&homes, within)?;
        if home.is_some_and(|home| home.region == *own || planted::is(Bug::ConditionIgnoresHome)) {
            self.unconfirmed_within(&homes, within).map_or(Ok(()), Err)?;
            draft.at_home = Some(within.clone());
            return Ok(true);
        }
        match (home, bound_stream(&homes, submission, home.is_some())) {
            (Some(home), None) => {
                Err(Refusal::NotHome { stream: name.to_owned(), home: home.clone() })
            }
            (Some(Home { region: there, .. }), Some(stream)) => {
                let cause = format!("'{name:.80}' is homed in {there}, but {stream:.80} in {own}");
                Err(refuse("within", &cause, "hand one of them over to the other's home"))
            }
            (None, Some(stream)) => {
                let cause = format!("{stream:.80} is homed in {own}, but '{name:.80}' has no home");
                Err(refuse("within", &cause, &format!("{DECLARE}, or {NARROW}")))
            }
            (None, None) if condition.strict => {
                let cause = format!("'{name:.80}' has no home that could check for all regions");
                Err(refuse("strict", &cause, DECLARE))
            }
            (None, None) => Ok(false),
        }
    }

    /// Refuses while another region may still have written to the streams, unknown to this one.
    fn unconfirmed_within(&self, homes: &Predicted<'_>, within: &Within) -> Option<Refusal> {
        let region = homes.region;
        match within {
            // A category is also the name of one of its streams.
            Within::Stream(name) | Within::Category(name) => self.unconfirmed_for(homes, name),
            Within::All => declarations(homes).into_iter().find_map(|(name, declared)| {
                if declared.ended {
                    not_held_by_all(region, name, declared)
                } else {
                    self.unconfirmed(region, name, &declared.home, declared)
                }
            }),
        }
    }
}

/// Returns a stream that ties the append to this region. One with another home was refused before.
fn bound_stream<'a>(
    homes: &Predicted<'_>,
    submission: &'a Submission,
    with_groups: bool,
) -> Option<&'a str> {
    let written = submission.request.events.iter().map(|event| event.stream.as_str());
    let expected = submission.expectations.iter().map(|on| on.stream.as_str());
    written.chain(expected).find(|stream| {
        homes.home(stream).is_some() || (with_groups && groups::name_in(stream).is_some())
    })
}

/// Returns the home of all streams `within`, or `None` if some have none. Refuses if they have several.
fn one_home<'a>(homes: &'a Predicted<'_>, within: &Within) -> Result<Option<&'a Home>, Refusal> {
    let name = within.name();
    let Some(home) = homes.home(name) else { return Ok(None) };
    let parts = match within {
        Within::Stream(_) => Vec::new(),
        Within::Category(_) => Vec::from_iter(homes.homed(name).map(|declared| (name, declared))),
        Within::All => declarations(homes),
    };
    for (part, declared) in parts.into_iter().filter(|(_, declared)| !declared.ended) {
        let whole = [(part, &declared.home), (part, homes.home_in(declared, part))];
        let mut all = whole.into_iter().chain(homes.apart(part, declared).1);
        if let Some((other, elsewhere)) = all.find(|(_, of)| of.region != home.region) {
            let cause = format!(
                "has several homes: '{name:.80}' is homed in {}, {other:.80} in {}",
                home.region, elsewhere.region
            );
            let remedy = format!("move one with `anabranch homes move`, or {NARROW}");
            return Err(refuse("within", &cause, &remedy));
        }
    }
    Ok(Some(home))
}

/// Returns the categories and patterns that have or had a home, by name. The store's own are left out.
fn declarations<'a>(homes: &'a Predicted<'_>) -> Vec<(&'a str, &'a Declared)> {
    let changed = homes.overlay.declared.keys().map(|name| &**name);
    let mut names: Vec<_> = homes.region.homes().names().chain(changed).collect();
    names.sort_unstable();
    let of_clients = names.into_iter().filter(|name| !name.starts_with('$'));
    of_clients.filter_map(|name| Some((name, homes.declared(name)?))).collect()
}

fn refuse(field: &str, cause: &str, remedy: &str) -> Refusal {
    let problem = format!("{cause}; {remedy}");
    Refusal::NotNow(Invalid::new(format!("condition.{field}"), problem, 0, 0))
}
