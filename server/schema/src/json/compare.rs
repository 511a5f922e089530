//! Checks that one JSON Schema allows all that another one does.
//!
//! In general, no one can tell that quickly. So the comparison knows the usual keywords, wants all others unchanged,
//! and has a limit of work.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::json::Number;
use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::{Value, json};

use super::written::{ANY, ARRAY, NUMBER, OBJECT, STRING, Types, Written, listed, named_types};
use super::{DIGITS, NAME, values};
use crate::Broken;

/// Most parts of schemas that one comparison looks at, and its largest depth.
const WORK_MAX: usize = 5_000_000;
const DEPTH_MAX: usize = 96;
/// Keywords that change the meaning of each other.
const GROUPS: [&[&str]; 2] = [&["if", "then", "else"], &["contains", "minContains", "maxContains"]];
/// Keywords by which a writer may name properties outside `properties`.
const NAMING: [&str; 3] = ["enum", "if", "unevaluatedProperties"];

type Verdict = Result<(), Broken>;

/// Comparison of the types of two versions of a category's schema.
#[derive(Default)]
pub(crate) struct Comparison {
    /// False if writers are taken to leave out properties that they do not name, so that an optional one can be added.
    pub(crate) is_strict: bool,
    work: usize,
    depth: usize,
    patterns: BTreeMap<String, (Schemas, SchemaIndex)>,
}

impl Comparison {
    /// Checks that `reader` allows all that is written.
    pub(super) fn allows(&mut self, reader: &Value, written: &Written<'_>) -> Verdict {
        self.spend(values(reader), written)?;
        if *reader == true || written.types == 0 || written.parts.contains(&reader) {
            return Ok(());
        }
        self.depth += 1;
        let verdict =
            self.keywords(reader, written).or_else(|broken| self.by_cases(reader, written, broken));
        self.depth -= 1;
        self.spend(0, written).and(verdict)
    }

    fn spend(&mut self, work: usize, written: &Written<'_>) -> Verdict {
        if self.work <= WORK_MAX && self.depth <= DEPTH_MAX {
            self.work +=
                work * written.parts.len() + written.parts.last().map_or(1, |part| values(part));
            return Ok(());
        }
        Err(Broken::new("size", "the change is too complex to compare; make it in smaller steps"))
    }

    /// Checks each branch or each type of the writers by itself. Returns `broken` if there is only one.
    fn by_cases(&mut self, reader: &Value, written: &Written<'_>, broken: Broken) -> Verdict {
        let mut rest = written.clone();
        if let Some(branches) = rest.choices.pop() {
            return branches
                .iter()
                .try_for_each(|branch| self.allows(reader, &rest.clone().and(branch)));
        }
        if written.types.is_power_of_two() || reader.get("anyOf").or(reader.get("oneOf")).is_none()
        {
            return Err(broken);
        }
        (0..ANY.count_ones()).try_for_each(|bit| {
            rest.types = written.types & (1 << bit);
            self.allows(reader, &rest)
        })
    }

    fn keywords(&mut self, reader: &Value, written: &Written<'_>) -> Verdict {
        let Value::Object(keywords) = reader else {
            return Err(Broken::new("schema", "readers allow less than writers"));
        };
        for (key, read) in keywords.iter().filter(|(key, _)| written.types & checked_by(key) != 0) {
            if !self.keyword(reader, key, written).map_err(|broken| broken.within(key))? {
                let had = written.values(key).next().map_or("none".into(), Value::to_string);
                let detail = format!("readers have {read}, writers have {had}");
                return Err(Broken::new(key, detail.replace(DIGITS, "")));
            }
        }
        if written.types & OBJECT != 0 {
            self.properties(reader, written).map_err(|broken| broken.within("properties"))?;
        }
        Ok(())
    }

