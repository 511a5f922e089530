//! Cases that can be measured, with their names on the command line.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};

/// Measurement of all stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Append rate and cost.
    Append(Shape),
    /// Long history: disk space, memory, start after kill -9, and replay.
    History,
    /// Time from an append until a subscriber has the event.
    Lag,
    /// Time from the loss of the leader to the next write.
    Loss,
    /// Speed at which a second site takes in the events that it missed.
    CatchUp,
    /// Cost of reads by tag and of conditional appends.
    Tags,
}

/// Way in which an append case writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Number of events in one append.
    pub batch: usize,
    /// Number of writers. Each waits for its acknowledgement before the next append.
    pub clients: usize,
    /// Size of an event's payload in bytes.
    pub payload: usize,
}

/// Returns the cases of compare.md.
pub fn usual() -> Vec<Case> {
    let append = |(batch, clients, payload)| Case::Append(Shape { batch, clients, payload });
    let shapes = [
        (1, 1, 256),
        (1, 64, 256),
        (100, 64, 256),
        (1000, 1, 256),
        (1000, 4, 256),
        (1000, 4, 1024),
    ];
    let others = [Case::History, Case::Lag, Case::Loss, Case::CatchUp];
    shapes.map(append).into_iter().chain(others).collect()
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append(Shape { batch, clients, payload }) => {
                write!(f, "{batch}x{clients}x{payload}")
            }
            Self::History => f.write_str("history"),
            Self::Lag => f.write_str("lag"),
            Self::Loss => f.write_str("loss"),
            Self::CatchUp => f.write_str("catch-up"),
            Self::Tags => f.write_str("tags"),
        }
    }
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text {
            "history" => return Ok(Self::History),
            "lag" => return Ok(Self::Lag),
            "loss" => return Ok(Self::Loss),
            "catch-up" => return Ok(Self::CatchUp),
            "tags" => return Ok(Self::Tags),
            _ => {}
        }
        let parts: Vec<&str> = text.split('x').collect();
        let [batch, clients, payload] = parts[..] else {
            bail!(
                "{text} is neither BATCHxCLIENTSxPAYLOAD nor history, lag, loss, catch-up or tags"
            );
        };
        let number = |text: &str| text.parse::<usize>().with_context(|| format!("read {text}"));
        let batch = number(batch)?;
        let clients = number(clients)?;
        let payload = number(payload)?;
        ensure!(
            (1..=10_000).contains(&batch),
            "a batch has {batch} events, but must have 1 to 10000"
        );
        ensure!(
            (1..=90).contains(&clients),
            "there are {clients} clients, but there must be 1 to 90"
        );
        ensure!(payload <= 65_536, "payloads have {payload} bytes, but at most 65536 are allowed");
        ensure!(batch * payload <= 4_000_000, "{text} has more than 4 MB in one append");
        Ok(Self::Append(Shape { batch, clients, payload }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_can_be_parsed_from_its_text() {
        for case in usual().into_iter().chain([Case::Tags]) {
            assert_eq!(case.to_string().parse::<Case>().unwrap(), case);
        }
        for bad in ["", "1x1", "0x1x1", "1x91x1", "1x1x65537", "10000x1x65536", "ax1x1", "replay"] {
            assert!(bad.parse::<Case>().is_err(), "{bad}");
        }
    }
}
