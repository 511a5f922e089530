//! Reads the events for the answer to a member, from the log of the node that it asks.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::Dot;
use anabranch_core::aggregate::identity;
use anabranch_core::groups::{ANSWER_BYTES, Outcome, Receipt, Settings};
use anabranch_core::refusal::Withheld;
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{Place, recorded_event};
use anabranch_proto::v1;
use anabranch_proto::v1::delivery::Stored;
use anabranch_shard::ShardState;
use anabranch_views::read::groups::{AtHand, purged, visit};
use bytes::{Bytes, BytesMut};
use tonic::Status;

use crate::Pass;
use crate::reads::not_read;
use crate::reads::reading::{NotRead, Plain, leased, reveal};

/// Size of the buffers that the events of an answer share.
const COPY_BYTES: usize = 8 * 1024;

/// Answer to an event whose payload is withheld from this region.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfWithheld {
    Refuse,
    Placeholder,
}

/// Fate of the events that the leader has handed out.
pub(super) struct Filled {
    /// Deliveries with their events.
    pub(super) deliveries: Vec<v1::Delivery>,
    /// Settlements for the events that are deleted, or are not for the group.
    pub(super) deleted: Vec<(Receipt, Outcome)>,
    /// Receipts that go back to the leader.
    pub(super) returned: Vec<Bytes>,
    /// The first event that is refused. It goes back with all that follow it.
    pub(super) withheld: Option<Withheld>,
}

/// Reason to read no further event.
enum Stop {
    /// A leader in an excluded region does not know the sizes of resident events, and hands out too many. So does any leader
    /// with replayed events.
    Full,
    Failed(NotRead),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.into())
    }
}

/// Facts that decide which events a member gets, and in which form.
pub(super) struct Filling {
    pub(super) state: Arc<ShardState>,
    pub(super) settings: Settings,
    pub(super) pass: Arc<Pass>,
    pub(super) takes_stored: bool,
    pub(super) identifies: bool,
    pub(super) if_withheld: IfWithheld,
}

impl Filling {
    /// Puts its event into each delivery. Changes the thread only for a read that may take long.
    pub(super) async fn of(
        self,
        receipts: Vec<Receipt>,
        deliveries: Vec<v1::Delivery>,
    ) -> Result<Filled, Status> {
        match AtHand::all(self.state.store(), &dots(&receipts)) {
            Some(at_hand) => self.fill(&at_hand, &receipts, deliveries),
            None => blocking(move || self.fill(&AtHand::default(), &receipts, deliveries)).await,
        }
    }

    fn fill(
        &self,
        at_hand: &AtHand,
        receipts: &[Receipt],
        mut deliveries: Vec<v1::Delivery>,
    ) -> Result<Filled, Status> {
        let Self { state, settings, pass, takes_stored, identifies, if_withheld } = self;
        let mut deleted = Vec::new();
        // Without a copy, each small event would keep its whole bundle in memory.
        let mut copies = BytesMut::new();
        let mut copy = |bytes: &[u8]| {
            if copies.capacity() < bytes.len() {
                copies = BytesMut::with_capacity(bytes.len().max(COPY_BYTES));
            }
            copies.extend_from_slice(bytes);
            copies.split().freeze()
        };
        let mut missing = Vec::from_iter(receipts.iter().map(Some));
        let (mut bytes, mut resident_bytes) = (0, 0);
        let mut withheld = None;
        let mut end = deliveries.len();
        let visited =
            visit(state.store(), at_hand, dots(receipts), |nth, source, request, event| {
                if resident_bytes >= ANSWER_BYTES || bytes >= 2 * ANSWER_BYTES {
                    return Err(Stop::Full);
                }
                bytes += event.encoded.len();
                missing[nth] = None;
                let bundle = source.bundle();
                let payload = if settings.has(event.stream) {
                    leased(state, pass, bundle, event).map_err(Stop::Failed)?
                } else {
                    None
                };
                let Some(payload) = payload else {
                    deleted.push((receipts[nth].clone(), Outcome::Done));
                    return Ok(());
                };
                if let (Plain::Withheld(holders), IfWithheld::Refuse) = (&payload, if_withheld) {
                    if nth < end {
                        end = nth;
                        withheld = Some(Withheld {
                            stream: event.stream.to_owned(),
                            holders: state.region(|region| region.holders_to_ask(holders)),
                        });
                    }
                    return Ok(());
                }
                if *identifies && (event.id.is_some() || request.producer.is_some()) {
                    let index = request.purged + event.seq.0 - request.events[0].seq.0;
                    let identity =
                        identity(event.id, request.producer.as_ref(), index, &receipts[nth].dot);
                    deliveries[nth].identity = copy(&identity.to_be_bytes());
                }
                let (position, revision) = source.numbers(event);
                // Clients cannot decode the label of a resident event.
                if event.is_resident() {
                    resident_bytes += event.payload.len();
                } else if *takes_stored
                    && matches!(payload, Plain::AsStored)
                    && (settings.types.is_empty()
                        || settings.types.iter().any(|kind| kind == event.kind))
                {
                    let (event, stamp) = (copy(event.encoded), bundle.stamp().0);
                    deliveries[nth].stored = Some(Stored { event, stamp, revision, position });
                    return Ok(());
                }
                let (view, place) = (bundle.view(event), Place::Regional(position));
                let mut recorded =
                    recorded_event(bundle.origin(), bundle.stamp(), &view, revision, place);
                recorded.payload = copy(event.payload);
                reveal(payload, deliveries[nth].event.insert(Box::new(recorded)));
                Ok(())
            });
        match visited {
            Ok(()) => {}
            Err(Stop::Full) => missing.clear(),
            Err(Stop::Failed(error)) => return Err(not_read(error)),
        }
        let missing = missing.into_iter().flatten();
        let gone = purged(state.store(), missing.clone().map(|receipt| receipt.dot.clone()));
        let gone = gone.map_err(|error| not_read(error.into()))?;
        let gone = missing.filter(|receipt| gone.contains(&receipt.dot));
        deleted.extend(gone.map(|receipt| (receipt.clone(), Outcome::Done)));
        let later = deliveries.split_off(end);
        let empty = deliveries.extract_if(.., |one| one.event.is_none() && one.stored.is_none());
        let mut returned: Vec<_> = empty.chain(later).map(|one| one.receipt).collect();
        if returned.len() == deleted.len() {
            // Their settlement ends these leases.
            returned.clear();
        }
        Ok(Filled { deliveries, deleted, returned, withheld })
    }
}

fn dots(receipts: &[Receipt]) -> Vec<&Dot> {
    receipts.iter().map(|receipt| &receipt.dot).collect()
}
