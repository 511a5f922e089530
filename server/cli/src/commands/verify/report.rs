//! Result of a comparison, as text and as JSON.

use std::collections::BTreeMap;

use anabranch_core::compare::{Agreement, Held};
use indicatif::HumanCount;
use serde_json::{Value, json};

/// Most streams that the text names.
const STREAMS_SHOWN: usize = 20;

/// Result of a comparison.
#[derive(Debug)]
pub enum Report {
    /// No contradiction was found.
    Agree {
        agreement: Agreement,
        /// Nodes of the same region, which were compared as if they were regions.
        of_one_region: Vec<String>,
    },
    /// A contradiction was found.
    Differ {
        difference: String,
        /// Streams that differ, each with its number of events at each address.
        streams: BTreeMap<String, Vec<(String, u64)>>,
    },
}

impl Report {
    /// Reports an agreement between `held`.
    pub fn agree(held: &[Held], agreement: Agreement) -> Self {
        let of_same =
            |one: &&Held| held.iter().filter(|other| other.region == one.region).count() > 1;
        let of_one_region = held.iter().filter(of_same).map(|held| held.at.clone()).collect();
        Self::Agree { agreement, of_one_region }
    }

    /// Adds the report about another shard. The first contradiction counts.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Agree { agreement, of_one_region }, Self::Agree { agreement: also, .. }) => {
                Self::Agree { agreement: agreement.and(also), of_one_region }
            }
            (differ @ Self::Differ { .. }, _) | (_, differ) => differ,
        }
    }

    /// Returns true if something was compared and is equal.
    pub fn holds(&self) -> bool {
        match self {
            Self::Agree { agreement: Agreement::Partial { global, chains }, .. } => {
                *global > 0 || *chains > 0
            }
            Self::Agree { agreement: Agreement::Full { .. }, .. } => true,
            Self::Differ { .. } => false,
        }
    }

    /// Returns the report as lines of text.
    pub fn as_text(&self) -> String {
        match self {
            Self::Agree { agreement, of_one_region } => {
                let mut text = agreement_text(agreement);
                if !of_one_region.is_empty() {
                    let nodes = of_one_region.join(", ");
                    text += &format!("note: {nodes} are nodes of the same region\n");
                }
                text
            }
            Self::Differ { difference, streams } => {
                let mut text = format!("DIFFERENT: {difference}\n");
                for (stream, counts) in streams.iter().take(STREAMS_SHOWN) {
                    let counts: Vec<_> =
                        counts.iter().map(|(at, events)| format!("{at}: {events}")).collect();
                    text += &format!("  {stream}  events {}\n", counts.join(", "));
                }
                match streams.len().saturating_sub(STREAMS_SHOWN) {
                    0 => text,
                    more => text + &format!("  and {more} more streams\n"),
                }
            }
        }
    }

    /// Returns the report as JSON.
    pub fn as_json(&self) -> Value {
        match self {
            Self::Agree { agreement: Agreement::Full { events, streams }, of_one_region } => {
                json!({
                    "outcome": "equal",
                    "events": events,
                    "streams": streams,
                    "of_one_region": of_one_region,
                })
            }
            Self::Agree { agreement: Agreement::Partial { global, chains }, of_one_region } => {
                json!({
                    "outcome": if self.holds() { "equal so far" } else { "not comparable" },
                    "global_position": global,
                    "chains": chains,
                    "of_one_region": of_one_region,
                })
            }
            Self::Differ { difference, streams } => {
                let counts = |counts: &Vec<(String, u64)>| {
                    counts.iter().map(|(at, events)| (at.clone(), json!(events))).collect::<Value>()
                };
                let streams = streams.iter().map(|(stream, held)| (stream.clone(), counts(held)));
                json!({
                    "outcome": "different",
                    "difference": difference,
                    "streams": streams.collect::<Value>(),
                })
            }
        }
    }
}

fn agreement_text(agreement: &Agreement) -> String {
    match agreement {
        Agreement::Full { events, streams } => {
            let events = HumanCount(*events);
            let streams = HumanCount(*streams);
            format!("equal: all {events} events of {streams} streams\n")
        }
        Agreement::Partial { global: 0, chains: 0 } => {
            "not comparable yet: the regions do not share any final events\n".to_owned()
        }
        Agreement::Partial { global, chains } => {
            let global = HumanCount(*global);
            format!(
                "equal up to global position {global}, and in {chains} regions' own sequences of \
                 events; the regions do not hold the same events yet\n"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_of_nothing_is_not_an_agreement() {
        let report = |global, chains| Report::Agree {
            agreement: Agreement::Partial { global, chains },
            of_one_region: Vec::new(),
        };
        assert!(report(5, 0).holds() && report(0, 1).holds());
        let nothing = report(0, 0);
        assert!(!nothing.holds());
        assert_eq!(nothing.as_json()["outcome"], "not comparable");
    }
}
