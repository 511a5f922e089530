//! Reading events: bounded reads and subscriptions, in both orders.
//!
//! A [`Reader`] makes one frame at a time, when the consumer asks for it. Nothing is queued for a slow
//! consumer: events that it has not read yet stay in the log.
//!
//! A reader knows which events are *covered*: those that it delivered or passed over, and those in the cursor
//! that it began with. It delivers an event if the event matches and is not covered yet. This rule alone lets
//! a cursor from any region continue here, whether the reader walks by position, by revision or in global
//! order. The walk begins at or before the first event that is not covered ([`place`]), and passes over
//! events that it meets a second time. It also passes over a copy whose twin is covered ([`copies`]).
//!
//! A read of some streams, categories, types or tags skips other events by the index ([`sieve`], [`stretch`]), and sleeps
//! while only those are written ([`listen`]).
//!
//! Purged events leave gaps, which a walk covers without delivering anything. Gaps between the same two events may
//! stand in another order than their events did. So a cut among them can differ between nodes, and change in a purge,
//! but it always has the same remaining events on each side.

mod abroad;
mod bells;
mod copies;
mod cuts;
mod deleted;
mod erased;
mod error;
mod filter;
pub(crate) mod gaps;
mod given;
mod global;
mod global_back;
pub mod groups;
mod interleave;
mod life;
mod listen;
mod matching;
pub mod names;
mod open;
mod place;
mod reader;
mod regional;
mod rollback;
mod runs;
mod sieve;
mod sifted;
mod sleep;
mod span;
mod spec;
mod stream;
mod stretch;
// Other crates test with it. A feature for that would compile all layers twice.
pub mod testing;
#[cfg(test)]
mod tests;
mod truncations;
mod view;
mod walk;

pub use deleted::{first_kept, first_kept_in, revisions_in};
pub use global::Order;
pub use place::{Snapshot, cut_at, cut_before, first_revision_from, first_uncovered};
pub use reader::oldest;
pub use stream::revisions;

pub use abroad::cut_abroad;
pub(crate) use bells::Bells;
pub use copies::{is_later_copy, is_left_to_twin};
pub use cuts::{cut_within, position_covered};
pub use deleted::{is_cut, is_deleted, is_deleted_in, unless_deleted};
pub use error::ReadError;
pub use filter::{Filter, NameTest};
pub use gaps::Gaps;
pub use given::covering;
pub use listen::Listeners;
pub(crate) use matching::first_stored;
pub use matching::{first_failure, guarded_streams, is_surely_met};
pub use reader::{Content, Frame, Reader};
pub use rollback::{is_stamp_surely_intact, is_surely_intact, last_stamps, replaced};
pub use span::Span;
pub use spec::{Direction, From, Spec, Target, Tuning};
pub use stream::{newest, visit};
pub use truncations::{TRUNCATED, truncation};
pub use view::{NotCovered, View, await_covered};
pub use walk::{Delivered, Run};
