//! Output for people: progress of long work, and tables that fit the terminal.

use std::io::IsTerminal;
use std::time::Duration;

use console::Term;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Width of a table, in columns, if the width of the terminal is unknown.
const COLUMNS: u16 = 80;
/// Interval of progress lines where no bar can be drawn.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// Returns the width of the terminal on standard output, or the value of the variable `COLUMNS`.
pub fn columns() -> u16 {
    let asked = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let terminal = || Term::stdout().size_checked().map(|(_, columns)| columns);
    asked.or_else(terminal).filter(|columns| *columns > 0).unwrap_or(COLUMNS)
}

/// Progress of one piece of work, on standard error: a bar on a terminal, or else a line now and then.
/// The bar disappears when this is dropped.
pub struct Progress {
    what: &'static str,
    bar: ProgressBar,
    lines: Option<Lines>,
}

/// Schedule of progress lines.
struct Lines {
    began: Instant,
    next: Mutex<Instant>,
}

impl Lines {
    fn new(now: Instant) -> Self {
        Self { began: now, next: Mutex::new(now + LINE_EVERY) }
    }

    /// Returns the time since the beginning, if a line is due.
    fn is_due(&self, now: Instant) -> Option<Duration> {
        let mut next = self.next.lock();
        let due = now >= *next;
        if due {
            *next = now + LINE_EVERY;
        }
        due.then(|| now - self.began)
    }
}

impl Progress {
    /// Starts to show the progress of work on `total` things. 0 means that the number is unknown.
    pub fn new(what: &'static str, total: u64) -> Self {
        let template = match total {
            0 => "{prefix} {msg} {elapsed}",
            _ => "{prefix} [{bar:30}] {percent:>3}% {msg} {elapsed}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is well-formed");
        let bar = ProgressBar::new(total).with_prefix(what).with_style(style.progress_chars("=> "));
        let lines = (!std::io::stderr().is_terminal()).then(|| Lines::new(Instant::now()));
        Self { what, bar, lines }
    }

    /// Updates the number of things that are `done`, with a message.
    pub fn set(&self, done: u64, words: &str) {
        self.bar.set_position(done);
        self.bar.set_message(words.to_owned());
        let due = self.lines.as_ref().and_then(|lines| lines.is_due(Instant::now()));
        if let Some(took) = due {
            let total = self.bar.length().unwrap_or_default();
            let percent = (done * 100).checked_div(total);
            let percent = percent.map(|percent| format!("{percent} %, ")).unwrap_or_default();
            eprintln!("{}: {percent}{words}, after {}", self.what, HumanDuration(took));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_now_and_then() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lines = Lines::new(start);
        let due = [1, 9, 10, 11, 19, 25, 34, 35].map(|second| lines.is_due(at(second)));
        let due: Vec<_> = due.into_iter().flatten().map(|took| took.as_secs()).collect();
        assert_eq!(due, [10, 25, 35]);
    }
}
