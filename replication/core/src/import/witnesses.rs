//! Keys at second hand, for a region that has not talked to their owners: one that joins, or was rebuilt.
//!
//! Such a region asks all its neighbours for a [`Testimony`]. It uses a key that no witness contradicts, or that most
//! witnesses name. So one liar can delay it, but cannot deceive it while an honest witness answers. The liar may be
//! the only one that answers, so a guest wants two witnesses while a neighbour is silent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Origin, RegionName};
use crate::region::Region;
use crate::signing::{Key, Scheme};

/// Logs that a region knows, with their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Testimony {
    pub(super) keys: BTreeMap<Origin, Option<Key>>,
    /// The members, if the witness is one of them. Otherwise it may know only a part of the history.
    pub(super) members: Vec<RegionName>,
}

impl Testimony {
    /// Returns what a log can testify.
    pub fn of(region: &Region, scheme: &dyn Scheme) -> Self {
        let writers = region.heads().map(|(origin, _)| origin);
        let logs = writers.chain(region.peers().map(|word| &word.origin)).chain(region.origin());
        let key = |log| region.key_of(log).or_else(|| Some(region.signer(scheme, log)?.key()));
        Self {
            keys: logs.map(|log| (log.clone(), key(log))).collect(),
            members: if region.is_member() { region.members().to_vec() } else { Vec::new() },
        }
    }

    /// Returns the testimony as bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.keys.len() as u64);
        for (origin, key) in &self.keys {
            origin.encode(&mut out);
            out.put_byte(key.is_some().into());
            key.iter().for_each(|key| key.encode(&mut out));
        }
        out.put_varint(self.members.len() as u64);
        self.members.iter().for_each(|member| member.encode(&mut out));
        out.into()
    }

    /// Reads what [`encode`](Self::encode) wrote. Later versions may add bytes at the end.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let mut testimony = Self::default();
        for _ in 0..reader.count("logs", Origin::ENCODED_MIN)? {
            let origin = Origin::decode(reader)?;
            let key = (reader.byte("key flag")? != 0).then(|| Key::decode(reader)).transpose()?;
            testimony.keys.insert(origin, key);
        }
        for _ in 0..reader.count("members", 2)? {
            testimony.members.push(RegionName::decode(reader)?);
        }
        Ok(testimony)
    }

    /// Returns true if the witness would know this log, were it a part of the installation. No vote names the log of a
    /// founder or of a restorer, so a relay could invent one.
    fn denies(&self, origin: &Origin) -> bool {
        let is_rival = |log: &Origin| log.region == origin.region && is_of_founder(log);
        let has_rival = is_of_founder(origin) && self.keys.keys().any(is_rival);
        !self.keys.contains_key(origin)
            && (has_rival || (origin.incarnation.is_of_restorer() && !self.members.is_empty()))
    }
}

pub(super) fn is_of_founder(log: &Origin) -> bool {
    !log.incarnation.is_of_guest() && !log.incarnation.is_of_restorer()
}

/// Reason why the witnesses do not settle the key of an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// No witness has named the origin yet.
    Unknown,
    /// The witnesses contradict each other.
    Disputed,
    /// Only one witness has named the origin, and a silent neighbour might contradict it.
    Unconfirmed,
}

/// Newest answer of each neighbour.
#[derive(Debug, Clone, Default)]
pub struct Witnesses {
    answers: BTreeMap<RegionName, Option<Testimony>>,
    awaited: Vec<RegionName>,
}

impl Witnesses {
    /// Returns witnesses of which none is believed alone until all of `awaited` have answered.
    pub fn awaiting(awaited: Vec<RegionName>) -> Self {
        Self { answers: BTreeMap::new(), awaited }
    }

    /// Notes the answer of a region. `None` stands for an answer without a testimony.
    pub fn hear(&mut self, region: RegionName, testimony: Option<Testimony>) {
        self.answers.insert(region, testimony);
    }

    /// Returns true if the region has answered.
    pub fn has(&self, region: &RegionName) -> bool {
        self.answers.contains_key(region)
    }

    /// Returns the key of an origin, or `None` if no witness has one.
    pub(super) fn key_of(&self, origin: &Origin) -> Result<Option<Key>, Doubt> {
        let all = || self.answers.values().flatten();
        let named: Vec<_> = all().filter_map(|one| one.keys.get(origin).copied()).collect();
        let denials = all().filter(|one| one.denies(origin)).count();
        if named.is_empty() && (denials > 0 || self.answers.values().all(Option::is_some)) {
            return Err(Doubt::Unknown);
        }
        if self.lacks_second(origin) {
            return Err(Doubt::Unconfirmed);
        }
        let keys: Vec<Key> = named.iter().flatten().copied().collect();
        if keys.is_empty() && (denials == 0 || named.len() > denials) {
            return Ok(None);
        }
        let votes = |key: &Key| keys.iter().filter(|other| *other == key).count();
        let most = keys.iter().find(|key| 2 * votes(key) > keys.len() + denials);
        most.map(|key| Some(*key)).ok_or(Doubt::Disputed)
    }

    /// Returns true until the witnesses have answered, and while they know the region of a founder only by another log.
    pub(super) fn doubt_founder(&self, origin: &Origin) -> bool {
        let others = self.answers.iter().filter(|(witness, _)| **witness != origin.region);
        let others = others.filter_map(|(_, answer)| answer.as_ref());
        self.answers.is_empty()
            || (others.clone().any(|one| one.denies(origin))
                && !others.clone().any(|one| one.keys.contains_key(origin)))
    }

    /// Returns true if an origin needs a further witness. A region needs none for its own earlier logs.
    fn lacks_second(&self, origin: &Origin) -> bool {
        let may_know = |answer: &&Option<Testimony>| {
            answer.as_ref().is_none_or(|one| one.keys.contains_key(origin))
        };
        self.awaited.iter().any(|region| !self.has(region))
            && self.answers.get(&origin.region).filter(may_know).is_none()
            && self.answers.values().filter(may_know).count() < 2
    }

    /// Returns the regions that any witness takes for members.
    pub(super) fn members(&self) -> BTreeSet<&RegionName> {
        self.answers.values().flatten().flat_map(|one| &one.members).collect()
    }
}
