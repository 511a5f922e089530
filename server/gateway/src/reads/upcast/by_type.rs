//! Reads with `upcast` and types in their filter or query. They also find the events that become one of these types.
//!
//! The index knows only stored types. So the reader asks for every type that may become a wanted one, and the events
//! that do not are dropped here. A new schema may add such types. The frame that was read without them is then
//! discarded, and the read begins again at the cursor before it.

use std::sync::Arc;

use anabranch_base::traces::TraceParent;
use anabranch_core::limits::HEARTBEAT_DEFAULT;
use anabranch_proto::v1;
use anabranch_proto::v1::read_response::{Frame as WireFrame, Heartbeat};
use anabranch_views::read::{Content, Filter, From, Spec};
use futures_util::{StreamExt, stream};
use tonic::Status;

use crate::reads::reading::Reading;
use crate::reads::{Extras, Frames, answer};
use crate::refusal::of_read;
use crate::{Pass, Reads};

/// Such a read in progress.
struct ByType {
    reads: Reads,
    pass: Arc<Pass>,
    extras: Extras,
    trace: Option<TraceParent>,
    /// Filter that the caller has asked for.
    wanted: Arc<Filter>,
    /// Rest of the read. Its filter has stored types.
    spec: Spec,
    /// `None` only while it is replaced.
    reader: Option<Reading>,
    /// Position in the first shard up to which schemas were looked for.
    checked: u64,
    is_caught_up: bool,
}

impl Reads {
    #[anabranch_base::boxed]
    pub(crate) async fn upcast_by_type(
        &self,
        pass: Arc<Pass>,
        mut spec: Spec,
        extras: Extras,
        trace: Option<TraceParent>,
    ) -> Result<Frames, Status> {
        // A new schema wakes no reader, so it is noticed with the next heartbeat at the latest.
        spec.heartbeat = spec.heartbeat.min(HEARTBEAT_DEFAULT);
        let mut read = ByType {
            reads: self.clone(),
            pass,
            extras,
            trace,
            wanted: Arc::new(spec.filter.clone()),
            spec,
            reader: None,
            checked: 0,
            is_caught_up: false,
        };
        read.widen().await?;
        read.open().await?;
        let frames = stream::try_unfold(read, |mut read| async move {
            let next = tokio::select! {
                biased;
                status = read.reads.gateway.clone().ended() => Err(status),
                next = read.next() => next,
            };
            next.map(|next| next.map(|response| (response, read)))
        });
        Ok(frames.boxed())
    }
}

impl ByType {
    #[anabranch_base::boxed]
    async fn open(&mut self) -> Result<(), Status> {
        loop {
            // The old reader must first give back its share of the quota.
            self.reader = None;
            self.reader =
                Some(self.reads.begin_reading(&self.pass, self.spec.clone(), &self.extras).await?);
            // It has waited for the session, which may hold a schema.
            if !self.widen().await? {
                return Ok(());
            }
        }
    }

    /// Adds the types that new schemas turn into wanted ones. Returns true if there are any.
    #[anabranch_base::boxed]
    async fn widen(&mut self) -> Result<bool, Status> {
        let older =
            self.reads.older_types(&self.spec.target, &self.wanted, &mut self.checked).await?;
        Ok(older.widen(&self.wanted, &mut self.spec.filter))
    }

    #[anabranch_base::boxed]
    async fn next(&mut self) -> Result<Option<v1::ReadResponse>, Status> {
        let (frame, payloads) = loop {
            let Some(next) = self.reader().next_frame().await.map_err(of_read)? else {
                return Ok(None);
            };
            // A bounded read ends before any later schema. The end has moved, so a read cannot begin there again.
            if self.spec.follow && self.spec.from != From::End && self.widen().await? {
                self.open().await?;
            } else if !(self.is_caught_up && next.0.content == Content::CaughtUp) {
                break next;
            }
        };
        match frame.content {
            Content::CaughtUp => self.is_caught_up = true,
            Content::FellBehind => self.is_caught_up = false,
            Content::Batch(_) | Content::Runs(_) | Content::Heartbeat { .. } => {}
        }
        let found = frame.content.events();
        // Any other beginning may still lie ahead of the cursor.
        if (found > 0 || matches!(self.spec.from, From::Start | From::End | From::Cursor(_)))
            && let Some(cursor) = &frame.cursor
        {
            self.spec.from = From::Cursor(cursor.clone());
        }
        let _span = self.reads.trace_frame(self.trace, &frame.content);
        let gap = self.reader().take_gap().unwrap_or_default();
        let shards = self.reads.gateway.shards();
        let mut response = answer(frame, payloads, shards, self.extras.clone()).await?;
        response.gap = gap;
        if let Some(WireFrame::Batch(batch)) = &mut response.frame {
            let events = std::mem::take(&mut batch.events);
            let wanted = Some(Arc::clone(&self.wanted));
            batch.events = self.reads.upcast_wanted(shards.first(), events, wanted).await?;
            let kept = batch.events.len();
            self.reader().uncount(found - kept);
            self.spec.max_events = self.spec.max_events.map(|left| left - kept as u64);
            if kept == 0 && found > 0 {
                response.frame = Some(WireFrame::Heartbeat(Heartbeat::default()));
            }
        }
        Ok(Some(response))
    }

    fn reader(&mut self) -> &mut Reading {
        self.reader.as_mut().expect("the read has ended if it could not be opened")
    }
}
