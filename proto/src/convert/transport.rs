//! Causes of calls that the other side did not answer.

use std::error::Error;

use tonic::{Code, ConnectError, Status};

/// Returns true if nothing of the call can have been sent: no connection was made, or it broke
/// while the call was still waiting for one.
///
/// Source: hyper reports a call as cancelled only if it had not started to send it
/// (`client/dispatch.rs`). tonic passes this message on.
pub fn never_sent(status: &Status) -> bool {
    let not_taken_up =
        status.code() == Code::Cancelled && status.message() == "operation was canceled";
    sources(status).any(|error| error.is::<ConnectError>() || not_taken_up)
}

/// Returns the cause of the failure in one line: the innermost error, or the message of the other
/// side.
pub fn cause(status: &Status) -> String {
    match sources(status).last() {
        Some(innermost) => with_remedy(innermost),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    }
}

/// Returns the text of an error. Explains those of TLS that a wrong setting causes.
pub fn with_remedy(error: &dyn Error) -> String {
    let text = error.to_string();
    if text.ends_with("UnknownIssuer") {
        text + "; the CA of the node is not trusted here (commands take --ca FILE)"
    } else {
        text
    }
}

/// Returns the errors behind a status that was made on this side. There are none if the other side
/// made it.
pub fn sources(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error: &&(dyn Error + 'static)| (*error).source())
}
