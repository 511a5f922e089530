//! GiveUp: removes lost events from a session token and a cursor.

use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, Cursor, Dot, SessionToken};
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1;
use tonic::Status;

use super::cursors::replaced_in;
use crate::Reads;
use crate::refusal::of_read;
use crate::sessions::session_token;

impl Reads {
    /// Removes lost events from a session token and a cursor.
    pub async fn give_up(&self, request: v1::GiveUpRequest) -> Result<v1::GiveUpResponse, Status> {
        // A sealed region holds its lost events, so it would name none.
        self.gateway.check_not_sealed().map_err(refusal_status)?;
        let mut session = session_token(request.session_token)?.context;
        let cursor = Some(request.cursor).filter(|bytes| !bytes.is_empty()).map(Cursor::decode);
        let mut cursor =
            cursor.transpose().map_err(|error| invalid("cursor", &error.to_string()))?;
        let of_session = self.give_up_seen(&mut session, request.missing).await?;
        let mut lost = Vec::new();
        if let Some(cursor) = &mut cursor {
            lost = self.give_up_replaced(cursor, &mut session, request.missing).await?;
        }
        for gone in of_session {
            match lost.iter_mut().find(|known| known.first.origin == gone.first.origin) {
                Some(known) => {
                    known.first.seq = known.first.seq.min(gone.first.seq);
                    known.last = known.last.max(gone.last);
                }
                None => lost.push(gone),
            }
        }
        let mut given = session.clone();
        let mut passed = session.clone();
        if let Some(cursor) = &cursor {
            given.merge(&cursor.context.given());
            passed.merge(&cursor.context);
        }
        passed.merge(&given);
        for gone in self.gone_of(&passed, request.missing) {
            gone.remove_from(&mut session);
            cursor = cursor.map(|cursor| cursor.without(&gone));
            lost.extend(gone.within(&given));
        }
        let wire = |WriteLost { first, last }| v1::refusal::WriteLost {
            first: Some((&first).into()),
            last: last.0,
        };
        Ok(v1::GiveUpResponse {
            session_token: SessionToken { context: session }.encode(),
            cursor: cursor.map(|cursor| cursor.encode()).unwrap_or_default(),
            lost: lost.into_iter().map(wire).collect(),
        })
    }

    /// Removes the events from a session whose numbers now belong to others, and returns them.
    async fn give_up_seen(
        &self,
        session: &mut Context,
        missing: bool,
    ) -> Result<Vec<WriteLost>, Status> {
        let mut lost = Vec::new();
        for shard in self.gateway.shards().iter() {
            for gone in replaced_in(shard, session).await.map_err(of_read)? {
                if missing || self.is_only_branch(shard, &gone.first.origin).await {
                    gone.remove_from(session);
                    lost.push(gone);
                }
            }
        }
        Ok(lost)
    }

    /// Removes the events from a cursor whose numbers now belong to others. Returns those that its reader was given.
    /// Without `missing`, it keeps given events that another region may still hold.
    async fn give_up_replaced(
        &self,
        cursor: &mut Cursor,
        session: &mut Context,
        missing: bool,
    ) -> Result<Vec<WriteLost>, Status> {
        let mut lost = Vec::new();
        for shard in self.gateway.shards().iter() {
            let replaced = replaced_in(shard, &cursor.context).await;
            for gone in replaced.map_err(of_read)? {
                let origin = gone.first.origin.clone();
                if let Some(given) = gone.within(&cursor.context.given()) {
                    if !missing && !self.is_only_branch(shard, &origin).await {
                        continue;
                    }
                    lost.push(given);
                }
                *cursor = cursor.without(&gone);
                // The session may have seen the new events, so it loses only the numbers that no event has.
                let first = Dot { seq: shard.state().frontier().seq(&origin).next(), origin };
                WriteLost { first, ..gone }.remove_from(session);
            }
        }
        Ok(lost)
    }

    /// Returns the events of `seen` that are lost, and with `missing` all that this node lacks.
    pub(crate) fn gone_of(&self, seen: &Context, missing: bool) -> Vec<WriteLost> {
        let mut gone = Vec::new();
        for (origin, last) in seen.iter() {
            let Ok(shard) = self.gateway.shards().get(origin.shard) else { continue };
            shard.region(|region| {
                let first =
                    Dot { origin: origin.clone(), seq: region.frontier().seq(origin).next() };
                if first.seq <= last && (missing || region.has_ended(origin)) {
                    gone.push(WriteLost { first, last });
                }
            });
        }
        gone
    }
}
