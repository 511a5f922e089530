//! Old events in their newest form, for readers that ask for it.

mod by_type;

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::event::category;
use anabranch_engine::shard::Shard;
use anabranch_proto::convert::refusal_status;
use anabranch_proto::v1::RecordedEvent;
use tonic::Status;

use super::Api;

impl Api {
    /// Applies the upcasters of the events' categories. An event that none fits stays as it is.
    pub(super) async fn upcast(
        &self,
        shard: &Shard,
        events: Vec<RecordedEvent>,
    ) -> Result<Vec<RecordedEvent>, Status> {
        self.upcast_wanted(shard, events, None).await
    }

    /// Does the same, and keeps only the events that have a `wanted` type before, between or after their upcasters.
    async fn upcast_wanted(
        &self,
        shard: &Shard,
        mut events: Vec<RecordedEvent>,
        wanted: Option<Arc<[String]>>,
    ) -> Result<Vec<RecordedEvent>, Status> {
        let categories = events.iter().map(|event| category(&event.stream)).collect();
        let schemas = self.gateway.schemas(shard, categories).await.map_err(refusal_status)?;
        if schemas.is_empty() && wanted.is_none() {
            return Ok(events);
        }
        Ok(blocking(move || {
            events.retain_mut(|event| {
                let mut is_wanted =
                    wanted.as_ref().is_none_or(|types| types.contains(&event.r#type));
                if let Some(schema) = schemas.get(category(&event.stream))
                    && let Some((kind, payload)) = schema.upcast(&event.r#type, &event.payload)
                {
                    is_wanted |=
                        wanted.as_ref().is_some_and(|types| schema.leads_to(&event.r#type, types));
                    event.r#type = kind.to_owned();
                    event.payload = payload.into();
                }
                is_wanted
            });
            events
        })
        .await)
    }
}
