//! Payloads in JSON, with JSON Schema.

mod compare;
mod normal;
mod written;

use anabranch_core::json::Json;
use boon::{Compiler, ErrorKind, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::{Map, Value};

use crate::Broken;
use crate::numbers::Rules;
pub(crate) use compare::Comparison;
use written::Written;

/// Most parts in all types of a category, and their largest depth, once references are filled in. These limits bound
/// the work and the stack of a check.
const PARTS_MAX: usize = 50_000;
const DEPTH_MAX: usize = 48;
/// Number of parts that a pattern counts as, and its largest size in bytes.
const PATTERN_PARTS: usize = 250;
const PATTERN_BYTES: usize = 512;
/// Most parts of a type times values of a payload. boon may keep an error for each such pair.
const WORK_MAX: usize = 4_000_000;
/// Name under which a schema is compiled.
const NAME: &str = "urn:schema";
/// Noncharacter before the digits of a number that a [`Value`] would round.
const DIGITS: char = '\u{ffff}';

pub(crate) struct JsonSchema {
    compiled: Schemas,
    index: SchemaIndex,
    numbers: Rules,
    /// Value of `$schema`, or empty.
    draft: String,
    /// The schema in the form for comparisons.
    normal: Value,
    /// Most values in a payload.
    values_max: usize,
}

impl JsonSchema {
    /// Adds the parts of the schema to `parts`.
    pub(crate) fn parse(exact: &Json, parts: &mut usize) -> Result<Self, Broken> {
        let mut given: Value = serde_json::from_str(&exact.to_string())
            .map_err(|error| Broken::new("syntax", error))?;
        let whole = comparable(exact);
        let filled = fill(&whole, &whole, 0, parts)?;
        let mut compiled = Schemas::new();
        let mut compiler = Compiler::new();
        // The default loader would read files of the node.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        let wrong = |error| Broken::new("JSON Schema", format!("{error:#}").replace('\n', " "));
        let numbers = Rules::take_from(&mut given, exact);
        numbers.register(&mut compiler).map_err(|error| wrong(*error))?;
        compiler.add_resource(NAME, given).map_err(wrong)?;
        let index = compiler.compile(NAME, &mut compiled).map_err(wrong)?;
        let draft = whole["$schema"].as_str().unwrap_or_default().to_owned();
        let normal = normal::normal(&filled, &draft);
        Ok(Self { compiled, index, numbers, draft, normal, values_max: WORK_MAX / values(&filled) })
    }

    pub(crate) fn check(&self, payload: &[u8]) -> Result<(), Broken> {
        let mut value =
            serde_json::from_slice(payload).map_err(|error| Broken::new("JSON", error))?;
        let found = values(&value);
        if found > self.values_max {
            return Err(Broken::new(
                "size",
                format!("it has {found} values, this type can check at most {}", self.values_max),
            ));
        }
        self.numbers.during(payload, &mut value, |value| self.validate(value))?
    }

    fn validate(&self, value: &Value) -> Result<(), Broken> {
        let Err(all) = self.compiled.validate(value, self.index) else { return Ok(()) };
        let first =
            std::iter::successors(Some(&all), |error| error.causes.first()).last().unwrap_or(&all);
        let rule = first.kind.keyword_path().map_or("false", |path| path.keyword);
        let broken = match &first.kind {
            ErrorKind::Format { err, .. } => err.downcast_ref().cloned(),
            _ => None,
        };
        let broken = broken.unwrap_or_else(|| Broken::new(rule, &first.kind));
        Err(Broken { path: first.instance_location.to_string(), ..broken })
    }

    pub(crate) fn reads(&self, writer: &Self, comparison: &mut Comparison) -> Result<(), Broken> {
        if self.draft != writer.draft {
            return Err(Broken::new(
                "$schema",
                "the draft changes, and with it the meaning of keywords",
            ));
        }
        comparison.allows(&self.normal, &Written::of([&writer.normal]))
    }
}

/// Returns a schema whose numbers are equal only if their exact values are.
fn comparable(exact: &Json) -> Value {
    match (exact, exact.as_number()) {
        (Json::Array(all), _) => all.iter().map(comparable).collect(),
        (Json::Object(all), _) => all.iter().map(|(name, one)| (name, comparable(one))).collect(),
        (_, Some(number)) => {
            let rounded = Json::from(&number).rounded();
            if *exact == rounded { rounded } else { format!("{DIGITS}{number}").into() }
        }
        _ => exact.rounded(),
    }
}

fn values(whole: &Value) -> usize {
    1 + match whole {
        Value::Array(all) => all.iter().map(values).sum(),
        Value::Object(all) => all.values().map(values).sum(),
        _ => 0,
    }
}

/// Returns a part of a schema with its references filled in.
fn fill(root: &Value, part: &Value, depth: usize, parts: &mut usize) -> Result<Value, Broken> {
    let text_bytes = part
        .as_object()
        .map_or(part.as_str().map_or(0, str::len), |all| all.keys().map(String::len).sum());
    *parts += 1 + text_bytes / 64;
    let of_names =
        part["patternProperties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str);
    for pattern in of_names.chain(part["pattern"].as_str()) {
        *parts += PATTERN_PARTS;
        if pattern.len() > PATTERN_BYTES {
            return Err(Broken::new(
                "size",
                format!("a pattern has more than {PATTERN_BYTES} bytes"),
            ));
        }
    }
    if depth > DEPTH_MAX || *parts > PARTS_MAX {
        return Err(Broken::new(
            "size",
            format!(
                "with its references it has more than {DEPTH_MAX} levels or {PARTS_MAX} parts; it may not refer to itself"
            ),
        ));
    }
    match part {
        Value::Array(all) => all.iter().map(|one| fill(root, one, depth + 1, parts)).collect(),
        Value::Object(all) => {
            let entry = |(key, value): (&String, _)| {
                Ok((key.clone(), fill(root, target(root, key, value, depth)?, depth + 1, parts)?))
            };
            all.iter().map(entry).collect()
        }
        plain => Ok(plain.clone()),
    }
}

/// Returns the target of a reference, or any other value itself.
fn target<'a>(
    root: &'a Value,
    key: &str,
    value: &'a Value,
    depth: usize,
) -> Result<&'a Value, Broken> {
    let Some(text) = value.as_str() else { return Ok(value) };
    let found = match key {
        "$ref" => text
            .strip_prefix('#')
            .filter(|path| !path.contains('%'))
            .and_then(|path| root.pointer(path)),
        // These change what a reference means.
        "$dynamicRef" | "$recursiveRef" => None,
        "$id" if depth > 0 => None,
        "$schema" if text.contains("draft-04") => None,
        _ => Some(value),
    };
    found.ok_or_else(|| {
        Broken::new(
            key,
            format!(
                "{text} is not supported; use draft 6 or later, and references such as #/$defs/NAME"
            ),
        )
    })
}
