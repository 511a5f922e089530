//! Stream classes: which regions may append to the streams of a category.
//!
//! Streams are *multi-writer* by default. If their category was declared *homed*, only one region
//! appends to them: their home. The other regions refuse appends and name the home. So an expected
//! revision of a homed stream is one number that is valid in all regions.
//!
//! # How a category gets a home without a vote of the regions
//!
//! A [`Change`] is an event in a stream of its own for each category ([`stream_of`]). It reaches
//! every region like any other event.
//!
//! - A region that holds the declaration stops appending to the category, unless it is the home.
//!   Once every member's receipt covers the declaration
//!   ([`Region::unconfirmed`](crate::Region::unconfirmed)), the home holds everything that the
//!   others had appended before they stopped, because a receipt is accepted only together with the
//!   events that it covers. From then on the home's revisions are strict. Until then the home
//!   appends, but accepts no append with an expectation.
//! - If several regions declare a home without knowing of each other, the first declaration by
//!   stamp applies. A region whose declaration was confirmed by all regions has seen all other
//!   declarations.
//! - A home can end if it is the home of all streams of its category. From that event on,
//!   expectations are exact within one region only. A region that holds the event appends again. By
//!   then it holds everything that the home appended before. A later declaration works like the
//!   first one.
//! - So a home that some region never confirms can be taken back, because it has not accepted any
//!   expectation. Its end also ends all homes that were declared at the same time. The region that
//!   ended its own home has confirmed none of them.
//! - Handing over is also an event. The home releases a stream, or the whole category, to another
//!   region and stops appending. The other region starts to append once it holds the release, and
//!   so everything before it.
//! - If the home is sealed, its heir writes the release in its place. The heir first waits until it
//!   holds every event of the old home that will ever come.
//!
//! # Default homes
//!
//! A name that ends in `*` is a *pattern*. It stands for all categories that begin like it and have no home of
//! their own; of several patterns, the longest applies. A pattern is declared, handed over and ended like a
//! category. Two more rules keep one writer while streams pass between a pattern and something narrower:
//!
//! - The home of the pattern writes the narrower declaration. So it has stopped before the next home begins.
//! - After the narrower home has ended, the home of the pattern accepts expectations only once all regions hold
//!   that end.
//!
//! All of this follows from the set of events that a region holds. So it is the same in every
//! region.

mod homes;
mod refused;

pub use homes::{Declared, Home, Homes};
pub(crate) use homes::{Entry, Lookup};
pub use refused::ClassRefused;

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

use crate::event::{Event, category};
use crate::id::RegionName;

/// Category of the streams that hold changes of class. Each category has one such stream.
pub const CATEGORY: &str = "$class";
/// Type of the event that makes a category homed.
pub const DECLARED: &str = "HomeDeclared";
/// Type of the event that hands a stream or a category over.
pub const RELEASED: &str = "HomeReleased";
/// Type of the event that makes a category multi-writer again.
pub const ENDED: &str = "HomeEnded";

/// Prefix of the names of these streams.
const PREFIX: &str = "$class-";

/// Returns the stream that holds a category's changes of class.
pub fn stream_of(category: &str) -> String {
    format!("{PREFIX}{category}")
}

/// Returns true if the name stands for all categories that begin like it.
pub fn is_pattern(name: &str) -> bool {
    name.ends_with('*')
}

/// Pattern that stands for all categories.
pub const EVERY: &str = "*";

/// Returns true if a stream holds changes of class.
pub fn is_of_classes(stream: &str) -> bool {
    stream.starts_with(PREFIX)
}

/// Change of class, as an event of such a stream describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The streams of the category become homed.
    Declared {
        /// Category that becomes homed.
        category: String,
        /// Home of its streams.
        home: RegionName,
        /// Epoch of the new home: 1, or one more than the epoch in which the previous home ended.
        epoch: u32,
    },
    /// The home gives up a stream, or all streams of the category that have no home of their own.
    Released {
        /// Category of the streams.
        category: String,
        /// Stream that is handed over. `None`: all streams of the category without a home of their
        /// own.
        stream: Option<String>,
        /// Sealed home, if its heir writes this. `None`: the home writes it.
        from: Option<RegionName>,
        /// Next home.
        to: RegionName,
        /// Epoch of the next home: one more than that of the home that releases.
        epoch: u32,
    },
    /// The home of all streams of the category gives them up to all regions.
    Ended {
        /// Category that becomes multi-writer.
        category: String,
        /// Epoch of the end: one more than the highest epoch of the category and its streams.
        epoch: u32,
    },
}

