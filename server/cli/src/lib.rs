//! The command line of Anabranch: the binary `anabranch`, its commands, the demo and history files.

mod commands;
mod date;
pub mod demo;
pub mod history;
mod input;
mod recovered;
pub mod screen;

pub use commands::main;
