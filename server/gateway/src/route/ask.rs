//! Calls without their types of messages. So tonic's client is compiled once, and not for each method.

use anabranch_proto::Message;
use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, StdError};
use tonic::{Request, Status};

use super::Repeat;

/// Call with one answer.
pub struct Ask {
    path: PathAndQuery,
    request: Request<Outgoing>,
    pub(super) repeat: Repeat,
}

impl Ask {
    /// Makes a call that is sent at most once.
    pub fn once(method: &'static str, request: Request<impl Message + 'static>) -> Self {
        let request = request.map(|message| {
            Outgoing(Box::new(move |out| message.encode(out).expect("the buffer grows")))
        });
        Self { path: PathAndQuery::from_static(method), request, repeat: Repeat::Never }
    }

    /// Makes a call that may arrive twice.
    pub fn repeatable(method: &str, request: Request<Bytes>) -> Result<Self, Status> {
        let path = PathAndQuery::try_from(method).map_err(|_| Status::unimplemented(method))?;
        Ok(Self { path, request: request.map(Outgoing::from), repeat: Repeat::Allowed })
    }

    /// Sends the call over a connection, or to the services of this node.
    pub async fn send<S>(self, service: S) -> Result<Bytes, Status>
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>>,
        S::Error: Into<StdError>,
    {
        let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(usize::MAX);
        let not_ready = |error: S::Error| {
            let error: StdError = error.into();
            Status::unavailable(format!("not ready: {error}"))
        };
        grpc.ready().await.map_err(not_ready)?;
        Ok(grpc.unary(self.request, self.path, Raw).await?.into_inner())
    }
}

/// Reads the answer to a call.
pub fn decoded<T: Message + Default>(answer: Bytes) -> Result<T, Status> {
    T::decode(answer)
        .map_err(|error| Status::unavailable(format!("the answer of another node: {error}")))
}

/// Message that writes itself into tonic's buffer, so that payloads are copied only once.
pub struct Outgoing(Box<Write>);

type Write = dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync;

impl From<Bytes> for Outgoing {
    fn from(encoded: Bytes) -> Self {
        Self(Box::new(move |out| out.put(encoded)))
    }
}

/// Codec that knows no type of message.
#[derive(Debug, Clone, Copy, Default)]
pub struct Raw;

impl Codec for Raw {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (message.0)(out);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
