//! Lists: elements that lie in the slots of a [`tree`]. A move puts an element into a new slot.

mod element;
mod id;
mod place;
mod sequence;
mod tree;

pub use id::{ELEMENT_ID_BYTES, ElementId, NoElementId};
pub(super) use place::Ids;

use super::copies::{Copies, Stored};
use super::operation::{Action, Operation, Operations};
use super::selection::Indexes;
use super::tag::{Loader, Mark, Place, Writer};
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Json;
use element::{Change, Element};
use id::{Id, Name, Path, Side};
use tree::{Link, ROOT, Tree, number_below};

/// Values in an order that is the same in every region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct List {
    tree: Tree,
    elements: Vec<Element>,
    /// Number of the element that was inserted into each slot. Copies of one insertion may have several slots.
    inserted: Vec<Option<usize>>,
    /// Number of the first elements, which no clear can change.
    cleared: usize,
    /// Edits of which another copy may arrive, each with the element that it names.
    edits: Copies<Mark, Name>,
}

impl List {
    pub(super) fn apply(&mut self, action: &Action, place: &Place<'_>, stable: &Context) {
        match action {
            Action::Insert { after, before, value } => {
                self.insert(after.as_ref(), before.as_ref(), value.clone(), place);
            }
            Action::Delete(ElementId(Id::Path(path))) => {
                let slot = self.tree.find(&path.name());
                if let Some(element) = slot.and_then(|slot| self.element_in(slot)) {
                    self.change(element, |element| element.clear(place));
                }
            }
            Action::Delete(element) => self.edit(element.name(), Change::Delete, place, stable),
            Action::Move { element, after, before } => {
                let slot = self.add_slot_for(element, after.as_ref(), before.as_ref(), place.mark);
                self.edit(element.name(), Change::Move(slot), place, stable);
            }
            Action::Update { element, member, value } => {
                let change = Change::Update(member.clone(), value.clone());
                self.edit(element.name(), change, place, stable);
            }
            _ => unreachable!("{} was checked against a list", action.name()),
        }
    }

    /// Adds the slot that an operation makes, and leaves it empty.
    pub(super) fn reserve(&mut self, action: &Action, mark: Mark) {
        match action {
            Action::Insert { after, before, .. } => {
                let (after, before) = (after.as_ref(), before.as_ref());
                if self.add_path(after, before, mark).is_none() {
                    self.add_slot(after, before, mark, &0_u32.to_le_bytes());
                }
            }
            Action::Move { element, after, before } => {
                self.add_slot_for(element, after.as_ref(), before.as_ref(), mark);
            }
            _ => {}
        }
    }

    /// Adds the slot of an insertion from before format 4. Returns `None` if it names a slot.
    fn add_path(
        &mut self,
        after: Option<&ElementId>,
        before: Option<&ElementId>,
        mark: Mark,
    ) -> Option<usize> {
        let path = Path::between(path_of(after)?, path_of(before)?, mark);
        Some(self.tree.add(path.name(), Link::Path(path.into()), ROOT, Side::Right))
    }

    /// Adds the slot that an element moves to.
    fn add_slot_for(
        &mut self,
        element: &ElementId,
        after: Option<&ElementId>,
        before: Option<&ElementId>,
        mark: Mark,
    ) -> usize {
        let mut purpose = Vec::new();
        element.name().encode(&mut purpose);
        self.add_slot(after, before, mark, &purpose)
    }

    fn insert(
        &mut self,
        after: Option<&ElementId>,
        before: Option<&ElementId>,
        value: Value,
        place: &Place<'_>,
    ) {
        let (slot, element) = match self.add_path(after, before, place.mark) {
            Some(slot) => (slot, self.element_for(slot)),
            None => self.add_element(after, before, place),
        };
        self.cleared = self.cleared.min(element);
        self.change(element, |element| element.insert(slot, value, place));
    }

