//! Old events in their newest form, for readers that ask for it.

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
        mut events: Vec<RecordedEvent>,
    ) -> Result<Vec<RecordedEvent>, Status> {
        let categories = events.iter().map(|event| category(&event.stream)).collect();
        let schemas = self.gateway.schemas(shard, categories).await.map_err(refusal_status)?;
        if schemas.is_empty() {
            return Ok(events);
        }
        Ok(blocking(move || {
            for event in &mut events {
                if let Some(schema) = schemas.get(category(&event.stream))
                    && let Some((kind, payload)) = schema.upcast(&event.r#type, &event.payload)
                {
                    event.r#type = kind.to_owned();
                    event.payload = payload.into();
                }
            }
            events
        })
        .await)
    }
}
