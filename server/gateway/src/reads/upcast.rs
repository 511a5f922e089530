//! Old events in their newest form, for readers that ask for it.

mod by_type;
mod widen;

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::event::category;
use anabranch_core::query::{Item, tag_key};
use anabranch_proto::convert::refusal_status;
use anabranch_proto::v1::RecordedEvent;
use anabranch_shard::Shard;
use anabranch_views::read::{Filter, TRUNCATED};
use tonic::Status;

use super::reading::withheld_type;
use crate::Reads;

impl Reads {
    /// Applies the upcasters of the events' categories. An event that none fits stays as it is.
    pub(crate) async fn upcast(
        &self,
        shard: &Shard,
        events: Vec<RecordedEvent>,
    ) -> Result<Vec<RecordedEvent>, Status> {
        self.upcast_wanted(shard, events, None).await
    }

    /// Does the same, and keeps only the events that have a `wanted` type before, between or after their upcasters.
    /// That includes an event which its upcaster does not fit: the reader must learn of it.
    async fn upcast_wanted(
        &self,
        shard: &Shard,
        mut events: Vec<RecordedEvent>,
        wanted: Option<Arc<Filter>>,
    ) -> Result<Vec<RecordedEvent>, Status> {
        let categories = events.iter().map(|event| category(&event.stream)).collect();
        let schemas =
            self.gateway.appends().schemas(shard, categories).await.map_err(refusal_status)?;
        if schemas.is_empty() && wanted.is_none() {
            return Ok(events);
        }
        Ok(blocking(move || {
            events.retain_mut(|event| {
                let schema = schemas.get(category(&event.stream));
                // A placeholder stays as it is. It is wanted if its original may be.
                let original = withheld_type(event);
                let kind = original.as_ref().unwrap_or(&event.r#type);
                let newest = schema
                    .filter(|_| original.is_none())
                    .and_then(|schema| schema.upcast(&event.r#type, &event.payload));
                let has_type = |types: &[String]| {
                    types.is_empty()
                        || types.contains(kind)
                        || schema.is_some_and(|schema| schema.leads_to(kind, types))
                };
                let matches = |item: &Item| {
                    has_type(&item.types)
                        && item.tags.iter().all(|tag| {
                            event.metadata.get(&tag_key(tag)).is_some_and(String::is_empty)
                        })
                };
                let is_wanted = wanted.as_deref().is_none_or(|Filter { types, query, .. }| {
                    has_type(types) && (query.is_all() || query.items.iter().any(matches))
                });
                if let Some((kind, payload)) = newest {
                    event.r#type = kind.to_owned();
                    event.payload = payload.into();
                }
                is_wanted || event.r#type == TRUNCATED
            });
            events
        })
        .await)
    }
}
