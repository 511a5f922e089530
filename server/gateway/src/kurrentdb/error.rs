//! Errors, in the form from which KurrentDB's clients make their typed exceptions.

use std::sync::Arc;

use anabranch_core::Refusal;
use anabranch_log::store::StoreError;
use anabranch_proto::convert::refusal_status;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Returns a status of our API without its details. A client that does not know them would not try again.
pub fn plain(status: Status) -> Status {
    let message = status.message();
    let mut plain = match status.code() {
        Code::PermissionDenied => exception(Code::PermissionDenied, message, "access-denied", &[]),
        Code::ResourceExhausted => Status::unavailable(message),
        code => Status::new(code, message),
    };
    // The metrics need the details. A source is not sent.
    plain.set_source(Arc::new(status));
    plain
}

/// Returns the status of a refusal.
pub fn refused(refusal: impl Into<Refusal>) -> Status {
    plain(refusal_status(refusal.into()))
}

pub(super) fn unreadable(error: StoreError) -> Status {
    plain(crate::refusal::of_read(error))
}

pub(super) fn keeps_changing() -> Status {
    Status::unavailable("the streams of the append keep changing; nothing was written")
}

/// Returns a status with the name of an exception, and its facts. Leaves out a fact that a header cannot carry.
pub fn exception(code: Code, message: &str, name: &str, facts: &[(&'static str, &str)]) -> Status {
    let mut status = Status::new(code, message);
    for (key, value) in [("exception", name)].iter().chain(facts) {
        if let Some(value) = MetadataValue::try_from(*value).ok().filter(|_| value.is_ascii()) {
            status.metadata_mut().insert(*key, value);
        }
    }
    status
}
