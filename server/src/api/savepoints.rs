//! Savepoints: cursors with a name. Each is the newest event of a stream.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::groups::SAVEPOINT_PREFIX;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Cursor, Event};
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1::{SavepointRequest, SavepointResponse};
use tonic::Status;

use super::Api;
use super::read::token_of;
use super::refusal::of_read;
use crate::gateway::validate::check_group;
use crate::gateway::{Append, Call, Failed};
use crate::views::read::newest;

impl Api {
    pub(super) async fn handle_savepoint(
        &self,
        call: Call,
        SavepointRequest { name, cursor, session_token }: SavepointRequest,
    ) -> Result<SavepointResponse, Status> {
        call.pass.check_some(&Verb::Consume.on(Streams::ALL)).map_err(refusal_status)?;
        let stream = [SAVEPOINT_PREFIX, check_group("name", &name).map_err(Failed::from)?].concat();
        let shard = self.gateway.shards().first();
        let seen = self.await_session(shard, session_token, 0).await?;
        if cursor.is_empty() {
            let store = shard.state().store().clone();
            let saved = call
                .pass
                .account
                .long_work(move |_| newest(&store, &stream))
                .await
                .map_err(|error| of_read(error.into()))?;
            let cursor = saved
                .ok_or_else(|| invalid("name", &format!("there is no savepoint {name}"), 0, 0))?;
            return Ok(SavepointResponse { cursor, session_token: token_of(shard, seen) });
        }
        Cursor::decode(cursor.clone())
            .map_err(|error| invalid("cursor", &error.to_string(), 0, 0))?;
        let saved = Event {
            stream,
            id: None,
            kind: "CursorSaved".to_owned(),
            metadata: Default::default(),
            payload: cursor.clone(),
        };
        let appended = self
            .gateway
            .append(call.checked(), Append { seen, ..Submission::from(saved).into() })
            .await?;
        Ok(SavepointResponse { cursor, session_token: appended.token.encode() })
    }
}
