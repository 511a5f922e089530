//! The events of a sealed region that are lost although a member has their numbers, because their origin has forked.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::wire::StatusResponse;
use anabranch_client::{Client, Context, Cursor, Event, EventId, From, Order, Origin, Stamp};
use anabranch_core::{Dot, Seq, aggregate, rights};
use anabranch_proto::convert::required;
use anyhow::{Result, ensure};

use super::say;
use crate::commands::print::clean;
use crate::history::Entry;
use anabranch_procedures::import::{carry, names_places};

/// Number of events that are compared first. It grows by this factor until both regions have one of them.
const WINDOW: u64 = 16;

/// Number, stamp and stream of an event. Two branches agree in all three only before they part.
type Mark = (Seq, Stamp, String);

/// Origins of which a sealed region holds another branch, each with the last event that the member has too.
pub(super) struct Forks(BTreeMap<Origin, Seq>);

/// Result of comparing a part of two histories.
#[derive(Debug, PartialEq, Eq)]
struct Compared {
    last_common: Option<Seq>,
    differ: bool,
}

impl Forks {
    /// Compares the histories of a member, whose status is `here`, with those that the sealed region `holds`.
    pub(super) async fn find(
        member: &Client,
        sealed: &Client,
        here: &StatusResponse,
        holds: &Context,
    ) -> Result<Self> {
        let ours: Context = required("frontier", here.frontier.clone())?.try_into()?;
        let former: Vec<Dot> =
            here.former.iter().cloned().map(Dot::try_from).collect::<Result<_, _>>()?;
        let mut forks = BTreeMap::new();
        for (origin, theirs) in holds.iter() {
            let end = theirs.min(ours.seq(origin));
            let Some(common) = fork_point([(member, &ours), (sealed, holds)], origin, end).await?
            else {
                continue;
            };
            let region = origin.region.as_str();
            ensure!(
                former.iter().any(|last| last.origin == *origin)
                    || say::find(here, region).is_some_and(|known| known.part == "sealed"),
                "{origin} has forked, and is not removed; run `anabranch regions remove {region}` first"
            );
            println!("{origin} has forked after event {common}");
            forks.insert(origin.clone(), common);
        }
        Ok(Self(forks))
    }

    /// Adds the other branches to the lost events, which are those of `origins` beyond `kept`.
    pub(super) fn add_to(&self, kept: &mut Context, origins: &mut BTreeSet<Origin>) {
        for (origin, common) in &self.0 {
            *kept = up_to(kept, origin, *common);
            origins.insert(origin.clone());
        }
    }

    /// Gives an event of another branch an id of its own. One that follows from its dot is also that of the member's event.
    pub(super) fn rename(&self, lost: &mut Event) {
        if lost.own_id.is_some() || !self.0.contains_key(&lost.dot.origin) {
            return;
        }
        let taken = lost.id();
        let mut hasher = blake3::Hasher::new_derive_key("anabranch event of another branch");
        let hash = hasher.update(&taken.0).update(&lost.stamp.0.to_le_bytes()).finalize();
        let id = EventId(std::array::from_fn(|nth| hash.as_bytes()[nth]));
        lost.own_id = Some(id);
        if let Some(source) = lost.source.as_mut().filter(|source| source.identity == taken) {
            source.identity = id;
            if names_places(&entry_of(lost)) {
                eprintln!(
                    "warning: {} had neither id nor retry key, so its elements get other ids. Check the lists of {}: \
                     later operations of that branch miss these elements",
                    lost.dot,
                    clean(&lost.stream)
                );
            }
        }
    }

    /// Returns true if the writer of a lost event held an event of the member.
    pub(super) fn has_held(&self, lost: &Event, dot: &Dot) -> bool {
        let is_common = self.0.get(&dot.origin).is_none_or(|common| dot.seq <= *common);
        let is_earlier = dot.origin == lost.dot.origin && dot.seq < lost.dot.seq;
        is_common
            && (is_earlier
                || lost.source.as_ref().is_some_and(|source| source.context.covers_dot(dot)))
    }

    /// Returns true for operations on an aggregate that are to be joined, and adapts them as an import does. They may
    /// name numbers of the other branch, and rights of a sealed region.
    pub(super) fn carries(&self, lost: &mut Event) -> bool {
        if self.0.is_empty() || !has_operations(lost) {
            return false;
        }
        let mut entry = entry_of(lost);
        carry(&mut entry);
        lost.payload = entry.payload;
        true
    }
}