    /// Returns the slot of an insertion, and its element. All copies of a request share the element.
    ///
    /// If a region accepts a request although it holds one with the same identity, it had forgotten
    /// the first. The new one makes an element of the next generation.
    fn add_element(
        &mut self,
        after: Option<&ElementId>,
        before: Option<&ElementId>,
        place: &Place<'_>,
    ) -> (usize, usize) {
        let marked = self.tree.marked(place.mark).filter_map(|slot| self.element_in(slot));
        let marked = marked.filter_map(|at| Some((self.elements[at].generation?, at)));
        let (held, unheard): (Vec<_>, Vec<_>) =
            marked.partition(|(_, at)| self.elements[*at].is_held(place));
        let generation = held.iter().map(|(held, _)| held + 1).max().unwrap_or_default();
        let slot = self.add_slot(after, before, place.mark, &generation.to_le_bytes());
        let own = self.element_for(slot);
        self.elements[own].generation = Some(generation);
        let twin = unheard.into_iter().find(|(of, at)| *of == generation && *at != own);
        let Some((_, twin)) = twin else { return (slot, own) };
        let edits = std::mem::take(&mut self.elements[own]);
        self.elements[twin].absorb(edits);
        self.inserted[slot] = Some(twin);
        (slot, twin)
    }

    /// Adds a slot between two others.
    fn add_slot(
        &mut self,
        after: Option<&ElementId>,
        before: Option<&ElementId>,
        mark: Mark,
        purpose: &[u8],
    ) -> usize {
        let (parent, side) = parent_between(after, before);
        let name = parent.child(side, mark, purpose);
        let parent = self.tree.named(parent);
        self.tree.add(name, Link::Child, parent, side)
    }

    fn edit(&mut self, target: Name, change: Change, place: &Place<'_>, stable: &Context) {
        let element = self.element_called(target);
        self.elements[element].edit((place.stamp, place.tag.clone()), change);
        if let Some(surplus) = self.edits.take(place.mark, place.attempt(target), place.held) {
            let edited = self.element_called(surplus.effect);
            self.change(edited, |edited| {
                edited.undo(|tag| tag.nth == place.tag.nth && tag.dot() == surplus.dot);
            });
        }
        self.edits.settle(stable);
        self.change(element, |element| element.settle(stable));
    }

    fn element_in(&self, slot: usize) -> Option<usize> {
        self.inserted.get(slot).copied().flatten()
    }

    /// Returns the element of a slot, which it adds if there is none.
    fn element_for(&mut self, slot: usize) -> usize {
        self.inserted.resize(self.tree.len(), None);
        *self.inserted[slot].get_or_insert_with(|| {
            self.elements.push(Element::new(slot));
            self.elements.len() - 1
        })
    }

    fn element_called(&mut self, name: Name) -> usize {
        let slot = self.tree.named(name);
        self.element_for(slot)
    }

    /// Changes an element, and shows it where it is afterwards.
    fn change(&mut self, number: usize, change: impl FnOnce(&mut Element)) {
        let element = &mut self.elements[number];
        change(element);
        let now = element.is_shown().then(|| element.slot());
        let before = std::mem::replace(&mut element.shown_at, now);
        before.inspect(|slot| self.tree.sequence.show(*slot, None));
        now.inspect(|slot| self.tree.sequence.show(*slot, Some(number)));
    }

    /// Deletes the elements that the operation's region held.
    pub(super) fn clear(&mut self, place: &Place<'_>) {
        for number in self.cleared..self.elements.len() {
            self.change(number, |element| element.clear(place));
        }
        self.cleared += self.elements[self.cleared..].iter().take_while(|e| e.is_cleared()).count();
    }

    pub(super) fn settle(&mut self, stable: &Context) {
        self.edits.settle(stable);
        self.elements.iter_mut().for_each(|element| element.settle(stable));
    }

    fn shown(&self) -> impl Iterator<Item = &Element> {
        self.tree.sequence.elements_from(0).map(|number| &self.elements[number])
    }

