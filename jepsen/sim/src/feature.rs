//! Features that a run switches on. A seed draws each of them by itself.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rand::Rng;
use rand::seq::SliceRandom;

use crate::world::seeds;

/// Feature of the product, or a size of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// Clients use TLS and log in. A hostile user tries what she may not do.
    Access,
    /// Nodes encrypt their disks. Each start rotates the key.
    Encryption,
    /// Clients delete and truncate streams, and set retention policies.
    Deletion,
    /// All regions but one purge their logs.
    Purging,
    /// Old segments move to an archive, which fails now and then.
    Archive,
    /// Clients name subjects, and forget them.
    Forgetting,
    /// Clients write marked payloads under residency rules.
    Residency,
    /// Clients race with conditions.
    Conditions,
    /// The home of these conditions is the default home `*`.
    DefaultHome,
    /// Members of a consumer group handle events.
    Groups,
    /// Clients prepare and decide transactions.
    Transactions,
    /// Clients change definitions and conflict policies, and delete aggregates.
    Definitions,
    /// Clients speak Kafka's protocol.
    Kafka,
    /// Regions have two to four shards.
    Shards,
    /// Nodes have tiny segments and caches, which change at each start.
    SmallCaches,
    /// Appends are slowed down while another region lags.
    Throttling,
    /// There are five regions.
    FiveRegions,
    /// Regions have up to five nodes, and twelve together.
    LargeRegions,
    /// Clients speak KurrentDB's protocol.
    KurrentDb,
    /// Nodes back up on a schedule. Lost nodes and regions are restored from these backups.
    Backups,
    /// Clients schedule and cancel events, while their home moves.
    Timers,
    /// Clients copy aggregates from their feeds, and extend a definition while they append and retry.
    Feeds,
    /// Webhooks post to targets that limit some customers, fail for some events, and are down once.
    Webhooks,
    /// Bare stubs append and read through a load balancer, with gRPC's retry policy.
    Stubs,
    /// Clients that set no option retry in other regions, repeat an outbox, race for seats, and read.
    Defaults,
    /// Handlers of groups without options are down for a while. The groups are paused, and get a further type.
    Workers,
}

use Feature::*;

/// Each feature with its name, and the chance that a seed draws it.
const ALL: [(Feature, &str, f64); 26] = [
    (Access, "access", 0.4),
    (Encryption, "encryption", 0.25),
    (Deletion, "deletion", 0.35),
    (Purging, "purging", 0.45),
    (Archive, "archive", 0.25),
    (Forgetting, "forgetting", 0.2),
    (Residency, "residency", 0.3),
    (Conditions, "conditions", 0.3),
    (DefaultHome, "default-home", 0.15),
    (Groups, "groups", 0.35),
    (Transactions, "transactions", 0.35),
    (Definitions, "definitions", 0.3),
    (Kafka, "kafka", 0.3),
    (Shards, "shards", 0.2),
    (SmallCaches, "small-caches", 0.3),
    (Throttling, "throttling", 0.2),
    (FiveRegions, "five-regions", 0.1),
    (LargeRegions, "large-regions", 0.1),
    (KurrentDb, "kurrentdb", 0.3),
    (Backups, "backups", 0.3),
    (Timers, "timers", 0.35),
    (Feeds, "feeds", 0.3),
    (Webhooks, "webhooks", 0.25),
    (Stubs, "stubs", 0.25),
    (Defaults, "defaults", 0.5),
    (Workers, "workers", 0.35),
];

/// Features that switch another one on.
const NEEDS: [(Feature, Feature); 3] =
    [(Purging, SmallCaches), (Forgetting, Deletion), (DefaultHome, Conditions)];

/// Features that the product does not offer together.
const REFUSED: [(Feature, &[Feature]); 1] = [(Shards, &[Kafka, KurrentDb, Forgetting, Purging])];

impl Feature {
    /// Returns all features.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.into_iter().map(|(feature, ..)| feature)
    }

    /// Returns the name as an argument, for example `small-caches`.
    pub fn name(self) -> &'static str {
        ALL.iter().find(|one| one.0 == self).expect("all are listed").1
    }

    /// Returns true if a run can have both features.
    pub fn can_meet(self, other: Self) -> bool {
        let excludes = |one: Self, other: Self| {
            REFUSED.iter().any(|(first, others)| *first == one && others.contains(&other))
        };
        self.with_needs().all(|one| {
            other.with_needs().all(|other| !excludes(one, other) && !excludes(other, one))
        })
    }

    fn with_needs(self) -> impl Iterator<Item = Self> {
        let needs = NEEDS.into_iter().filter(move |(one, _)| *one == self);
        needs.map(|(_, needed)| needed).chain([self])
    }
}

impl FromStr for Feature {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::all().find(|feature| feature.name() == name).ok_or_else(|| {
            format!("{name} is not a feature; these are: {}", Features(Self::all().collect()))
        })
    }
}

/// Features of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features(BTreeSet<Feature>);

impl Features {
    /// Draws the features of a seed. Of two that cannot meet, a random one stays.
    pub fn draw(seed: u64) -> Self {
        let mut random = seeds::rng(seed, "features");
        let drawn = ALL.into_iter().filter(|(.., chance)| random.random_bool(*chance));
        let mut drawn: Vec<Feature> = drawn.map(|(feature, ..)| feature).collect();
        drawn.shuffle(&mut random);
        let mut features = Self::default();
        for feature in drawn {
            if features.rival_of(feature).is_none() {
                features.0.extend(feature.with_needs());
            }
        }
        features
    }

    /// Returns these features, and those that they need.
    ///
    /// # Errors
    /// Two of them cannot meet.
    pub fn of(wanted: &[Feature]) -> Result<Self, String> {
        let mut features = Self::default();
        for feature in wanted {
            if let Some(rival) = features.rival_of(*feature) {
                return Err(format!("a run cannot have {} and {}", rival.name(), feature.name()));
            }
            features.0.extend(feature.with_needs());
        }
        Ok(features)
    }

    /// Returns the features of a run that is only about the log and its replication.
    pub fn bare() -> Self {
        Self([LargeRegions].into())
    }

    /// Returns true if the feature is on.
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    /// Returns true if one of these features is on.
    pub fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|feature| self.has(*feature))
    }

    /// Returns the features that are on.
    pub fn iter(&self) -> impl Iterator<Item = Feature> {
        self.0.iter().copied()
    }

    fn rival_of(&self, feature: Feature) -> Option<Feature> {
        self.iter().find(|other| !feature.can_meet(*other))
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.iter().map(Feature::name)).join(", ");
        f.write_str(if names.is_empty() { "no features" } else { &names })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_permitted_pairs_are_drawn() {
        let runs: Vec<Features> = (0..1_000).map(Features::draw).collect();
        for one in Feature::all() {
            for other in Feature::all() {
                let have_met = runs.iter().any(|run| run.has(one) && run.has(other));
                assert_eq!(have_met, one.can_meet(other), "{one:?} and {other:?}");
            }
        }
    }

    #[test]
    fn chosen_features_bring_their_needs_and_refuse_their_rivals() {
        assert_eq!(Features::of(&[Purging]).unwrap().to_string(), "purging, small-caches");
        let refused = Features::of(&[Shards, Kafka]).unwrap_err();
        assert_eq!(refused, "a run cannot have shards and kafka");
    }
}
