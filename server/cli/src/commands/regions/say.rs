//! Words of `anabranch regions`: what is, what would be, and what was done.

use anabranch_client::wire::change_region_request::Goal;
use anabranch_client::wire::{RegionStatus, StatusResponse};
use anabranch_client::{Dot, Stamp};
use anabranch_proto::convert::{Role, part_for_people};
use anabranch_server::hex::to_hex;
use comfy_table::Table;
use serde_json::{Value, json};

use crate::commands::print::{clean, utc};
use crate::commands::repair::held_timers;
use crate::commands::status::table;
pub use anabranch_procedures::region::{all, find};

/// Describes a change that was made. `status` is from after it.
/// `may_lose` is true if the operator accepts the loss of payloads.
pub fn said(
    status: &StatusResponse,
    region: &str,
    goal: Goal,
    was_so: bool,
    may_lose: bool,
) -> String {
    let already = if was_so { "already " } else { "" };
    let own = &status.region;
    let Some(known @ RegionStatus { seq, counters, groups, .. }) = find(status, region) else {
        return format!("{region} is no longer invited");
    };
    let done = match goal {
        Goal::Park => format!(
            "{region} is {already}suspended: the global order continues without it. Nothing of it is given up. \
             When it answers again: anabranch regions resume {region}{}",
            waiting(groups)
        ),
        Goal::Return if was_so => format!("{region} is already a member, and is not suspended"),
        Goal::Return => format!(
            "{region} is a member: events that it wrote while it was suspended come into the global \
             order now"
        ),
        Goal::Join | Goal::Renew if known.is(Role::Standby) => format!(
            "{region} is {already}a member, and on standby as before. To let it accept appends: anabranch regions promote {region}"
        ),
        Goal::Join => {
            format!("{region} is {already}a member: it has caught up, and accepts appends")
        }
        Goal::Seal => format!(
            "{region} is {already}removed, and its homes are taken over. Its events up to number {seq} are \
             kept. If it has acknowledged later ones, they are lost unless its disks are found: anabranch \
             regions recover-events{}",
            frozen(*counters)
        ),
        Goal::Renew => {
            let losses: String =
                losses(status).filter(|(name, _)| *name == region).map(|(_, loss)| loss).collect();
            format!("{region} is {already}a member again, with a new incarnation{losses}")
        }
        Goal::StandBy | Goal::SwitchOver => format!(
            "{region} is {already}on standby, and {own} accepts appends. {own} has the homes and rights of {region}"
        ),
        Goal::Promote => format!("{region} {already}accepts appends"),
        Goal::Sign => {
            format!("{region} {already}signs its events, and checks those of other regions")
        }
        Goal::Lift if was_so => format!("{own} does not hold back events of {region}"),
        Goal::Lift => format!(
            "{own} no longer holds back events of {region}. If the reason still exists, `anabranch status` shows it again"
        ),
        Goal::Leave if was_so => {
            format!("{region} is already removed, and its homes are taken over")
        }
        Goal::Leave if may_lose => {
            format!("{region} has left. {own} has its homes and rights")
        }
        Goal::Leave => format!(
            "{region} has left, and nothing is lost. {own} has its homes and rights. You can stop its nodes"
        ),
        Goal::Unspecified => unreachable!("every command has a goal"),
    };
    done + &payloads(status, known, goal)
}

