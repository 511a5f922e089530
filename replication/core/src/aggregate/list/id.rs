//! Ids of list elements.

use std::fmt;
use std::str::FromStr;

use crdts::Identifier;
use num_rational::BigRational;
use num_traits::Signed;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::aggregate::copies::Stored;
use crate::aggregate::tag::Mark;
use crate::codec::{DecodeError, Put, Reader};

/// Largest size in bytes of the text of an [`ElementId`].
pub const ELEMENT_ID_BYTES: usize = 16 * 1024;

/// Identity of a list element. It is the same in every region. Clients treat its text as opaque.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementId(pub(super) Id);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Id {
    Path(Path),
    Slot(Name),
}

/// Error: the text is not an [`ElementId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not the id of a list element; reading the list returns the ids")]
pub struct NoElementId;

impl ElementId {
    /// Returns the name of the slot that the element was inserted into.
    pub(super) fn name(&self) -> Name {
        match &self.0 {
            Id::Path(path) => path.name(),
            Id::Slot(name) => *name,
        }
    }

    /// Returns true if the ids alone show that this element does not come before the other.
    pub(crate) fn is_not_before(&self, other: &Self) -> bool {
        matches!((&self.0, &other.0), (Id::Path(one), Id::Path(other)) if one >= other)
    }
}

impl fmt::Display for ElementId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Id::Path(path) => path.fmt(f),
            Id::Slot(name) => name.fmt(f),
        }
    }
}

impl FromStr for ElementId {
    type Err = NoElementId;
    fn from_str(text: &str) -> Result<Self, NoElementId> {
        let id = match text.strip_prefix(SLOT) {
            _ if text.len() > ELEMENT_ID_BYTES => None,
            Some(rest) => Name::of_text(rest).map(Id::Slot),
            None => Path::of_text(text).map(Id::Path),
        };
        id.map(Self).ok_or(NoElementId)
    }
}

/// First character of the text of a [`Name`].
const SLOT: char = 't';

/// Side of its parent on which a slot lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

/// Name of a slot in the tree of a list. Siblings lie in the order of their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// Operation that made the slot.
    pub(super) mark: Mark,
    /// Number of its ancestors.
    pub(super) depth: u32,
    /// Hash of its place and its purpose. So one name never stands for two places.
    hash: u64,
}

impl Name {
    pub(super) const ROOT: Self = Self::first_of(Mark { identity: 0, nth: 0 });

    /// Returns the least name with this mark.
    pub(super) const fn first_of(mark: Mark) -> Self {
        Self { mark, depth: 0, hash: 0 }
    }

    /// Returns the name of a child. `purpose` tells apart the slots that one mark makes in one place.
    pub(super) fn child(&self, side: Side, mark: Mark, purpose: &[u8]) -> Self {
        let mut bytes = vec![side as u8];
        self.encode(&mut bytes);
        bytes.put(purpose);
        Self { mark, depth: self.depth.saturating_add(1), hash: hash(&bytes) }
    }

    fn of_text(text: &str) -> Option<Self> {
        let (place, mark) = text.split_once('@')?;
        let (depth, hash) = place.split_once('.')?;
        let hash = u64::from_str_radix(hash, 16).ok()?;
        Some(Self { mark: mark_of(mark)?, depth: depth.parse().ok()?, hash })
    }
}

fn hash(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mark, depth, hash } = self;
        write!(f, "{SLOT}{depth}.{hash:x}@{:x}.{}", mark.identity, mark.nth)
    }
}

impl Stored for Name {
    fn encode(&self, out: &mut Vec<u8>) {
        self.mark.encode(out);
        out.put_u32(self.depth);
        out.put_u64(self.hash);
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mark = Mark::decode(reader)?;
        Ok(Self {
            mark,
            depth: reader.u32("depth of a slot")?,
            hash: reader.u64("hash of a slot")?,
        })
    }
}

/// Id from before format 4, which is also a place: these ids sort like their elements. It is a dense
/// identifier of the `crdts` crate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path {
    identifier: Identifier<Mark>,
    text: Box<str>,
}

type Steps = Vec<(BigRational, Mark)>;

impl Serialize for Mark {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{:x}.{}", self.identity, self.nth))
    }
}
impl<'de> Deserialize<'de> for Mark {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        mark_of(&text).ok_or_else(|| serde::de::Error::custom("no mark"))
    }
}

fn mark_of(text: &str) -> Option<Mark> {
    let (identity, nth) = text.split_once('.')?;
    let identity = u128::from_str_radix(identity, 16).ok()?;
    Some(Mark { identity, nth: nth.parse().ok()? })
}

impl Path {
    /// Returns a place between two others, which must be in this order.
    pub(super) fn between(after: Option<&Self>, before: Option<&Self>, mark: Mark) -> Self {
        let [after, before] = [after, before].map(|path| path.map(|path| &path.identifier));
        let identifier = Identifier::between(after, before, mark);
        // The `crdts` crate keeps the steps private, but can serialize them.
        let json = serde_json::to_value(&identifier).expect("fractions and texts are JSON");
        let steps = serde_json::from_value(json).expect("an identifier is serialized as its steps");
        Self { identifier, text: text_of(&steps) }
    }

    /// Reads an id of any length. An id between two of the longest ones can be longer than
    /// [`ELEMENT_ID_BYTES`].
    pub(super) fn of_text(text: &str) -> Option<Self> {
        let step = |step: &str| {
            let (fraction, mark) = step.split_once('@')?;
            let fraction: BigRational = fraction.parse().ok()?;
            (fraction.denom().is_positive()).then_some((fraction, mark_of(mark)?))
        };
        let steps: Steps = text.split(';').map(step).collect::<Option<_>>()?;
        let identifier = serde_json::from_value(serde_json::to_value(&steps).ok()?).ok()?;
        Some(Self { identifier, text: text_of(&steps) })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn name(&self) -> Name {
        Name { mark: *self.identifier.value(), depth: 1, hash: hash(self.text.as_bytes()) }
    }
}

fn text_of(steps: &Steps) -> Box<str> {
    let step = |(fraction, mark): &(BigRational, Mark)| {
        format!("{fraction}@{:x}.{}", mark.identity, mark.nth)
    };
    steps.iter().map(step).collect::<Vec<_>>().join(";").into()
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
