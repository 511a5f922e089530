//! Appending.

pub(crate) mod admit;
pub(crate) mod attempt;
pub mod carry;
pub(crate) mod condition;
pub(crate) mod counters;
pub(crate) mod failure;
pub(crate) mod ids;
pub(crate) mod in_force;
pub(crate) mod names;
pub(crate) mod owners;
pub(crate) mod residency;
pub(crate) mod retry;
pub(crate) mod rights;
pub(crate) mod schemas;
pub(crate) mod subjects;
pub(crate) mod timers;
pub(crate) mod topics;
pub(crate) mod two_phases;
pub mod validate;
