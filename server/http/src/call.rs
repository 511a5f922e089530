//! A request that was let in, and its way to the node's own services.

use std::sync::Arc;

use anabranch_base::env::Remote;
use anabranch_gateway::Pass;
use anabranch_gateway::route::{Outgoing, Raw, decoded};
use anabranch_proto::Message;
use anabranch_proto::convert::{LINEARIZABLE, TRACEPARENT};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status, Streaming};

use crate::query::Query;
use crate::{Failure, Node};

/// A request that was let in.
#[derive(Clone)]
pub(crate) struct Call {
    pub node: Arc<Node>,
    pub pass: Arc<Pass>,
    pub remote: Remote,
    pub headers: HeaderMap,
    /// Stream, category or group in the path. Empty if it has none.
    pub name: String,
    /// Placeholder of that name in the route.
    pub kind: String,
    pub query: Query,
    pub session_token: Bytes,
    pub body: Bytes,
    pub writes: bool,
}

impl FromRequestParts<()> for Call {
    type Rejection = StatusCode;

    async fn from_request_parts(head: &mut Parts, (): &()) -> Result<Self, StatusCode> {
        head.extensions.remove().ok_or(StatusCode::UNAUTHORIZED)
    }
}

impl Call {
    /// Returns the value of a header that may be given once.
    pub fn header(&self, name: &str) -> Result<Option<&[u8]>, Failure> {
        let mut values = self.headers.get_all(name).iter();
        match (values.next(), values.next()) {
            (first, None) => Ok(first.map(|value| value.as_bytes())),
            _ => Err(Failure::invalid(name, "is given twice")),
        }
    }

    /// Returns a hash of the user, the name in the path, and `text`. It is the same on every node and in every release.
    pub fn hash(&self, text: &[u8]) -> blake3::Hasher {
        let mut hasher =
            blake3::Hasher::new_derive_key("anabranch name that an HTTP caller has chosen");
        let user = if self.pass.permissions().is_some() { self.pass.name() } else { "" };
        for part in [user.as_bytes(), self.name.as_bytes(), text] {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        hasher
    }

    /// Calls a method, and returns its encoded answers. Refuses first if a parameter was not used.
    #[anabranch_base::boxed]
    pub async fn open(
        &mut self,
        method: &'static str,
        message: Vec<u8>,
    ) -> Result<Streaming<Bytes>, Failure> {
        self.query.finish()?;
        // From here on, the service counts the memory of the request.
        self.body = Bytes::new();
        let mut headers = HeaderMap::new();
        for name in ["authorization", TRACEPARENT, LINEARIZABLE] {
            if let Some(value) = self.headers.get(name) {
                headers.insert(name, value.clone());
            }
        }
        let mut extensions = Extensions::new();
        extensions.insert(self.remote.clone());
        let message = Outgoing::from(Bytes::from(message));
        let request = Request::from_parts(MetadataMap::from_headers(headers), extensions, message);
        let mut grpc = tonic::client::Grpc::new(self.node.services.clone())
            .max_decoding_message_size(usize::MAX);
        let Ok(()) = grpc.ready().await;
        let answers = grpc.server_streaming(request, PathAndQuery::from_static(method), Raw).await;
        Ok(answers.map_err(|status| self.failure(status))?.into_inner())
    }

    /// Calls a method that has one answer, and returns it encoded.
    #[anabranch_base::boxed]
    pub async fn ask(&mut self, method: &'static str, message: Vec<u8>) -> Result<Reply, Failure> {
        let answer = self.open(method, message).await?.message().await;
        let answer = answer
            .and_then(|answer| answer.ok_or_else(|| Status::unavailable("there is no answer")));
        answer.map(Reply).map_err(|status| self.failure(status))
    }

    fn failure(&self, status: Status) -> Failure {
        if self.writes { Failure::of_write(status) } else { status.into() }
    }
}

/// Encoded answer of a service.
pub(crate) struct Reply(Bytes);

impl Reply {
    pub fn read<T: Message + Default>(self) -> Result<T, Status> {
        decoded(self.0)
    }
}
