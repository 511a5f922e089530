//! Exact checks of the keywords that look at numbers.
//!
//! boon computes with doubles, in which 19.99 is not a multiple of 0.01. Its verdict cannot be corrected afterwards,
//! because it also decides `oneOf`, `not` and `if`. So each such keyword becomes a numbered rule, and boon calls us.
//!
//! Its only hook is `format`: a plain function that gets nothing but the value. So the keyword is replaced by a
//! reference to formats that spell the rule's number in binary, and a last one that checks the rule. The functions
//! share what they need through a thread-local variable. The formats are in a document of draft 7, where boon always
//! runs them. The user's own formats keep their meaning.
//!
//! The type `integer` is common, so it takes a shorter way: a fraction that rounds to a whole number is shown to boon as 0.5.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use anabranch_core::aggregate::Value as Exact;
use anabranch_core::json::{BadNumber, Json, Number};
use boon::{CompileError, Compiler, Format};
use serde_json::{Value, json};

use crate::Broken;

/// Name of the document with the formats.
const DOCUMENT: &str = "urn:anabranch:numbers";
const BITS: [&str; 2] = ["anabranch:0", "anabranch:1"];
const CHECK: &str = "anabranch:check";
/// Keywords whose members have names that the user chooses.
const NAMED: [&str; 6] =
    ["properties", "patternProperties", "dependentSchemas", "dependencies", "$defs", "definitions"];

/// Keyword, its meaning in words, and its test of a number against its argument.
type Keyword = (&'static str, &'static str, fn(&Number, &Number) -> bool);
const KEYWORDS: [Keyword; 5] = [
    ("minimum", "at least", Number::ge),
    ("maximum", "at most", Number::le),
    ("exclusiveMinimum", "more than", Number::gt),
    ("exclusiveMaximum", "less than", Number::lt),
    ("multipleOf", "a multiple of", Number::is_multiple_of),
];

/// Keyword with its argument.
enum Rule {
    Compare(Keyword, Number),
    /// `const` or `enum`, with the values that it allows.
    OneOf(&'static str, BTreeSet<Exact>),
    Unique,
}

/// Rules of one schema.
#[derive(Clone, Default)]
pub(crate) struct Rules(Arc<[Rule]>);

/// Exact numbers, by the addresses of their rounded values.
#[derive(Default)]
struct Numbers(BTreeMap<*const Value, Number>);

/// The check that this thread is running.
#[derive(Default)]
struct Running {
    rules: Rules,
    numbers: Numbers,
    /// Number of the next rule, as far as it is spelled.
    nth: usize,
}

thread_local! {
    static RUNNING: RefCell<Running> = RefCell::default();
}

impl Rules {
    /// Replaces the keywords in `schema` with references. `exact` is the same schema with all digits.
    pub(crate) fn take_from(schema: &mut Value, exact: &Json) -> Self {
        let mut rules = Vec::new();
        replace(schema, exact, &mut rules);
        Self(rules.into())
    }

    /// Gives the compiler the targets of the references.
    pub(crate) fn register(&self, compiler: &mut Compiler) -> Result<(), Box<CompileError>> {
        compiler.register_format(Format { name: BITS[0], func: |_| spell(0) });
        compiler.register_format(Format { name: BITS[1], func: |_| spell(1) });
        compiler.register_format(Format { name: CHECK, func: check });
        let spelled = (0..self.0.len()).map(|nth| {
            let higher = if nth > 1 { reference(nth / 2) } else { json!(true) };
            (nth.to_string(), json!({ "allOf": [higher, { "format": BITS[nth % 2] }] }))
        });
        let all: Value = spelled.chain([("check".into(), json!({ "format": CHECK }))]).collect();
        let draft = "http://json-schema.org/draft-07/schema#";
        Ok(compiler.add_resource(DOCUMENT, json!({ "$schema": draft, "definitions": all }))?)
    }

