//! Keeps the rows up to date. It finds the records of timers by the index, and writes nothing while there are none.
//!
//! A purge never removes the record that ends a timer, so the follower may be overtaken by one.

use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::event::category;
use anabranch_core::{EventRef, Region, timer};
use anabranch_log::derived::states::{CHANGES_MAX, StateError, States};
use anabranch_log::index::{Direction, Wanted};
use anabranch_log::store::{BundleSlice, StoreError};
use bytes::Bytes;

use super::pairs::Pairs;
use super::{BY_DUE, BY_POSITION, PROGRESS, Place, Summary, Timer, Timers, Walked};
use crate::follow::{Handler, Pass, PassError, SKIP_WORK, check_life, work};
use crate::read::View;
use crate::states::{Reach, SharedStates};

/// Most events of one read. A pass ends after the read that reaches this number.
const EVENTS: u64 = 2_048;
// An event changes two rows, besides the pages that are added at the end.
const _: () = assert!(4 * EVENTS + EVENTS / 2 < CHANGES_MAX as u64);

/// The last record that is in the rows. Its position and stamp tell one log from another.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    position: u64,
    stamp: u64,
    waiting: u64,
}

impl Progress {
    fn encode(self) -> Bytes {
        let mut out = Vec::new();
        [self.position, self.stamp, self.waiting].into_iter().for_each(|one| out.put_varint(one));
        out.into()
    }

    fn decode(row: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(row);
        Ok(Self {
            position: reader.varint("position")?,
            stamp: reader.varint("stamp")?,
            waiting: reader.varint("number of timers")?,
        })
    }
}

/// The rows, with the changes of one pass.
struct Rows<'a> {
    by_due: Pairs<'a>,
    by_position: Pairs<'a>,
    progress: Progress,
}

pub(super) struct Follower<V> {
    view: Arc<V>,
    timers: Arc<Timers>,
    /// Takes all writes. It refuses them once another view has removed the rows that they rest on.
    share: Arc<dyn States>,
    progress: Progress,
}

impl<V: View> Follower<V> {
    pub(super) fn new(view: Arc<V>, timers: Arc<Timers>) -> Self {
        Self { view, share: timers.states.share(), timers, progress: Progress::default() }
    }

    /// Returns the position at which the rows on disk end; `None` if the log is not applied that far yet.
    fn resume(&mut self) -> Result<Option<u64>, PassError> {
        let Timers { states, prefix, walked, .. } = &*self.timers;
        walked.send_replace(None);
        self.share = states.share();
        let stored =
            self.share.get(&self.timers.key(PROGRESS))?.and_then(|row| Progress::decode(row).ok());
        if let Some(stored) = stored {
            if self.view.region(Region::position) <= stored.position {
                return Ok(None);
            }
            let slice = self.read(stored.position, 1)?;
            if slice.is_some_and(|slice| slice.bundle().stamp().0 == stored.stamp) {
                self.progress = stored;
                return Ok(Some(stored.position + 1));
            }
        }
        self.share.remove_all(prefix)?;
        self.progress = Progress::default();
        let listing = self.view.region(Region::listing);
        let has_any = listing.within(timer::PREFIX).next().is_some();
        Ok(Some(if has_any { 0 } else { listing.position() }))
    }

    fn read(&self, position: u64, events: u64) -> Result<Option<BundleSlice>, StoreError> {
        let read =
            self.view.store().read_positions(position, Direction::Forward, events as usize, 1);
        Ok(read?.into_iter().next())
    }

