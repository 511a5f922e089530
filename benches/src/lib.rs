//! Measures what Anabranch costs, beside what this machine's disk and processor can do.
//!
//! `benches/` contains criterion benches of the inner loops of core and log. The binary is the load
//! generator: [`load`] runs one case, and [`suite`] a table of cases. RESULTS.md has the results, with the
//! command behind each. [`compare`] measures other stores beside Anabranch.

pub mod absence;
pub mod ageing;
pub mod aggregates;
pub mod backup;
pub mod baseline;
pub mod catch_up;
pub mod commands;
pub mod compare;
pub mod cpu;
pub mod disasters;
pub mod disk;
pub mod distance;
pub mod floors;
pub mod groups;
pub mod growth;
pub mod ids;
pub mod instructions;
pub mod lag;
pub mod load;
pub mod operations;
pub mod overload;
pub mod processes;
pub mod replay;
pub mod sample;
pub mod security;
pub mod served;
pub mod spread;
pub mod subscribers;
pub mod suite;
pub mod target;
mod watchers;
pub mod writers;
