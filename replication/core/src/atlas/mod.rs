//! The atlas: facts about the whole installation: its regions, and its users.
//!
//! All of them follow from events. So every region that holds the same events knows the same atlas.

pub mod access;
pub mod members;
