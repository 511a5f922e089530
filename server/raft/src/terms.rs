//! Refuses terms that no election can have reached.
//!
//! Each election adds one to the term, and a node keeps the highest term that it hears of. A broken node, or
//! someone with a stolen key, could send an absurd term. After the last possible term there can be no
//! election, so a single such message could leave the region without a leader for ever. It is refused before
//! any of it is stored.

use super::types::AppendRequest;

/// Largest step from the last term that this node knows to a new one. A term lasts at least `election-min`.
/// So a node may be away for 40 years of elections without a pause, or nearly three years with the shortest
/// allowed timings, and still accept its region's term in one step.
const LEAP_MAX: u64 = 1 << 32;

/// Error for a term that is too far ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "term {theirs} is more than {LEAP_MAX} beyond term {ours}, the last one known here: no election \
     can have reached it (docs/runbooks/certificates.md)"
)]
pub(super) struct Leap {
    theirs: u64,
    ours: u64,
}

/// Refuses a term that is too far ahead. A node that has never voted accepts any term: it has none to compare
/// with, and nothing to lose.
pub(super) fn check(ours: Option<u64>, theirs: u64) -> Result<(), Leap> {
    match ours {
        Some(ours) if theirs.saturating_sub(ours) > LEAP_MAX => Err(Leap { theirs, ours }),
        Some(_) | None => Ok(()),
    }
}

/// Returns the latest term in an append: the leader's, unless an entry claims to be from a later one.
pub(super) fn latest(request: &AppendRequest) -> u64 {
    let entries = request.entries.iter().map(|entry| entry.log_id.leader_id.term);
    entries.fold(request.vote.leader_id.term, u64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_away_for_long_accepts_the_term_of_its_region_but_no_absurd_one() {
        let years = |years: u64| years * 365 * 24 * 3600 * 1000 / 300;
        for (ours, theirs, taken) in [
            (Some(7), 7, true),
            (Some(7), 3, true),
            (Some(7), 7 + years(40), true),
            (Some(7), 8 + LEAP_MAX, false),
            (Some(7), u64::MAX - 1, false),
            (Some(u64::MAX - 1), 0, true),
            (None, u64::MAX - 1, true),
        ] {
            assert_eq!(check(ours, theirs).is_ok(), taken, "{ours:?}, {theirs}");
        }
    }
}
