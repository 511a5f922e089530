//! The command line of Anabranch: the binary `anabranch`, its commands and the demo.

mod commands;
pub mod demo;
pub mod screen;

pub use anabranch_procedures::history;
use anabranch_procedures::{date, input, recovered};
pub use commands::{definition, main};
