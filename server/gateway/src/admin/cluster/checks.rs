//! Asks the operator before a step that changes what stored settings mean, or what applications must declare.

use anabranch_core::atlas::members::Status as Part;
use anabranch_core::{Region, RegionName};
use tonic::Status;

use crate::regions::Goal;

/// Refuses to finalize the format that brings the refusal, if it may meet an application.
pub(super) fn before_finalizing(state: &Region) -> Result<(), Status> {
    let begins = !state.has_safe_defaults() && state.appending().count() > 1;
    ask(state, begins, "After the upgrade")
}

/// Refuses to finalize while a pattern has a retention policy. It has had no effect so far, and would begin to delete.
pub(super) fn has_no_idle_pattern(state: &Region) -> Result<(), Status> {
    let Some(start) = state.retention_patterns().next().filter(|_| !state.has_safe_defaults())
    else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "nothing has changed. The retention policy of {start}* has had no effect so far, and would begin to delete events. Run \
         `anabranch retention clear --category '{start}*'`, and set it again after the upgrade if you want it"
    )))
}

/// Refuses to let a second region append, if the refusal may then meet an application.
pub(super) fn before_change(
    state: &Region,
    region: &RegionName,
    goal: &Goal,
) -> Result<(), Status> {
    let members = state.membership();
    let adds_writer = match goal {
        // A region that comes back has appended beside the others before.
        Goal::Join(_) => members.status(region).is_none(),
        Goal::Promote => members.status(region) == Some(Part::Member) && members.is_standby(region),
        _ => false,
    };
    let begins = adds_writer && state.has_safe_defaults() && state.appending().count() == 1;
    ask(state, begins, &format!("Once {region} appends too"))
}

fn ask(state: &Region, begins: bool, when: &str) -> Result<(), Status> {
    let Some(home) = state.appending().next().filter(|_| begins && !state.protects_all_checks())
    else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "nothing has changed. {when}, an expected revision or a condition is refused unless its category has a home or a \
         conflict policy. Choose first: `anabranch homes declare '*' {home}` checks in one region for all, and `anabranch \
         conflicts policy '*' keep-all` accepts conflicts. If each category that needs one has its own, pass --strict-checks \
         (docs/model/homes.md)"
    )))
}
