//! Figures that the operating system knows of this process. Other systems than Linux show none.

use rustix::process::{Resource, getrlimit};

/// Ticks a second in `/proc`, on every platform that a node is built for.
const TICKS: f64 = 100.0;
/// Number of the first field after the name of the program in `/proc/self/stat`.
const AFTER_NAME: usize = 3;

/// Figures of this process.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Process {
    /// Processor time, in seconds.
    pub(super) cpu_s: f64,
    /// Memory in use, in bytes.
    pub(super) memory_bytes: u64,
    /// Number of open files and connections.
    pub(super) files: u64,
    /// Largest number of open files and connections.
    pub(super) files_max: u64,
    /// Time of its start, in Unix seconds.
    pub(super) started_unix_s: f64,
}

impl Process {
    /// Reads the figures; `None` if the system does not have them.
    pub(super) fn read() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The name is in parentheses, and may contain anything.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |nth: usize| fields.get(nth - AFTER_NAME)?.parse::<u64>().ok();
        let booted = std::fs::read_to_string("/proc/stat").ok()?;
        let booted = booted.lines().find_map(|line| line.strip_prefix("btime "))?;
        let booted_s: u64 = booted.trim().parse().ok()?;
        // This needs no page size, which rustix cannot read under valgrind.
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let resident_kib: u64 = resident.split_whitespace().next()?.parse().ok()?;
        Some(Self {
            cpu_s: (field(14)? + field(15)?) as f64 / TICKS,
            memory_bytes: resident_kib * 1024,
            files: std::fs::read_dir("/proc/self/fd").ok()?.count() as u64,
            files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            started_unix_s: booted_s as f64 + field(22)? as f64 / TICKS,
        })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::env::{RealStorage, Storage};

    #[test]
    fn the_figures_of_this_process_are_plausible() {
        let process = Process::read().unwrap();
        let year_2020 = 1_577_836_800.0;
        let plausible = process.cpu_s < 1e6
            && (1 << 20..1 << 40).contains(&process.memory_bytes)
            && (3..=process.files_max).contains(&process.files)
            && process.started_unix_s > year_2020;
        assert!(plausible, "{process:?}");
        assert!(RealStorage.free_bytes("/".as_ref()).unwrap() > 0);
    }
}
