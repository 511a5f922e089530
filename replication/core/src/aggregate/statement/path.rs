//! Paths, by which statements read a payload.

use super::{BadPayload, ITEMS, Scope};
use crate::aggregate::Value;
use crate::json::Json;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Name(String),
    At(usize),
}

/// Place in the payload, or in the present item of a loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Path {
    pub(super) is_of_item: bool,
    pub(super) steps: Vec<Step>,
}

impl Path {
    pub(super) fn to_text(&self) -> String {
        let mut text = String::from(if self.is_of_item { "@item" } else { "$" });
        for step in &self.steps {
            match step {
                Step::Name(name) => text.extend([".", name.as_str()]),
                Step::At(at) => text.push_str(&format!("[{at}]")),
            }
        }
        text
    }

    pub(super) fn find<'a>(&self, scope: &Scope<'a>) -> Result<Option<&'a Json>, BadPayload> {
        let start =
            scope.item.filter(|_| self.is_of_item).map_or_else(|| scope.payload.json(), Ok)?;
        Ok(self.steps.iter().try_fold(start, |json, step| match step {
            Step::Name(name) => json.get(name.as_str()),
            Step::At(at) => json.as_array()?.get(*at),
        }))
    }

    pub(super) fn get<'a>(&self, scope: &Scope<'a>) -> Result<&'a Json, BadPayload> {
        self.find(scope)?.ok_or_else(|| BadPayload::NoPath(self.to_text()))
    }

    pub(super) fn items<'a>(&self, scope: &Scope<'a>) -> Result<&'a [Json], BadPayload> {
        let json = self.get(scope)?;
        match json.as_array() {
            Some(items) if items.len() > ITEMS => Err(BadPayload::TooMany(self.to_text())),
            Some(items) => Ok(items),
            None => {
                let found = Value::from_json(json)?.kind();
                Err(BadPayload::Kind { what: self.to_text(), found, wanted: "an array" })
            }
        }
    }
}
