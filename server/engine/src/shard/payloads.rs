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
//! Each node lists the payloads that it went on without ([`missing`]). Before a holder is sealed, the others are asked for
//! that list ([`incomplete`]).

mod confirm;
mod give;
mod incomplete;
mod missing;
mod supply;
mod waits;
mod wire;

pub use incomplete::named_categories;
pub(crate) use incomplete::{caution, was_holder};
pub use missing::Incomplete;
pub(super) use missing::Missing;
pub(super) use supply::Supply;
pub(super) use waits::Waits;
