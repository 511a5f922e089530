//! Follows the global order in the background: its position, its hash, and marks to seek by.
//!
//! Only the marks are stored. Those above the horizon can be made again at any time, since the order follows from the
//! origins' events. The base has the others.

mod thin;

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::errors::causes;
use anabranch_core::order::{Finality, Mark, Merge, Mergeable, OrderHash};
use anabranch_core::{Chain, Context, Stamp};
use anabranch_log::store::{BundleSlice, Store, StoreError};
use anabranch_views::pace::Pace;
use bytes::Bytes;
use parking_lot::RwLock;
use thin::thin;
use tokio::sync::watch;

use super::state::ShardState;

/// Bytes of bundles that one read takes from an origin.
const READ_BYTES: usize = 1024 * 1024;

/// Number of bundles in one pass. Progress is published after each pass. So readers see a long way shrink
/// (after a start, or when a region is back), and a stop does not have to wait for its end.
const PASS_BUNDLES: usize = 4096;

/// Number of bundles in a pass that stays in memory.
const AT_HAND_BUNDLES: usize = 64;

/// Shortest time between the starts of two passes.
const GAP: Duration = Duration::from_millis(2);

/// Pause before a new try after events could not be read. A try may read a whole segment before it fails.
const READ_AGAIN: Duration = Duration::from_secs(5);

/// Reason why a pass ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// It reached the end of the final part.
    Done,
    /// There is more to follow.
    More,
}

/// Place from which a pass may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Such a pass is short, and needs no other thread.
    Memory,
    Disk,
}

/// Position up to which a node has followed the global order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderView {
    /// Number of events of the order that are final here.
    pub position: u64,
    /// Context of the events up to this position.
    pub cut: Context,
    /// Hash over the order up to this position.
    pub chain: Chain,
}

/// Progress that the follower publishes.
pub(crate) struct OrderBoard {
    board: RwLock<Followed>,
    moved: watch::Sender<u64>,
}

struct Followed {
    view: OrderView,
    /// Shared with a checkpoint while it is encoded.
    marks: Arc<Vec<Mark>>,
}

impl OrderBoard {
    pub(crate) fn new(mut marks: Vec<Mark>) -> Self {
        thin(&mut marks);
        let view = match marks.last() {
            Some(mark) => {
                OrderView { position: mark.position, cut: mark.cut.clone(), chain: mark.chain }
            }
            None => OrderView { position: 0, cut: Context::new(), chain: Chain::START },
        };
        let moved = watch::Sender::new(view.position);
        Self { board: RwLock::new(Followed { view, marks: Arc::new(marks) }), moved }
    }
    pub(crate) fn view(&self) -> OrderView {
        self.board.read().view.clone()
    }
    pub(crate) fn position(&self) -> u64 {
        *self.moved.borrow()
    }
    pub(crate) fn moved(&self) -> watch::Receiver<u64> {
        self.moved.subscribe()
    }
    pub(crate) fn marks(&self) -> Arc<Vec<Mark>> {
        Arc::clone(&self.board.read().marks)
    }
    /// Returns the progress together with all marks up to it.
    pub(crate) fn followed(&self) -> (OrderView, Arc<Vec<Mark>>) {
        let board = self.board.read();
        (board.view.clone(), Arc::clone(&board.marks))
    }
    /// Takes over the progress of a base.
    pub(crate) fn reset(&self, view: OrderView, marks: Vec<Mark>) {
        let position = view.position;
        *self.board.write() = Followed { view, marks: Arc::new(marks) };
        self.moved.send_replace(position);
    }
    pub(crate) fn mark_at(&self, position: u64) -> Option<Mark> {
        let board = self.board.read();
        let end = board.marks.partition_point(|mark| mark.position <= position);
        board.marks[..end].last().cloned()
    }

    fn publish(&self, view: OrderView, marks: &[Mark]) {
        let position = view.position;
        let mut board = self.board.write();
        assert!(board.view.position <= position, "the global order never goes back");
        board.view = view;
        if !marks.is_empty() {
            let all = Arc::make_mut(&mut board.marks);
            all.extend_from_slice(marks);
            thin(all);
        }
        drop(board);
        self.moved.send_replace(position);
    }
}

/// Progress through the global order.
pub(crate) struct Follower {
    merge: Merge<()>,
    hash: OrderHash,
}

