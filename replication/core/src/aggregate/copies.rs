//! Copies of one request that reached several regions. Only the first by (stamp, dot) counts.

use std::collections::{BTreeMap, BTreeSet};

use super::memory;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};
use crate::stamp::Stamp;

/// Part of a state that can be written and read back.
pub(crate) trait Stored: Sized {
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError>;
}

impl Stored for Dot {
    fn encode(&self, out: &mut Vec<u8>) {
        self.origin.encode(out);
        out.put_varint(self.seq.0);
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { origin: Origin::decode(reader)?, seq: Seq(reader.varint("seq of a dot")?) })
    }
}

/// Keys of records that are needed until every region holds an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unstable<K>(BTreeMap<Origin, BTreeSet<(Seq, K)>>);

impl<K> Default for Unstable<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Unstable<K> {
    pub(crate) fn insert(&mut self, dot: &Dot, key: K) {
        self.0.entry(dot.origin.clone()).or_default().insert((dot.seq, key));
    }

    pub(crate) fn remove(&mut self, dot: &Dot, key: K) {
        if let Some(keys) = self.0.get_mut(&dot.origin)
            && keys.remove(&(dot.seq, key))
            && keys.is_empty()
        {
            self.0.remove(&dot.origin);
        }
    }

    /// Removes and returns the keys of stable events. The others are not looked at.
    pub(crate) fn take_stable(&mut self, stable: &Context) -> Vec<K> {
        let mut taken = Vec::new();
        self.0.retain(|origin, keys| {
            let last = stable.seq(origin);
            while keys.first().is_some_and(|(seq, _)| *seq <= last) {
                taken.extend(keys.pop_first().map(|(_, key)| key));
            }
            !keys.is_empty()
        });
        taken
    }
}

/// One copy of a request, with what it has done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attempt<T> {
    pub(crate) stamp: Stamp,
    pub(crate) dot: Dot,
    pub(crate) effect: T,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Request<T> {
    dots: Vec<Dot>,
    first: Attempt<T>,
}

impl<T> Request<T> {
    fn is_in(&self, cut: &Context) -> bool {
        self.dots.iter().any(|dot| cut.covers_dot(dot))
    }
}

/// Requests of which a further copy may still arrive, by their identity `K`.
///
/// If a region accepts a request although it holds one with the same identity, it had forgotten the
/// first. Then both count, so one identity can stand for several requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Copies<K, T> {
    requests: BTreeMap<K, Vec<Request<T>>>,
    unstable: Unstable<K>,
}

impl<K, T> Default for Copies<K, T> {
    fn default() -> Self {
        Self { requests: BTreeMap::new(), unstable: Unstable::default() }
    }
}

impl<K: Ord + Clone + Stored, T: Stored> Copies<K, T> {
    /// Records a copy whose region held `held`. If its request is known, returns the copy that does
    /// not count: this one, or the one that counted so far.
    pub(crate) fn take(&mut self, key: K, new: Attempt<T>, held: &Context) -> Option<Attempt<T>> {
        self.unstable.insert(&new.dot, key.clone());
        let requests = self.requests.entry(key).or_default();
        let Some(request) = requests.iter_mut().find(|one| !one.is_in(held)) else {
            requests.reserve_exact(1);
            requests.push(Request { dots: vec![new.dot.clone()], first: new });
            return None;
        };
        request.dots.push(new.dot.clone());
        let is_first = (new.stamp, &new.dot) < (request.first.stamp, &request.first.dot);
        Some(if is_first { std::mem::replace(&mut request.first, new) } else { new })
    }

    /// Returns the events of the request that a copy joins, if its region held `held`.
    pub(crate) fn unheard(&self, key: &K, held: &Context) -> &[Dot] {
        let mut requests = self.requests.get(key).into_iter().flatten();
        requests.find(|one| !one.is_in(held)).map_or(&[], |one| &one.dots)
    }

    /// Drops the requests that every region holds. The region of every later event knows of them.
    pub(crate) fn settle(&mut self, stable: &Context) {
        for key in self.unstable.take_stable(stable) {
            self.forget_if(&key, |dot| stable.covers_dot(dot));
        }
    }

    /// Drops the requests from the identity `from` on, as long as `goes` returns true.
    pub(crate) fn forget_from(&mut self, from: &K, goes: impl Fn(&K) -> bool) {
        let keys = self.requests.range(from..).map(|(key, _)| key).take_while(|key| goes(key));
        for key in keys.cloned().collect::<Vec<_>>() {
            self.forget_if(&key, |_| true);
        }
    }

    fn forget_if(&mut self, key: &K, goes: impl Fn(&Dot) -> bool) {
        let Some(requests) = self.requests.get_mut(key) else { return };
        for request in requests.extract_if(.., |request| request.dots.iter().any(&goes)) {
            request.dots.iter().for_each(|dot| self.unstable.remove(dot, key.clone()));
        }
        if requests.is_empty() {
            self.requests.remove(key);
        }
        if self.requests.is_empty() {
            // An emptied tree keeps its root.
            *self = Self::default();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn memory(&self) -> usize {
        let count = self.requests.len();
        memory::tree::<K, Vec<Request<T>>>(count)
            + memory::tree::<Seq, K>(count)
            + count * (size_of::<Request<T>>() + size_of::<Dot>())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.requests.values().map(Vec::len).sum::<usize>() as u64);
        for (key, requests) in &self.requests {
            for Request { dots, first } in requests {
                key.encode(out);
                out.put_varint(dots.len() as u64);
                dots.iter().for_each(|dot| Stored::encode(dot, out));
                out.put_u64(first.stamp.0);
                Stored::encode(&first.dot, out);
                first.effect.encode(out);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut copies = Self::default();
        for _ in 0..reader.count("requests", 2 * Origin::ENCODED_MIN)? {
            let key = K::decode(reader)?;
            let count = reader.count("copies of a request", Origin::ENCODED_MIN)?;
            let dots: Vec<Dot> =
                (0..count).map(|_| Stored::decode(reader)).collect::<Result<_, _>>()?;
            let stamp = Stamp(reader.u64("stamp of a request")?);
            let first = Attempt { stamp, dot: Stored::decode(reader)?, effect: T::decode(reader)? };
            dots.iter().for_each(|dot| copies.unstable.insert(dot, key.clone()));
            copies.requests.entry(key).or_default().push(Request { dots, first });
        }
        Ok(copies)
    }
}
