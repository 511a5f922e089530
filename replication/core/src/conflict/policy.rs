//! Policies: rules that decide which of several concurrent events counts.

use std::fmt;

use serde_json::{Value as Json, json};

use super::Conflict;
use super::run::Run;
use crate::declared::{Declarations, Declare, names_of};
use crate::id::{Dot, RegionName};
use crate::stamp::Stamp;

/// Largest number of regions that a policy may name.
pub const REGIONS_MAX: usize = 64;

/// Rule that decides which of several concurrent events counts. All of them stay in the stream in
/// any case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Policy {
    /// All events count.
    #[default]
    KeepAll,
    /// The event with the highest (stamp, origin) counts, together with the events that it builds on.
    LastWriterWins,
    /// The event with the lowest (stamp, origin) counts, and so do the events that build on it.
    FirstWriterWins,
    /// The event of the region that comes first in this list counts. Regions that are not in the
    /// list come after all others. Within a region, and among regions that are not in the list, the
    /// last writer wins, as with [`LastWriterWins`](Self::LastWriterWins).
    RegionPriority(Vec<RegionName>),
    /// The event that a later event of type [`RESOLVED`](super::RESOLVED) names counts.
    Resolver,
}

/// Outcome for an event that has concurrent events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The event counts, and concurrent events may count too.
    Kept,
    /// The event counts, and no concurrent event does.
    Won,
    /// A concurrent event counts instead.
    Lost,
    /// No one has decided yet.
    Open,
}

impl Policy {
    /// Returns the name of the policy, as in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::KeepAll => "keep-all",
            Self::LastWriterWins => "last-writer-wins",
            Self::FirstWriterWins => "first-writer-wins",
            Self::RegionPriority(_) => "region-priority",
            Self::Resolver => "resolver",
        }
    }

    /// Returns true if the policy decides by the events' stamps or regions.
    pub fn ranks(&self) -> bool {
        !matches!(self, Self::KeepAll | Self::Resolver)
    }

    /// Returns the outcome for the event `dot`, stamped `stamp`, if all of `against` are concurrent
    /// with it. `winner` is the event named by a resolution that covers them. Only the policy
    /// `Resolver` uses it.
    ///
    /// Under a policy that [ranks](Self::ranks), this is the outcome if these are the stream's only events, and if each
    /// run is one event. In a longer conflict, the rival may have lost too. Read the events with their conflicts to learn
    /// their outcomes.
    pub fn standing(
        &self,
        dot: &Dot,
        stamp: Stamp,
        against: &[Run],
        winner: Option<&Dot>,
    ) -> Standing {
        let event = Run::of(dot, stamp);
        let lost = |beaten: bool| if beaten { Standing::Lost } else { Standing::Won };
        match (self, winner) {
            (Self::KeepAll, _) => Standing::Kept,
            (Self::Resolver, None) => Standing::Open,
            (Self::Resolver, Some(winner)) if winner == dot => Standing::Won,
            (Self::Resolver, Some(winner)) => {
                let beaten = against.iter().any(|run| run.holds(&winner.origin, winner.seq));
                if beaten { Standing::Lost } else { Standing::Kept }
            }
            _ => lost(against.iter().any(|run| self.prefers(run, &event))),
        }
    }

    /// Returns the event of a conflict that counts. Returns `None` if all events count, or no one
    /// has decided yet. Like [`standing`](Self::standing), it knows nothing of the stream's other events.
    pub fn winner(&self, conflict: &Conflict, resolved: Option<&Dot>) -> Option<Dot> {
        if *self == Self::KeepAll {
            return None;
        }
        if *self == Self::Resolver {
            return resolved.cloned();
        }
        let first = &conflict.events;
        let best = conflict
            .against
            .iter()
            .fold(first, |best, run| if self.prefers(run, best) { run } else { best });
        Some(match self {
            Self::FirstWriterWins => best.oldest(),
            _ => best.newest(),
        })
    }

    /// Returns true if the best event of `one` ranks above the best event of `other`.
    pub(super) fn prefers(&self, one: &Run, other: &Run) -> bool {
        let late = |run: &Run| (run.last_stamp, run.origin.clone());
        let early = |run: &Run| (run.first_stamp, run.origin.clone());
        match self {
            Self::KeepAll | Self::Resolver => false,
            Self::LastWriterWins => late(one) > late(other),
            Self::FirstWriterWins => early(one) < early(other),
            Self::RegionPriority(regions) => {
                let place = |run: &Run| {
                    let named = regions.iter().position(|region| *region == run.origin.region);
                    named.unwrap_or(regions.len())
                };
                let one_place = place(one);
                let other_place = place(other);
                one_place < other_place || (one_place == other_place && late(one) > late(other))
            }
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        if let Self::RegionPriority(regions) = self {
            let names: Vec<_> = regions.iter().map(RegionName::as_str).collect();
            write!(f, " {}", names.join(","))?;
        }
        Ok(())
    }
}

