//! Changes that the commands on their way make: the difference between the applied state and the
//! prediction.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use super::revisions::Revisions;
use super::{Ticket, Verdict};
use crate::class::{Declared, Home};
use crate::event::{ContentHash, EventId, ProducerTag, Request, RequestRef, once_for_neighbours};
use crate::groups::Attempts;
use crate::id::ProducerId;
use crate::refusal::Refusal;
use crate::region::{Known, Receipt, Region, RequestKey};
use crate::residency::Rules;
use crate::rights::Share;
use crate::stamp::Stamp;

/// Id of an event, with the hash of its stream's name.
pub(super) type Name = (u64, EventId);

/// Changes that the commands on their way make. All numbers are absolute, so it does not matter if
/// the region has already applied some of the commands.
#[derive(Default)]
pub(super) struct Overlay {
    pub(super) revisions: Revisions,
    pub(super) sequences: HashMap<ProducerTag, (Ticket, Arc<Receipt>)>,
    pub(super) epochs: HashMap<ProducerId, (u32, Ticket)>,
    pub(super) ids: HashMap<Name, (Ticket, Arc<Receipt>)>,
    hasher: RandomState,
    pub(super) declared: HashMap<Box<str>, (Declared, Ticket)>,
    pub(super) moved: HashMap<Box<str>, (Home, Ticket)>,
    pub(super) rights: HashMap<Share, (u128, Ticket)>,
    pub(super) changing: HashMap<Box<str>, ((), Ticket)>,
    pub(super) settling: Attempts,
    pub(super) tombstones: HashMap<Box<str>, ((), Ticket)>,
    /// Streams whose counters end.
    pub(super) ends: HashMap<Box<str>, ((), Ticket)>,
    /// All residency rules, while a change of them is on its way.
    pub(super) residency: Option<(Rules, Ticket)>,
    pub(super) on_their_way: VecDeque<OnItsWay>,
}

/// Changes that one command makes.
pub(super) struct OnItsWay {
    pub(super) ticket: Ticket,
    pub(super) tags: Vec<ProducerTag>,
    pub(super) ids: Vec<Name>,
    /// Categories whose home it changes, streams that it hands over, and counters whose rights it
    /// changes.
    pub(super) categories: Vec<Box<str>>,
    pub(super) moved: Vec<Box<str>>,
    pub(super) shares: Vec<Share>,
    /// Consumer groups that it changes, and attempts that it settles.
    pub(super) groups: Vec<Box<str>>,
    pub(super) attempts: Attempts,
    /// Streams that it closes.
    pub(super) tombstones: Vec<Box<str>>,
    /// Streams whose counters it ends.
    pub(super) ends: Vec<Box<str>>,
    /// True if it holds votes about the members.
    pub(super) votes: bool,
}

impl OnItsWay {
    pub(super) fn new(ticket: Ticket) -> Self {
        Self {
            ticket,
            tags: Vec::new(),
            ids: Vec::new(),
            categories: Vec::new(),
            moved: Vec::new(),
            shares: Vec::new(),
            groups: Vec::new(),
            attempts: Attempts::default(),
            tombstones: Vec::new(),
            ends: Vec::new(),
            votes: false,
        }
    }
}

impl Overlay {
    /// Returns the key of an event id. The same id in another stream is another event, so the key
    /// contains the stream.
    fn name(&self, stream: &str, id: EventId) -> Name {
        (self.hasher.hash_one(stream), id)
    }

    /// Records the ids of a new request on its way.
    pub(super) fn remember_ids(
        &mut self,
        request: &Request,
        receipt: &Arc<Receipt>,
        way: &mut OnItsWay,
    ) {
        let mut hash_of = once_for_neighbours(|stream| self.hasher.hash_one(stream));
        for (stream, id) in request.ids() {
            let name = (hash_of(stream), id);
            self.ids.insert(name, (way.ticket, Arc::clone(receipt)));
            way.ids.push(name);
        }
    }

    /// Returns the verdict on a retry, by event ids, of a request that is on its way.
    pub(super) fn known_by_ids(
        &self,
        ids: &[(&str, EventId)],
        content: ContentHash,
    ) -> Option<Verdict> {
        if self.ids.is_empty() {
            return None;
        }
        let mut hash_of = once_for_neighbours(|stream| self.hasher.hash_one(stream));
        let mut known = (ids.iter())
            .filter_map(|(stream, id)| Some((*id, self.ids.get(&(hash_of(stream), *id))?)))
            .peekable();
        let id = known.peek()?.0;
        Some(match known.find(|(_, (_, receipt))| receipt.content == content) {
            Some((_, (ticket, receipt))) => {
                Verdict::Joined { ticket: *ticket, receipt: Arc::clone(receipt) }
            }
            None => Verdict::Refused(Refusal::IdReused { id }),
        })
    }

    /// Records an imported request on its way, so that its retry here is recognised before the
    /// import is applied. If the request is already known, the earlier result stays.
    pub(super) fn remember(
        &mut self,
        region: &Region,
        request: &RequestRef<'_>,
        receipt: Arc<Receipt>,
        way: &mut OnItsWay,
    ) {
        let is_new = |producer, ids: &[(&str, EventId)]| {
            let content = receipt.content;
            let first_sent = Stamp::MAX;
            region.known(&RequestKey { producer, ids, content, first_sent }) == Known::New
        };
        if let Some(tag) = request.producer
            && is_new(Some(tag), &[])
            && self.epochs.get(&tag.id).is_none_or(|(epoch, _)| *epoch <= tag.epoch)
            && !self.sequences.contains_key(&tag)
        {
            self.sequences.insert(tag, (way.ticket, Arc::clone(&receipt)));
            self.epochs.insert(tag.id, (tag.epoch, way.ticket));
            way.tags.push(tag);
        }
        for event in &request.events {
            let Some(id) = event.id else { continue };
            let name = self.name(event.stream, id);
            if is_new(None, &[(event.stream, id)]) && !self.ids.contains_key(&name) {
                self.ids.insert(name, (way.ticket, Arc::clone(&receipt)));
                way.ids.push(name);
            }
        }
    }

    /// Removes the changes of a command that was applied, except those that a later command on its
    /// way has changed again.
    pub(super) fn land(&mut self, way: &OnItsWay) {
        self.revisions.land(way.ticket);
        for tag in &way.tags {
            self.sequences.remove(tag);
            if self.epochs.get(&tag.id).is_some_and(|(_, ticket)| *ticket == way.ticket) {
                self.epochs.remove(&tag.id);
            }
        }
        for id in &way.ids {
            self.ids.remove(id);
        }
        land(&mut self.declared, &way.categories, way.ticket);
        land(&mut self.moved, &way.moved, way.ticket);
        land(&mut self.rights, &way.shares, way.ticket);
        land(&mut self.changing, &way.groups, way.ticket);
        land(&mut self.ends, &way.ends, way.ticket);
        land(&mut self.tombstones, &way.tombstones, way.ticket);
        self.residency.take_if(|(_, ticket)| *ticket == way.ticket);
        // Once an attempt has ended, the region refuses it.
        self.settling.remove(&way.attempts);
    }
}

fn land<K: Eq + Hash, V>(changed: &mut HashMap<K, (V, Ticket)>, keys: &[K], landed: Ticket) {
    for key in keys {
        if changed.get(key).is_some_and(|(_, ticket)| *ticket == landed) {
            changed.remove(key);
        }
    }
}
