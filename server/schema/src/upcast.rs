//! Upcasters: each turns an event of an old type into one of a newer type, by a JSON Patch (RFC 6902).

use std::collections::BTreeMap;

use json_patch::PatchOperation;
use serde::Deserialize;

use crate::patch::Patch;
use crate::{Broken, Schema};

/// Most upcasters in a row.
const STEPS_MAX: usize = 8;
/// Largest patch, in bytes. It bounds how much an event can grow while it is read.
const PATCH_BYTES: usize = 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Upcaster {
    to: String,
    #[serde(default)]
    patch: Patch,
}

/// Upcasters, by the old type.
#[derive(Default, Deserialize)]
pub struct Upcasters(BTreeMap<String, Upcaster>);

impl Upcasters {
    /// Reads those of a schema, without compiling its types. A schema that is not valid has none.
    pub fn of(schema: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Part {
            upcasters: Upcasters,
        }
        let read = serde_json::from_slice(schema).map(|Part { upcasters }| upcasters);
        read.ok().filter(|upcasters| upcasters.check().is_ok()).unwrap_or_default()
    }

    /// Returns each old type with each type that it becomes.
    pub fn pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.kinds().flat_map(|old| self.steps(old).map(move |step| (old, &step.to)))
    }

    pub(crate) fn check(&self) -> Result<(), Broken> {
        for (kind, Upcaster { to, patch }) in &self.0 {
            let bytes = to.len() + patch.bytes;
            let broken = if self.steps(kind).nth(STEPS_MAX).is_some() {
                Broken::new(
                    "steps",
                    format!(
                        "more than {STEPS_MAX} upcasters follow each other, or they form a circle"
                    ),
                )
            } else if bytes > PATCH_BYTES {
                Broken::new(
                    "size",
                    format!("it has {bytes} bytes, at most {PATCH_BYTES} are allowed"),
                )
            } else if patch.operations.iter().any(|step| matches!(step, PatchOperation::Copy(_))) {
                Broken::new(
                    "copy",
                    "it is not allowed, because each one can double the size of an event",
                )
            } else {
                continue;
            };
            return Err(broken.within(kind));
        }
        Ok(())
    }

    pub(crate) fn kinds(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the type at the end of the upcasters for `kind`, if it has any.
    pub(crate) fn newest(&self, kind: &str) -> Option<&str> {
        self.steps(kind).last().map(|last| &*last.to)
    }

    pub(crate) fn apply(&self, kind: &str, payload: &[u8]) -> Option<(&str, Vec<u8>)> {
        let newest = self.newest(kind)?;
        let mut payload = payload.to_vec();
        // Each step reads the text anew, and that limits the depth of the value.
        for step in self.steps(kind).filter(|step| !step.patch.operations.is_empty()) {
            payload = step.patch.apply(&payload)?;
        }
        Some((newest, payload))
    }

    fn steps(&self, kind: &str) -> impl Iterator<Item = &Upcaster> + use<'_> {
        std::iter::successors(self.0.get(kind), |step| self.0.get(&step.to))
    }
}

impl Schema {
    /// Returns true if the upcasters for `kind` lead to one of `types`, or through it.
    pub fn leads_to(&self, kind: &str, types: &[String]) -> bool {
        self.upcasters.steps(kind).any(|step| types.contains(&step.to))
    }

    /// Returns the types that [lead to](Self::leads_to) one of `types`.
    pub fn old_types_of(&self, types: &[String]) -> Vec<&String> {
        self.upcasters.kinds().filter(|kind| self.leads_to(kind, types)).collect()
    }
}
