//! Aggregates: the state of each stream, computed from its events by the nodes.
//!
//! Define aggregates with [`Client::define`]. Change them with [`AggregateRef::operate`] or a [`Field`].
//! Read them with [`AggregateRef::get`], [`AggregateRef::watch`] and [`Client::query`].
//! Keep a copy of them with [`Client::changes`].
//! `docs/model/aggregates.md` describes the types of fields, and how each merges writes of several regions.

mod changes;
mod define;
mod exact;
pub mod field;
mod list;
mod operate;
mod operation;
mod ordered;
mod query;
mod watch;

use anabranch_core::Context;
use anabranch_core::event::category;
use anabranch_proto::v1;
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use bytes::Bytes;
use serde_json::{Map, Value as Json};
use tonic::Code;

pub use changes::{Change, ChangePage, Changes};
pub use define::{DefineError, Defined, DefinitionReport, DefinitionStatus, Settled};
pub use exact::ExactAggregate;
pub use operate::Operate;
pub(crate) use operate::operate_at;
pub use operation::Operation;
pub use ordered::{OrderedField, OrderedValue};
pub use query::{Comparison, Page, Query};
pub use watch::Aggregates;

use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::{Malformed, ReadError};
use crate::login::Channel;
use field::Field;

/// State of a stream, computed from its events.
#[derive(Debug, Clone, PartialEq)]
pub struct Aggregate {
    /// Name of the stream.
    pub stream: String,
    /// Version of the definition that was used.
    pub version: u32,
    /// Value of every field of the definition. For a number that 64 bits do not hold, call
    /// [`AggregateRef::get_exact`].
    pub value: Map<String, Json>,
    /// Number of the stream's events that were processed, including bad ones.
    pub events: u64,
    /// Number of events on which a statement or operation has failed, in the merged or in the ordered fields.
    pub bad_events: u64,
    /// Counts for the ordered fields, if the definition has any.
    pub ordered: Option<OrderedCounts>,
    /// Token of everything that this aggregate includes, for [`Operate::observed`]. It is already merged
    /// into the client's session. On a page of a query, the token may cover slightly more.
    pub session_token: Bytes,
    /// Exact set of events that are included. Only set by [`AggregateRef::get_final`].
    pub cut: Option<Context>,
}

/// Counts of events in ordered fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderedCounts {
    /// Number of the stream's final events. No event can come before them any more.
    pub settled_events: u64,
    /// Number of final events that are bad.
    pub settled_bad_events: u64,
    /// Number of final events, and of all later ones that the node holds.
    pub tentative_events: u64,
    /// Number of these events that are bad.
    pub tentative_bad_events: u64,
}

impl ExactAggregate {
    fn from_wire(wire: v1::Aggregate) -> Result<Self, ReadError> {
        let exact = serde_json::from_slice(&wire.value).map_err(|error| json("value", &error))?;
        let v1::Aggregate {
            stream, version, events, bad_events, session_token, cut, ordered, ..
        } = wire;
        let ordered = ordered.map(|wire| OrderedCounts {
            settled_events: wire.settled_events,
            settled_bad_events: wire.settled_bad_events,
            tentative_events: wire.tentative_events,
            tentative_bad_events: wire.tentative_bad_events,
        });
        let bad_events = bad_events.max(ordered.map_or(0, |counts| counts.tentative_bad_events));
        let cut = cut.map(Context::try_from).transpose()?;
        let value = exact::rounded(&exact);
        let rounded =
            Aggregate { stream, version, value, events, bad_events, ordered, session_token, cut };
        Ok(Self { value: exact, rounded })
    }
}

impl Aggregate {
    /// Returns the value of a field.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if the definition does not have this field. The message names its fields.
    pub fn field(&self, name: &str) -> Result<&Json, ReadError> {
        self.value.get(name).ok_or_else(|| {
            let fields: Vec<_> = self.value.keys().map(String::as_str).collect();
            let problem =
                format!("is not a field of {}, which has {}", self.stream, fields.join(", "));
            ReadError::Invalid { field: name.to_owned(), problem }
        })
    }
}

fn json(field: &'static str, error: &serde_json::Error) -> ReadError {
    let problem = Malformed::Json { field, problem: error.to_string() };
    ReadError::Malformed { problem }
}

/// Converts the error of a request about aggregates of `category`. Only the definition can be missing.
fn of_category(category: &str, error: ReadError) -> ReadError {
    match error {
        ReadError::Refused { code: Code::NotFound, .. } => {
            ReadError::NoDefinition { category: category.to_owned() }
        }
        error => error,
    }
}

