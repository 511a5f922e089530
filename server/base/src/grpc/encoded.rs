//! Answers that a service encodes itself, straight from the bytes of the log. That spares it a struct for each event.
//!
//! tonic's services can only answer with structs. So [`respond`] hides the body in the response, and [`with_bodies`] puts it
//! in its place.

use std::sync::Arc;

use anabranch_core::codec::{Put, varint_len};
use anabranch_proto::Message;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::{LayerExt, Layered};
use tonic::{Response, Status};
use tower::util::{MapResponse, MapResponseLayer};

/// Wire types of Protocol Buffers.
const VARINT: u8 = 0;
const WITH_LENGTH: u8 = 2;
/// Bytes before each message of gRPC: a flag for compression, and the length.
pub const HEAD_BYTES: usize = 5;

/// Messages of gRPC, as they are written. Numbers of fields must be below 16.
#[derive(Debug, Default)]
pub struct Messages(Vec<u8>);

impl Messages {
    /// Makes room for so many more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    /// Returns the number of bytes so far.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Adds a whole message.
    pub fn push(&mut self, message: &impl Message) {
        self.reserve(HEAD_BYTES + message.encoded_len());
        self.message(|out| message.encode_raw(&mut out.0));
    }

    /// Adds a message with the fields that `fields` writes.
    #[inline]
    pub fn message(&mut self, fields: impl FnOnce(&mut Self)) {
        self.0.put(&[0; HEAD_BYTES]);
        let start = self.size();
        fields(self);
        let length = u32::try_from(self.size() - start).expect("no answer has 4 GiB");
        self.0[start - 4..start].copy_from_slice(&length.to_be_bytes());
    }

    /// Writes a field that is a message. It must be moved if the length `likely` has another number of digits than its own.
    #[inline]
    pub fn nested(&mut self, field: u8, likely: usize, fields: impl FnOnce(&mut Self)) {
        self.0.put_byte(field << 3 | WITH_LENGTH);
        let at = self.size();
        self.0.put_varint(likely as u64);
        let start = self.size();
        fields(self);
        let length = (self.size() - start) as u64;
        let digits = varint_len(length);
        if at + digits != start {
            self.0.splice(at..start, std::iter::repeat_n(0, digits));
        }
        for nth in 0..digits {
            self.0[at + nth] =
                (length >> (7 * nth)) as u8 | if nth + 1 < digits { 0x80 } else { 0 };
        }
    }

    /// Writes a field of bytes or text, unless it is empty.
    #[inline]
    pub fn bytes(&mut self, field: u8, value: impl AsRef<[u8]>) {
        if !value.as_ref().is_empty() {
            self.0.put_byte(field << 3 | WITH_LENGTH);
            self.0.put_slice_with_len(value.as_ref());
        }
    }

    /// Writes a pair of a map.
    #[inline]
    pub fn pair(&mut self, field: u8, key: &str, value: &str) {
        self.nested(field, key.len() + value.len(), |out| {
            out.bytes(1, key);
            out.bytes(2, value);
        });
    }

    /// Writes a number, unless it is 0.
    #[inline]
    pub fn number(&mut self, field: u8, value: u64) {
        if value != 0 {
            self.optional(field, value);
        }
    }

    /// Writes a number that is `optional`.
    #[inline]
    pub fn optional(&mut self, field: u8, value: u64) {
        self.0.put_byte(field << 3 | VARINT);
        self.0.put_varint(value);
    }
}

impl From<Messages> for Bytes {
    fn from(messages: Messages) -> Self {
        messages.0.into()
    }
}

/// Body that waits in the extensions of its response.
#[derive(Clone)]
struct Hidden(Arc<Mutex<Body>>);

/// Returns a response with these messages, which must be of the type `T`. Its service needs [`with_bodies`].
pub fn respond<T: Send + 'static>(
    messages: impl Stream<Item = Result<Messages, Status>> + Send + 'static,
) -> Response<BoxStream<'static, Result<T, Status>>> {
    let frames = stream::unfold(Some(messages.boxed()), |open| async move {
        let mut messages = open?;
        let status = match messages.next().await {
            Some(Ok(some)) => return Some((Ok(Frame::data(Bytes::from(some))), Some(messages))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let unserved = Err(Status::internal("the body of this answer was not put in its place"));
    let mut response = Response::new(stream::iter([unserved]).boxed());
    let body = Body::new(StreamBody::new(frames));
    response.extensions_mut().insert(Hidden(Arc::new(Mutex::new(body))));
    response
}

/// Service that can answer with [`respond`].
pub type WithBodies<S> =
    Layered<MapResponse<S, fn(http::Response<Body>) -> http::Response<Body>>, S>;

/// Lets a service answer with [`respond`].
pub fn with_bodies<S: NamedService>(service: S) -> WithBodies<S> {
    let reveal: fn(http::Response<Body>) -> http::Response<Body> = |mut response| {
        if let Some(Hidden(body)) = response.extensions_mut().remove() {
            *response.body_mut() = std::mem::take(&mut body.lock());
        }
        response
    };
    MapResponseLayer::new(reveal).named_layer(service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_message_has_its_own_length_whatever_was_likely() {
        for size in [0, 1, 125, 126, 16_380, 16_381, 3 << 20] {
            let mut inner = Messages::default();
            inner.bytes(2, vec![7; size]);
            let mut wanted = vec![1 << 3 | WITH_LENGTH];
            wanted.put_slice_with_len(&inner.0);
            for likely in [0, 200, 1 << 22] {
                let mut out = Messages::default();
                out.nested(1, likely, |out| out.bytes(2, vec![7; size]));
                assert!(out.0 == wanted, "{size} bytes, {likely} were likely");
            }
        }
    }
}
