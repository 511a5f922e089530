//! Includes: tells if a reader has had all events of a session that it selects.

use anabranch_core::atlas::access::Verb;
use anabranch_core::{Context, Cursor, Dot, ReadOrder, SessionToken};
use anabranch_proto::convert::{invalid, read_order, refusal_status};
use anabranch_proto::v1;
use anabranch_proto::v1::read_request::From;
use anabranch_proto::v1::read_response::Frame;
use futures_util::TryStreamExt;
use tonic::Status;

use super::cursors::replaced_in;
use crate::refusal::of_read;
use crate::sessions::session_token;
use crate::{Call, Reads};

/// Number of events in the first look and in later ones. The first event that waits usually decides.
const FIRST_PAGE: u64 = 4;
const PAGE: u64 = 1_000;

impl Reads {
    /// Returns true if a reader has had all events of a session that it selects.
    #[anabranch_base::boxed]
    pub async fn includes(&self, call: Call, read: v1::ReadRequest) -> Result<bool, Status> {
        let pass = &call.pass;
        let mut cursor = cursor_of(&read)?;
        let selection = v1::ReadRequest {
            target: read.target,
            filter: read.filter,
            upcast: read.upcast,
            session_deadline_ms: read.session_deadline_ms,
            // Frames then have events, and no runs.
            with_sources: true,
            payloads_required: Some(false),
            ..v1::ReadRequest::default()
        };
        let streams = self.spec(selection.clone())?.target.streams();
        pass.check_some(&Verb::Read.on(streams)).map_err(refusal_status)?;
        let given = cursor.context.given();
        self.gateway.check_installation("cursor", &given).await.map_err(refusal_status)?;
        for shard in self.gateway.shards().iter() {
            let replaced = replaced_in(shard, &cursor.context).await;
            for gone in replaced.map_err(of_read)? {
                cursor = cursor.without(&gone);
            }
        }
        // The region need not hold the events that the reader has had.
        let session = session_token(read.session_token)?.context;
        let open = session.iter().filter(|(origin, seq)| *seq > cursor.context.seq(origin));
        let open: Context = open.map(|(origin, seq)| (origin.clone(), seq)).collect();
        for gone in self.gone_of(&cursor.context, true) {
            cursor = cursor.without(&gone);
        }
        let session_token = SessionToken { context: open.clone() }.encode();
        let read = v1::ReadRequest { session_token, ..selection };
        let mut max_events = FIRST_PAGE;
        while !cursor.context.covers(&open) {
            let from = Some(From::Cursor(cursor.encode()));
            let page = v1::ReadRequest { from, max_events, ..read.clone() };
            let mut frames = self.read(call.clone(), page, None).await?;
            let mut events = 0;
            while let Some(frame) = frames.try_next().await? {
                if let Some(Frame::Batch(batch)) = frame.frame {
                    events += batch.events.len() as u64;
                    let mut dots = batch.events.into_iter().filter_map(|event| event.dot);
                    if dots.any(|dot| Dot::try_from(dot).is_ok_and(|dot| open.covers_dot(&dot))) {
                        return Ok(false);
                    }
                }
                if !frame.cursor.is_empty() {
                    let next = Cursor::decode(frame.cursor);
                    cursor = next.map_err(|error| Status::internal(error.to_string()))?;
                }
            }
            if events < max_events {
                break;
            }
            max_events = PAGE;
        }
        Ok(true)
    }
}

fn cursor_of(read: &v1::ReadRequest) -> Result<Cursor, Status> {
    let cursor = match &read.from {
        None | Some(From::Start(_)) => Cursor::start(ReadOrder::Regional),
        Some(From::Cursor(bytes)) if bytes.is_empty() => Cursor::start(ReadOrder::Regional),
        Some(From::Cursor(bytes)) => {
            Cursor::decode(bytes.clone()).map_err(|error| invalid("cursor", &error.to_string()))?
        }
        Some(_) => return Err(invalid("from", "must be a cursor, or the start")),
    };
    if [cursor.order, read_order("order", read.order)?].contains(&ReadOrder::Global) {
        return Err(invalid("order", "is global, but only the regional order can be awaited"));
    }
    Ok(cursor)
}