/// Describes what a change means for the payloads that a region holds.
fn payloads(status: &StatusResponse, region: &RegionStatus, goal: Goal) -> String {
    let RegionStatus { region: name, holds, holds_alone, .. } = region;
    let alone = clean(&holds_alone.join(", "));
    let is_end = matches!(goal, Goal::Seal | Goal::Leave | Goal::Renew);
    let stops = matches!(goal, Goal::Seal | Goal::Leave | Goal::StandBy | Goal::SwitchOver);
    let mut text = String::new();
    if is_end && !alone.is_empty() {
        text += &format!("\nOnly the disks and backups of {name} have the payloads of: {alone}.");
    }
    for category in holds.iter().filter(|_| stops) {
        let others =
            members(status).filter(|one| one.region != *name && one.holds.contains(category));
        let writers = others.filter(|one| one.is(Role::Member) || one.region == status.region);
        let writers = Vec::from_iter(writers.map(|one| &*one.region));
        let category = clean(category);
        if writers.is_empty() {
            text += &format!(
                "\nAppends and homes of {category} need another holder that is not on standby."
            );
        } else if !writers.contains(&&*status.region) {
            text += &format!(
                "\nAppends and homes of {category} go to a holder instead: {}.",
                writers.join(", ")
            );
        }
    }
    text
}

fn waiting(groups: &[String]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    format!(
        "\nConsumer groups with their home there wait while it is away, such as: {}. To move one: anabranch \
         groups move --force",
        clean(&groups.join(", "))
    )
}

/// Describes what a removal would do to the overdue timers.
pub fn overdue(timers: u64, are_held: bool) -> String {
    if are_held {
        return format!("{timers} timers are overdue, and would stay held.");
    }
    format!(
        "{timers} timers are overdue. With --fire-timers they would fire at once, even if a lost event has cancelled \
         them. If you may find the disks, choose --hold-timers."
    )
}

fn frozen(counters: u64) -> String {
    match counters {
        0 => String::new(),
        _ => format!(
            "\nIts rights to {counters} bounded counters stay unused, unless you add --take-rights."
        ),
    }
}

/// Returns the name and a line for each former life of a region.
fn losses(status: &StatusResponse) -> impl Iterator<Item = (String, String)> {
    let ends = status.former.iter().filter_map(|last| Dot::try_from(last.clone()).ok());
    ends.map(|last| {
        (
            last.origin.region.to_string(),
            format!(
                "\nan old incarnation ends with {last}; if it has acknowledged later events, they are lost"
            ),
        )
    })
}

/// Describes what a change would do.
pub fn would(status: &StatusResponse, region: &RegionStatus, goal: Goal, may_lose: bool) -> String {
    let RegionStatus { region: name, homes, .. } = region;
    let voters = members(status).count();
    let others: Vec<_> = members(status).filter(|member| member.region != *name).collect();
    let effect = match goal {
        Goal::Lift => return effect(status, region, goal, may_lose),
        Goal::Park if region.parked => return said(status, name, goal, true, may_lose),
        Goal::Return if others.len() < voters => return said(status, name, goal, true, may_lose),
        _ if region.is(Role::Removed) && !matches!(goal, Goal::Renew | Goal::Join) => {
            return format!(
                "{name} is removed; it has {homes} homes left.{}",
                frozen(region.counters)
            );
        }
        _ => effect(status, region, goal, may_lose) + &payloads(status, region, goal),
    };
    let is_member = !matches!(goal, Goal::Park | Goal::Seal | Goal::Leave);
    let answers = members(status).filter(|member| is_heard(member)).count();
    let left = others.len() + usize::from(is_member);
    let mut text = format!(
        "{effect}\n{} of {voters} members have to agree, {answers} answer now. Afterwards, {} of {left} members \
         have to agree to the next change.",
        voters / 2 + 1,
        left / 2 + 1
    );
    if matches!(goal, Goal::Seal | Goal::Leave | Goal::Renew) && is_holder(region) && !may_lose {
        text += "\nA dry run does not check the other holders or open transactions. The change itself does, and may be refused.";
    }
    if goal == Goal::Seal && is_heard(region) {
        text += &format!("\n{name} answers now. The change is refused as long as it does.");
    }
    if let ([last], 1) = (&*others, left) {
        text += &format!(
            "\n{} will be the only member: if it is lost, no suspended region can be resumed, and the global \
             order stops in all of them.",
            last.region
        );
    }
    text
}

