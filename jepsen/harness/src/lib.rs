//! The kill test. Three regions of three real processes are written to and read while nodes are killed,
//! paused, cut off and wiped, run out of disk space and get wrong clocks. Meanwhile an operator changes
//! the regions. Clients log in over TLS and delete events, and all regions but one purge their logs.
//! Afterwards the laws are checked against the answers that clients got, and the log of that one region.
//!
//! ```text
//!  nemesis ──► torture ──► cluster (processes, disks, clocks) ── proxy (between regions, between nodes)
//!  workload ──► evidence ──► checks
//! ```
//!
//! Workload, evidence and checks are the same as in the simulation: the crates `anabranch-workload` and
//! `anabranch-history`.
//!
//! The faults are drawn from the seed before the run begins. The reaction of the cluster is not: a seed
//! repeats the faults, but not the races.

pub mod cluster;
pub mod disasters;
pub mod hostile;
pub mod nemesis;
pub mod proxy;
pub mod report;
pub mod run;
pub mod slips;
pub mod torture;