impl Follower {
    pub(crate) fn after(OrderView { position, cut, chain }: OrderView) -> Self {
        let mark = Mark { position, cut, chain, stamp: Stamp::ZERO };
        Self { hash: OrderHash::after(&mark), merge: Merge::after(mark.cut) }
    }

    /// Follows the order for one pass, at most to the end of its final part, and publishes the progress.
    pub(crate) fn advance(
        &mut self,
        store: &Store,
        finality: &Finality,
        board: &OrderBoard,
        reach: Reach,
    ) -> Result<Pass, StoreError> {
        let mut marks = Vec::new();
        let before = self.merge.position();
        let result = self.advance_to(store, finality, reach, &mut marks);
        if self.merge.position() > before {
            let view = OrderView {
                position: self.merge.position(),
                cut: self.merge.cut().clone(),
                chain: self.hash.chain(),
            };
            board.publish(view, &marks);
        }
        result
    }

    fn advance_to(
        &mut self,
        store: &Store,
        finality: &Finality,
        reach: Reach,
        marks: &mut Vec<Mark>,
    ) -> Result<Pass, StoreError> {
        for _ in 0..if reach == Reach::Memory { AT_HAND_BUNDLES } else { PASS_BUNDLES } {
            for (origin, from) in self.merge.needs(finality) {
                let bundles = match reach {
                    Reach::Disk => store.read_origin(&origin, from, READ_BYTES)?,
                    Reach::Memory => match store.at_hand(&origin, from) {
                        Some(bundle) => vec![bundle],
                        None => return Ok(Pass::More),
                    },
                };
                self.merge.push(&origin, bundles.iter().map(mergeable));
            }
            let Some(next) = self.merge.next(finality) else { return Ok(Pass::Done) };
            marks.extend(self.hash.add(&next, self.merge.cut()));
        }
        Ok(Pass::More)
    }
}

fn mergeable(slice: &BundleSlice) -> Mergeable<()> {
    let bundle = slice.bundle();
    let (first, last) = (bundle.first(), bundle.last());
    Mergeable { first, last, stamp: bundle.stamp(), chain: bundle.chain(), item: () }
}

/// Follows the order until `stop`.
pub(crate) async fn follow(state: Arc<ShardState>, mut stop: watch::Receiver<bool>) {
    let mut applied = state.applied();
    let mut pace = Pace::new(GAP);
    loop {
        pace.turn().await;
        applied.borrow_and_update();
        let mut pass = state.follow_order(Reach::Memory);
        if matches!(pass, Ok(Pass::More)) {
            let state = Arc::clone(&state);
            pass = anabranch_base::env::blocking(move || state.follow_order(Reach::Disk)).await;
        }
        let failed = match pass {
            Ok(Pass::More) if *stop.borrow() => return,
            Ok(Pass::More) => continue,
            Ok(Pass::Done) => {
                state.set_order_stopped(None);
                false
            }
            Err(error) => {
                say_stopped(&state, &error);
                true
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(READ_AGAIN), if failed => {}
            moved = applied.changed(), if !failed => if moved.is_err() { return },
        }
    }
}

/// Logs why the order cannot be followed, each reason once. Too many open files and a failing archive are
/// not faults of the log.
fn say_stopped(state: &ShardState, error: &StoreError) {
    let why = causes(error);
    if error.is_out_of_files() || error.is_of_archive() {
        tracing::warn!(why, "the global order will be followed later");
    } else if state.set_order_stopped(Some(why.clone())).as_ref() != Some(&why) {
        tracing::error!(why, "cannot read events, so the global order is not followed");
    }
}

/// Encodes marks for a checkpoint.
pub(crate) fn encode_marks(marks: &[Mark]) -> Bytes {
    let mut out = Vec::with_capacity(16 + marks.len() * 128);
    out.put_varint(marks.len() as u64);
    for mark in marks {
        out.put_varint(mark.position);
        out.put_u64(mark.stamp.0);
        out.put(&mark.chain.0);
        mark.cut.encode(&mut out);
    }
    out.into()
}

/// Decodes what [`encode_marks`] wrote.
pub(crate) fn decode_marks(reader: &mut Reader) -> Result<Vec<Mark>, DecodeError> {
    let count = reader.count("marks", 26)?;
    (0..count)
        .map(|_| {
            let position = reader.varint("mark position")?;
            let stamp = Stamp(reader.u64("mark stamp")?);
            let chain = Chain(reader.array("mark chain")?);
            let cut = Context::decode(reader)?;
            Ok(Mark { position, cut, stamp, chain })
        })
        .collect()
}
