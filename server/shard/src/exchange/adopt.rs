//! A region that lacks purged events begins again from the snapshot of a member.
//!
//! ```text
//!  member: give ──questions──► leader: fetch ──Raft entries──► every node: apply ──► install
//! ```
//!
//! The leader notices the [`need`]. It then imports nothing, and proposes each chunk of the snapshot as one entry. Every
//! node writes the chunks aside as it applies them, and switches at the last entry. So all nodes switch at the same entry,
//! or none does. Any other entry in between abandons the snapshot. Checkpoints stay before the first chunk, so a node that
//! restarts applies all chunks again.
//!
//! The giver withholds resident payloads that the taker may not hold. The leader adds those that the giver lacks ([`parts`]).
//! A leader with an [`archive`] writes the old events there, and proposes only the names of their parts.

mod archive;
mod fetch;
mod give;
mod need;
mod parts;
mod wire;

pub(crate) use fetch::Taker;
pub(crate) use give::Transfers;
pub(crate) use need::Need;
