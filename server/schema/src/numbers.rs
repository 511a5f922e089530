//! Exact checks of `multipleOf` and of the bounds of numbers.
//!
//! boon computes with doubles, in which 19.99 is not a multiple of 0.01. Its verdict cannot be corrected afterwards,
//! because it also decides `oneOf`, `not` and `if`. So each such keyword becomes a numbered rule, and boon calls us.
//!
//! Its only hook is `format`: a plain function that gets nothing but the value. So the keyword is replaced by a
//! reference to formats that spell the rule's number in binary, and a last one that checks the rule. The functions
//! share what they need through a thread-local variable. The formats are in a document of draft 7, where boon always
//! runs them. The user's own formats keep their meaning.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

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

/// Keywords of one schema, with their arguments.
#[derive(Clone, Default)]
pub(crate) struct Rules(Arc<[(Keyword, Number)]>);

/// The check that this thread is running.
#[derive(Default)]
struct Running {
    rules: Rules,
    /// Exact numbers of the payload, by the addresses of their rounded values.
    numbers: BTreeMap<*const Value, Number>,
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
        value: &Value,
        validate: impl FnOnce() -> T,
    ) -> Result<T, Broken> {
        if self.0.is_empty() {
            return Ok(validate());
        }
        let exact = Json::from_slice(payload).map_err(|error| Broken::new("JSON", error))?;
        let mut running = Running { rules: self.clone(), ..Running::default() };
        running.note(value, &exact).map_err(|error| Broken::new("size", error))?;
        RUNNING.set(running);
        let verdict = validate();
        RUNNING.take();
        Ok(verdict)
    }
}

fn reference(name: impl std::fmt::Display) -> Value {
    json!({ "$ref": format!("{DOCUMENT}#/definitions/{name}") })
}

fn replace(part: &mut Value, exact: &Json, rules: &mut Vec<(Keyword, Number)>) {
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
    for keyword @ (name, ..) in KEYWORDS {
        // A wrong keyword stays, so that boon refuses the schema.
        if let Some(argument) = exact[name].as_number()
            && (name != "multipleOf" || argument > Number::ZERO)
            && let Value::Array(all) = part.entry("allOf").or_insert(json!([]))
        {
            let known = rules.iter().position(|(known, of)| *of == argument && known.0 == name);
            all.extend([reference(known.unwrap_or(rules.len())), reference("check")]);
            rules.extend(known.is_none().then_some((keyword, argument)));
            part.remove(name);
        }
    }
}

impl Running {
    fn note(&mut self, value: &Value, exact: &Json) -> Result<(), BadNumber> {
        match value {
            Value::Number(_) => {
                self.numbers.insert(value, exact.as_number().ok_or(BadNumber)?);
                Ok(())
            }
            Value::Array(all) => {
                let mut exact = exact.as_array().into_iter().flatten();
                all.iter().try_for_each(|one| self.note(one, exact.next().unwrap_or(&Json::Null)))
            }
            Value::Object(all) => {
                all.iter().try_for_each(|(name, one)| self.note(one, &exact[name]))
            }
            _ => Ok(()),
        }
    }
}

fn spell(bit: usize) -> Result<(), Box<dyn Error>> {
    RUNNING.with_borrow_mut(|running| running.nth = (running.nth << 1) | bit);
    Ok(())
}

fn check(value: &Value) -> Result<(), Box<dyn Error>> {
    RUNNING.with_borrow_mut(|Running { rules, numbers, nth }| {
        match (rules.0.get(std::mem::take(nth)), numbers.get(&std::ptr::from_ref(value))) {
            (Some(((name, words, holds), argument)), Some(number)) if !holds(number, argument) => {
                Err(Broken::new(name, format!("{number} is not {words} {argument}")).into())
            }
            _ => Ok(()),
        }
    })
}