fn entry_of(event: &Event) -> Entry {
    Entry { kind: event.kind.clone(), payload: event.payload.clone(), ..Entry::default() }
}

/// Returns the id for the copy of a lost event. Elements of lists are named after its identity, so it must keep that.
pub(super) fn id_of_copy(lost: &Event) -> EventId {
    let source =
        lost.source.as_ref().filter(|_| has_operations(lost) && names_places(&entry_of(lost)));
    source.map_or_else(|| lost.id(), |source| source.identity)
}

/// Returns true for an event with operations on an aggregate.
pub(super) fn has_operations(event: &Event) -> bool {
    [aggregate::EVENT_TYPE, rights::EVENT_TYPE].contains(&event.kind.as_str())
}

/// Returns the last common event if two regions hold different histories of `origin`. Both have reached `end`.
async fn fork_point(
    regions: [(&Client, &Context); 2],
    origin: &Origin,
    end: Seq,
) -> Result<Option<Seq>> {
    let mut window = WINDOW;
    let mut after = end;
    while after > Seq(0) {
        after = Seq(end.0.saturating_sub(window));
        window = window.saturating_mul(WINDOW);
        let [one, other] = regions.map(|(client, holds)| marks(client, holds, origin, after, end));
        let Compared { last_common, differ } = compare(one.await?, other.await?);
        if last_common.is_some() || after == Seq(0) {
            return Ok(differ.then(|| last_common.unwrap_or_default()));
        }
    }
    Ok(None)
}

/// Reads the events of `origin` that follow `after`, up to the first one that reaches `end`. Deleted ones are missing.
async fn marks(
    client: &Client,
    holds: &Context,
    origin: &Origin,
    after: Seq,
    end: Seq,
) -> Result<Vec<Mark>> {
    let from =
        From::Cursor(Cursor { order: Order::Regional, context: up_to(holds, origin, after) });
    let mut events = client.read_all().from(from).events();
    let mut marks: Vec<Mark> = Vec::new();
    while marks.last().is_none_or(|(seq, ..)| *seq < end)
        && let Some(event) = events.next().await.transpose()?
    {
        if event.dot.origin == *origin {
            marks.push((event.dot.seq, event.stamp, event.stream));
        }
    }
    Ok(marks)
}

/// Compares the events that two regions have kept of an origin. In one history, stamps never fall as numbers rise.
fn compare(mut all: Vec<Mark>, other: Vec<Mark>) -> Compared {
    all.extend(other);
    all.sort_unstable();
    let pairs = || all.iter().zip(all.iter().skip(1));
    Compared {
        last_common: pairs().filter(|(one, next)| one == next).map(|(one, _)| one.0).next_back(),
        differ: pairs().any(|(one, next)| (one.0 == next.0 && one != next) || one.1 > next.1),
    }
}

/// Returns a context without the events of `origin` after `last`.
fn up_to(context: &Context, origin: &Origin, last: Seq) -> Context {
    let cut =
        |(one, seq): (&Origin, Seq)| (one.clone(), if one == origin { seq.min(last) } else { seq });
    context.iter().map(cut).filter(|(_, seq)| *seq > Seq(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_events_are_no_fork_and_do_not_hide_one() {
        let check = |one: &[(u64, u64)], other: &[(u64, u64)], last_common: Option<u64>, differ| {
            let marks = |all: &[(u64, u64)]| {
                all.iter().map(|&(seq, stamp)| (Seq(seq), Stamp(stamp), "a-1".to_owned())).collect()
            };
            let expected = Compared { last_common: last_common.map(Seq), differ };
            assert_eq!(compare(marks(one), marks(other)), expected);
            assert_eq!(compare(marks(other), marks(one)), expected);
        };
        check(&[(1, 10), (2, 10), (3, 30)], &[(1, 10), (2, 10), (3, 30)], Some(3), false);
        check(&[(1, 10), (2, 20), (3, 30)], &[(1, 10), (4, 40)], Some(1), false);
        check(&[(1, 10), (2, 20)], &[], None, false);
        check(&[(1, 10), (2, 20), (3, 30)], &[(1, 10), (2, 50), (3, 60)], Some(1), true);
        check(&[(1, 10), (4, 40)], &[(1, 10), (2, 50), (3, 60)], Some(1), true);
        check(&[(1, 10)], &[(1, 11)], None, true);
    }
}
