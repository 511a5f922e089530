//! Selections: the parts of an aggregate that a reader wants.

use std::collections::{BTreeMap, BTreeSet};

use super::definition::{Definition, Kind};
use super::field::Field;
use crate::json::Json;

/// Largest number of parts in a selection, and of keys at the top of a map.
pub const SELECTED_MAX: usize = 1000;

/// Fields and keys of maps. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// Keys by field, or `None` for a whole field. `None`: all fields.
    fields: Option<BTreeMap<String, Option<BTreeSet<String>>>>,
    /// Number of keys that a whole map is cut down to. 0: all.
    top: usize,
}

impl Selection {
    /// Returns the selection of nothing.
    pub fn nothing() -> Self {
        Self { fields: Some(BTreeMap::new()), top: 0 }
    }

    /// Splits a part such as `points[ada]` into the field and the key.
    pub fn split(part: &str) -> (&str, Option<&str>) {
        let keyed = part.strip_suffix(']').and_then(|part| part.split_once('['));
        keyed.map_or((part, None), |(field, key)| (field, Some(key)))
    }

    /// Adds a field, or a key of a map. A selection of everything becomes one of this part.
    ///
    /// # Errors
    /// A text that says why the definition has no such part.
    pub fn add(
        &mut self,
        definition: &Definition,
        field: &str,
        key: Option<&str>,
    ) -> Result<(), String> {
        match definition.fields.get(field) {
            None => {
                let names: Vec<_> = definition.fields.keys().map(String::as_str).collect();
                let (category, names) = (&definition.category, names.join(", "));
                return Err(format!("is not a field of {category}, which has {names}"));
            }
            Some(Kind::Map(..)) => {}
            Some(kind) if key.is_some() => {
                return Err(format!("names a key, but {field} is a {kind}; only maps have keys"));
            }
            Some(_) => {}
        }
        let fields = self.fields.get_or_insert_default();
        let keys = fields.entry(field.to_owned()).or_insert_with(|| Some(BTreeSet::new()));
        match key {
            Some(key) => keys.iter_mut().for_each(|keys| keys.extend([key.to_owned()])),
            None => *keys = None,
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
    fn keys(&self, field: &str) -> Option<Option<&BTreeSet<String>>> {
        self.fields.as_ref().map_or(Some(None), |fields| fields.get(field).map(Option::as_ref))
    }

    /// Returns the selected part of a field.
    pub(super) fn of(&self, name: &str, kind: &Kind, field: &mut Field) -> Option<Json> {
        Some(match (self.keys(name)?, kind, field) {
            (Some(keys), Kind::Map(inner, _), Field::Map(map)) => {
                let of = |key: &String| Some((key.clone(), map.get(key)?.value(inner)));
                Json::object(keys.iter().filter_map(of))
            }
            (None, Kind::Map(inner, _), Field::Map(map)) if self.top > 0 && kind.has_top() => {
                map.top(inner, self.top)
            }
            (_, kind, field) => field.value(kind),
        })
    }
}

impl Kind {
    /// Returns true for a map whose values have an order.
    fn has_top(&self) -> bool {
        use Kind::*;
        matches!(self, Map(inner, _) if matches!(**inner, GCounter | PnCounter | Max | Min | LwwRegister))
    }
}
