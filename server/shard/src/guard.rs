//! Guarding: the judgement of this node's clock, of its disk, and of its log's memory.

pub(crate) mod backup_check;
pub(crate) mod clock_guard;
pub(crate) mod evidence;
pub(crate) mod fitness;
pub(crate) mod health;
pub(crate) mod may_write;
pub(crate) mod node_time;
pub(crate) mod pace;
pub(crate) mod room;
pub(crate) mod throttle;
pub(crate) mod trusted_clock;
pub(crate) mod weight;
