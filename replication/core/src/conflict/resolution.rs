//! Resolutions: events that decide which of several concurrent events counts.

use serde_json::{Value as Json, json};

use super::run::Run;
use crate::aggregate::{context_of_hex, hex_of_context};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Incarnation, Origin, RegionName, Seq, ShardId};
use crate::stamp::Stamp;

/// Type of the events that resolve conflicts of their stream. These events are in no conflict
/// themselves.
pub const RESOLVED: &str = "$resolved";

/// Content of an event of type [`RESOLVED`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolution {
    /// Event that counts.
    pub winner: Dot,
    /// Events that the person or program that decided had seen. `None`: everything that the region
    /// held. Events outside of it are not resolved.
    pub observed: Option<Context>,
}

/// Reason why an event of type [`RESOLVED`] resolves nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadResolution {
    /// The payload is not valid JSON.
    #[error("its payload is not valid JSON: {0}")]
    NoJson(String),
    /// A field is missing or has a wrong value.
    #[error("{part} {problem}")]
    Part {
        /// Name of the field.
        part: &'static str,
        /// Problem with the field.
        problem: &'static str,
    },
}

impl Resolution {
    /// Returns the payload as JSON.
    pub fn to_json(&self) -> String {
        let Dot { origin, seq } = &self.winner;
        let mut json = json!({ "winner": {
            "region": origin.region.as_str(),
            "incarnation": origin.incarnation.to_string(),
            "shard": origin.shard.0,
            "seq": seq.0,
        } });
        if let Some(observed) = &self.observed {
            json["observed"] = hex_of_context(observed).into();
        }
        json.to_string()
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// [`BadResolution`] names the field that is wrong.
    pub fn from_json(payload: &[u8]) -> Result<Self, BadResolution> {
        let json: Json = serde_json::from_slice(payload)
            .map_err(|error| BadResolution::NoJson(error.to_string()))?;
        let wrong = |part, problem| BadResolution::Part { part, problem };
        let winner = json.get("winner").ok_or(wrong("winner", "is missing"))?;
        let text = |name: &str| winner.get(name).and_then(Json::as_str);
        let number = |name: &str| winner.get(name).and_then(Json::as_u64);
        let region = text("region").and_then(|name| RegionName::new(name).ok());
        let incarnation = text("incarnation").filter(|digits| digits.len() == 32);
        let incarnation = incarnation.and_then(|digits| u128::from_str_radix(digits, 16).ok());
        let shard = number("shard").and_then(|shard| u16::try_from(shard).ok());
        let seq = number("seq").filter(|seq| (1..=u64::MAX / 2).contains(seq));
        let origin = Origin {
            region: region.ok_or(wrong("winner.region", "is not a valid region name"))?,
            incarnation: Incarnation(
                incarnation.ok_or(wrong("winner.incarnation", "is not 32 hexadecimal digits"))?,
            ),
            shard: ShardId(shard.ok_or(wrong("winner.shard", "is not a valid shard number"))?),
        };
        let seq = Seq(seq.ok_or(wrong("winner.seq", "is not a valid event number"))?);
        let observed = match json.get("observed") {
            None => None,
            Some(hex) => {
                let context = hex.as_str().and_then(context_of_hex);
                Some(context.ok_or(wrong("observed", "is not a valid context"))?)
            }
        };
        Ok(Self { winner: Dot { origin, seq }, observed })
    }
}

/// Resolution, with the event that made it.
///
/// If several resolutions cover a conflict, the first by stamp, origin and number applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// Stamp of the event.
    pub stamp: Stamp,
    /// Event that made the resolution.
    pub by: Dot,
    /// Event that counts.
    pub winner: Dot,
    /// Events that it covers: those that the region held, limited to `observed` if that was given.
    pub covers: Context,
}

impl Resolved {
    /// Returns the resolution that the event `by` makes. `context` is what its region held of other
    /// origins.
    pub fn new(by: Dot, stamp: Stamp, context: &Context, resolution: Resolution) -> Self {
        let mut held = context.clone();
        held.advance(&by.origin, Seq(by.seq.0.saturating_sub(1)));
        let covers = match &resolution.observed {
            Some(observed) => held.meet(observed),
            None => held,
        };
        Self { stamp, by, winner: resolution.winner, covers }
    }

    /// Returns true if the resolution covers `event` and all events of `against`.
    pub fn covers(&self, event: &Dot, against: &[Run]) -> bool {
        let seen = |run: &Run| run.last <= self.covers.seq(&run.origin);
        self.covers.covers_dot(event) && against.iter().all(seen)
    }

    /// Appends all fields.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.stamp.0);
        for dot in [&self.by, &self.winner] {
            dot.origin.encode(out);
            out.put_varint(dot.seq.0);
        }
        self.covers.encode(out);
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let stamp = Stamp(reader.u64("stamp of a resolution")?);
        let mut dot = || {
            let origin = Origin::decode(reader)?;
            Ok(Dot { origin, seq: Seq(reader.varint("seq of a resolution")?) })
        };
        let by = dot()?;
        let winner = dot()?;
        Ok(Self { stamp, by, winner, covers: Context::decode(reader)? })
    }
}

/// Returns the resolution that counts among those that `applies` accepts, if there is one.
pub fn first_of<'a>(
    resolutions: impl IntoIterator<Item = &'a Resolved>,
    applies: impl Fn(&Resolved) -> bool,
) -> Option<&'a Resolved> {
    let covering = resolutions.into_iter().filter(|resolved| applies(resolved));
    covering.min_by_key(|resolved| (resolved.stamp, &resolved.by))
}
