//! Reactions to a failing disk: the error that callers get, and the requests that are refused afterwards.
//!
//! After a failed write or sync the log accepts no more writes, because it is unknown which data is durable.
//! A full disk is not a failure: see `stall`.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::disk::{is_full, is_out_of_files};
use crate::error::LogError;
use crate::log::Done;
use crate::state::{Op, Shared};
use crate::writer::Writer;

/// A step on the disk that failed, as reported to callers.
pub(crate) struct Failed {
    pub doing: &'static str,
    pub source: io::Error,
    /// Set if no data is lost: the files are unchanged, and the step may be tried again once there is enough
    /// of this.
    pub lack: Option<Lack>,
}

/// A resource that can run out for a while, so that the log cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    /// Space on the disk.
    Space,
    /// Files that the process may have open.
    Files,
}

impl Lack {
    /// Returns the missing resource that `error` reports, if it reports one.
    pub fn of(error: &io::Error) -> Option<Self> {
        if is_out_of_files(error) {
            Some(Self::Files)
        } else {
            is_full(error).then_some(Self::Space)
        }
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Space => "the disk is full",
            Self::Files => "the process has reached its limit of open files and connections",
        })
    }
}

/// Adds the name of the failed step to an error. Such a failure always ends the right to write. This also
/// holds for a sync that reports a full disk, because the data that it should have made durable is gone.
pub(crate) fn failed(doing: &'static str) -> impl Fn(io::Error) -> Failed {
    move |source| Failed { doing, source, lack: None }
}

/// Does the same as [`failed`], for steps that do no harm when the disk is full.
pub(crate) fn failed_write(doing: &'static str) -> impl Fn(io::Error) -> Failed {
    move |source| Failed { doing, lack: is_full(&source).then_some(Lack::Space), source }
}

/// Does the same as [`failed_write`], for steps that open a file: too many files may be open already.
pub(crate) fn failed_open(doing: &'static str) -> impl Fn(io::Error) -> Failed {
    move |source| Failed { doing, lack: Lack::of(&source), source }
}

/// Does the same as [`failed`], for steps that begin by opening a file or folder. If the opening failed,
/// nothing was done.
pub(crate) fn failed_unless_opened(doing: &'static str) -> impl Fn(io::Error) -> Failed {
    move |source| Failed { doing, lack: is_out_of_files(&source).then_some(Lack::Files), source }
}

/// Reason why the log accepts no more writes.
#[derive(Clone)]
pub(crate) enum Stopped {
    Closed,
    /// Closed, or about to be closed, while data waited for which there was no room.
    Full(Lack),
    Poisoned {
        doing: &'static str,
        source: Arc<io::Error>,
    },
}

impl Stopped {
    pub(crate) fn refusal(&self) -> LogError {
        match self {
            Self::Closed => LogError::Closed,
            Self::Full(lack) => LogError::Full(*lack),
            Self::Poisoned { doing, source } => {
                LogError::Poisoned { doing, source: source.clone() }
            }
        }
    }
}

impl Writer {
    /// Ends the right to write, and reports the failure to the callers that wait.
    pub(crate) fn poison(&mut self, failed: Failed, unknown: Vec<Done>) {
        let Failed { doing, source, .. } = failed;
        let source = Arc::new(source);
        tracing::error!(
            dir = ?self.dir(),
            %source,
            "failed to {doing}; the log accepts no more writes until it is opened again"
        );
        let stopped = Stopped::Poisoned { doing, source: source.clone() };
        self.shared.state.lock().stopped = Some(stopped.clone());
        // Callers whose data was being written learn first, because they asked first.
        let unknown_error = LogError::Unknown { doing, source };
        unknown.into_iter().for_each(|done| done(Err(unknown_error.clone())));
        self.shared.stop(stopped);
    }
}

impl Shared {
    /// Refuses everything that is queued and everything that comes later.
    pub(crate) fn stop(&self, stopped: Stopped) {
        let mut state = self.state.lock();
        state.hide_what_is_not_durable();
        state.stopped = Some(stopped.clone());
        let queue = std::mem::take(&mut state.queue);
        state.queued_bytes = 0;
        self.tell_of_space(state);
        queue.into_iter().filter_map(Op::into_done).for_each(|done| done(Err(stopped.refusal())));
    }
}

/// Stops the log if the writer panics, so that no caller waits for ever.
pub(crate) struct StopOnPanic(pub Arc<Shared>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let source = Arc::new(io::Error::other("the writer panicked"));
            self.0.stop(Stopped::Poisoned { doing: "keep the writer running", source });
        }
    }
}
