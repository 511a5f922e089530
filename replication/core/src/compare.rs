//! Comparison of what nodes hold, by hashes. It finds regions that hold different histories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use crate::context::Context;
use crate::id::Origin;

/// Content of one node, as hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// Region of the node, and the address that was asked.
    pub at: String,
    /// Region of the node.
    pub region: String,
    /// Incarnations that the node knows: of its own region and of others. A region that it has not heard
    /// of is missing.
    pub lives: BTreeMap<String, Bytes>,
    /// All events that the node holds.
    pub frontier: Context,
    /// Number of these events.
    pub events: u64,
    /// Number of their streams.
    pub streams: u64,
    /// Hash of each bucket of streams.
    pub buckets: Vec<Bytes>,
    /// Number of events and hash of each stream that was asked for.
    pub named: BTreeMap<String, (u64, Bytes)>,
    /// Number of the last event of each origin, and the chain hash there.
    pub chains: BTreeMap<Origin, (u64, Bytes)>,
    /// Hash of the global order up to each position.
    pub marks: BTreeMap<u64, Bytes>,
}

/// Result of a comparison without a contradiction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Agreement {
    /// All nodes hold the same events with the same content.
    Full {
        /// Number of events of each node.
        events: u64,
        /// Number of streams of each node.
        streams: u64,
    },
    /// The nodes hold different sets of events. Everything that can be compared is equal.
    Partial {
        /// Position up to which the global order is the same; 0 if no position could be compared.
        global: u64,
        /// Number of origins whose chain could be compared between at least two nodes.
        chains: usize,
    },
}

impl Agreement {
    /// Adds the agreement about another shard.
    pub fn and(self, other: Self) -> Self {
        let so_far = |agreement| match agreement {
            Self::Full { events, .. } => (events, 0),
            Self::Partial { global, chains } => (global, chains),
        };
        if let (Self::Full { events, streams }, Self::Full { events: more, streams: others }) =
            (&self, &other)
        {
            return Self::Full { events: events + more, streams: streams + others };
        }
        let ((global, chains), (more, others)) = (so_far(self), so_far(other));
        Self::Partial { global: global + more, chains: chains + others }
    }
}

/// Contradiction between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Difference {
    /// The nodes know different incarnations of a region: it was rebuilt, or restored from a copy.
    Lives {
        /// Region with two incarnations.
        region: String,
        /// The two nodes.
        at: [String; 2],
    },
    /// The nodes hold different histories of one origin.
    Chain {
        /// Origin with two histories.
        origin: Origin,
        /// Number of the last event that both nodes hold.
        seq: u64,
        /// The two nodes.
        at: [String; 2],
    },
    /// The nodes have different global orders.
    Order {
        /// Lowest known position with two hashes.
        position: u64,
        /// The two nodes.
        at: [String; 2],
    },
    /// The nodes hold events with the same numbers, but different content.
    Buckets {
        /// Buckets with two hashes.
        buckets: Vec<u32>,
        /// The two nodes.
        at: [String; 2],
    },
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lives { region, at: [one, other] } => write!(
                f,
                "{one} and {other} know different incarnations of region {region}: it was \
                 rebuilt or restored (docs/runbooks/region-set-back.md)"
            ),
            Self::Chain { origin, seq, at: [one, other] } => {
                write!(f, "{one} and {other} hold different events of {origin} up to {seq}")
            }
            Self::Order { position, at: [one, other] } => {
                write!(
                    f,
                    "{one} and {other} have different global orders before position {position}"
                )
            }
            Self::Buckets { buckets, at: [one, other] } => {
                let count = buckets.len();
                write!(f, "{one} and {other} hold different events in streams of {count} buckets")
            }
        }
    }
}

/// Compares each node with each other node.
///
/// # Errors
/// The first [`Difference`] found.
pub fn compare(held: &[Held]) -> Result<Agreement, Difference> {
    let mut chains = BTreeSet::new();
    let mut global = None;
    let mut full = true;
    for (nth, one) in held.iter().enumerate() {
        for other in &held[nth + 1..] {
            compare_lives(one, other)?;
            compare_chains(one, other, &mut chains)?;
            let equal_up_to = compare_marks(one, other)?;
            global = Some(global.map_or(equal_up_to, |least: u64| least.min(equal_up_to)));
            if one.frontier == other.frontier { compare_buckets(one, other)? } else { full = false }
        }
    }
    Ok(match (full, held.first()) {
        (true, Some(Held { events, streams, .. })) => {
            Agreement::Full { events: *events, streams: *streams }
        }
        _ => Agreement::Partial { global: global.unwrap_or(0), chains: chains.len() },
    })
}

fn compare_lives(one: &Held, other: &Held) -> Result<(), Difference> {
    let differs = |(region, life): &(&String, &Bytes)| {
        other.lives.get(*region).is_some_and(|theirs| theirs != *life)
    };
    match one.lives.iter().find(differs) {
        None => Ok(()),
        Some((region, _)) => {
            Err(Difference::Lives { region: region.clone(), at: names(one, other) })
        }
    }
}

