//! The shard that a stream, or an append, belongs to.
//!
//! A shard has a log of its own, and decides by that log alone. So every shard needs its own copy of the *rules*
//! of a category: its definition, policy, home, residency, schema and retention, and the groups that read it.
//!
//! Source: docs/adr/0034-shards.md.

use crate::event::{Event, part_of};
use crate::groups::Record;
use crate::id::ShardId;
use crate::prepared;
use crate::query::Within;
use crate::refusal::Invalid;
use crate::sequencer::Submission;
use crate::system::SystemStream;
use crate::timer;

/// Largest number of shards. A session token names each shard of each region.
pub const SHARDS_MAX: u16 = 16;

/// Returns the shard of a stream, in a region with `shards` shards.
///
/// Only the stream's id counts: the part after the first `-`, up to a `+`. So `order-7`, `invoice-7` and `line-7+2`
/// are in one shard. A timer is in the shard of its stream. The store's other streams are read in the first shard.
///
/// # Panics
/// If `shards` is 0.
pub fn shard_of(stream: &str, shards: u16) -> ShardId {
    let stream = timer::target_of(stream);
    if stream.starts_with('$') {
        return ShardId(0);
    }
    let id = stream.split_once('-').map_or(stream, |(_, id)| id);
    ShardId(part_of(id.split_once('+').map_or(id, |(first, _)| first), shards))
}

/// Returns true if every shard has a copy of this stream.
pub fn is_of_rules(stream: &str) -> bool {
    use SystemStream::*;
    SystemStream::of(stream).is_some_and(|system| match system {
        Definition(_) | Policy(_) | Home(_) | Residency(_) | Schema(_) | Retention | Group(_)
        | TimerHolds => true,
        Regions | Access | Audit | Heartbeat | Topic(_) | Metadata | Forgotten | Savepoint
        | Prepared | Timer | ProtocolState | Partitions => false,
        // These declare nothing, but stored logs can have a copy in each shard.
        Unknown => ["$definition", "$conflicts", "$class", "$schema"].contains(&stream),
    })
}

/// Shards that an append is written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// This shard.
    One(ShardId),
    /// Each shard, because the append changes a rule.
    Every,
}

/// Returns where an append is written. `chosen` is the shard that the store has chosen for it before, if any.
///
/// # Errors
/// The append would have to be atomic over several shards.
pub fn destination(
    submission: &Submission,
    chosen: Option<ShardId>,
    shards: u16,
) -> Result<Destination, Invalid> {
    if shards == 1 {
        return Ok(Destination::One(ShardId(0)));
    }
    let events = &submission.request.events;
    let mut found = chosen.map(|shard| (shard, "the append"));
    let mut add = |shard, name| match *found.get_or_insert((shard, name)) {
        (known, other) if known != shard => Err(several(other, known, name, shard)),
        _ => Ok(()),
    };
    // Most events of an append are of the stream of the one before.
    let written = events.chunk_by(|a, b| a.stream == b.stream).map(|run| &*run[0].stream);
    let expected = submission.expectations.iter().map(|on| &*on.stream);
    // Any shard has these streams.
    let follows = |stream: &str| {
        stream.starts_with('$') && (is_of_rules(stream) || stream.starts_with(prepared::PREFIX))
    };
    // The commit of a Kafka transaction names its staged batches, and expects nothing of them.
    let expected = expected.filter(|stream| !stream.starts_with(prepared::STAGED_PREFIX));
    for stream in written.chain(expected).filter(|stream| !follows(stream)) {
        add(shard_of(stream, shards), stream)?;
    }
    match submission.condition.as_ref().map(|condition| &condition.within) {
        None => {}
        Some(Within::Stream(stream)) => add(shard_of(stream, shards), stream.as_str())?,
        Some(Within::All | Within::Category(_)) => {
            let problem = "spans several shards, and a condition is atomic within one; limit it to a stream, or use an \
                           installation with one shard (docs/deploy/shards.md)";
            return Err(Invalid::new("condition.within", problem, 1, shards.into()));
        }
    }
    let mut changes_rule = false;
    let of_rules = |event: &&Event| event.stream.starts_with('$') && is_of_rules(&event.stream);
    for event in events.iter().filter(of_rules).take_while(|_| chosen.is_none()) {
        match Record::read(&event.kind, &event.payload) {
            Ok(Record::Settled(settled)) => settled.iter().try_for_each(|(receipt, _)| {
                add(receipt.dot.origin.shard, "an event that is done")
            })?,
            _ => changes_rule = true,
        }
    }
    match found {
        _ if changes_rule && (found.is_some() || events.len() > 1) => {
            let problem = "change a rule, which is written to every shard; send that event alone";
            Err(Invalid::new("events", problem, 1, events.len() as u64))
        }
        Some((shard, _)) => Ok(Destination::One(shard)),
        None if changes_rule => Ok(Destination::Every),
        None => Ok(Destination::One(ShardId(0))),
    }
}

