//! Renamed fields. Stored operations keep the name that they were sent with, so a definition lists the former names of a field.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::definition::{BadDefinition, Definition, Kind, form, is_field_name};

/// Reads the part `formerly` of a definition.
pub(super) fn read(
    json: &Json,
    fields: &BTreeMap<String, Kind>,
) -> Result<BTreeMap<String, BTreeSet<String>>, BadDefinition> {
    let mut formerly = BTreeMap::new();
    for (field, names) in json.as_object().ok_or_else(|| form("formerly", "is not a table"))? {
        let at = format!("formerly.{field:.128}");
        let kind =
            fields.get(field).ok_or_else(|| form(&at, "is not a field; write new = [\"old\"]"))?;
        if let Some(problem) = kind.obstacle_to_renaming() {
            return Err(form(at, problem));
        }
        let name =
            |name: &Json| name.as_str().filter(|name| is_field_name(name)).map(str::to_owned);
        let names: Option<BTreeSet<_>> =
            names.as_array().and_then(|all| all.iter().map(name).collect());
        let names = names.ok_or_else(|| form(&at, "is not an array of field names"))?;
        if names.contains(field) {
            return Err(form(at, "has the present name of the field"));
        }
        formerly.extend((!names.is_empty()).then(|| (field.clone(), names)));
    }
    Ok(formerly)
}

impl Kind {
    /// Returns the reason why a field of this type cannot have a former name, if there is one.
    pub(super) fn obstacle_to_renaming(&self) -> Option<&'static str> {
        match self {
            Self::BoundedCounter => {
                Some("is a bounded-counter, whose rights are kept under its name; keep that name")
            }
            Self::Ordered(_) => {
                Some("is ordered, and has no operations; only change its statements")
            }
            _ => None,
        }
    }
}

impl Definition {
    /// Returns the fields that had this name. There can be several if regions have renamed it at the same time.
    pub fn renamed<'a>(&'a self, former: &'a str) -> impl Iterator<Item = &'a String> {
        self.formerly
            .iter()
            .filter(move |(_, names)| names.contains(former))
            .map(|(field, _)| field)
    }

    /// Refuses a former name that a field still has. Only a merge may give such a definition.
    pub(super) fn check_former_names(&self) -> Result<(), BadDefinition> {
        for (field, names) in &self.formerly {
            if let Some(name) = names.iter().find(|name| self.fields.contains_key(*name)) {
                let problem = format!(
                    "has {name}, which is also a field; both would count the same operations, so remove that field"
                );
                return Err(form(format!("formerly.{field}"), problem));
            }
        }
        Ok(())
    }
}