fn service(channel: Channel) -> AggregatesClient<Channel> {
    AggregatesClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Client {
    /// Returns a handle to the aggregate of a stream.
    pub fn aggregate(&self, stream: impl Into<String>) -> AggregateRef {
        AggregateRef { client: self.clone(), stream: stream.into(), select: Vec::new(), top: 0 }
    }
    /// Returns a query over the aggregates of a category.
    pub fn query(&self, category: impl Into<String>) -> Query {
        Query::new(self.clone(), category.into())
    }

    /// Returns a handle to a field of type `g-counter` or `pn-counter`.
    pub fn counter(&self, stream: impl Into<String>, name: &str) -> Field<field::Counter> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `max` or `min`.
    pub fn best(&self, stream: impl Into<String>, name: &str) -> Field<field::Best> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `lww-register` or `mv-register`.
    pub fn register(&self, stream: impl Into<String>, name: &str) -> Field<field::Register> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `g-set` or `or-set`.
    pub fn set(&self, stream: impl Into<String>, name: &str) -> Field<field::Set> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `flag`.
    pub fn flag(&self, stream: impl Into<String>, name: &str) -> Field<field::Flag> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `list`.
    pub fn list(&self, stream: impl Into<String>, name: &str) -> Field<field::List> {
        Field::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `ordered`. Only events change such a field.
    pub fn ordered(&self, stream: impl Into<String>, name: &str) -> OrderedField {
        OrderedField::new(self.aggregate(stream), name)
    }
    /// Returns a handle to a field of type `map of …` as a whole. For the value under one key, use
    /// [`Field::key`] of the value's type.
    pub fn map(&self, stream: impl Into<String>, name: &str) -> Field<field::Map> {
        Field::new(self.aggregate(stream), name)
    }
}

/// Handle to the aggregate of one stream, to read and change it. Creating the handle sends no request.
#[derive(Clone)]
pub struct AggregateRef {
    client: Client,
    stream: String,
    select: Vec<String>,
    top: u32,
}

impl AggregateRef {
    /// Limits reads and watches to this part, and to those of further calls. A part is a field, such as
    /// `title`, one key of a map, such as `points[ada]`, or a range of a list, such as `items[0..10]`.
    pub fn select(mut self, part: impl Into<String>) -> Self {
        self.select.push(part.into());
        self
    }
    /// Shows each whole map of counters, `max`, `min` or `lww-register` as an array of its `count` best
    /// entries: `[{"key": …, "value": …}]`. At most 1000 are allowed, and 0 shows the maps as they are.
    pub fn top(mut self, count: u32) -> Self {
        self.top = count;
        self
    }

    /// Returns the present aggregate. It includes everything that this client has written and seen. A
    /// stream without events has an aggregate, too.
    ///
    /// # Errors
    /// [`ReadError::NoDefinition`], or [`ReadError::Unavailable`] while the nodes are still computing the
    /// aggregates. [`ReadError::LongNumber`] if a double would round a number.
    pub async fn get(&self) -> Result<Aggregate, ReadError> {
        self.get_exact().await?.plain("`get_exact`")
    }
    /// Does the same as [`get`](Self::get), and keeps every digit of the numbers.
    ///
    /// # Errors
    /// As [`get`](Self::get), for its other reasons.
    pub async fn get_exact(&self) -> Result<ExactAggregate, ReadError> {
        self.ask(false).await
    }
    /// Returns the aggregate of the final part of the global order. It is the same in every region that
    /// has come this far. It may not include what this client has just written.
    ///
    /// # Errors
    /// As [`get`](Self::get), and [`ReadError::Refused`] if the stream has too many events.
    pub async fn get_final(&self) -> Result<Aggregate, ReadError> {
        self.get_final_exact().await?.plain("`get_final_exact`")
    }
    /// Does the same as [`get_final`](Self::get_final), and keeps every digit of the numbers.
    ///
    /// # Errors
    /// As [`get_final`](Self::get_final).
    pub async fn get_final_exact(&self) -> Result<ExactAggregate, ReadError> {
        self.ask(true).await
    }
    /// Returns a stream with the present aggregate, followed by a new one after each change. Several
    /// changes in quick succession are delivered as one.
    pub fn watch(&self) -> Aggregates {
        watch::watch(self.clone())
    }
    /// Applies all of `operations`, or none of them. They are appended to the stream as one event.
    pub fn operate(&self, operations: impl IntoIterator<Item = Operation>) -> Operate {
        let operations = operations.into_iter().collect();
        Operate::new(self.client.clone(), self.stream.clone(), operations)
    }

    /// Returns the present or the final aggregate, and true if it [exists](Self::exists).
    #[doc(hidden)]
    pub async fn get_existing(&self, is_final: bool) -> Result<(ExactAggregate, bool), ReadError> {
        let wire = self.wire(is_final).await?;
        let exists = !wire.absent;
        Ok((ExactAggregate::from_wire(wire)?, exists))
    }

    /// Returns false if the stream has no events, or if all are deleted, expired or forgotten. A query leaves out such
    /// aggregates.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn exists(&self) -> Result<bool, ReadError> {
        Ok(!self.wire(false).await?.absent)
    }

    async fn ask(&self, is_final: bool) -> Result<ExactAggregate, ReadError> {
        ExactAggregate::from_wire(self.wire(is_final).await?)
    }

    async fn wire(&self, is_final: bool) -> Result<v1::Aggregate, ReadError> {
        let client = &self.client;
        let mut request = self.request();
        request.r#final = is_final;
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).get(request).await }
        };
        let answer = client.ask(client.asking(true), ask).await;
        let wire = answer.map_err(|error| of_category(category(&self.stream), error))?;
        client.session().merge_answer(&wire.session_token)?;
        Ok(wire)
    }

    fn request(&self) -> v1::GetAggregateRequest {
        v1::GetAggregateRequest {
            stream: self.stream.clone(),
            session_token: self.client.session().to_send(),
            deadline_ms: self.client.session_wait_ms(),
            r#final: false,
            select: self.select.clone(),
            top: self.top,
        }
    }
}
