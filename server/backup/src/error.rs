//! Reasons why a backup cannot be written or read.

use std::time::Duration;

use anabranch_core::{DecodeError, Stamp};

use crate::Owner;

/// Reason why a backup cannot be written or read. Everything that the backup held before is still there.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address names an unknown kind of store.
    #[error("{scheme}:// is not supported; name a directory, s3://, gs:// or az://")]
    Scheme {
        /// Start of the address.
        scheme: String,
    },
    /// The folder cannot be created or found.
    #[error("failed to open the directory {0}")]
    Folder(String, #[source] std::io::Error),
    /// The store reported an error.
    #[error("the store failed: {}", with_cause(.0))]
    Store(object_store::Error),
    /// The store has answered with 403.
    #[error("the store refuses access; {}: {}", remedy(.0), .0)]
    Denied(object_store::Error),
    /// The store has made no progress.
    #[error("no answer from the store within {0:?}")]
    Silent(Duration),
    /// A file is not there.
    #[error("file {file} of the backup is missing")]
    Missing {
        /// Path of the file within the backup.
        file: String,
    },
    /// A file has other bytes than those that were written.
    #[error("file {file} of the backup is damaged: its hash does not match")]
    Damaged {
        /// Path of the file within the backup.
        file: String,
    },
    /// The backup is encrypted with another key.
    #[error("the backup is encrypted")]
    Locked(#[from] anabranch_log::archive::MissingKey),
    /// A file was not written, because its reader would refuse it.
    #[error("file {file} would have {bytes} bytes, but only {bytes_max} can be read again")]
    TooLarge {
        /// Path of the file within the place.
        file: String,
        /// Size of the file.
        bytes: u64,
        /// Limit of its reader.
        bytes_max: u64,
    },
    /// A file has the right hash, but an unknown format.
    #[error("this release cannot read the format of the backup")]
    Format(#[from] DecodeError),
    /// The backup belongs to another cluster or region.
    #[error("the backup belongs to {found}, not to {expected}")]
    Foreign {
        /// Owner of the backup.
        found: Owner,
        /// Owner that was asked for.
        expected: Owner,
    },
    /// Other nodes write to this place.
    #[error(transparent)]
    Claimed(#[from] anabranch_log::archive::Claimed),
    /// The store does not refuse a conditional write.
    #[error(
        "the store replaces an object although it is told not to; it must support `If-None-Match`"
    )]
    Unconditional,
    /// The log is shorter than the backup, or has gone another way.
    #[error(
        "the log does not continue the backup: entry {index} is missing or different. If the region's disks \
         were rolled back, restore this backup. If it was rebuilt, or restored to an earlier time, make a \
         backup in a new place"
    )]
    Diverged {
        /// Entry that shows it.
        index: u64,
    },
    /// The region has purged the entries that would continue the backup.
    #[error("the region has purged the entries that follow the backup; back it up again")]
    Outdated,
    /// The region had purged the entries of a time before they were copied.
    #[error("the backup does not cover that time")]
    Purged {
        /// Nearest earlier time that the backup covers.
        previous: Option<Stamp>,
        /// Nearest later one.
        next: Stamp,
    },
    /// The backup names shared files, but is not in a generation beside them.
    #[error(
        "the backup needs the directory `parts` beside its own; name the directory that has both"
    )]
    NoGeneration,
    /// Another process has written the same file.
    #[error("another process has written to the same place meanwhile")]
    Overtaken,
    /// The log cannot be read.
    #[error("failed to read the log of the region")]
    Source(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::PermissionDenied { .. } => Self::Denied(error),
            _ => Self::Store(error),
        }
    }
}

/// Adds the first cause, such as a refused connection, if the text lacks it.
fn with_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let text = error.to_string();
    let cause = std::iter::successors(error.source(), |cause| cause.source()).last();
    match cause.map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

fn remedy(denied: &object_store::Error) -> &'static str {
    if denied.to_string().contains("InvalidObjectState") {
        "the object is in cold storage, so bring it back and remove the lifecycle rule"
    } else {
        "check the credentials, and the permissions to read, write, delete and list (s3:ListBucket)"
    }
}
