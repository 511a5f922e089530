//! Terms in a file: a [`Tree`] by the keys of names, and a dictionary of names for each [`Field`].
//!
//! A name is found by its hash, so there may be any number of names. Only predicates need the dictionary,
//! which is bounded. Events whose name is not in it also have the key [`Field::unnamed`], and every predicate
//! finds them. Tags have no predicates, and no dictionary.

use std::collections::BTreeSet;
use std::ops::Range;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::query::Item;

use super::IndexError;
use super::block::{BlockAt, Output};
use super::file::{BlockFile, Caching};
use super::place::{Direction, Wanted};
use super::rows::NameHash;
use super::tags::tag_hash;
use super::tree::{Row, Tree, Walk};

/// Version of terms, and of summaries.
const VERSION: u8 = 1;
/// Most names in a dictionary.
pub(crate) const NAMES_MAX: usize = 4096;
/// Most names that are looked up for a predicate. If it accepts more, reading all events is cheaper.
pub(crate) const ACCEPTED_MAX: usize = 256;
/// Bits of a hash that make a key.
pub(crate) const KEY_BITS: u32 = 40;
/// Key of the segments whose index files have no terms. A name with the same key does no harm.
pub(crate) const WITHOUT_TERMS: u64 = 0;

/// Returns the key of a hash. Keys are in the order of their hashes.
pub(crate) fn key_of(hash: u64) -> u64 {
    hash >> (64 - KEY_BITS)
}

/// A property by which events are indexed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Field {
    Category,
    Kind,
}

/// One value for each field.
pub(crate) type ByField<T> = [T; Field::ALL.len()];

impl Field {
    pub(crate) const ALL: [Self; 2] = [Self::Category, Self::Kind];

    /// Returns the hash of a name. It differs from that of a stream, or of another field, with the same name.
    pub(crate) fn hash(self, name: &str, hash: NameHash) -> u64 {
        match self {
            Self::Category => hash(name) ^ 0x9e37_79b9_7f4a_7c15,
            Self::Kind => hash(name) ^ 0xc2b2_ae3d_27d4_eb4f,
        }
    }

    /// Returns the key of the names that the dictionary lacks.
    pub(crate) fn unnamed(self) -> u64 {
        1 + self as u64
    }
}

/// A [`Wanted`] with its name hashed.
#[derive(Clone, Copy)]
pub(crate) enum Probe<'a> {
    Stream(u64),
    Name(Field, u64),
    Tag(u64),
    Key(u64),
    Accepted(Field, &'a dyn Fn(&str) -> bool),
}

impl<'a> Probe<'a> {
    /// Returns `None` for an item, which needs [several probes](Self::of_item).
    pub(crate) fn new(wanted: Wanted<'a>, hash: NameHash) -> Option<Self> {
        let named = |field: Field, name| Self::Name(field, field.hash(name, hash));
        Some(match wanted {
            Wanted::Stream(name) => Self::Stream(hash(name)),
            Wanted::Category(name) => named(Field::Category, name),
            Wanted::Kind(name) => named(Field::Kind, name),
            Wanted::Categories(accepts) => Self::Accepted(Field::Category, accepts),
            Wanted::Kinds(accepts) => Self::Accepted(Field::Kind, accepts),
            Wanted::Key(key) => Self::Key(key.0),
            Wanted::Item(_) => return None,
        })
    }

    /// Yields lists of probes. An event of the item matches one of each list. Tags come first, because they are rarer.
    pub(crate) fn of_item(item: &Item, hash: NameHash) -> impl Iterator<Item = Vec<Self>> {
        let tags = item.tags.iter().map(move |tag| vec![Self::Tag(tag_hash(tag, hash))]);
        let kind = move |name: &String| Self::Name(Field::Kind, Field::Kind.hash(name, hash));
        let types = std::iter::once_with(move || Vec::from_iter(item.types.iter().map(kind)));
        tags.chain(types.filter(|types| !types.is_empty()))
    }
}

/// Places of the terms in their file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) tree: Tree,
    names: ByField<BlockAt>,
}

impl Terms {
    /// Length of the encoding.
    pub(crate) const BYTES: usize = 10 + 8 * Field::ALL.len();

    /// Writes the dictionaries. Returns the encoding, for the file's footer.
    pub(crate) fn write(
        tree: Tree,
        names: &ByField<BTreeSet<String>>,
        out: &mut Output,
    ) -> Vec<u8> {
        let mut footer = vec![VERSION, tree.height];
        tree.root.encode(&mut footer);
        for names in names {
            let mut content = Vec::new();
            names.iter().for_each(|name| content.put_slice_with_len(name.as_bytes()));
            out.block(&content).encode(&mut footer);
        }
        footer
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let [version, height] = reader.array("terms")?;
        if version != VERSION {
            return Err(DecodeError::Invalid { what: "version of terms", value: version.into() });
        }
        let tree = Tree { root: BlockAt::decode(reader)?, height };
        Ok(Self { tree, names: [BlockAt::decode(reader)?, BlockAt::decode(reader)?] })
    }

    /// Visits the names in a dictionary.
    pub(crate) fn names(
        &self,
        file: &BlockFile,
        field: Field,
        visit: &mut dyn FnMut(&str),
    ) -> Result<(), IndexError> {
        let what = "names";
        file.decode(self.names[field as usize], what, Caching::Keep, |reader| {
            while !reader.is_empty() {
                let len = reader.count(what, 1)?;
                let name = reader.take(what, len)?;
                visit(str::from_utf8(&name).map_err(|_| DecodeError::Text { what })?);
            }
            Ok(())
        })
    }

    /// Returns the keys to look up for a probe, or `None` if they are too many.
    pub(crate) fn keys(
        &self,
        file: &BlockFile,
        probe: Probe<'_>,
        hash: NameHash,
    ) -> Result<Option<Vec<u64>>, IndexError> {
        let (field, accepts) = match probe {
            Probe::Stream(hash) | Probe::Name(_, hash) | Probe::Tag(hash) | Probe::Key(hash) => {
                return Ok(Some(vec![key_of(hash)]));
            }
            Probe::Accepted(field, accepts) => (field, accepts),
        };
        let mut keys = vec![field.unnamed()];
        self.names(file, field, &mut |name| {
            if keys.len() <= ACCEPTED_MAX && accepts(name) {
                keys.push(key_of(field.hash(name, hash)));
            }
        })?;
        Ok((keys.len() <= ACCEPTED_MAX).then_some(keys))
    }

    /// Visits all rows of a range of keys, for a merge.
    pub(crate) fn rows(
        &self,
        file: &BlockFile,
        keys: &Range<u64>,
        visit: &mut dyn FnMut(Row),
    ) -> Result<(), IndexError> {
        let is_before = &|row: &Row| row.key < keys.start;
        let walk = Walk { file, caching: Caching::Skip, direction: Direction::Forward, is_before };
        self.tree.walk(&walk, &mut |row| (row.key < keys.end).then(|| visit(row)).is_some())?;
        Ok(())
    }
}