fn effect(status: &StatusResponse, region: &RegionStatus, goal: Goal, may_lose: bool) -> String {
    let RegionStatus { region: name, seq, homes, .. } = region;
    let own = &status.region;
    let unheard = region.known_seq.saturating_sub(*seq);
    let gifts = format!("{own} would get its rights and {homes} homes.");
    match goal {
        Goal::Park => format!(
            "would suspend {name}: the global order and votes no longer wait for it.\n{seq} events of {name} \
             are held here, and {unheard} more are known of. {name} still accepts appends, but not those that \
             wait for other regions.{}",
            waiting(&region.groups)
        ),
        Goal::Return => format!(
            "would make {name} a member again: the global order waits until the events that {name} wrote \
             meanwhile are in the other regions. At least {unheard} events are missing here.{}",
            behind(region)
        ),
        Goal::Join => format!(
            "would invite {name}, and admit it once it has caught up. It holds {} of {} events. Nothing waits \
             for it before.",
            region.receipt_events, status.position
        ),
        Goal::Seal => format!(
            "would remove {name} for good. Its events that no other region holds are lost. {seq} of its events \
             are held here, and {unheard} more are known of.\n{own} would take over {homes} homes.{}",
            frozen(region.counters)
        ),
        Goal::Renew => format!(
            "would remove the old incarnation of {name}, and admit its new one. Events of the old incarnation \
             that no other region holds are lost. {seq} of its events are held here.\n{own} would take over {homes} homes, \
             and its rights to {} bounded counters.",
            region.counters
        ),
        Goal::StandBy | Goal::SwitchOver => {
            format!("would put {name} on standby: it refuses appends. {gifts}")
        }
        Goal::Promote => format!("would let {name} accept appends."),
        Goal::Leave if may_lose || is_holder(region) => {
            format!("would let {name} leave for good. {gifts}")
        }
        Goal::Leave => format!("would let {name} leave for good, without a loss. {gifts}"),
        Goal::Lift if region.held => {
            format!("would forget this reason to hold back {name}: {}", clean(&region.problem))
        }
        Goal::Lift => said(status, name, goal, true, may_lose),
        Goal::Sign | Goal::Unspecified => {
            unreachable!("every command with a dry run has another goal")
        }
    }
}

fn is_holder(region: &RegionStatus) -> bool {
    !region.holds.is_empty() || !region.holds_alone.is_empty()
}

fn behind(region: &RegionStatus) -> String {
    let name = &region.region;
    match region.lag_ms / 1000 {
        0 => String::new(),
        seconds => format!(
            "\n{name} lacks events that are {seconds} s old. The global order stops everywhere until {name} \
             has caught up, so wait until it has."
        ),
    }
}

fn members(status: &StatusResponse) -> impl Iterator<Item = &RegionStatus> {
    status.regions.iter().filter(|region| region.is(Role::Member) || region.is(Role::Standby))
}

fn is_heard(region: &RegionStatus) -> bool {
    matches!(&*region.link, "own" | "direct" | "relayed")
}

/// Returns all regions as a table.
pub fn as_table(status: &StatusResponse) -> Table {
    let mut table = table(&["region", "incarnation", "status", "link", "events", "since"]);
    for region in all(status) {
        let life: String = to_hex(&region.incarnation).chars().take(8).collect();
        let since = match region.since {
            0 => "the beginning".to_owned(),
            stamp => format!("{}, by {}", utc(Stamp(stamp).unix_ms()), region.by),
        };
        table.add_row([
            region.region.clone(),
            if life.is_empty() { "-".to_owned() } else { life },
            part_for_people(&region.part).to_owned(),
            region.link.clone(),
            region.seq.to_string(),
            since,
        ]);
    }
    table
}

