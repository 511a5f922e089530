//! Payloads in JSON, with JSON Schema.
//!
//! In general, no one can tell quickly if one schema allows all that another one does. So the comparison knows the
//! usual keywords, and wants all others unchanged.

use anabranch_core::json::{Json, Number};
use boon::{Compiler, ErrorKind, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::{Map, Value};

use crate::Broken;
use crate::numbers::Rules;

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
/// Keywords that allow and forbid nothing.
const NOTES: [&str; 13] = [
    "$schema",
    "$id",
    "$comment",
    "$defs",
    "definitions",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
    "$anchor",
];
/// Keywords that change the meaning of their neighbours.
const ENTANGLED: [&str; 7] = [
    "patternProperties",
    "prefixItems",
    "unevaluatedProperties",
    "unevaluatedItems",
    "minContains",
    "additionalItems",
    "if",
];

pub(crate) struct JsonSchema {
    compiled: Schemas,
    index: SchemaIndex,
    numbers: Rules,
    /// The schema, with the target of each `$ref` in place of its address.
    filled: Value,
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
        Ok(Self { compiled, index, numbers, values_max: WORK_MAX / values(&filled), filled })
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

    pub(crate) fn reads(&self, writer: &Self) -> Result<(), Broken> {
        if self.filled.get("$schema") != writer.filled.get("$schema") {
            return Err(Broken::new(
                "$schema",
                "the draft changes, and with it the meaning of keywords",
            ));
        }
        allows(&self.filled, &writer.filled)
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

fn number(value: &Value) -> Option<Number> {
    value.to_string().trim_matches(['"', DIGITS]).parse().ok()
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

/// Checks that `reader` allows all that `writer` does. Writers are taken to leave out properties that they do not
/// name, so that an optional one can be added.
fn allows(reader: &Value, writer: &Value) -> Result<(), Broken> {
    if reader == writer || *reader == true || *writer == false {
        return Ok(());
    }
    let (Value::Object(reader), Value::Object(writer)) = (reader, writer) else {
        return Err(Broken::new("schema", "readers allow less than writers"));
    };
    let is_entangled =
        ENTANGLED.iter().any(|key| reader.contains_key(*key) || writer.contains_key(*key));
    for key in reader
        .keys()
        .chain(writer.keys().filter(|key| !reader.contains_key(*key)))
        .filter(|key| !NOTES.contains(&key.as_str()))
    {
        let differs = || {
            Broken::new(
                key,
                format!(
                    "readers have {}, writers have {}",
                    shown(reader.get(key)),
                    shown(writer.get(key))
                ),
            )
        };
        match (key.as_str(), reader.get(key), writer.get(key)) {
            (_, read, written) if read == written => {}
            _ if is_entangled => return Err(differs()),
            ("properties", ..) => {
                allows_properties(reader, writer).map_err(|broken| broken.within(key))?
            }
            (_, None, _) => {}
            ("items" | "additionalProperties" | "$ref", Some(read), written) => {
                allows(read, written.unwrap_or(&Value::Bool(true)))
                    .map_err(|broken| broken.within(key))?;
            }
            (_, Some(read), Some(written)) if is_wider(key, read, written) => {}
            _ => return Err(differs()),
        }
    }
    Ok(())
}

fn allows_properties(
    reader: &Map<String, Value>,
    writer: &Map<String, Value>,
) -> Result<(), Broken> {
    let named = [reader, writer].into_iter().filter_map(|side| side.get("properties")?.as_object());
    for name in named.flat_map(Map::keys) {
        let [read, written] = [reader, writer].map(|side| {
            side.get("properties")
                .and_then(|all| all.get(name))
                .or(side.get("additionalProperties"))
        });
        let may_name_it = ["$ref", "allOf", "anyOf", "oneOf"]
            .iter()
            .any(|key| writer.contains_key(*key))
            || writer.get("required").is_some_and(|all| listed(all).iter().any(|one| one == name));
        if let (Some(read), Some(written)) =
            (read, written.or(may_name_it.then_some(&Value::Bool(true))))
        {
            allows(read, written).map_err(|broken| broken.within(name))?;
        }
    }
    Ok(())
}

/// Returns true if a keyword is known to allow more with the value `read` than with `written`.
fn is_wider(key: &str, read: &Value, written: &Value) -> bool {
    let reads = |one| listed(read).contains(one);
    match key {
        "minimum" | "exclusiveMinimum" | "minLength" | "minItems" | "minProperties" => {
            number(read) <= number(written)
        }
        "maximum" | "exclusiveMaximum" | "maxLength" | "maxItems" | "maxProperties" => {
            number(read) >= number(written)
        }
        "required" => listed(read).iter().all(|one| listed(written).contains(one)),
        "enum" => listed(written).iter().all(reads),
        "type" => listed(written)
            .iter()
            .all(|one| reads(one) || (one == "integer" && listed(read).contains(&"number".into()))),
        _ => false,
    }
}

fn listed(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn shown(value: Option<&Value>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string().replace(DIGITS, ""))
}