    /// Returns true if all that is written meets one keyword. An error is about a schema within the keyword.
    fn keyword(
        &mut self,
        reader: &Value,
        key: &str,
        written: &Written<'_>,
    ) -> Result<bool, Broken> {
        let read = &reader[key];
        let alone = [key];
        let group = GROUPS.into_iter().find(|group| group.contains(&key)).unwrap_or(&alone);
        let is_same = |part: &&Value| group.iter().all(|key| part.get(key) == reader.get(key));
        let mut had = written.values(key);
        Ok(match key {
            // These depend on all their neighbours.
            "unevaluatedProperties" | "unevaluatedItems" => false,
            "properties" => true,
            "patternProperties" | "additionalProperties" => {
                self.unnamed(reader, key, written).map(|()| true)?
            }
            "prefixItems" | "items" => self.items(reader, key, written).map(|()| true)?,
            _ if written.parts.iter().any(is_same) => true,
            "$ref" | "allOf" => {
                listed(read).iter().try_for_each(|one| self.allows(one, written)).map(|()| true)?
            }
            "anyOf" => listed(read).iter().any(|one| self.allows(one, written).is_ok()),
            "oneOf" => {
                let mut possible = Vec::from_iter(listed(read));
                possible.retain(|one| !self.is_impossible(&written.clone().and(one)));
                matches!(possible[..], [only] if self.allows(only, written).map(|()| true)?)
            }
            "not" => {
                let was_strict = std::mem::replace(&mut self.is_strict, true);
                let is_narrower = had.any(|had| self.allows(had, &Written::of([read])).is_ok());
                self.is_strict = was_strict;
                is_narrower || self.is_impossible(&written.clone().and(read))
            }
            "type" => written.types & !named_types(read) == 0,
            "required" => {
                let required: BTreeSet<_> = written.required().collect();
                listed(read).iter().filter_map(Value::as_str).all(|name| required.contains(name))
            }
            "propertyNames" => self.allows(read, &Written::of(had)).map(|()| true)?,
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                named(read).all(|(name, read)| {
                    written.values(key).filter_map(|had| had.get(name)).any(|had| {
                        match (read.is_array(), had.is_array()) {
                            (true, true) => texts(read).is_subset(&texts(had)),
                            (false, false) => self.allows(read, &written.clone().and(had)).is_ok(),
                            _ => false,
                        }
                    })
                })
            }
            "minimum" => {
                had.chain(written.values("exclusiveMinimum")).any(|had| is_wider(key, read, had))
            }
            "maximum" => {
                had.chain(written.values("exclusiveMaximum")).any(|had| is_wider(key, read, had))
            }
            _ => had.any(|had| is_wider(key, read, had)),
        })
    }

    /// Checks each property that either side names.
    fn properties(&mut self, reader: &Value, written: &Written<'_>) -> Verdict {
        let sides = written.values("properties").chain(reader.get("properties"));
        let names: BTreeSet<_> = sides.flat_map(named).map(|(name, _)| name.as_str()).collect();
        let required: BTreeSet<_> = written.required().collect();
        let may_name =
            |part: &&Value| **part == true || NAMING.iter().any(|key| part.get(key).is_some());
        let may_send_any = self.is_strict
            || written.parts.is_empty()
            || !written.choices.is_empty()
            || written.parts.iter().any(may_name);
        for name in names {
            let had = Written::of(self.property(&written.parts, name)?);
            if may_send_any || !had.parts.is_empty() || required.contains(name) {
                for read in self.property(&[reader], name)? {
                    self.allows(read, &had).map_err(|broken| broken.within(name))?;
                }
            }
        }
        Ok(())
    }

    /// Checks the properties that neither side names. One part of the writers must be narrow enough.
    fn unnamed(&mut self, reader: &Value, key: &str, written: &Written<'_>) -> Verdict {
        let patterns = &reader["patternProperties"];
        let rules = match key {
            "patternProperties" => {
                named(patterns).map(|(pattern, read)| (Some(pattern), read)).collect()
            }
            _ => vec![(None, &reader[key])],
        };
        for (pattern, read) in rules {
            let mut by = |part: &Value| {
                if let Some(had) =
                    pattern.and_then(|pattern| part["patternProperties"].get(pattern))
                {
                    return self.allows(read, &Written::of([had]));
                }
                let others = named(&part["patternProperties"])
                    .filter(|(other, _)| pattern.is_some() || patterns.get(other).is_none());
                let mut all =
                    others.map(|(_, had)| Some(had)).chain([part.get("additionalProperties")]);
                all.try_for_each(|had| self.allows(read, &Written::of(had)))
            };
            let mut verdict = by(&Value::Bool(true));
            for part in &written.parts {
                verdict = verdict.or_else(|_| by(part));
            }
            verdict?;
        }
        Ok(())
    }

    fn items(&mut self, reader: &Value, key: &str, written: &Written<'_>) -> Verdict {
        let prefix = listed(&reader["prefixItems"]).len();
        let longest =
            written.values("prefixItems").map(|had| listed(had).len()).fold(prefix, usize::max);
        let most = written.values("maxItems").filter_map(Value::as_u64).min().unwrap_or(u64::MAX);
        let places = if key == "items" { prefix..longest + 1 } else { 0..prefix };
        for nth in places.take_while(|nth| (*nth as u64) < most) {
            let had = Written::of(written.parts.iter().filter_map(|part| item(part, nth)));
            item(reader, nth).map_or(Ok(()), |read| self.allows(read, &had))?;
        }
        Ok(())
    }

    /// Returns true if it is certain that no value meets all parts.
    fn is_impossible(&mut self, all: &Written<'_>) -> bool {
        if self.spend(1, all).is_err() {
            return false;
        }
        let common = all.values("enum").map(texts).reduce(|one, other| &one & &other);
        let lacks = |name| {
            self.property(&all.parts, name).is_ok_and(|had| self.is_impossible(&Written::of(had)))
        };
        all.types == 0
            || common.is_some_and(|common| common.is_empty())
            || (all.types == OBJECT && BTreeSet::from_iter(all.required()).into_iter().any(lacks))
    }

    /// Returns the schemas that `parts` have for a property.
    fn property<'a>(&mut self, parts: &[&'a Value], name: &str) -> Result<Vec<&'a Value>, Broken> {
        self.work += parts.len();
        self.spend(0, &Written::of([]))?;
        let mut found = Vec::new();
        for part in parts {
            let before = found.len();
            found.extend(part["properties"].get(name));
            for (pattern, schema) in named(&part["patternProperties"]) {
                found.extend(self.matches(pattern, name)?.then_some(schema));
            }
            if found.len() == before {
                found.extend(part.get("additionalProperties"));
            }
        }
        Ok(found)
    }

    /// Asks the validator, so that a pattern means the same as in the check of a payload.
    fn matches(&mut self, pattern: &str, name: &str) -> Result<bool, Broken> {
        self.work += 1 + name.len();
        if !self.patterns.contains_key(pattern) {
            let wrong = |error| Broken::new("pattern", error);
            let (mut compiler, mut compiled) = (Compiler::new(), Schemas::new());
            compiler.add_resource(NAME, json!({ "pattern": pattern })).map_err(wrong)?;
            let index = compiler.compile(NAME, &mut compiled).map_err(wrong)?;
            self.patterns.insert(pattern.to_owned(), (compiled, index));
        }
        let (compiled, index) = &self.patterns[pattern];
        Ok(compiled.validate(&name.into(), *index).is_ok())
    }
}

