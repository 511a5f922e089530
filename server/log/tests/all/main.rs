//! Tests of the log as its users see it: crashes, damage, full disks and failed writes.

mod ahead;
mod checkpoints;
mod commits;
mod crash;
mod damage;
mod disks;
mod full;
mod purge;
mod repair;
mod support;
