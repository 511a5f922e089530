//! Resident payloads between their holders (ADR 0046).
//!
//! A holder imports a bundle only with its payloads. If the sender lacks them, the leader asks the other holders
//! ([`supply`]), and any of their nodes answers ([`give`]). The leader goes on without a payload only if each other holder
//!
//! - has the event without it, or has not received the event either,
//! - is sealed, or is being sealed, or
//! - is waived by an operator ([`waits`]).
//!
//! A region that waits cannot import the votes of a seal, because they follow the event that it waits for. So it asks its
//! neighbours for the votes that they hold. For the same reason, a waiver is not an event.
//!
//! A receipt does not say that a region has the payloads. An append with `regions = n` asks the holders ([`confirm`]).
//! Each node lists the payloads that it went on without ([`crate::apply::missing_payloads`]). Before a holder is sealed, the others are asked for
//! that list ([`incomplete`]).

mod confirm;
mod give;
mod incomplete;
mod supply;
mod waits;
mod wire;

pub use incomplete::{caution, named_categories, was_holder};
pub(crate) use supply::Supply;
pub(crate) use waits::Waits;