    pub(super) fn value(&self) -> Json {
        self.value_at(Indexes::default())
    }

    pub(super) fn value_at(&self, indexes: Indexes) -> Json {
        let range = indexes.within(self.tree.sequence.shown());
        let shown = |number: usize| {
            let element = &self.elements[number];
            Json::object([("id", self.tree.id(element.home).into()), ("value", element.value())])
        };
        self.tree.sequence.elements_from(range.start).take(range.len()).map(shown).collect()
    }

    /// Returns true if the list is as if it had never been written.
    pub(super) fn is_blank(&self) -> bool {
        self.tree.len() == 1 && self.elements.is_empty()
    }
    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        self.elements.len()
    }
    pub(super) fn memory(&self) -> usize {
        let elements: usize = self.elements.iter().map(Element::memory).sum();
        size_of::<Self>() + self.tree.memory() + elements + self.edits.memory()
    }

    pub(super) fn canonical(&self, out: &mut Vec<u8>) {
        out.put_varint(self.tree.sequence.shown() as u64);
        for element in self.shown() {
            out.put_slice_with_len(self.tree.id(element.home).as_bytes());
            element.canonical(out);
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        self.tree.encode(&mut out.bytes);
        out.bytes.put_varint(self.elements.len() as u64);
        self.elements.iter().for_each(|element| element.encode(out));
        for slot in 0..self.tree.len() {
            out.bytes.put_varint(self.element_in(slot).map_or(0, |number| number as u64 + 1));
        }
        self.edits.encode(&mut out.bytes);
    }

    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        let tree = Tree::decode(&mut from.reader)?;
        let count = from.reader.count("elements", 4)?;
        let elements = (0..count).map(|_| Element::decode(tree.len(), from));
        let elements = elements.collect::<Result<_, _>>()?;
        let inserted = |_| Ok(number_below(count + 1, &mut from.reader)?.checked_sub(1));
        let inserted = (0..tree.len()).map(inserted).collect::<Result<_, DecodeError>>()?;
        let edits = Copies::decode(&mut from.reader)?;
        let mut list = Self { tree, elements, inserted, cleared: 0, edits };
        (0..count).for_each(|number| list.change(number, |_| {}));
        Ok(list)
    }
}

/// Returns the parent and the side of a slot between two others. It is a child of the deeper one, which cannot be an
/// ancestor of the other.
fn parent_between(after: Option<&ElementId>, before: Option<&ElementId>) -> (Name, Side) {
    let after = after.map_or(Name::ROOT, ElementId::name);
    match before.map(ElementId::name) {
        Some(before) if before.depth > after.depth => (before, Side::Left),
        _ => (after, Side::Right),
    }
}

impl Operations {
    /// Returns the ids of the list elements that these operations insert, in an event with this [`identity`](super::identity).
    pub fn inserted(&self, identity: u128) -> Vec<String> {
        let id = |(nth, operation): (u32, &Operation)| {
            let Action::Insert { after, before, .. } = &operation.action else { return None };
            let (after, before, mark) = (after.as_ref(), before.as_ref(), Mark { identity, nth });
            Some(match path_of(after).zip(path_of(before)) {
                Some((after, before)) => Path::between(after, before, mark).text().to_owned(),
                None => {
                    let (parent, side) = parent_between(after, before);
                    parent.child(side, mark, &0_u32.to_le_bytes()).to_string()
                }
            })
        };
        (0..).zip(&self.operations).filter_map(id).collect()
    }
}

/// Returns the path of a neighbour, or none for an end of the list. Returns `None` for the name of a slot.
fn path_of(neighbour: Option<&ElementId>) -> Option<Option<&Path>> {
    match neighbour {
        None => Some(None),
        Some(ElementId(Id::Path(path))) => Some(Some(path)),
        Some(ElementId(Id::Slot(_))) => None,
    }
}