fn compare_chains(
    one: &Held,
    other: &Held,
    compared: &mut BTreeSet<Origin>,
) -> Result<(), Difference> {
    for (origin, (seq, chain)) in &one.chains {
        match other.chains.get(origin) {
            Some((same, theirs)) if same == seq => {
                if theirs != chain {
                    let origin = origin.clone();
                    let seq = *seq;
                    return Err(Difference::Chain { origin, seq, at: names(one, other) });
                }
                compared.insert(origin.clone());
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the highest position at which both hashes are known and equal.
fn compare_marks(one: &Held, other: &Held) -> Result<u64, Difference> {
    let common = |(position, chain): (&u64, &Bytes)| {
        other.marks.get(position).map(|theirs| (*position, theirs == chain))
    };
    // The lowest position with different hashes is closest to where the orders part.
    match one.marks.iter().filter_map(common).find(|(_, equal)| !equal) {
        Some((position, _)) => Err(Difference::Order { position, at: names(one, other) }),
        None => Ok(one.marks.iter().filter_map(common).last().map_or(0, |(position, _)| position)),
    }
}

fn compare_buckets(one: &Held, other: &Held) -> Result<(), Difference> {
    let most = one.buckets.len().max(other.buckets.len());
    let differs = |nth: &usize| one.buckets.get(*nth) != other.buckets.get(*nth);
    let buckets: Vec<u32> = (0..most).filter(differs).map(|nth| nth as u32).collect();
    if buckets.is_empty() && one.events == other.events && one.streams == other.streams {
        Ok(())
    } else {
        Err(Difference::Buckets { buckets, at: names(one, other) })
    }
}

fn names(one: &Held, other: &Held) -> [String; 2] {
    [one.at.clone(), other.at.clone()]
}

/// Returns the streams that differ between nodes, with the number of events at each address.
pub fn differing_streams(held: &[Held]) -> BTreeMap<String, Vec<(String, u64)>> {
    let streams: BTreeSet<&String> = held.iter().flat_map(|held| held.named.keys()).collect();
    let mut differing = BTreeMap::new();
    for stream in streams {
        let of = |held: &Held| held.named.get(stream).cloned();
        if held.windows(2).any(|pair| of(&pair[0]) != of(&pair[1])) {
            let count = |held: &Held| (held.at.clone(), of(held).map_or(0, |(events, _)| events));
            differing.insert(stream.clone(), held.iter().map(count).collect());
        }
    }
    differing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, RegionName, Seq, ShardId};

    fn origin(region: &str) -> Origin {
        let region = RegionName::new(region).unwrap();
        Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }
    }
    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }
    /// Returns a node with `eu` events from eu and `us` events from us.
    fn held(at: &str, eu: u64, us: u64) -> Held {
        let seqs = [(origin("eu"), eu), (origin("us"), us)];
        Held {
            at: at.to_owned(),
            region: at.to_owned(),
            lives: BTreeMap::from([("us".to_owned(), bytes("1"))]),
            frontier: seqs.iter().map(|(origin, seq)| (origin.clone(), Seq(*seq))).collect(),
            events: eu + us,
            streams: 1,
            buckets: vec![bytes("a"), bytes("b")],
            named: BTreeMap::new(),
            chains: seqs.into_iter().map(|(origin, seq)| (origin, (seq, bytes("c")))).collect(),
            marks: BTreeMap::from([(5, bytes("m5")), (8, bytes("m8"))]),
        }
    }

    #[test]
    fn equal_frontiers_and_equal_hashes_are_full_agreement() {
        let all = [held("A", 5, 3), held("B", 5, 3), held("C", 5, 3)];
        assert_eq!(compare(&all), Ok(Agreement::Full { events: 8, streams: 1 }));
    }

    #[test]
    fn unequal_frontiers_agree_as_far_as_all_of_them_go() {
        let mut behind = held("B", 5, 2);
        behind.marks.remove(&8);
        let partial = Agreement::Partial { global: 5, chains: 1 };
        assert_eq!(compare(&[held("A", 5, 3), behind]), Ok(partial));
        let mut fresh = held("B", 0, 0);
        fresh.marks.clear();
        let nothing = Agreement::Partial { global: 0, chains: 0 };
        assert_eq!(compare(&[held("A", 5, 3), fresh]), Ok(nothing));
    }

    #[test]
    fn every_contradiction_is_found_and_named() {
        let at = || ["A".to_owned(), "B".to_owned()];
        let mut rebuilt = held("B", 0, 0);
        rebuilt.lives.insert("us".to_owned(), bytes("2"));
        let lives = Difference::Lives { region: "us".to_owned(), at: at() };
        assert_eq!(compare(&[held("A", 5, 3), rebuilt]), Err(lives));

        let mut forked = held("B", 5, 2);
        forked.chains.insert(origin("eu"), (5, bytes("x")));
        let chain = Difference::Chain { origin: origin("eu"), seq: 5, at: at() };
        assert_eq!(compare(&[held("A", 5, 3), forked]), Err(chain));

        let mut other_order = held("B", 5, 2);
        other_order.marks.insert(5, bytes("x"));
        let order = Difference::Order { position: 5, at: at() };
        assert_eq!(compare(&[held("A", 5, 3), other_order]), Err(order));

        let mut changed = held("B", 5, 3);
        changed.buckets[1] = bytes("x");
        let buckets = Difference::Buckets { buckets: vec![1], at: at() };
        assert_eq!(compare(&[held("A", 5, 3), changed]), Err(buckets));
    }

    #[test]
    fn the_streams_that_differ_are_named_with_their_counts() {
        let mut one = held("A", 5, 3);
        let mut other = held("B", 5, 3);
        one.named = BTreeMap::from([("s".into(), (2, bytes("x"))), ("t".into(), (1, bytes("y")))]);
        other.named = BTreeMap::from([("t".into(), (1, bytes("y")))]);
        let counts = vec![("A".to_owned(), 2), ("B".to_owned(), 0)];
        assert_eq!(differing_streams(&[one, other]), BTreeMap::from([("s".to_owned(), counts)]));
    }
}
