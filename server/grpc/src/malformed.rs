//! Requests that cannot be read, refused in the words of the contract.
//!
//! tonic answers INTERNAL to bytes that are not one of our messages, and OUT_OF_RANGE to a message that is
//! too long. An operator who watches codes takes INTERNAL for a fault of the server. None of our services
//! ends a call with either code. So here both mean that the caller's request is wrong, and that nothing was
//! done.

use anabranch_gateway::refusal::{REQUEST, unreadable};
use anabranch_proto::convert::beyond;
use http::Response;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::MapResponseLayer;

/// Makes the layer that explains what is wrong with a request. Requests may have `bytes_max`.
pub(super) fn in_our_words(
    bytes_max: usize,
) -> MapResponseLayer<impl Fn(Response<Body>) -> Response<Body> + Clone> {
    MapResponseLayer::new(move |response: Response<Body>| {
        // A call that ends before it has an answer; those that end later end in trailers.
        match response.extensions().get::<Status>().and_then(|status| refusal(status, bytes_max)) {
            Some(refusal) => refusal.into_http(),
            None => response,
        }
    })
}

/// Explains what is wrong with a message in the middle of a call.
pub(super) fn in_words_of_ours(status: Status, bytes_max: usize) -> Status {
    refusal(&status, bytes_max).unwrap_or(status)
}

fn refusal(status: &Status, bytes_max: usize) -> Option<Status> {
    match status.code() {
        // KurrentDB's clients get this code for bad settings, with the name of an exception.
        Code::Internal if status.metadata().is_empty() => Some(unreadable(status.message())),
        Code::OutOfRange => {
            let found = number_after("found ", status.message());
            // Services that take no events have a lower limit.
            let bytes_max =
                number_after("limit is: ", status.message()).unwrap_or(bytes_max as u64);
            let has = found.map_or_else(|| "too many".to_owned(), |found| found.to_string());
            let problem = format!("has {has} bytes, at most {bytes_max} are allowed");
            Some(beyond(REQUEST, &problem, bytes_max, found.unwrap_or_default()))
        }
        _ => None,
    }
}

/// Returns a number in tonic's `found 123 bytes, the limit is: 100 bytes`.
fn number_after(words: &str, message: &str) -> Option<u64> {
    let (_, after) = message.split_once(words)?;
    after.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_tonic_says_of_a_request_is_said_anew() {
        let said =
            |status: Status| refusal(&status, 900).map(|refusal| refusal.message().to_owned());
        let long =
            "Error, decoded message length too large: found 123 bytes, the limit is: 100 bytes";
        let long = said(Status::out_of_range(long));
        assert_eq!(long.as_deref(), Some("request: has 123 bytes, at most 100 are allowed"));
        let unread = said(Status::internal("invalid wire type"));
        assert_eq!(unread.as_deref(), Some("request: cannot be read: invalid wire type"));
        assert_eq!(said(Status::unavailable("stopping")), None);
    }
}