/// Returns the types whose values a keyword can refuse.
fn checked_by(key: &str) -> Types {
    match key {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => NUMBER,
        "minLength" | "maxLength" | "pattern" | "format" => STRING,
        _ if key == "items" || key.ends_with("Items") => ARRAY,
        _ if key == "required" || key.ends_with("Properties") => OBJECT,
        _ => ANY,
    }
}

/// Returns true if a keyword is known to allow more with the value `read` than with `had`.
fn is_wider(key: &str, read: &Value, had: &Value) -> bool {
    match (key, number(read).zip(number(had))) {
        (
            "minimum" | "exclusiveMinimum" | "minLength" | "minItems" | "minProperties",
            Some((read, had)),
        ) => read <= had,
        (
            "maximum" | "exclusiveMaximum" | "maxLength" | "maxItems" | "maxProperties",
            Some((read, had)),
        ) => read >= had,
        ("multipleOf", Some((read, had))) => had.is_multiple_of(&read),
        ("enum", _) => texts(had).is_subset(&texts(read)),
        _ => false,
    }
}

fn item(schema: &Value, nth: usize) -> Option<&Value> {
    schema["prefixItems"].get(nth).or(schema.get("items"))
}

fn named(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn texts(list: &Value) -> BTreeSet<String> {
    listed(list).iter().map(Value::to_string).collect()
}

fn number(value: &Value) -> Option<Number> {
    value.to_string().trim_matches(['"', DIGITS]).parse().ok()
}
