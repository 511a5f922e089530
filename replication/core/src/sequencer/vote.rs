//! Votes of this region about the members.
//!
//! A vote follows from the votes that are applied. So no vote is written while others are on their way.
//! A command with votes may also change the members, and so the regions that may give events. So no
//! import is written then, either. Other commands on their way do not matter: once every member's word
//! has counted, no member can come to hold an event of a parked region that this region lacks.

use super::{Draft, Sequencer, Ticketed};
use crate::atlas::members::{Change, Vote};
use crate::context::Context;
use crate::event::Request;
use crate::region::Region;
use crate::stamp::ClockBehind;

impl Sequencer {
    /// Returns true if a command on its way holds votes. No vote and no import may be written until it is
    /// applied. Appends should wait too, because the votes may put this region on standby.
    pub fn awaits_votes(&self) -> bool {
        self.overlay.on_their_way.iter().any(|way| way.votes)
    }

    /// Writes the vote that is due, if there is one.
    ///
    /// # Errors
    /// [`ClockBehind`] in the same case as [`sequence`](Self::sequence).
    ///
    /// # Panics
    /// If [`awaits_votes`](Self::awaits_votes).
    pub fn vote(&mut self, unix_ms: u64, region: &Region) -> Result<Option<Ticketed>, ClockBehind> {
        region.due_vote().map(|vote| self.write(unix_ms, region, &vote)).transpose()
    }

    /// Writes the vote by which a restorer admits itself. `kept` is the cut at which the global order of the backup ends.
    ///
    /// # Errors
    /// [`ClockBehind`] in the same case as [`sequence`](Self::sequence).
    ///
    /// # Panics
    /// If [`awaits_votes`](Self::awaits_votes).
    pub fn restore(
        &mut self,
        unix_ms: u64,
        region: &Region,
        kept: Context,
    ) -> Result<Option<Ticketed>, ClockBehind> {
        region.vote_to_restore(kept).map(|vote| self.write(unix_ms, region, &vote)).transpose()
    }

    /// Opens a ballot for the next change of the members. Returns `None` if this region is not a
    /// member.
    ///
    /// # Errors
    /// [`ClockBehind`] in the same case as [`sequence`](Self::sequence).
    ///
    /// # Panics
    /// If [`awaits_votes`](Self::awaits_votes).
    pub fn call_vote(
        &mut self,
        unix_ms: u64,
        region: &Region,
        wish: Option<Change>,
    ) -> Result<Option<Ticketed>, ClockBehind> {
        let vote = region.membership().call(&self.own.region, wish).filter(|_| region.is_member());
        vote.map(|vote| self.write(unix_ms, region, &vote)).transpose()
    }

    /// Decides a change without the only other member. Returns `None` if this region may not.
    ///
    /// # Errors
    /// [`ClockBehind`] in the same case as [`sequence`](Self::sequence).
    ///
    /// # Panics
    /// If [`awaits_votes`](Self::awaits_votes).
    pub fn decide_alone(
        &mut self,
        unix_ms: u64,
        region: &Region,
        wish: Change,
        why: String,
    ) -> Result<Option<Ticketed>, ClockBehind> {
        region.vote_alone(wish, why).map(|vote| self.write(unix_ms, region, &vote)).transpose()
    }

    fn write(
        &mut self,
        unix_ms: u64,
        region: &Region,
        vote: &Vote,
    ) -> Result<Ticketed, ClockBehind> {
        assert!(!self.awaits_votes(), "a vote follows from all votes before it");
        let stamp = self.clock.propose(unix_ms, self.last_stamp)?;
        let mut draft = Draft::new(self.next_ticket, stamp, self.head(&self.own).0.next());
        let request = Request { producer: None, events: vec![vote.event()] };
        self.place(region, &request, request.content_hash(), &mut draft);
        draft.way.votes = true;
        draft.requests.push(request);
        Ok(self.finish(draft).expect("the draft holds a vote"))
    }
}