    /// Takes in some of the records before `end`, and returns the position that it has reached.
    fn walk(&mut self, mut position: u64, end: u64) -> Result<u64, PassError> {
        let wanted = [Wanted::Category(category(timer::PREFIX))];
        let [by_due, by_position] =
            [BY_DUE, BY_POSITION].map(|kind| Pairs::new(&*self.share, self.timers.key(kind)));
        let mut rows = Rows { by_due, by_position, progress: self.progress };
        let mut done = 0;
        while position < end && done < EVENTS {
            position = end.min(self.view.store().next_candidate(position, &wanted)?);
            if position == end {
                break;
            }
            let Some(slice) = self.read(position, EVENTS.min(end - position))? else { break };
            let requests = slice.bundle().look();
            let events = requests.iter().flat_map(|request| &request.events);
            for event in events.filter(|event| slice.seqs().contains(&event.seq)) {
                self.take(&slice, event, &mut rows)?;
            }
            position = slice.positions().end;
            done += work(&slice).max(SKIP_WORK);
        }
        let Rows { by_due, by_position, progress } = rows;
        if progress != self.progress {
            let last = vec![(self.timers.key(PROGRESS), Some(progress.encode()))];
            self.share
                .write(&[by_due.into_changes(), by_position.into_changes(), last].concat())?;
            self.progress = progress;
            self.summarize()?;
        }
        Ok(position)
    }

    fn take(
        &self,
        slice: &BundleSlice,
        event: &EventRef<'_>,
        Rows { by_due, by_position, progress }: &mut Rows<'_>,
    ) -> Result<(), StateError> {
        if timer::parts(event.stream).is_none() {
            return Ok(());
        }
        if let Some(Timer { place: Place { due_ms, position }, .. }) = Timer::of(slice, event) {
            by_due.insert((due_ms, position))?;
            by_position.insert((position, due_ms))?;
            progress.waiting += 1;
        } else if let Some(position) =
            self.view.region(|region| region.first_position(event.stream))
            && let Some(due_ms) = by_position.take(position)?
        {
            let was_there = by_due.remove((due_ms, position))?;
            progress.waiting = progress.waiting.saturating_sub(was_there.into());
        } else {
            return Ok(());
        }
        progress.position = slice.source.keep(event).position;
        progress.stamp = slice.bundle().stamp().0;
        Ok(())
    }

    fn summarize(&self) -> Result<(), StateError> {
        let first = Pairs::new(&*self.share, self.timers.key(BY_DUE)).from((0, 0), 1)?.pop();
        let first_due_ms = first.map(|(due_ms, _)| due_ms);
        self.timers.summary.send_replace(Summary { waiting: self.progress.waiting, first_due_ms });
        Ok(())
    }
}

impl<V: View> Handler for Follower<V> {
    fn name(&self) -> String {
        "timers".to_owned()
    }

    fn is_watched(&self) -> bool {
        false
    }

    fn states(&self) -> Option<Arc<SharedStates>> {
        Some(Arc::clone(&self.timers.states))
    }

    fn reach(&self) -> Reach {
        self.view.region(Reach::of)
    }

    fn pass(&mut self) -> Result<Pass, PassError> {
        if let Some(error) = self.timers.damaged.lock().take() {
            return Err(error.into());
        }
        check_life(&*self.view, &*self.timers.states, &self.timers.prefix)?;
        let removals = self.timers.states.removals();
        let walked = self.timers.walked.borrow().filter(|walked| walked.removals == removals);
        let position = match walked {
            Some(walked) => walked.position,
            None => {
                let Some(position) = self.resume()? else { return Ok(Pass::Done) };
                check_life(&*self.view, &*self.timers.states, &self.timers.prefix)?;
                self.summarize()?;
                position
            }
        };
        let end = self.view.region(Region::position);
        let position = self.walk(position, end)?;
        self.timers.walked.send_replace(Some(Walked { removals, position }));
        Ok(if position < end { Pass::More } else { Pass::Done })
    }

    fn flush(&mut self) -> Result<(), PassError> {
        Ok(())
    }

    fn recover(&mut self, error: StateError) -> Result<Pass, PassError> {
        let Timers { states, prefix, walked, .. } = &*self.timers;
        walked.send_replace(None);
        if states.remove_all(prefix).is_err() {
            self.share.remove_all(&[])?;
        }
        Err(error.into())
    }
}
