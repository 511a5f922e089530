//! Reasons why a change of the regions is refused, or not finished.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_shard::Fork;

/// Reason why a region does not have the wanted status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The installation has no such region.
    #[error("{region} is not a region of this installation; they are {regions}")]
    Unknown {
        /// Region that was named.
        region: RegionName,
        /// All regions.
        regions: String,
    },
    /// Another region has to be asked.
    #[error("{region} cannot make this change about itself; ask another member: {members}")]
    Own {
        /// Region that was asked, about itself.
        region: RegionName,
        /// Other members.
        members: String,
    },
    /// The region that was asked has no vote.
    #[error(
        "{region} is not a member, so it has no vote; ask a region that is a member: {members}"
    )]
    NoVote {
        /// Region that was asked.
        region: RegionName,
        /// Members.
        members: String,
    },
    /// The goal cannot be reached from the part that the region has.
    #[error("{region} {problem}")]
    Unfit {
        /// Region that was named, or that was asked.
        region: RegionName,
        /// Obstacle, and the next step.
        problem: &'static str,
    },
    /// The change is only for a region that is silent.
    #[error("{region} answers, {remedy}")]
    Answers {
        /// Region that was named.
        region: RegionName,
        /// Consequence, and the next step.
        remedy: &'static str,
    },
    /// Only the home of a counter can append to it.
    #[error(
        "rights to {stream} are to be taken over, but its home is {home}; first run `anabranch homes move '{homed}' \
         {heir}`, or end that home (docs/model/homes.md)"
    )]
    HomedElsewhere {
        /// Stream of the counter.
        stream: String,
        /// Its home.
        home: RegionName,
        /// The stream itself, or the pattern that gives it a default home. Such a stream cannot move alone.
        homed: String,
        /// Region that takes the rights over.
        heir: RegionName,
    },
    /// No other region has the payloads of some categories.
    #[error(
        "{region} is the last holder of payloads of {categories}, so only its disks and backups have them; see \
         docs/manage-data/data-residency.md, and add --lose-payloads to go on"
    )]
    LastHolder {
        /// Region whose log was to be sealed.
        region: RegionName,
        /// Categories and patterns of the residency rules.
        categories: String,
    },
    /// No other holder is known to have all payloads that the region may have.
    #[error(
        "{region} may have the last copies of some payloads: {problem}; see docs/runbooks/payloads-missing.md, or add \
         --lose-payloads to go on"
    )]
    LastCopies {
        /// Region whose log was to be sealed.
        region: RegionName,
        /// State of each other holder.
        problem: String,
    },
    /// This region would have to decide a transaction that a residency rule keeps it from committing.
    #[error(
        "this region would inherit the open transaction {transaction}, but its commit needs one of the holders \
         {holders}. Decide it first, run this command in one of those regions, or add --lose-payloads to go on"
    )]
    Uncommittable {
        /// Name of the transaction.
        transaction: String,
        /// Regions that may hold its events, or be their home.
        holders: String,
    },
    /// The successor would fire timers whose cancellations may be lost.
    #[error(
        "timers of {region} wait, and its lost events may have cancelled some of them. Add --hold-timers if you may \
         recover those events, or --fire-timers to let the timers fire (docs/develop/timers.md#hold-timers)"
    )]
    Timers {
        /// Region whose log was to be sealed, or whose homes were to be taken over.
        region: RegionName,
    },
    /// The guest would bring back events that were reported lost.
    #[error(
        "{region} has taken events from {sealed} that the members gave up; save them with `anabranch export` in \
         {region}, stop the old nodes of {sealed}, start {region} with empty data directories, and run \
         `anabranch regions rebuild {region}`{caution}"
    )]
    Revives {
        /// Guest.
        region: RegionName,
        /// Sealed region.
        sealed: RegionName,
        /// Warning for a holder of resident payloads, or empty.
        caution: &'static str,
    },
    /// Two regions hold different events under the same numbers. They would differ for good.
    #[error(
        "nothing was changed: {origin} has forked, and {holder} holds another branch than this region. Stop \
         {holder} and keep its disks; then join the branches with `anabranch regions rebuild {holder} --recover-from`. \
         docs/runbooks/region-set-back.md has all steps", origin = .fork.origin, holder = .fork.holder
    )]
    Forked {
        /// First fork that was found.
        fork: Fork,
    },
    /// The steps before are done. Asking again continues from there.
    #[error("not finished after {}s: {problem}; run the command again to continue", waited.as_secs())]
    Unfinished {
        /// Time since the change was asked for.
        waited: Duration,
        /// Thing that the next step waits for.
        problem: String,
    },
    /// Nothing was ever heard from the region. A change has to name its log.
    #[error(
        "{region} has never been heard here, so there is nothing to suspend; start it, or correct its address"
    )]
    Unborn {
        /// Region that was named.
        region: RegionName,
    },
    /// The region would hold up the global order again.
    #[error(
        "{region} does not answer, and the global order would wait for it; ask again once \
         `anabranch regions list` shows a link to it"
    )]
    Silent {
        /// Region that was to return.
        region: RegionName,
    },
    /// The region began anew, so the log that was parked is gone.
    #[error(
        "{region} runs with another incarnation than the one that was suspended, so it cannot be resumed; \
         rebuild it (docs/runbooks/region-set-back.md)"
    )]
    Reborn {
        /// Region that was to return.
        region: RegionName,
    },
    /// This region does not hear a majority of the members, so nothing was tried.
    #[error(
        "nothing was changed: {needed} of the members {members} have to agree, and this region does not hear \
         {silent}; ask in a region that hears more of them, or try again later. If they are lost, see \
         docs/runbooks/last-region.md; with only two members, --accept-loss decides alone"
    )]
    TooFew {
        /// Number of members that have to agree.
        needed: usize,
        /// All members.
        members: String,
        /// Members that this region does not hear now.
        silent: String,
    },
    /// It was withdrawn. If a region had proposed it before, it may still be decided.
    #[error(
        "not decided after {waited:?}, and cancelled: {needed} of the members {members} have to agree (not \
         heard here: {silent}); if they had begun to agree, the change may still be made: `anabranch regions \
         list` shows it{awaited}"
    )]
    Undecided {
        /// Time since the change was asked for.
        waited: Duration,
        /// Number of members that have to agree.
        needed: usize,
        /// All members.
        members: String,
        /// Members that this region does not hear now.
        silent: String,
        /// Further clause that names payloads or events for which a member waits. Empty if none does.
        awaited: String,
    },
}
