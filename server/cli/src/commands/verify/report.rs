//! Result of a comparison, as text and as JSON.

use anabranch_core::compare::Agreement;
use anabranch_procedures::verify::Report;
use indicatif::HumanCount;
use serde_json::{Value, json};

/// Most streams that the text names.
const STREAMS_SHOWN: usize = 20;

/// Returns the report as lines of text.
pub fn as_text(report: &Report) -> String {
    match report {
        Report::Agree { agreement, of_one_region } => {
            let mut text = agreement_text(agreement);
            if !of_one_region.is_empty() {
                let nodes = of_one_region.join(", ");
                text += &format!("note: {nodes} are nodes of the same region\n");
            }
            text
        }
        Report::Differ { difference, streams } => {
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
pub fn as_json(report: &Report) -> Value {
    match report {
        Report::Agree { agreement: Agreement::Full { events, streams }, of_one_region } => {
            json!({
                "outcome": "equal",
                "events": events,
                "streams": streams,
                "of_one_region": of_one_region,
            })
        }
        Report::Agree { agreement: Agreement::Partial { global, chains }, of_one_region } => {
            json!({
                "outcome": if report.holds() { "equal so far" } else { "not comparable" },
                "global_position": global,
                "chains": chains,
                "of_one_region": of_one_region,
            })
        }
        Report::Differ { difference, streams } => {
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
        assert_eq!(as_json(&nothing)["outcome"], "not comparable");
    }
}