fn several(one: &str, its: ShardId, other: &str, theirs: ShardId) -> Invalid {
    let problem = format!(
        "belong to several shards, and an append is atomic within one: {one:.80} is in shard {its}, \
         {other:.80} in shard {theirs}. Streams with the same id share a shard (docs/deploy/shards.md)"
    );
    Invalid::new("events", problem, 0, 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::Condition;
    use crate::sequencer::{Expectation, Expected};

    fn append(streams: &[&str]) -> Submission {
        let event =
            |stream: &&str| Event::bare((*stream).to_owned(), "Happened", Default::default());
        let mut submission = Submission::from(event(&streams[0]));
        submission.request.events.extend(streams[1..].iter().map(event));
        submission
    }

    /// Stored streams would be lost to their readers if these numbers changed.
    #[test]
    fn the_shard_of_a_stream_never_changes() {
        let shards = ["cart-1", "cart-2", "cart-3", "cart-a-b", "plain", "$access"]
            .map(|stream| shard_of(stream, 16).0);
        assert_eq!(shards, [8, 4, 0, 15, 0, 0]);
    }

    #[test]
    fn streams_with_one_id_share_a_shard() {
        let shard = |stream: &str| shard_of(stream, SHARDS_MAX);
        for id in 0..100 {
            let order = shard(&format!("order-{id}"));
            assert_eq!(
                [shard(&format!("invoice-{id}")), shard(&format!("line-{id}+2"))],
                [order; 2]
            );
            assert_eq!(shard(&timer::stream_of(&format!("order-{id}"), "a-b")), order);
        }
    }

    #[test]
    fn an_append_goes_to_the_one_shard_of_its_streams() {
        let one = Destination::One(shard_of("cart-2", 16));
        assert_eq!(
            destination(&append(&["cart-2", "order-2", "$prepared-x/eu"]), None, 16),
            Ok(one)
        );
        let refused = destination(&append(&["cart-2", "cart-3"]), None, 16).unwrap_err();
        assert!(refused.problem.contains("cart-2 is in shard"), "{refused}");
        let mut expecting = append(&["cart-2"]);
        expecting
            .expectations
            .push(Expectation { stream: "cart-3".into(), expected: Expected::Exists });
        assert!(destination(&expecting, None, 16).is_err());
        assert!(destination(&append(&["cart-2"]), Some(shard_of("cart-3", 16)), 16).is_err());
    }

    #[test]
    fn a_condition_must_lie_in_the_shard_of_its_append() {
        let fits = |within, shards| {
            let condition = Some(Box::new(Condition { within, ..Condition::default() }));
            destination(&Submission { condition, ..append(&["cart-2"]) }, None, shards).is_ok()
        };
        assert!(fits(Within::All, 1) && fits(Within::Stream("order-2".into()), 16));
        for within in
            [Within::All, Within::Category("cart".into()), Within::Stream("cart-3".into())]
        {
            assert!(!fits(within, 16));
        }
    }

    #[test]
    fn a_rule_goes_alone_to_every_shard() {
        for rule in
            ["$definition-a", "$conflicts-a", "$class-a", "$schema-a", "$retention-a", "$group-a"]
        {
            assert_eq!(destination(&append(&[rule]), None, 4), Ok(Destination::Every));
            let chosen = ShardId(3);
            assert_eq!(
                destination(&append(&[rule]), Some(chosen), 4),
                Ok(Destination::One(chosen))
            );
            assert!(destination(&append(&[rule, "cart-1"]), None, 4).is_err());
        }
        assert_eq!(destination(&append(&["$access"]), None, 4), Ok(Destination::One(ShardId(0))));
        assert!(destination(&append(&["$access", "cart-2"]), None, 16).is_err());
    }
}
