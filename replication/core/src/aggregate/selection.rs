//! Selections: the parts of an aggregate that a reader wants.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::definition::{Definition, Kind};
use super::field::Field;
use crate::json::Json;

/// Largest number of parts in a selection, and of keys at the top of a map.
pub const SELECTED_MAX: usize = 1000;

/// Keys below a field: one for a map, any number for a document, and a range for a list.
type Path = Vec<String>;

/// Fields, keys of maps, ranges of lists, and paths in documents. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// Keys by field, or `None` for a whole field. `None`: all fields.
    fields: Option<BTreeMap<String, Option<BTreeSet<Path>>>>,
    /// Number of keys that a whole map is cut down to. 0: all.
    top: usize,
}

impl Selection {
    /// Returns the selection of nothing.
    pub fn nothing() -> Self {
        Self { fields: Some(BTreeMap::new()), top: 0 }
    }

    /// Splits a part such as `points[ada]` or `settings.ui[font.size]` into the field and the keys.
    pub fn split<'a>(definition: &Definition, part: &'a str) -> (&'a str, Vec<String>) {
        let (field, rest) = part.split_at(part.find(['.', '[']).unwrap_or(part.len()));
        let path = match definition.fields.get(field) {
            Some(Kind::Document) => path(rest),
            _ => {
                rest.strip_prefix('[').and_then(|key| Some(vec![key.strip_suffix(']')?.to_owned()]))
            }
        };
        path.map_or((part, Vec::new()), |path| (field, path))
    }

    /// Adds a field, or a path below it. A selection of everything becomes one of this part.
    ///
    /// # Errors
    /// A text that says why the definition has no such part.
    pub fn add(
        &mut self,
        definition: &Definition,
        field: &str,
        path: &[String],
    ) -> Result<(), String> {
        match definition.fields.get(field) {
            None => {
                let names: Vec<_> = definition.fields.keys().map(String::as_str).collect();
                let (category, names) = (&definition.category, names.join(", "));
                return Err(format!("is not a field of {category}, which has {names}"));
            }
            Some(Kind::Map(..) | Kind::Document) => {}
            Some(Kind::List) if !path.is_empty() => {
                if Indexes::read(&path[0]).is_none() {
                    return Err(format!(
                        "names a key, but {field} is a list; name a range, such as {field}[0..10] or {field}[-10..]"
                    ));
                }
                let known = self.keys(field).flatten();
                if known.is_some_and(|known| !known.contains(path)) {
                    return Err(format!("is a second range of {field}; only one is allowed"));
                }
            }
            Some(kind) if !path.is_empty() => {
                return Err(format!("names a key, but {field} is a {kind}; only maps have keys"));
            }
            Some(_) => {}
        }
        let fields = self.fields.get_or_insert_default();
        let keys = fields.entry(field.to_owned()).or_insert_with(|| Some(BTreeSet::new()));
        match path {
            [] => *keys = None,
            path => keys.iter_mut().for_each(|keys| keys.extend([path.to_vec()])),
        }
        Ok(())
    }

    /// Cuts whole maps down to the keys with the best values. 0 keeps all keys.
    ///
    /// # Errors
    /// A text that says why nothing would be cut.
    pub fn with_top(self, definition: &Definition, top: usize) -> Result<Self, String> {
        let is_cut =
            |(name, kind): (&String, &Kind)| self.keys(name) == Some(None) && kind.has_top();
        if top > SELECTED_MAX {
            Err(format!("is {top}, at most {SELECTED_MAX} are allowed"))
        } else if top > 0 && !definition.fields.iter().any(is_cut) {
            Err("needs a whole map of counters, max, min or lww-register among the fields".into())
        } else {
            Ok(Self { top, ..self })
        }
    }

    /// Returns true if any part of the field is selected.
    pub fn has(&self, field: &str) -> bool {
        self.keys(field).is_some()
    }

    /// Returns the selected keys of a selected field. The inner `None` stands for the whole field.
    fn keys(&self, field: &str) -> Option<Option<&BTreeSet<Path>>> {
        self.fields.as_ref().map_or(Some(None), |fields| fields.get(field).map(Option::as_ref))
    }

    /// Returns the selected part of a field.
    pub(super) fn of(&self, name: &str, kind: &Kind, field: &mut Field) -> Option<Json> {
        Some(match (self.keys(name)?, kind, field) {
            (Some(keys), Kind::Map(inner, _), Field::Map(map)) => {
                let of = |key: &String| Some((key.clone(), map.get(key)?.value(inner)));
                Json::object(keys.iter().flatten().filter_map(of))
            }
            (Some(ranges), Kind::List, Field::List(list)) => {
                list.value_at(Indexes::read(ranges.first()?.first()?)?)
            }
            (Some(paths), _, Field::Document(document)) => {
                document.select(&Vec::from_iter(paths.iter().map(Vec::as_slice)))
            }
            (None, _, Field::Document(document)) => document.select(&[&[]]),
            (None, Kind::Map(inner, _), Field::Map(map)) if self.top > 0 && kind.has_top() => {
                map.top(inner, self.top)
            }
            (_, kind, field) => field.value(kind),
        })
    }
}

/// Range of a list. The end is not in it. A negative index counts from the end of the list.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Indexes {
    start: Option<i64>,
    end: Option<i64>,
}

impl Indexes {
    /// Reads a range such as `10..20`, `..5` or `-10..`.
    fn read(text: &str) -> Option<Self> {
        let (start, end) = text.split_once("..")?;
        let index = |text: &str| match text.trim() {
            "" => Some(None),
            number => number.parse().ok().map(Some),
        };
        Some(Self { start: index(start)?, end: index(end)? })
    }

    /// Returns the indexes that a list of this length has.
    pub(super) fn within(self, len: usize) -> Range<usize> {
        let place = |index: i64| {
            let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX).min(len);
            if index < 0 { len - distance } else { distance }
        };
        self.start.map_or(0, place)..self.end.map_or(len, place)
    }
}

/// Reads steps such as `.ui` and `[font.size]`.
fn path(mut text: &str) -> Option<Path> {
    let mut path = Vec::new();
    while !text.is_empty() {
        let (key, rest) = match text.strip_prefix('.') {
            Some(name) => name.split_at(name.find(['.', '[']).unwrap_or(name.len())),
            None => text.strip_prefix('[')?.split_once(']')?,
        };
        path.push(key.to_owned());
        text = rest;
    }
    Some(path)
}

impl Kind {
    /// Returns true for a map whose values have an order.
    fn has_top(&self) -> bool {
        use Kind::*;
        matches!(self, Map(inner, _) if matches!(**inner, GCounter | PnCounter | Max | Min | LwwRegister))
    }
}
