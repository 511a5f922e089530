//! Processor time and memory of processes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;

/// Unit of times in `/proc`. It is a hundredth of a second on every Linux that runs a node.
const TICK: Duration = Duration::from_millis(10);

/// Returns the user and system time of all threads of this process so far, from `/proc/self/stat`.
///
/// # Errors
/// The file does not exist, or does not have the form in proc(5).
pub fn used() -> anyhow::Result<Duration> {
    used_by("self")
}

/// Returns the user and system time of another process, given its id.
///
/// # Errors
/// As [`used`], or if there is no such process.
pub fn used_by(process: &str) -> anyhow::Result<Duration> {
    let stat = of(process, "stat")?;
    of_stat(&stat).with_context(|| format!("find the times in {stat:?}"))
}

/// Returns the user and system time of a process, including that of its children that have ended and were
/// waited for.
///
/// # Errors
/// As [`used_by`].
pub fn used_with_ended(process: &str) -> anyhow::Result<Duration> {
    let stat = of(process, "stat")?;
    times(&stat, 4).with_context(|| format!("find the times in {stat:?}"))
}

/// Returns the number of bytes that a process holds in memory, from `/proc/…/status`.
///
/// # Errors
/// As [`used_by`].
pub fn resident(process: &str) -> anyhow::Result<u64> {
    of_status(&of(process, "status")?, "VmRSS")
}

/// Returns the number of bytes in memory that are the process's own. The kernel's cache of files is not
/// included.
///
/// # Errors
/// As [`used_by`].
pub fn anonymous(process: &str) -> anyhow::Result<u64> {
    of_status(&of(process, "status")?, "RssAnon")
}

/// Returns the largest number of bytes that a process has held in memory.
///
/// # Errors
/// As [`used_by`].
pub fn peak(process: &str) -> anyhow::Result<u64> {
    of_status(&of(process, "status")?, "VmHWM")
}

/// Returns the number of bytes that a process has passed to `write` and its relatives.
///
/// # Errors
/// As [`used_by`].
pub fn written(process: &str) -> anyhow::Result<u64> {
    let io = of(process, "io")?;
    let bytes = io.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
    bytes.with_context(|| format!("find the written bytes in {io:?}"))
}

/// Processor time of a process in nanoseconds, from the scheduler's counts for each thread.
pub(crate) struct Stopwatch {
    process: String,
    threads: BTreeMap<PathBuf, u64>,
    in_ticks: Duration,
}

impl Stopwatch {
    pub(crate) fn start(process: String) -> anyhow::Result<Self> {
        let of_thread = |thread: std::fs::DirEntry| {
            let counts = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), counts.split(' ').next()?.parse().ok()?))
        };
        let threads = std::fs::read_dir(format!("/proc/{process}/task"))?.flatten();
        let threads: BTreeMap<_, _> = threads.filter_map(of_thread).collect();
        anyhow::ensure!(!threads.is_empty(), "this kernel has no /proc/{process}/schedstat");
        Ok(Self { in_ticks: used_by(&process)?, process, threads })
    }

    /// Returns the time since the start.
    pub(crate) fn elapsed(&self) -> anyhow::Result<Duration> {
        let now = Self::start(self.process.clone())?;
        let before = |thread| self.threads.get(thread).copied().unwrap_or(0);
        let each = now.threads.iter().map(|(thread, ns)| ns.saturating_sub(before(thread)));
        // Only the ticks include threads that have ended. User and system time are each rounded.
        let least = (now.in_ticks - self.in_ticks).saturating_sub(2 * TICK);
        Ok(Duration::from_nanos(each.sum()).max(least))
    }
}

fn of_status(status: &str, name: &str) -> anyhow::Result<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    Ok(kib.with_context(|| format!("no {name} in {status:?}"))? * 1024)
}

fn of(process: &str, file: &str) -> anyhow::Result<String> {
    let path = format!("/proc/{process}/{file}");
    std::fs::read_to_string(&path).with_context(|| format!("read {path}"))
}

fn of_stat(stat: &str) -> Option<Duration> {
    times(stat, 2)
}

/// Returns the sum of the first `count` of these times: user time, system time, and both for children that
/// have ended.
fn times(stat: &str, count: usize) -> Option<Duration> {
    // The second field is the name of the process, in brackets. The name may contain any characters.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let ticks: Option<u32> = (0..count).map(|_| fields.next()?.parse::<u32>().ok()).sum();
    Some(TICK * ticks?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_process_may_contain_brackets_and_spaces() {
        let stat = "7 (a b) c) R 1 7 7 0 -1 4194304 100 0 0 0 250 50 60 40 20 0 1 0 100 0 0";
        assert_eq!(of_stat(stat), Some(Duration::from_secs(3)));
        assert_eq!(times(stat, 4), Some(Duration::from_secs(4)));
        assert_eq!(of_stat("7 (a) R 1 7"), None);
    }

    #[test]
    fn bytes_of_a_status_are_found_by_their_whole_name() {
        let status = "Name:\tRssAnon\nVmRSS:\t  300 kB\nRssAnonymous:\t1 kB\nRssAnon:\t  200 kB\n";
        assert_eq!(of_status(status, "RssAnon").unwrap(), 200 * 1024);
        assert_eq!(of_status(status, "VmRSS").unwrap(), 300 * 1024);
        let error = of_status("VmRSS: many\n", "VmRSS").unwrap_err();
        assert!(error.to_string().starts_with("no VmRSS in "), "{error}");
    }

    #[test]
    fn memory_that_is_written_to_is_resident() -> anyhow::Result<()> {
        let before = resident("self")?;
        let held = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(resident("self")? > before + (32 << 20), "{} bytes are held", held.len());
        Ok(())
    }

    #[test]
    fn work_takes_time() -> anyhow::Result<()> {
        let before = used()?;
        let mut sum = 0u64;
        while used()? < before + TICK {
            sum = (0..100_000u64).fold(sum, |sum, n| std::hint::black_box(sum ^ n));
        }
        Ok(())
    }
}
