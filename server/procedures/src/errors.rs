//! Errors in the words that operators read.

use anabranch_client::ReadError;
use anabranch_proto::convert::{cause, sources};

/// Options that do not make sense, alone or together.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WrongUsage(pub String);

/// Returns a node's refusal as an error, with the address of the node.
pub fn answered(endpoint: &str, status: tonic::Status) -> anyhow::Error {
    if sources(&status).next().is_some() {
        return anyhow::anyhow!("{endpoint}: the call got no answer: {}", cause(&status));
    }
    let message = match (status.code(), status.message()) {
        (tonic::Code::Unimplemented, "") => {
            "this port does not know the call; the node may be too old"
        }
        (_, message) => message,
    };
    anyhow::anyhow!("{endpoint}: {message} ({:?})", status.code())
}

/// Returns a reader's error, with a hint if no node could be reached.
pub fn explain(error: ReadError) -> anyhow::Error {
    if let ReadError::Refused { code: tonic::Code::Unimplemented, message } = &error
        && message.is_empty()
    {
        return anyhow::anyhow!(
            "the node does not know this call; upgrade it (docs/deploy/upgrading.md)"
        );
    }
    let unreachable = error.is_unreachable();
    let error = anyhow::Error::new(error);
    if unreachable { error.context("no node could be reached; check --endpoint") } else { error }
}
