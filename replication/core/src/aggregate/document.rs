//! JSON documents that merge key by key. A document is the result of its patches (RFC 7396), in the order of their stamps.

use super::steps;
mod overlay;

use std::collections::BTreeMap;

use self::overlay::{Overlay, Patched};
use super::copies::{Attempt, Copies};
use super::memory;
use super::tag::{Loader, Mark, Place, Tag, Writer, is_stable};
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Json;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Least number of patches before the first search for stable ones. Later searches run when there are twice as many as
/// the last one left.
const PATCHES_MIN: usize = 32;

/// Place of a patch in the global order.
type Rank = (Stamp, Tag);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Document {
    /// Result of the patches that no other can come before any more. Null stands for an empty document.
    settled: Json,
    /// Later patches. Null clears the document. Of a retry, only the first copy is here.
    patches: BTreeMap<Rank, Value>,
    /// Effect of the `patches`, from a read on and until one of them goes. It is not stored.
    overlay: Option<Overlay>,
    copies: Copies<Mark, ()>,
    /// Number of patches at which to search for stable ones.
    look_at: usize,
}

fn merge(target: &mut Json, patch: &Value) {
    steps::count();
    let Value::Object(changes) = patch else { return *target = patch.to_json() };
    let mut members = match std::mem::take(target) {
        Json::Object(members) => members,
        _ => BTreeMap::new(),
    };
    for (name, change) in changes {
        match change {
            Value::Null => drop(members.remove(&**name)),
            change => merge(members.entry(name.to_string()).or_default(), change),
        }
    }
    *target = Json::Object(members);
}

fn bytes(json: &Json) -> usize {
    match json {
        Json::Object(all) => {
            let members = all.iter().map(|(name, one)| name.len() + bytes(one));
            memory::tree::<String, Json>(all.len()) + members.sum::<usize>()
        }
        Json::Array(all) => all.iter().map(|one| size_of::<Json>() + bytes(one)).sum(),
        Json::Number(text) | Json::Text(text) => text.len(),
        _ => 0,
    }
}

impl Document {
    pub(super) fn patch(&mut self, patch: Value, place: &Place<'_>, stable: &Context) {
        let rank = (place.stamp, place.tag.clone());
        let is_checked = place.may_repeat && !planted::is(Bug::RetriedPatchOverwrites);
        let repeat =
            is_checked.then(|| self.copies.take(place.mark, place.attempt(()), place.held));
        let repeat = repeat.flatten().map(|Attempt { stamp, dot, .. }| {
            (stamp, Tag { origin: dot.origin.into(), seq: dot.seq, ..place.tag })
        });
        if repeat.as_ref() == Some(&rank) {
            return;
        }
        if repeat.is_some_and(|later| self.patches.remove(&later).is_some()) {
            self.overlay = None;
        }
        self.overlay.iter_mut().for_each(|overlay| overlay.add(&rank, &patch));
        self.patches.insert(rank, patch);
        if self.patches.len() >= self.look_at.max(PATCHES_MIN) {
            self.settle(stable);
            self.look_at = 2 * self.patches.len();
        }
    }

    /// Applies the first patches for good, as far as they are stable. Every further event has a later stamp.
    pub(super) fn settle(&mut self, stable: &Context) {
        self.copies.settle(stable);
        while let Some(first) = self.patches.first_entry()
            && is_stable(&first.key().1, stable)
        {
            merge(&mut self.settled, &first.remove());
            self.overlay = None;
        }
        if self.patches.is_empty() {
            // An emptied tree keeps its root, which is large.
            self.patches = BTreeMap::new();
        }
    }

    pub(super) fn value(&self) -> Json {
        let mut value = self.settled.clone();
        self.patches.values().for_each(|patch| merge(&mut value, patch));
        if value.is_null() { Json::Object(BTreeMap::new()) } else { value }
    }

    /// Returns the parts of the [`value`](Self::value) at these sorted paths. Only the first call goes through the patches.
    pub(super) fn select(&mut self, paths: &[&[String]]) -> Json {
        if self.overlay.is_none() && !self.patches.is_empty() {
            let overlay = self.overlay.insert(Overlay::default());
            self.patches.iter().for_each(|(rank, patch)| overlay.add(rank, patch));
        }
        let before = Some(&self.settled).filter(|settled| !settled.is_null());
        let patched = Patched { before, overlay: self.overlay.as_ref() };
        patched.only(paths).unwrap_or_else(|| Json::Object(BTreeMap::new()))
    }

    pub(super) fn memory(&self) -> usize {
        let patches: usize = self.patches.values().map(Value::bytes).sum();
        size_of::<Self>()
            + bytes(&self.settled)
            + memory::tree::<Rank, Value>(self.patches.len())
            + patches
            + self.overlay.as_ref().map_or(0, Overlay::memory)
            + self.copies.memory()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_slice_with_len(self.settled.to_string().as_bytes());
        self.copies.encode(&mut out.bytes);
        out.bytes.put_varint(self.patches.len() as u64);
        for (rank, patch) in &self.patches {
            out.stamped(rank);
            patch.encode(&mut out.bytes);
        }
    }

    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        let what = "document";
        let settled = from.reader.text(what)?.parse().map_err(|_| DecodeError::Text { what })?;
        let copies = Copies::decode(&mut from.reader)?;
        let count = from.reader.count("patches", 12)?;
        let patches = (0..count).map(|_| Ok((from.stamped()?, Value::decode(&mut from.reader)?)));
        let patches = patches.collect::<Result<_, DecodeError>>()?;
        Ok(Self { settled, patches, overlay: None, copies, look_at: 2 * count })
    }
}
