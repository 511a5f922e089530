//! The places of a list: the tree of Fugue (Weidner and Kleppmann, "The Art of the Fugue").
//!
//! A slot comes after the subtrees of its left children, and before those of its right children. A
//! new slot becomes the only child on one side of a neighbour. So a run of insertions, forwards or
//! backwards, is one subtree, and a concurrent run cannot get into it. Slots are never removed.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::id::{Name, Path, Side};
use super::sequence::Sequence;
use crate::aggregate::copies::Stored;
use crate::aggregate::memory;
use crate::aggregate::tag::Mark;
use crate::codec::{DecodeError, Put, Reader};

/// Number of the slot before the whole list. It has only right children.
pub(super) const ROOT: usize = 0;

/// Bytes of memory that a slot takes in its parent and in the sequence, and that a path takes
/// besides its text.
const SLOT_BYTES: usize = 80;
const PATH_BYTES: usize = 192;

/// Way in which a slot got its parent. Siblings lie in this order first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    /// An operation named the parent.
    Child,
    /// The slot is a child of the root, in the place that its path has among other paths.
    Path(Box<Path>),
    /// An operation named the slot, but the event that made it is deleted, or has not arrived. It is
    /// a child of the root until then.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Slot {
    name: Name,
    link: Link,
    parent: usize,
    side: Side,
    children: [Vec<usize>; 2],
}

impl Slot {
    fn compare(&self, sibling: &Self) -> Ordering {
        (&self.link, self.name.depth, self.name).cmp(&(
            &sibling.link,
            sibling.name.depth,
            sibling.name,
        ))
    }
}

/// Slots, numbered in the order in which this state learned of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Tree {
    slots: Vec<Slot>,
    names: BTreeMap<Name, usize>,
    pub(super) sequence: Sequence,
}

impl Default for Tree {
    fn default() -> Self {
        let mut tree =
            Self { slots: Vec::new(), names: BTreeMap::new(), sequence: Sequence::default() };
        tree.push(Name::ROOT, Link::Child, ROOT, Side::Right);
        tree.sequence.arrange(&[ROOT]);
        tree
    }
}

