//! Turns the places that a request names, by index or by neighbour, into those that an event stores.

use super::id::{Name, Side};
use super::tree::ROOT;
use super::{ElementId, List};
use crate::json::{Json, Map};
use crate::planted::{self, Bug};

/// Kind of ids that an event may store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::aggregate) enum Ids {
    /// Names of slots.
    Slots,
    /// The ids of both neighbours, as events before format 4 have them.
    #[cfg(test)]
    Paths,
}

impl List {
    /// Rewrites one operation of a request.
    pub(in crate::aggregate) fn place(&self, operation: &mut Map, ids: Ids) -> Result<(), String> {
        let does = operation.get("do").and_then(Json::as_str).unwrap_or_default().to_owned();
        let at = operation.remove("at");
        if ids != Ids::Slots || (does == "insert" && planted::is(Bug::ListRunsInterleave)) {
            return self.place_by_neighbours(&does, at, operation);
        }
        let len = self.tree.sequence.shown();
        let place = match &*does {
            "insert" => match (at, self.beside(operation)?) {
                (Some(at), _) => self.before_index(self.index("at", &at, len + 1)?),
                (None, beside) => beside.unwrap_or_else(|| self.before_index(len)),
            },
            "delete" if at.is_none() => return Ok(()),
            "delete" | "update" => return self.target(at, operation).map(drop),
            "move" => {
                let from = self.tree.sequence.index_of(self.target(at, operation)?);
                match (operation.remove("to"), self.beside(operation)?) {
                    (Some(to), None) => {
                        let to = self.index("to", &to, len)?;
                        self.before_index(to + usize::from(to > from))
                    }
                    (None, Some(beside)) => beside,
                    _ => return Err("move needs either to, or after or before".into()),
                }
            }
            _ if at.is_some() => return Err(AT_IS_FOR.into()),
            _ => return Ok(()),
        };
        let (parent, side) = place;
        let name = if side == Side::Right { "after" } else { "before" };
        operation.insert(name.into(), parent.to_string().into());
        // Events of earlier releases name both neighbours. A deeper one would become the parent.
        let next = self.tree.following(&parent).filter(|_| side == Side::Right);
        let next = next.filter(|next| next.depth <= parent.depth);
        operation.extend(next.map(|next| ("before".into(), next.to_string().into())));
        Ok(())
    }

    fn place_by_neighbours(
        &self,
        does: &str,
        at: Option<Json>,
        operation: &mut Map,
    ) -> Result<(), String> {
        let len = self.tree.sequence.shown();
        let has_neighbour = operation.contains_key("after") || operation.contains_key("before");
        let named = match (does, at) {
            ("insert", None) if !has_neighbour => vec![("after", len.checked_sub(1))],
            (_, None) => Vec::new(),
            ("insert", Some(at)) => {
                let at = self.index("at", &at, len + 1)?;
                vec![("after", at.checked_sub(1)), ("before", Some(at))]
            }
            ("delete", Some(at)) => vec![("element", Some(self.index("at", &at, len)?))],
            _ => return Err(AT_IS_FOR.into()),
        };
        for (name, at) in named {
            if let Some(element) = at.and_then(|at| self.tree.sequence.elements_from(at).next()) {
                operation.insert(name.into(), self.tree.id(self.elements[element].home).into());
            }
        }
        Ok(())
    }

    fn index(&self, name: &str, index: &Json, end: usize) -> Result<usize, String> {
        let index = index.as_u64().and_then(|index| usize::try_from(index).ok());
        let len = self.tree.sequence.shown();
        index
            .filter(|index| *index < end)
            .ok_or_else(|| format!("{name} is not a place in the list, which has {len}"))
    }

    /// Returns the place directly after the element before this index.
    fn before_index(&self, index: usize) -> (Name, Side) {
        let previous =
            index.checked_sub(1).and_then(|at| self.tree.sequence.elements_from(at).next());
        self.tree.after(previous.map_or(ROOT, |element| self.elements[element].slot()))
    }

    /// Returns the number of the element with an id, also if it is deleted.
    fn element_named(&self, name: &str, id: &Json) -> Result<Option<usize>, String> {
        let id = id.as_str().ok_or_else(|| format!("{name} is not text"))?;
        let id: ElementId = id.parse().map_err(|error| format!("{name} {error}"))?;
        let slot = self.tree.find(&id.name()).filter(|slot| *slot != ROOT);
        Ok(slot.and_then(|slot| self.element_in(slot)))
    }

    /// Takes `after` and `before` out of the operation. Returns the place beside the first of them that the list has had.
    fn beside(&self, operation: &mut Map) -> Result<Option<(Name, Side)>, String> {
        let mut unknown = None;
        let mut slots = [None; 2];
        for (name, slot) in ["after", "before"].into_iter().zip(&mut slots) {
            let Some(id) = operation.remove(name) else { continue };
            *slot = self.element_named(name, &id)?.map(|element| self.elements[element].slot());
            unknown = unknown.or(Some(name));
        }
        match (slots, unknown) {
            ([Some(after), _], _) => Ok(Some(self.tree.after(after))),
            ([_, Some(before)], _) => Ok(Some(self.tree.before(before))),
            (_, Some(name)) => Err(format!("{name} is not an element of this list")),
            (_, None) => Ok(None),
        }
    }

    /// Stores the element that the operation is about as `element`. Returns the slot that shows it.
    fn target(&self, at: Option<Json>, operation: &mut Map) -> Result<usize, String> {
        let element = match (at, operation.get("element")) {
            (Some(at), _) => {
                let at = self.index("at", &at, self.tree.sequence.shown())?;
                self.tree.sequence.elements_from(at).next()
            }
            (None, Some(id)) => self.element_named("element", id)?,
            (None, None) => return Err("at or element is missing".into()),
        };
        let shown = element.map(|element| &self.elements[element]);
        let shown = shown.and_then(|element| Some((element.home, element.shown_at?)));
        let (home, slot) = shown.ok_or("element is not in the list; it may be deleted")?;
        operation.insert("element".into(), self.tree.name(home).to_string().into());
        Ok(slot)
    }
}

const AT_IS_FOR: &str = "at is for insert, delete, move and update";
