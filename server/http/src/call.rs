//! A request that was let in, and its way to the gateway.

use std::sync::Arc;

use anabranch_base::admission::Held;
use anabranch_base::traces::TraceParent;
use anabranch_gateway::entry::is_linearizable;
use anabranch_gateway::{self as gateway, Gateway, Pass};
use anabranch_proto::convert::{LINEARIZABLE, TRACEPARENT};
use axum::extract::FromRequestParts;
use axum::http::{HeaderMap, StatusCode, request};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::Status;

use crate::query::Query;
use crate::{Failure, Node};

/// Answer in many parts.
pub(crate) type Parts<T> = BoxStream<'static, Result<T, Status>>;

/// A request that was let in.
#[derive(Clone)]
pub(crate) struct Call {
    pub node: Arc<Node>,
    pub pass: Arc<Pass>,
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

    async fn from_request_parts(head: &mut request::Parts, (): &()) -> Result<Self, StatusCode> {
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

    /// Lets `work` answer the request as a call to `method`. Refuses first if a parameter was not used.
    pub async fn ask<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        method: &str,
        work: impl FnOnce(Gateway, gateway::Call) -> F,
    ) -> Result<T, Failure> {
        Ok(self.serve(method, work).await?.0)
    }

    /// Does the same for an answer in many parts.
    pub async fn open<T: 'static, F: Future<Output = Result<Parts<T>, Status>>>(
        &mut self,
        method: &str,
        work: impl FnOnce(Gateway, gateway::Call) -> F,
    ) -> Result<Parts<T>, Failure> {
        let (parts, held) = self.serve(method, work).await?;
        Ok(parts
            .inspect(move |_| {
                let _as_long_as_it_answers = &held;
            })
            .boxed())
    }

    async fn serve<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        method: &str,
        work: impl FnOnce(Gateway, gateway::Call) -> F,
    ) -> Result<(T, Held), Failure> {
        self.query.finish()?;
        // From here on, the gateway counts the memory of the request.
        self.body = Bytes::new();
        let is_boolean = |word: &str| word.to_ascii_lowercase().parse::<bool>().is_ok();
        if self.headers.get(LINEARIZABLE).is_some_and(|word| !word.to_str().is_ok_and(is_boolean)) {
            return Err(Failure::invalid("Anabranch-Linearizable", "must be true or false"));
        }
        let trace =
            self.headers.get(TRACEPARENT).and_then(|it| TraceParent::parse(it.to_str().ok()?));
        let call = gateway::Call { trace, ..gateway::Call::new(Arc::clone(&self.pass), None) };
        let served =
            self.node.gateway.serve(method, call, is_linearizable(&self.headers), work).await;
        served.map_err(if self.writes { Failure::of_write } else { Failure::from })
    }
}
