//! Limits of the process: open files, connections, core dumps, and the modes of new files.

use std::io;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

/// Raises the limit on open files as far as the system allows, and returns it. Many systems begin with 1,024,
/// which a few hundred connections use up.
///
/// # Errors
/// The system refuses; the limit is unchanged.
pub fn raise_open_files() -> io::Result<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current < maximum || (current.is_some() && maximum.is_none()) {
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    }
    Ok(maximum.unwrap_or(u64::MAX))
}

/// Returns the number of connections that one listener may have open: a third of the process's limit. So the
/// log can still open files, however many callers there are.
pub fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / 3).unwrap_or(usize::MAX)
}

/// Keeps the keys and passwords in this process's memory out of core dumps.
///
/// # Errors
/// The system refuses.
pub fn forbid_core_dumps() -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    // Linux ignores the limit if it hands dumps to a program.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok(())
}

/// Keeps other users out of all files and folders that this process creates, also through a library.
pub fn keep_new_files_private() {
    umask(Mode::RWXG | Mode::RWXO);
}
