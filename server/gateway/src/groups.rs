//! Consumer groups.

pub(crate) mod dispatch;
pub(crate) mod kafka;
pub(crate) mod reports;
