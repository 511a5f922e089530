//! Arguments and output of commands that only list something.

use serde_json::Value;

use super::connect::Connect;
use super::print::{clean, harmless};

/// Form of a list, and the nodes to ask
#[derive(Debug, clap::Args)]
pub struct Listing {
    /// Print JSON, one object per line
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub connect: Connect,
}

impl Listing {
    /// Prints one entry, in the form that was asked for.
    pub fn print(&self, text: &str, json: &Value) {
        let line = if self.json { harmless(&json.to_string()) } else { clean(text) };
        println!("{line}");
    }

    /// Prints a line that is only for people.
    pub fn heading(&self, text: &str) {
        if !self.json {
            println!("{text}");
        }
    }
}
