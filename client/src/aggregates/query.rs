//! Queries for the aggregates of a category, page by page.

use std::collections::VecDeque;

use anabranch_core::json;
use anabranch_proto::v1;
use anabranch_proto::v1::condition::Comparison as Wire;
use futures_util::stream::unfold;
use serde_json::Value as Json;

use super::{Aggregate, Aggregates, ExactAggregate, of_category, service};
use crate::client::Client;
use crate::error::ReadError;

/// Comparison of a field with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The values are equal. For a set, a list or an `mv-register`: one of the members is equal.
    Equal,
    /// The values are not equal. For a set, a list or an `mv-register`: no member is equal.
    NotEqual,
    /// The field is less than the value. This and the other comparisons only match values of the same
    /// type.
    Less,
    /// The field is less than the value, or equal.
    LessOrEqual,
    /// The field is greater than the value.
    Greater,
    /// The field is greater than the value, or equal.
    GreaterOrEqual,
}

impl From<Comparison> for Wire {
    fn from(comparison: Comparison) -> Self {
        match comparison {
            Comparison::Equal => Self::Equal,
            Comparison::NotEqual => Self::NotEqual,
            Comparison::Less => Self::Less,
            Comparison::LessOrEqual => Self::LessOrEqual,
            Comparison::Greater => Self::Greater,
            Comparison::GreaterOrEqual => Self::GreaterOrEqual,
        }
    }
}

/// Page of aggregates, sorted by stream name.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// Aggregates of this page. There may be fewer than the limit, or none, even if more follow.
    pub aggregates: Vec<Aggregate>,
    /// Start of the next page, for [`Query::after`], or `None` if this is the last page.
    pub next: Option<String>,
}

/// Query that is being prepared.
#[must_use = "a query does nothing until you request a page"]
#[derive(Clone)]
pub struct Query {
    client: Client,
    request: v1::QueryRequest,
}

impl Query {
    pub(super) fn new(client: Client, category: String) -> Self {
        Self { client, request: v1::QueryRequest { category, ..v1::QueryRequest::default() } }
    }

    /// Selects only aggregates that meet this condition. With several conditions, all must hold. At most
    /// 16 are allowed. `field` may also be one key of a map, such as `points[ada]`.
    pub fn where_(
        self,
        field: impl Into<String>,
        comparison: Comparison,
        value: impl Into<Json>,
    ) -> Self {
        let value: Json = value.into();
        self.where_exact(field, comparison, &value.into())
    }
    /// Does the same as [`where_`](Self::where_), with a value whose numbers may have more than 64 bits.
    pub fn where_exact(
        mut self,
        field: impl Into<String>,
        comparison: Comparison,
        value: &json::Json,
    ) -> Self {
        self.request.conditions.push(v1::Condition {
            field: field.into(),
            comparison: Wire::from(comparison).into(),
            value: value.to_string().into(),
        });
        self
    }
    /// Adds conditions that were parsed from text.
    #[doc(hidden)]
    pub fn with_conditions(mut self, conditions: Vec<v1::Condition>) -> Self {
        self.request.conditions.extend(conditions);
        self
    }
    /// Shows only this part of each aggregate, like [`AggregateRef::select`](super::AggregateRef::select).
    /// Conditions still see all fields.
    pub fn select(mut self, part: impl Into<String>) -> Self {
        self.request.select.push(part.into());
        self
    }
    /// Shows only the best entries of maps, like [`AggregateRef::top`](super::AggregateRef::top).
    pub fn top(mut self, count: u32) -> Self {
        self.request.top = count;
        self
    }
    /// Selects only streams whose names come after this one. The stream need not exist.
    pub fn after(mut self, stream: impl Into<String>) -> Self {
        self.request.after = stream.into();
        self
    }
    /// Sets the number of aggregates on a page, at most 1000. The default is 100.
    pub fn limit(mut self, aggregates: u32) -> Self {
        self.request.limit = aggregates;
        self
    }

    /// Returns one page. It covers everything that this client has written and seen.
    ///
    /// # Errors
    /// [`ReadError::NoDefinition`]; [`ReadError::Invalid`] if a condition is not valid;
    /// [`ReadError::Unavailable`] while the nodes are still computing the aggregates.
    pub async fn page(self) -> Result<Page, ReadError> {
        let (all, next) = self.ask().await?;
        let plain = all.into_iter().map(|exact| exact.plain("`all` with `next_exact`"));
        Ok(Page { aggregates: plain.collect::<Result<_, _>>()?, next })
    }

    /// Returns the aggregates of one page, and the start of the next.
    async fn ask(self) -> Result<(Vec<ExactAggregate>, Option<String>), ReadError> {
        let Self { client, mut request } = self;
        request.session_token = client.session().to_send();
        request.deadline_ms = client.session_wait_ms();
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).query(request).await }
        };
        let answer = client.ask(client.asking(true), ask).await;
        let wire = answer.map_err(|error| of_category(&request.category, error))?;
        client.session().merge_answer(&wire.session_token)?;
        let read = |mut aggregate: v1::Aggregate| {
            aggregate.session_token = wire.session_token.clone();
            ExactAggregate::from_wire(aggregate)
        };
        let aggregates = wire.aggregates.into_iter().map(read).collect::<Result<_, _>>()?;
        Ok((aggregates, Some(wire.next).filter(|next| !next.is_empty())))
    }

    /// Returns all aggregates, page by page. The client holds at most one page. Each aggregate is as it
    /// was when its page was read.
    pub fn all(self) -> Aggregates {
        let begin = (VecDeque::new(), Some(self));
        Aggregates::new(unfold(begin, |(mut page, mut query)| async {
            loop {
                if let Some(aggregate) = page.pop_front() {
                    return Some((Ok(aggregate), (page, query)));
                }
                let this: Self = query.take()?;
                match this.clone().ask().await {
                    Ok((aggregates, next)) => {
                        page = aggregates.into();
                        query = next.map(|after| this.after(after));
                    }
                    Err(error) => return Some((Err(error), (page, None))),
                }
            }
        }))
    }
}
