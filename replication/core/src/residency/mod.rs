//! Data residency: a rule names the regions that hold the payloads of a category.
//!
//! A [`Rule`] is an event, and the latest one of its category wins. The sequencer writes the holders into each new
//! event. From then on only that label counts, so regions need not agree on when a rule began.
//!
//! Source: ADR 0046.

mod rule;
mod rules;

pub use crate::event::{Holders, InvalidHolders, Labels, SaltSeed, WITHHELD, placeholder_json};
pub use rule::{PREFIX, REMOVED, Rule, SET, stream_of};
pub use rules::{RULES_MAX, Rules};
