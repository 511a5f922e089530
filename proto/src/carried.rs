//! Requests that one region passes to another, and their results, as bytes.

use bytes::Bytes;
use prost::{DecodeError, Message};
use tonic::{Code, Status};

use crate::internal::carried_request::{Bundles, Request};
use crate::internal::carried_response::{Failure, Response};
use crate::internal::{AskRights, Call, CarriedRequest, CarriedResponse, RightsPassed};
use crate::v1;

/// Reason why bytes are not a request or response that this release knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CarriedError {
    /// The bytes cannot be decoded.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// The message is empty, or of a kind that a later release added.
    #[error("is of a kind that this release does not know")]
    UnknownKind,
}

/// Append on its way to the home of its stream.
#[derive(Debug, Clone, PartialEq)]
pub struct CarriedAppend {
    /// Number of regions that it was passed to, counting the one that reads it.
    pub hops: u32,
    /// The append itself. Its session token covers everything that the asking region holds.
    pub request: v1::AppendRequest,
}

impl CarriedAppend {
    /// Returns the request as bytes.
    pub fn encode(self) -> Bytes {
        let hops = self.hops;
        let request = Some(Request::Append(self.request));
        CarriedRequest { hops, request }.encode_to_vec().into()
    }
}

/// Request from another region.
#[derive(Debug, Clone, PartialEq)]
pub enum Carried {
    /// Asks the region to append.
    Append(CarriedAppend),
    /// Asks the region to pass rights to the asking region.
    Rights(AskRights),
    /// Asks the region to answer a call that only reads.
    Call(Call),
    /// Asks for the regions that the installation was born with.
    Founders,
    /// Asks for all homes and rights, once the region holds what this session token covers.
    HandOver(Bytes),
    /// Asks for the wrapped keys with these names.
    Keys(Bytes),
    /// Asks for the public keys of all logs that the region knows.
    Testimony,
    /// Asks if the region holds these bundles too.
    Confirm(Vec<Bytes>),
    /// Asks about a snapshot, or for a page of one.
    Snapshot(Bytes),
    /// Asks about resident payloads.
    Payloads(Bytes),
}

impl Carried {
    /// Reads what [`CarriedAppend::encode`] or [`ask_rights`] made. Payloads are not copied.
    ///
    /// # Errors
    /// [`CarriedError`] if the bytes are not a known request.
    pub fn decode(bytes: Bytes) -> Result<Self, CarriedError> {
        let CarriedRequest { hops, request } = CarriedRequest::decode(bytes)?;
        Ok(match request.ok_or(CarriedError::UnknownKind)? {
            Request::Append(request) => Self::Append(CarriedAppend { hops, request }),
            Request::Rights(asked) => Self::Rights(asked),
            Request::Call(call) => Self::Call(call),
            Request::Founders(_) => Self::Founders,
            Request::HandOver(token) => Self::HandOver(token),
            Request::Keys(names) => Self::Keys(names),
            Request::Testimony(_) => Self::Testimony,
            Request::Confirm(Bundles { bundles }) => Self::Confirm(bundles),
            Request::Snapshot(asked) => Self::Snapshot(asked),
            Request::Payloads(asked) => Self::Payloads(asked),
        })
    }
}

/// Returns a request for rights as bytes.
pub fn ask_rights(asked: AskRights) -> Bytes {
    question(Request::Rights(asked))
}

/// Returns a call as bytes.
pub fn call(call: Call) -> Bytes {
    question(Request::Call(call))
}

/// Returns the question for the founders as bytes.
pub fn ask_founders() -> Bytes {
    question(Request::Founders(true))
}

/// Returns the request for all homes and rights as bytes.
pub fn ask_hand_over(token: Bytes) -> Bytes {
    question(Request::HandOver(token))
}

/// Returns the request for wrapped keys as bytes.
pub fn ask_keys(names: Bytes) -> Bytes {
    question(Request::Keys(names))
}

/// Returns the question for public keys as bytes.
pub fn ask_testimony() -> Bytes {
    question(Request::Testimony(true))
}

/// Returns the request to confirm encoded bundles as bytes.
pub fn ask_confirm(bundles: Vec<Bytes>) -> Bytes {
    question(Request::Confirm(Bundles { bundles }))
}

/// Returns a question about a snapshot as bytes.
pub fn ask_snapshot(asked: Bytes) -> Bytes {
    question(Request::Snapshot(asked))
}

/// Returns a question about resident payloads as bytes.
pub fn ask_payloads(asked: Bytes) -> Bytes {
    question(Request::Payloads(asked))
}

fn question(request: Request) -> Bytes {
    CarriedRequest { request: Some(request), hops: 0 }.encode_to_vec().into()
}

/// Returns the result of an append as bytes. Metadata of a status is left out.
pub fn appended(result: Result<v1::AppendResponse, Status>) -> Bytes {
    response(result.map(Response::Append))
}

/// Returns the result of a request for rights as bytes.
pub fn rights_passed(result: Result<RightsPassed, Status>) -> Bytes {
    response(result.map(Response::Rights))
}

/// Returns the result of a call as bytes.
pub fn answered(result: Result<Bytes, Status>) -> Bytes {
    response(result.map(Response::Answer))
}

