//! Reading.

pub mod cursors;
pub(crate) mod gaps;
pub mod outcomes;
pub mod reading;