impl Tree {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }
    pub(super) fn find(&self, name: &Name) -> Option<usize> {
        self.names.get(name).copied()
    }
    pub(super) fn name(&self, slot: usize) -> Name {
        self.slots[slot].name
    }
    /// Returns the id of the element that was inserted into a slot.
    pub(super) fn id(&self, slot: usize) -> String {
        match &self.slots[slot] {
            Slot { link: Link::Path(path), .. } => path.text().to_owned(),
            Slot { name, .. } => name.to_string(),
        }
    }
    /// Returns the slots that operations with this mark have made.
    pub(super) fn marked(&self, mark: Mark) -> impl Iterator<Item = usize> {
        let from = self.names.range(Name::first_of(mark)..);
        from.take_while(move |(name, _)| name.mark == mark).map(|(_, slot)| *slot)
    }

    /// Returns the parent and the side for a new slot directly after `slot`.
    pub(super) fn after(&self, slot: usize) -> (Name, Side) {
        let has_children = !self.slots[slot].children[Side::Right as usize].is_empty();
        match self.sequence.next(slot).filter(|_| has_children) {
            None => (self.name(slot), Side::Right),
            Some(next) => (self.name(next), Side::Left),
        }
    }
    /// Returns the parent and the side for a new slot directly before `slot`.
    pub(super) fn before(&self, slot: usize) -> (Name, Side) {
        match self.slots[slot].children[Side::Left as usize][..] {
            [] => (self.name(slot), Side::Left),
            _ => (self.name(self.sequence.previous(slot)), Side::Right),
        }
    }

    /// Returns the name of the slot directly after one, unless that is the last.
    pub(super) fn following(&self, name: &Name) -> Option<Name> {
        self.sequence.next(self.find(name)?).map(|next| self.name(next))
    }

    /// Returns the slot with a name. If there is none, adds it as [missing](Link::Missing).
    pub(super) fn named(&mut self, name: Name) -> usize {
        self.find(&name).unwrap_or_else(|| self.add(name, Link::Missing, ROOT, Side::Right))
    }

    /// Adds a slot, unless it is in its place already.
    pub(super) fn add(&mut self, name: Name, link: Link, parent: usize, side: Side) -> usize {
        let side = if parent == ROOT { Side::Right } else { side };
        if let Some(slot) = self.find(&name) {
            if self.slots[slot].link == Link::Missing {
                self.slots[ROOT].children[Side::Right as usize].retain(|other| *other != slot);
                let moved = &mut self.slots[slot];
                (moved.link, moved.parent, moved.side) = (link, parent, side);
                self.hang(slot);
                self.sequence.arrange(&self.in_order());
            }
            return slot;
        }
        let slot = self.push(name, link, parent, side);
        let at = self.hang(slot);
        let siblings = &self.slots[parent].children[side as usize];
        let (beside, is_after) = match (at.checked_sub(1), siblings.get(at + 1), side) {
            (None, _, Side::Right) => (parent, true),
            (_, None, Side::Left) => (parent, false),
            (Some(previous), ..) => (self.outermost(siblings[previous], Side::Right), true),
            (None, Some(next), Side::Left) => (self.outermost(*next, Side::Left), false),
        };
        self.sequence.push_beside(beside, is_after);
        slot
    }

    fn push(&mut self, name: Name, link: Link, parent: usize, side: Side) -> usize {
        self.names.insert(name, self.slots.len());
        self.slots.push(Slot { name, link, parent, side, children: Default::default() });
        self.slots.len() - 1
    }

    /// Puts a slot among the children of its parent. Returns its place there.
    fn hang(&mut self, slot: usize) -> usize {
        let own = &self.slots[slot];
        let (parent, side) = (own.parent, own.side as usize);
        let siblings = &self.slots[parent].children[side];
        let at = siblings.partition_point(|other| self.slots[*other].compare(own).is_lt());
        self.slots[parent].children[side].insert(at, slot);
        at
    }

    /// Returns the first or last slot of a subtree.
    fn outermost(&self, mut slot: usize, side: Side) -> usize {
        loop {
            let children = &self.slots[slot].children[side as usize];
            let child = if side == Side::Left { children.first() } else { children.last() };
            let Some(child) = child else { return slot };
            slot = *child;
        }
    }

    /// Returns the slots under the root, from first to last. The tree may be too deep for recursion.
    fn in_order(&self) -> Vec<usize> {
        let mut order = Vec::with_capacity(self.slots.len());
        let mut open = vec![(ROOT, false)];
        while let Some((slot, is_expanded)) = open.pop() {
            if is_expanded {
                order.push(slot);
                continue;
            }
            let [left, right] = &self.slots[slot].children;
            open.extend(right.iter().rev().map(|child| (*child, false)));
            open.push((slot, true));
            open.extend(left.iter().rev().map(|child| (*child, false)));
        }
        order
    }

    pub(super) fn memory(&self) -> usize {
        let path = |slot: &Slot| match &slot.link {
            Link::Path(path) => PATH_BYTES + path.text().len(),
            Link::Child | Link::Missing => 0,
        };
        self.slots.len() * (size_of::<Slot>() + SLOT_BYTES)
            + memory::tree::<Name, usize>(self.names.len())
            + self.slots.iter().map(path).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.slots.len() as u64 - 1);
        for Slot { name, link, parent, side, .. } in &self.slots[1..] {
            match link {
                Link::Child => out.put_byte(*side as u8),
                Link::Missing => out.put_byte(MISSING),
                Link::Path(path) => {
                    out.put_byte(PATH);
                    out.put_slice_with_len(path.text().as_bytes());
                    continue;
                }
            }
            name.encode(out);
            out.put_varint(*parent as u64);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut tree = Self::default();
        let count = reader.count("slots", 3)?;
        for _ in 0..count {
            let kind = reader.byte("kind of a slot")?;
            if kind == PATH {
                let what = "element id";
                let path = Path::of_text(&reader.text(what)?).ok_or(DecodeError::Text { what })?;
                tree.push(path.name(), Link::Path(path.into()), ROOT, Side::Right);
                continue;
            }
            let name = Name::decode(reader)?;
            let parent = number_below(count + 1, reader)?;
            let is_left = kind == Side::Left as u8 && parent != ROOT;
            let link = if kind == MISSING && parent == ROOT { Link::Missing } else { Link::Child };
            tree.push(name, link, parent, if is_left { Side::Left } else { Side::Right });
        }
        let mut sorted: Vec<usize> = (1..=count).collect();
        sorted.sort_by(|one, other| tree.slots[*one].compare(&tree.slots[*other]));
        for slot in sorted {
            let Slot { parent, side, .. } = tree.slots[slot];
            tree.slots[parent].children[side as usize].push(slot);
        }
        let order = tree.in_order();
        if order.len() != tree.slots.len() {
            return Err(DecodeError::Invalid {
                what: "slots in a tree",
                value: order.len() as u64,
            });
        }
        tree.sequence.arrange(&order);
        Ok(tree)
    }
}

/// Kinds of stored slots, after the two sides.
const MISSING: u8 = 2;
const PATH: u8 = 3;

/// Reads the number of a slot or an element.
pub(super) fn number_below(end: usize, reader: &mut Reader) -> Result<usize, DecodeError> {
    let what = "number of a slot or an element";
    let value = reader.varint(what)?;
    let number = usize::try_from(value).ok().filter(|number| *number < end);
    number.ok_or(DecodeError::Invalid { what, value })
}