fn response(result: Result<Response, Status>) -> Bytes {
    let response = result.unwrap_or_else(|status| {
        Response::Failure(Failure {
            code: status.code() as i32,
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
        })
    });
    CarriedResponse { response: Some(response) }.encode_to_vec().into()
}

/// Reads what [`appended`] made.
///
/// # Errors
/// [`CarriedError`] if the bytes are not a known response. A failure with code 0 (OK) is not valid
/// either.
pub fn read_appended(bytes: Bytes) -> Result<Result<v1::AppendResponse, Status>, CarriedError> {
    read(bytes, |response| match response {
        Response::Append(response) => Some(response),
        _ => None,
    })
}

/// Reads what [`rights_passed`] made.
///
/// # Errors
/// [`CarriedError`] in the same cases as [`read_appended`].
pub fn read_rights_passed(bytes: Bytes) -> Result<Result<RightsPassed, Status>, CarriedError> {
    read(bytes, |response| match response {
        Response::Rights(passed) => Some(passed),
        _ => None,
    })
}

/// Reads what [`answered`] made.
///
/// # Errors
/// [`CarriedError`] in the same cases as [`read_appended`].
pub fn read_answered(bytes: Bytes) -> Result<Result<Bytes, Status>, CarriedError> {
    read(bytes, |response| match response {
        Response::Answer(answer) => Some(answer),
        _ => None,
    })
}

fn read<T>(
    bytes: Bytes,
    of: impl FnOnce(Response) -> Option<T>,
) -> Result<Result<T, Status>, CarriedError> {
    match CarriedResponse::decode(bytes)?.response {
        Some(Response::Failure(Failure { code, message, details })) if code != 0 => {
            Ok(Err(Status::with_details(Code::from(code), message, details)))
        }
        response => response.and_then(of).map(Ok).ok_or(CarriedError::UnknownKind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::{beyond, refusal_of};

    #[test]
    fn an_append_and_its_result_are_read_back() {
        let event =
            v1::NewEvent { stream: "a-1".into(), payload: "x".into(), ..Default::default() };
        let request = v1::AppendRequest { events: vec![event], regions: 2, ..Default::default() };
        let carried = CarriedAppend { hops: 2, request };
        assert_eq!(Carried::decode(carried.clone().encode()), Ok(Carried::Append(carried)));

        let response = v1::AppendResponse { events: 3, leader: "a:1".into(), ..Default::default() };
        let read = read_appended(appended(Ok(response.clone()))).unwrap();
        assert_eq!(read.unwrap(), response);

        let status = beyond("events", "is empty", 7, 0);
        let read = read_appended(appended(Err(status.clone()))).unwrap().unwrap_err();
        assert_eq!((read.code(), read.message()), (status.code(), status.message()));
        assert_eq!(refusal_of(&read), refusal_of(&status));
        assert!(refusal_of(&read).is_some());
    }

    #[test]
    fn a_request_for_rights_and_its_answer_are_read_back_but_not_as_an_append() {
        let asked = AskRights { stream: "s-1".into(), field: "left".into(), wanted: 3 };
        assert_eq!(Carried::decode(ask_rights(asked.clone())), Ok(Carried::Rights(asked)));
        let passed = RightsPassed { amount: 5, session_token: "t".into() };
        let answer = rights_passed(Ok(passed.clone()));
        assert_eq!(read_rights_passed(answer.clone()).unwrap().unwrap(), passed);
        assert_eq!(read_appended(answer).unwrap_err(), CarriedError::UnknownKind);
        let status = read_rights_passed(rights_passed(Err(Status::internal("no")))).unwrap();
        assert_eq!(status.unwrap_err().message(), "no");
    }

    #[test]
    fn a_call_and_its_answer_are_read_back_but_not_as_an_append() {
        let asked = Call {
            user: "alice".into(),
            method: "/anabranch.v1.Cluster/Status".to_owned(),
            message: "question".into(),
            region: "us".to_owned(),
            via: "eu".to_owned(),
        };
        assert_eq!(Carried::decode(call(asked.clone())), Ok(Carried::Call(asked)));
        let answer = answered(Ok("answer".into()));
        assert_eq!(read_answered(answer.clone()).unwrap().unwrap(), "answer");
        assert_eq!(read_appended(answer).unwrap_err(), CarriedError::UnknownKind);
        let status = read_answered(answered(Err(Status::not_found("no")))).unwrap().unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::NotFound, "no"));
    }

    #[test]
    fn an_empty_response_or_a_failure_with_code_ok_is_an_error() {
        let empty = Bytes::new;
        assert_eq!(Carried::decode(empty()).unwrap_err(), CarriedError::UnknownKind);
        assert_eq!(read_appended(empty()).unwrap_err(), CarriedError::UnknownKind);
        let fine = appended(Err(Status::ok("fine")));
        assert_eq!(read_appended(fine).unwrap_err(), CarriedError::UnknownKind);
        let garbage = || Bytes::from_static(&[0xff; 9]);
        assert!(matches!(Carried::decode(garbage()), Err(CarriedError::Unreadable(_))));
        assert!(matches!(read_appended(garbage()), Err(CarriedError::Unreadable(_))));
    }
}