/// Describes what the next change needs, and what is wrong.
pub fn summary(status: &StatusResponse) -> String {
    let voters = members(status).count();
    let needed = voters / 2 + 1;
    let changes = status.region_changes;
    let mut text = format!(
        "changes so far: {changes}; {needed} of {voters} members have to agree to the next one"
    );
    for region in all(status).filter(|region| !region.alone.is_empty()) {
        text += &format!(
            "\n{} decided alone about {}: {}",
            region.by,
            region.region,
            clean(&region.alone)
        );
    }
    for region in all(status).filter(|region| !region.why.is_empty()) {
        let why = clean(&region.why);
        text += &format!("\n{} is {}: {why}", region.region, part_for_people(&region.part));
    }
    text.extend(losses(status).map(|(_, loss)| loss));
    text.extend(held_timers(status).map(|held| format!("\n{held}")));
    if !status.blocked_by.is_empty() {
        text += &format!("\nthe global order waits for {}", status.blocked_by.join(", "));
    }
    for region in status.regions.iter().filter(|region| !region.problem.is_empty()) {
        text += &format!("\n{}: {}", region.region, clean(&region.problem));
    }
    text
}

/// Returns all regions as JSON.
pub fn as_json(status: &StatusResponse) -> Value {
    let region = |region: &RegionStatus| {
        json!({
            "region": region.region,
            "incarnation": to_hex(&region.incarnation),
            "status": region.part,
            "parked": region.parked,
            "homes": region.homes,
            "counters": region.counters,
            "holds": region.holds,
            "holds_alone": region.holds_alone,
            "why": region.why,
            "decided_alone": region.alone,
            "since_unix_ms": (region.since > 0).then(|| Stamp(region.since).unix_ms()),
            "by": (region.since > 0).then_some(&region.by),
            "link": region.link,
            "events": region.seq,
            "problem": region.problem,
        })
    };
    json!({
        "asked": status.region,
        "changes": status.region_changes,
        "blocked_by": status.blocked_by,
        "regions": Value::from_iter(all(status).map(region)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> StatusResponse {
        let region = |region: &str, link: &str, parked| RegionStatus {
            region: region.to_owned(),
            link: link.to_owned(),
            parked,
            part: "member".to_owned(),
            seq: 7,
            known_seq: 9,
            ..Default::default()
        };
        let regions = vec![
            region("asia", "direct", false),
            region("eu", "down", false),
            region("us", "own", false),
        ];
        StatusResponse { regions, ..Default::default() }
    }

    #[test]
    fn a_dry_run_says_who_has_to_agree_now_and_next() {
        let status = status();
        let text = would(&status, &status.regions[1], Goal::Park, false);
        assert!(text.contains("2 of 3 members have to agree, 2 answer now"), "{text}");
        assert!(text.contains("Afterwards, 2 of 2 members"), "{text}");
        assert!(text.contains("7 events of eu are held here, and 2 more are known of"), "{text}");
        assert!(!text.contains("only member"), "{text}");
        let text = would(&status, &status.regions[1], Goal::Return, false);
        assert!(text.contains("already a member"), "{text}");
        let mut status = status;
        status.regions[0].part = "parked".to_owned();
        let text = would(&status, &status.regions[1], Goal::Park, false);
        assert!(text.contains("us will be the only member"), "{text}");
        status.regions[0].lag_ms = 7_200_000;
        let text = would(&status, &status.regions[0], Goal::Return, false);
        assert!(text.contains("asia lacks events that are 7200 s old"), "{text}");
    }

    #[test]
    fn the_list_says_who_is_parked_and_what_the_next_change_needs() {
        let mut status = status();
        status.regions[1].part = "parked".to_owned();
        status.region_changes = 1;
        let table = as_table(&status).to_string();
        let eu = table.lines().find(|line| line.contains("eu")).unwrap();
        assert!(eu.contains("suspended") && eu.contains("down"), "{table}");
        let text = summary(&status);
        assert_eq!(text, "changes so far: 1; 2 of 2 members have to agree to the next one");
    }
}
