//! Conversions between a status and the failure of one append among many in a call.

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};

use crate::v1::append_many_response::Failed;

/// Metadata key of responses that names the leader by its gRPC address.
pub const LEADER: &str = "anabranch-leader";
/// Key of a trace context, in the metadata of requests and of events.
pub const TRACEPARENT: &str = "traceparent";
/// Metadata key of requests that names the region that answers.
pub const REGION: &str = "anabranch-region";
/// Metadata key of reads that must see everything that their region has acknowledged.
pub const LINEARIZABLE: &str = "anabranch-linearizable";

impl From<&Status> for Failed {
    fn from(status: &Status) -> Self {
        let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
        Self {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: status.details().to_vec().into(),
            leader: leader.unwrap_or_default().to_owned(),
        }
    }
}

impl From<Failed> for Status {
    fn from(Failed { code, message, details, leader }: Failed) -> Self {
        let mut metadata = MetadataMap::new();
        // An address that cannot be sent as metadata is left out.
        if let Ok(leader) = AsciiMetadataValue::try_from(leader)
            && !leader.is_empty()
        {
            metadata.insert(LEADER, leader);
        }
        Self::with_details_and_metadata(Code::from_i32(code), message, details, metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_comes_back_as_it_was() {
        let mut metadata = MetadataMap::new();
        metadata.insert(LEADER, AsciiMetadataValue::from_static("node-2:4000"));
        let code = Code::FailedPrecondition;
        let details = b"why".to_vec().into();
        let status = Status::with_details_and_metadata(code, "no", details, metadata);
        let back = Status::from(Failed::from(&status));
        assert_eq!((back.code(), back.message(), back.details()), (code, "no", &b"why"[..]));
        assert_eq!(back.metadata().get(LEADER).unwrap(), "node-2:4000");
        let nobody = Status::from(Failed::from(&Status::unavailable("gone")));
        assert!(nobody.metadata().get(LEADER).is_none());
    }
}
