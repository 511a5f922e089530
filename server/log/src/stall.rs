//! The writer's behaviour while the disk is full or too many files are open.
//!
//! On a full disk the writer first gives up the reserve, and [`Room`] is low. Once the reserve is used up
//! too, there is no room: the writer keeps the turn that found no room, and tries again when asked. It
//! reports no failure, so Raft only sees a slow disk. The caller that closes the log decides when the wait
//! has been too long.

use crate::error::LogError;
use crate::failure::{Lack, Stopped};
use crate::log::Room;
use crate::reserve;
use crate::writer::{Turn, Writer};

impl Writer {
    /// Keeps a turn for which there was no room. If the log is being closed, refuses this turn and everything
    /// behind it, because no one will ask for another try.
    pub(crate) fn stall(&mut self, turn: Turn, lack: Lack) {
        let mut state = self.shared.state.lock();
        (state.room, state.lack) = (Room::None, lack);
        if !state.closing && !state.impatient {
            drop(state);
            if !std::mem::replace(&mut self.said_none, true) {
                tracing::error!(
                    dir = ?self.dir(),
                    why = %lack,
                    "the log cannot grow; appends and votes wait until it can"
                );
            }
            self.stalled = Some(turn);
            return;
        }
        self.finished = state.closing;
        state.stopped = Some(Stopped::Full(lack));
        drop(state);
        tracing::warn!(
            dir = ?self.dir(),
            why = %lack,
            "the log was closed before everything that waited was written"
        );
        // Callers learn in the order in which they asked.
        turn.into_dones().into_iter().for_each(|done| done(Err(LogError::Full(lack))));
        self.shared.stop(Stopped::Full(lack));
    }

    /// Notes that a turn found room.
    pub(crate) fn went_on(&self) {
        if self.said_none {
            self.shared.state.lock().room = Room::Low;
        }
    }

    /// Gives the reserve back to the disk. Returns false if there was none.
    pub(crate) fn release_reserve(&mut self) -> bool {
        let mut state = self.shared.state.lock();
        if state.room == Room::Ok {
            (state.room, state.lack) = (Room::Low, Lack::Space);
            tracing::warn!(
                dir = ?self.dir(),
                "the disk is full; new events are refused until there is space again"
            );
        }
        drop(state);
        if !std::mem::take(&mut self.reserve) {
            return false;
        }
        reserve::release(&*self.shared.disk, self.dir()).is_ok()
    }

    pub(crate) fn restore_reserve(&mut self) {
        let bytes = self.shared.options.reserve_bytes;
        if let Err(error) = reserve::take(&*self.shared.disk, self.dir(), bytes) {
            if let Some(lack) = Lack::of(&error) {
                self.shared.state.lock().lack = lack;
            } else {
                // The disk is broken. While it counted as full, no append would find that out.
                self.poison(crate::failure::failed("reserve space")(error), Vec::new());
                self.shared.state.lock().room = Room::Ok;
            }
            return;
        }
        self.reserve = 0 < bytes;
        self.said_none = false;
        let mut state = self.shared.state.lock();
        (state.room, state.reserve_used) = (Room::Ok, 0);
        drop(state);
        tracing::warn!(dir = ?self.dir(), "the log can grow again; new events are accepted");
    }
}
