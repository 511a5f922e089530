//! Signs of life of a running node, for people and machines: log lines, health and metrics.

mod metrics;
mod process;
mod readings;

use std::io::IsTerminal;

use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub use readings::{METRICS_TYPE, ReadingParts, Readings};

use crate::config::LogFormat;

/// Libraries that log too much at `info`, with the level that is shown instead.
const TALKATIVE: [(&str, LevelFilter); 5] = [
    ("sled", LevelFilter::WARN),
    ("h2", LevelFilter::WARN),
    ("hyper", LevelFilter::WARN),
    // At `warn`, openraft logs a missing follower with every heartbeat: half a million lines a day. Instead,
    // `shard::absent` logs it once.
    ("openraft", LevelFilter::ERROR),
    // These are errors of a node that stops as requested. If a node stops by itself, the node logs the
    // reason.
    ("openraft::raft::raft_inner", LevelFilter::OFF),
];

/// Writes log lines of `level` and above to standard error, in colour on a terminal. At `debug` and `trace`,
/// all lines of the libraries are shown.
///
/// Meant for the `main` function: a second call changes nothing.
pub fn log_to_stderr(level: Level, format: LogFormat) {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    // Fails if a test, or a program that contains nodes, has set up logging already.
    let _ = tracing_subscriber::registry().with(filter(level)).with(lines).try_init();
}

fn filter(level: Level) -> Targets {
    let all = Targets::new().with_default(level);
    let quiet = |(library, heard): (&'static str, LevelFilter)| (library, heard.min(level.into()));
    match level {
        Level::DEBUG | Level::TRACE => all,
        _ => all.with_targets(TALKATIVE.map(quiet)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_quiet_at_info_and_heard_at_debug() {
        let info = filter(Level::INFO);
        assert!(info.would_enable("crate::node", &Level::INFO));
        for level in [Level::INFO, Level::WARN] {
            let filter = filter(level);
            assert!(filter.would_enable("openraft::engine", &Level::ERROR));
            assert!(!filter.would_enable("openraft::core::heartbeat::worker", &Level::WARN));
            assert!(!filter.would_enable("openraft::raft::raft_inner", &Level::ERROR));
            assert!(filter.would_enable("sled", &Level::WARN));
        }
        assert!(!info.would_enable("sled", &Level::INFO));
        assert!(!info.would_enable("crate::node", &Level::DEBUG));
        assert!(filter(Level::DEBUG).would_enable("openraft::engine", &Level::DEBUG));
        assert!(!filter(Level::ERROR).would_enable("sled", &Level::WARN));
    }
}
