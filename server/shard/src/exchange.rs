//! Exchanging: events, keys, payloads and snapshots between this region and the others.

pub(crate) mod adopt;
pub(crate) mod fellows;
pub(crate) mod forks;
pub(crate) mod founders;
pub(crate) mod inlet;
pub(crate) mod keys;
pub(crate) mod outlet;
pub(crate) mod payloads;
pub(crate) mod recall;
pub(crate) mod witnesses;
