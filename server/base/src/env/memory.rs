//! Memory that Linux grants this process.

use std::path::Path;

/// Returns the smallest of the machine's memory and the limits of the process's cgroup and its ancestors, in bytes.
/// `None` if the system tells none of them.
pub fn memory_granted() -> Option<u64> {
    granted(&|path| Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned()))
}

fn granted(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let [machine, groups, mounts] = ["/proc/meminfo", "/proc/self/cgroup", "/proc/self/mountinfo"]
        .map(|path| read(Path::new(path)).unwrap_or_default());
    let total = number_after("MemTotal:", &machine).map(|kib| kib.saturating_mul(1024));
    mounts.lines().filter_map(|mount| limit_in(mount, &groups, read)).chain(total).min()
}

/// Returns the lowest limit that a line of `mountinfo` leads to.
fn limit_in(mount: &str, groups: &str, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (place, kind) = mount.split_once(" - ")?;
    // Each limit is a file, and the text before the number. `memory.stat` also covers ancestors that are not mounted.
    let (controller, limits) = match kind.split(' ').next()? {
        "cgroup2" => ("", [("memory.max", ""), ("memory.high", "")]),
        "cgroup" => (
            "memory",
            [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit")],
        ),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|named| named == controller).then_some(group)
    })?;
    let mut paths = place.split(' ').map(|path| path.replace(r"\040", " ").replace(r"\134", r"\"));
    let root = paths.nth(3)?;
    let mounted_at = paths.next()?;
    let folders = Path::new(group).strip_prefix(root).ok()?.ancestors();
    let found = folders.flat_map(|folder| {
        let folder = Path::new(&mounted_at).join(folder);
        limits.map(|(file, label)| number_after(label, &read(&folder.join(file))?))
    });
    found.flatten().min()
}

fn number_after(label: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 2 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw";
    const MACHINE: u64 = 8 * 1024;

    fn found(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> u64 {
        let system = [
            ("/proc/meminfo", "MemTotal:   8 kB\nMemFree:   1 kB\n"),
            ("/proc/self/cgroup", groups),
            ("/proc/self/mountinfo", mounts),
        ];
        let read = |path: &Path| {
            let file = system.iter().chain(limits).find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        };
        granted(&read).unwrap()
    }

    #[test]
    fn the_lowest_limit_up_to_the_root_counts() {
        let nested = [("/cg/a/b:c/memory.max", "900\n"), ("/cg/a/memory.max", "500\n")];
        assert_eq!(found("0::/a/b:c", V2, &nested), 500);
        assert_eq!(found("0::/other", V2, &nested), MACHINE);
        assert_eq!(found("0::/", V2, &[("/cg/memory.max", "max\n"), ("/cg/memory.high", "7")]), 7);
    }

    #[test]
    fn version_1_is_read_where_a_container_mounts_its_own_group() {
        let groups = "5:cpu:/x\n4:memory:/pod\\x2d1/app\n0::/";
        let mounts = format!("{V2}\n40 3 0:36 /pod\\134x2d1 /mem rw - cgroup cgroup rw,memory");
        let of = |file, text| found(groups, &mounts, &[(file, text)]);
        assert_eq!(of("/mem/app/memory.limit_in_bytes", "600\n"), 600);
        assert_eq!(of("/mem/app/memory.stat", "rss 1\nhierarchical_memory_limit 300\n"), 300);
        assert_eq!(of("/mem/memory.limit_in_bytes", "9223372036854771712\n"), MACHINE);
    }

    #[test]
    fn files_that_are_missing_or_unreadable_set_no_limit() {
        assert_eq!(granted(&|_| None), None);
        assert_eq!(granted(&|_| Some("0:: - cgroup2".to_owned())), None);
    }
}