/// Reason why an event of such a stream changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadChange {
    /// The event has another type.
    #[error("its type is {0:?}, not {DECLARED}, {RELEASED} or {ENDED}")]
    Kind(String),
    /// The payload does not have the right form.
    #[error("its payload is wrong: {0}")]
    Form(String),
    /// The event is about another category than that of its stream.
    #[error("it is about {0:?}, which does not belong in this stream")]
    Elsewhere(String),
    /// Streams that the store itself writes cannot have a home.
    #[error("the store's own categories have no home; {0:?} begins with '$'")]
    Own(String),
}

impl Change {
    /// Returns the category that the change is about.
    pub fn category(&self) -> &str {
        match self {
            Self::Declared { category, .. }
            | Self::Released { category, .. }
            | Self::Ended { category, .. } => category,
        }
    }

    /// Returns the next home, if there is one.
    pub fn next(&self) -> Option<&RegionName> {
        match self {
            Self::Declared { home: next, .. } | Self::Released { to: next, .. } => Some(next),
            Self::Ended { .. } => None,
        }
    }

    /// Returns the event that records the change.
    pub fn event(&self) -> Event {
        let mut json = Map::new();
        json.insert("category".into(), self.category().into());
        let kind = match self {
            Self::Declared { home, epoch, .. } => {
                json.insert("home".into(), home.as_str().into());
                if *epoch != 1 {
                    json.insert("epoch".into(), (*epoch).into());
                }
                DECLARED
            }
            Self::Released { stream, from, to, epoch, .. } => {
                if let Some(from) = from {
                    json.insert("from".into(), from.as_str().into());
                }
                if let Some(stream) = stream {
                    json.insert("stream".into(), stream.as_str().into());
                }
                json.insert("to".into(), to.as_str().into());
                json.insert("epoch".into(), (*epoch).into());
                RELEASED
            }
            Self::Ended { epoch, .. } => {
                json.insert("epoch".into(), (*epoch).into());
                ENDED
            }
        };
        Event {
            stream: stream_of(self.category()),
            id: None,
            kind: kind.to_owned(),
            metadata: BTreeMap::new(),
            payload: Json::Object(json).to_string().into(),
        }
    }

    /// Reads an event of such a stream.
    ///
    /// # Errors
    /// [`BadChange`] if the event changes nothing. That is so in every region.
    pub fn read(stream: &str, kind: &str, payload: &[u8]) -> Result<Self, BadChange> {
        let form = |problem: &str| BadChange::Form(problem.to_owned());
        let known: &[&str] = match kind {
            DECLARED => &["category", "home", "epoch"],
            RELEASED => &["category", "stream", "from", "to", "epoch"],
            ENDED => &["category", "epoch"],
            _ => return Err(BadChange::Kind(kind.to_owned())),
        };
        let json: Json =
            serde_json::from_slice(payload).map_err(|error| form(&error.to_string()))?;
        let json = json.as_object().ok_or_else(|| form("it is not an object"))?;
        if let Some(other) = json.keys().find(|name| !known.contains(&name.as_str())) {
            return Err(form(&format!("{other:?} is not a known field")));
        }
        let text = |name: &str| json.get(name).and_then(Json::as_str);
        let needed = |name: &str| text(name).ok_or_else(|| form(&format!("{name} is missing")));
        let region = |name: &str| {
            RegionName::new(needed(name)?).map_err(|error| form(&format!("{name}: {error}")))
        };
        let named = needed("category")?.to_owned();
        if stream_of(&named) != stream || named != category(&named) {
            return Err(BadChange::Elsewhere(named));
        }
        if named.starts_with('$') {
            return Err(BadChange::Own(named));
        }
        let epoch = json.get("epoch").and_then(Json::as_u64);
        let epoch = epoch.and_then(|epoch| u32::try_from(epoch).ok());
        let epoch = if json.contains_key("epoch") || kind != DECLARED {
            epoch.ok_or_else(|| form("epoch is not a valid number"))?
        } else {
            1
        };
        if kind == DECLARED {
            return Ok(Self::Declared { category: named, home: region("home")?, epoch });
        }
        if kind == ENDED {
            return Ok(Self::Ended { category: named, epoch });
        }
        let of = text("stream").map(str::to_owned);
        if json.contains_key("stream") && of.is_none() {
            return Err(form("stream is not text"));
        }
        if let Some(other) = of.as_ref().filter(|of| category(of) != named) {
            return Err(BadChange::Elsewhere(other.clone()));
        }
        let from = json.contains_key("from").then(|| region("from")).transpose()?;
        Ok(Self::Released { category: named, stream: of, from, to: region("to")?, epoch })
    }
}

#[cfg(test)]
mod tests;