/// Policy of a category, as an event declares it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declaration {
    /// Category that the policy is for, or a pattern: a name that ends in `*`.
    pub category: String,
    /// Version of the declaration. The highest version applies.
    pub version: u32,
    /// Policy that is declared.
    pub policy: Policy,
}

/// Problem with a declared policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadDeclaration {
    /// A field is missing or has a wrong value.
    #[error("{part} {problem}")]
    Part {
        /// Name of the field.
        part: &'static str,
        /// Problem with the field.
        problem: String,
    },
    /// The declaration names too few or too many regions.
    #[error("regions names {actual} regions instead of 1 to {}", REGIONS_MAX)]
    Regions {
        /// Number of regions.
        actual: usize,
    },
}

impl Declaration {
    /// Returns the declaration as JSON, which is the payload of the event.
    pub fn to_json(&self) -> Json {
        let mut json = json!({
            "category": self.category,
            "version": self.version,
            "policy": self.policy.name(),
        });
        if let Policy::RegionPriority(regions) = &self.policy {
            json["regions"] = regions.iter().map(|region| Json::from(region.as_str())).collect();
        }
        json
    }

    /// Reads a declaration from JSON.
    ///
    /// # Errors
    /// [`BadDeclaration`] names the field that is wrong.
    pub fn from_json(json: &Json) -> Result<Self, BadDeclaration> {
        let wrong = |part, problem: &str| BadDeclaration::Part { part, problem: problem.into() };
        let category = json.get("category").and_then(Json::as_str).filter(|name| !name.is_empty());
        let version = json.get("version").and_then(Json::as_u64);
        let version = version.and_then(|version| u32::try_from(version).ok()).filter(|v| *v > 0);
        let name = json.get("policy").and_then(Json::as_str).unwrap_or_default();
        let regions = match json.get("regions") {
            None => Vec::new(),
            Some(list) => {
                let names = list.as_array().map(Vec::as_slice).unwrap_or_default();
                let region = |name: &Json| name.as_str().and_then(|n| RegionName::new(n).ok());
                let regions: Option<Vec<_>> = names.iter().map(region).collect();
                regions.ok_or_else(|| wrong("regions", "is not a list of region names"))?
            }
        };
        Ok(Self {
            category: category.ok_or_else(|| wrong("category", "is missing"))?.to_owned(),
            version: version.ok_or_else(|| wrong("version", "is not a number of 1 or more"))?,
            policy: Policy::named(name, regions)?,
        })
    }
}

impl Declarations<Declaration> {
    /// Returns the policy of a category: its own, or else that of the longest pattern. Without any, all events count.
    pub fn policy(&self, category: &str) -> &Policy {
        let any = self.iter().next();
        let declared = any.and_then(|_| names_of(category).find_map(|name| self.of(&name)));
        declared.map_or(&Policy::KeepAll, |declared| &declared.declaration.policy)
    }
}

impl Declare for Declaration {
    const CATEGORY: &'static str = "$conflicts";
    const EVENT_TYPE: &'static str = "ConflictPolicyDeclared";
    const WHAT: &'static str = "policy";
    type Bad = BadDeclaration;

    fn from_json(json: &Json) -> Result<Self, BadDeclaration> {
        Self::from_json(json)
    }
    fn to_json(&self) -> Json {
        self.to_json()
    }
    fn category(&self) -> &str {
        &self.category
    }
    fn version(&self) -> u32 {
        self.version
    }
}

impl Policy {
    /// Returns the policy with that name. Only `region-priority` takes regions.
    ///
    /// # Errors
    /// [`BadDeclaration`] if there is no such policy, or the regions do not fit it.
    pub fn named(name: &str, regions: Vec<RegionName>) -> Result<Self, BadDeclaration> {
        let wrong = |part, problem: String| BadDeclaration::Part { part, problem };
        let policy = match name {
            "keep-all" => Self::KeepAll,
            "last-writer-wins" => Self::LastWriterWins,
            "first-writer-wins" => Self::FirstWriterWins,
            "resolver" => Self::Resolver,
            "region-priority" => {
                let actual = regions.len();
                if !(1..=REGIONS_MAX).contains(&actual) {
                    return Err(BadDeclaration::Regions { actual });
                }
                let twice = (1..actual).find(|at| regions[..*at].contains(&regions[*at]));
                if let Some(at) = twice {
                    return Err(wrong("regions", format!("names {} twice", regions[at])));
                }
                return Ok(Self::RegionPriority(regions));
            }
            other => {
                let problem = format!(
                    "is {other:?}, not one of keep-all, last-writer-wins, first-writer-wins, \
                     region-priority, resolver"
                );
                return Err(wrong("policy", problem));
            }
        };
        if regions.is_empty() {
            Ok(policy)
        } else {
            Err(wrong("regions", format!("is given, but {name} takes no regions")))
        }
    }
}