    /// Makes the rules known while `validate` checks `value`, which was read from `payload`.
    pub(crate) fn during<T>(
        &self,
        payload: &[u8],
        value: &mut Value,
        validate: impl FnOnce(&Value) -> T,
    ) -> Result<T, Broken> {
        if self.0.is_empty() && !has_whole_double(value) {
            return Ok(validate(value));
        }
        let exact = Json::from_slice(payload).map_err(|error| Broken::new("JSON", error))?;
        let mut running = Running { rules: self.clone(), ..Running::default() };
        running.numbers.note(value, &exact).map_err(|error| Broken::new("size", error))?;
        RUNNING.set(running);
        let verdict = validate(value);
        RUNNING.take();
        Ok(verdict)
    }
}

fn has_whole_double(value: &Value) -> bool {
    match value {
        Value::Array(all) => all.iter().any(has_whole_double),
        Value::Object(all) => all.values().any(has_whole_double),
        _ => value.is_f64() && value.as_f64().is_some_and(|double| double.fract() == 0.0),
    }
}

fn reference(name: impl std::fmt::Display) -> Value {
    json!({ "$ref": format!("{DOCUMENT}#/definitions/{name}") })
}

fn replace(part: &mut Value, exact: &Json, rules: &mut Vec<Rule>) {
    if let (Some(all), Some(exact)) = (part.as_array_mut(), exact.as_array()) {
        all.iter_mut().zip(exact).for_each(|(one, exact)| replace(one, exact, rules));
    }
    let Some(part) = part.as_object_mut() else { return };
    for (key, inner) in part.iter_mut().filter(|(key, _)| *key != "const" && *key != "enum") {
        match inner {
            Value::Object(all) if NAMED.contains(&key.as_str()) => {
                all.iter_mut().for_each(|(name, one)| replace(one, &exact[key][name], rules));
            }
            _ => replace(inner, &exact[key], rules),
        }
    }
    let found = part.iter().filter_map(|(name, argument)| {
        Some((name.clone(), Rule::read(name, argument, &exact[name])?))
    });
    for (name, rule) in found.collect::<Vec<_>>() {
        if let Value::Array(all) = part.entry("allOf").or_insert(json!([])) {
            let known = rules.iter().position(|known| known.is(&rule));
            all.extend([reference(known.unwrap_or(rules.len())), reference("check")]);
            rules.extend(known.is_none().then_some(rule));
            part.remove(&name);
        }
    }
}

impl Rule {
    /// Returns `None` for a keyword that boon checks exactly. A wrong keyword stays too, so that boon refuses the schema.
    fn read(name: &str, argument: &Value, exact: &Json) -> Option<Self> {
        let one_of = |name, mut listed: Value, exact: &Json| {
            let mut numbers = Numbers::default();
            numbers.note(&mut listed, exact).ok()?;
            let allowed = listed.as_array()?.iter().map(|one| numbers.exact(one));
            (!numbers.0.is_empty()).then(|| Self::OneOf(name, allowed.collect()))
        };
        match name {
            "const" => one_of("const", json!([argument]), &Json::Array(vec![exact.clone()])),
            "enum" => one_of("enum", argument.clone(), exact),
            "uniqueItems" => argument.as_bool()?.then_some(Self::Unique),
            _ => {
                let keyword = KEYWORDS.into_iter().find(|keyword| keyword.0 == name)?;
                let number = exact.as_number()?;
                (name != "multipleOf" || number > Number::ZERO)
                    .then_some(Self::Compare(keyword, number))
            }
        }
    }

    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Compare(a, x), Self::Compare(b, y)) => a.0 == b.0 && x == y,
            (Self::OneOf(a, x), Self::OneOf(b, y)) => a == b && x == y,
            (Self::Unique, Self::Unique) => true,
            _ => false,
        }
    }

    fn broken_by(&self, value: &Value, numbers: &Numbers) -> Option<Broken> {
        match self {
            Self::Compare((name, words, holds), argument) => {
                let number = numbers.of(value).filter(|number| !holds(number, argument))?;
                Some(Broken::new(name, format!("{number} is not {words} {argument}")))
            }
            Self::OneOf(name, allowed) => (!allowed.contains(&numbers.exact(value))).then(|| {
                let allowed: Json = allowed.iter().map(Exact::to_json).collect();
                Broken::new(name, format!("the value is not in {:.300}", allowed.to_string()))
            }),
            Self::Unique => {
                let mut seen = BTreeMap::new();
                value.as_array()?.iter().enumerate().find_map(|(nth, one)| {
                    let first = seen.insert(numbers.exact(one), nth)?;
                    Some(Broken::new(
                        "uniqueItems",
                        format!("items at {first} and {nth} are equal"),
                    ))
                })
            }
        }
    }
}

impl Numbers {
    /// Notes the numbers in `value`, and lets each fraction in it look like one.
    fn note(&mut self, value: &mut Value, exact: &Json) -> Result<(), BadNumber> {
        match value {
            Value::Number(_) => {
                let number = exact.as_number().ok_or(BadNumber)?;
                if !number.is_whole() && has_whole_double(value) {
                    *value = json!(0.5);
                }
                self.0.insert(std::ptr::from_ref(value), number);
                Ok(())
            }
            Value::Array(all) => {
                let mut exact = exact.as_array().into_iter().flatten();
                all.iter_mut()
                    .try_for_each(|one| self.note(one, exact.next().unwrap_or(&Json::Null)))
            }
            Value::Object(all) => {
                all.iter_mut().try_for_each(|(name, one)| self.note(one, &exact[name]))
            }
            _ => Ok(()),
        }
    }

    fn of(&self, value: &Value) -> Option<&Number> {
        self.0.get(&std::ptr::from_ref(value))
    }

    fn exact(&self, value: &Value) -> Exact {
        match value {
            Value::Null => Exact::Null,
            Value::Bool(flag) => Exact::Bool(*flag),
            Value::Number(_) => self.of(value).cloned().map_or(Exact::Null, Exact::Number),
            Value::String(text) => text.as_str().into(),
            Value::Array(all) => Exact::Array(all.iter().map(|one| self.exact(one)).collect()),
            Value::Object(all) => {
                let all = all
                    .iter()
                    .map(|(name, one)| (Box::<str>::from(name.as_str()), self.exact(one)));
                Exact::Object(BTreeMap::from_iter(all).into_iter().collect())
            }
        }
    }
}

fn spell(bit: usize) -> Result<(), Box<dyn Error>> {
    RUNNING.with_borrow_mut(|running| running.nth = (running.nth << 1) | bit);
    Ok(())
}

fn check(value: &Value) -> Result<(), Box<dyn Error>> {
    RUNNING.with_borrow_mut(|Running { rules, numbers, nth }| {
        let broken =
            rules.0.get(std::mem::take(nth)).and_then(|rule| rule.broken_by(value, numbers));
        broken.map_or(Ok(()), |broken| Err(broken.into()))
    })
}
