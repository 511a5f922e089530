//! Conditions on the fields of aggregates.

use anabranch_core::aggregate::{BadValue, Definition, Kind, Selection, VALUE_BYTES, Value};
use anabranch_core::json::{self, Json, Map};
use anabranch_proto::convert::{beyond, invalid};
use anabranch_proto::v1;
use anabranch_proto::v1::condition::Comparison;
use tonic::Status;

/// Largest number of conditions of one query.
const CONDITIONS_MAX: usize = 16;
/// Part of a bounded counter that is shown only if it is above zero.
const OVERSOLD: &str = "oversold";

/// Conditions, all of which must hold.
pub(crate) struct Conditions {
    all: Vec<Condition>,
    selection: Selection,
}

struct Condition {
    field: String,
    /// Key of a map, path in a document, or part of another field.
    members: Vec<String>,
    kind: Kind,
    comparison: Comparison,
    wanted: Value,
}

impl Conditions {
    /// Reads conditions on the fields of a definition.
    pub(crate) fn read(wire: &[v1::Condition], definition: &Definition) -> Result<Self, Status> {
        if wire.len() > CONDITIONS_MAX {
            let problem =
                format!("has {} conditions, at most {CONDITIONS_MAX} are allowed", wire.len());
            return Err(beyond("conditions", &problem, CONDITIONS_MAX as u64, wire.len() as u64));
        }
        let mut selection = Selection::nothing();
        let read = |(nth, condition): (usize, &v1::Condition)| {
            let path = |part: &str| format!("conditions[{nth}].{part}");
            let wrong_field = |problem: String| invalid(&path("field"), &problem);
            let (name, mut members) = Selection::split(definition, &condition.field);
            let (name, part) = match name.split_once('.') {
                Some((field, part)) => match (definition.fields.get(field), part) {
                    (Some(Kind::Ordered(_)), _) | (Some(Kind::BoundedCounter), OVERSOLD) => {
                        (field, Some(part))
                    }
                    _ => (name, None),
                },
                None => (name, None),
            };
            selection.add(definition, name, &members).map_err(wrong_field)?;
            let kind = definition.fields[name].clone();
            if kind == Kind::List && !members.is_empty() {
                return Err(wrong_field(format!("names a range; a condition tests all of {name}")));
            }
            if matches!(kind, Kind::Ordered(_)) && !matches!(part, Some("settled" | "tentative")) {
                return Err(wrong_field(format!(
                    "is ordered: say {name}.settled or {name}.tentative"
                )));
            }
            let comparison = match condition.comparison() {
                Comparison::Unspecified => {
                    return Err(invalid(&path("comparison"), "is missing, or unknown"));
                }
                comparison => comparison,
            };
            json::vet(&condition.value, VALUE_BYTES, 0)
                .map_err(|unfit| invalid(&path("value"), &unfit.to_string()))?;
            let json: Json = serde_json::from_slice(&condition.value)
                .map_err(|error| invalid(&path("value"), &format!("is not valid JSON: {error}")))?;
            let wanted = value_of(&json, is_counter(&kind))
                .map_err(|error| invalid(&path("value"), &error.to_string()))?;
            members.extend(part.map(str::to_owned));
            Ok(Condition { field: name.to_owned(), members, kind, comparison, wanted })
        };
        let all = wire.iter().enumerate().map(read).collect::<Result<_, _>>()?;
        Ok(Self { all, selection })
    }

    /// Returns the parts of an aggregate that the conditions look at.
    pub(crate) fn selection(&self) -> Selection {
        self.selection.clone()
    }

    /// Returns whether all of them hold for these parts of an aggregate.
    pub(crate) fn hold(&self, fields: &Map) -> bool {
        self.all.iter().all(|condition| {
            fields.get(&condition.field).is_some_and(|field| condition.holds_for_field(field))
        })
    }
}

impl Condition {
    fn holds_for_field(&self, field: &Json) -> bool {
        match (&self.members[..], &self.kind, field) {
            (path @ [_, ..], kind, _) => {
                match path.iter().try_fold(field, |json, key| json.get(key)) {
                    Some(member) => self.holds_for_members(member),
                    None if *kind == Kind::BoundedCounter => self.holds(&0.into()),
                    None => self.comparison == Comparison::NotEqual,
                }
            }
            // A whole map can equal an object.
            ([], Kind::Map(..), Json::Object(map)) if !matches!(self.wanted, Value::Object(_)) => {
                self.among(map.values().map(|value| self.holds_for_members(value)))
            }
            ([], Kind::BoundedCounter, _) => {
                field.get("value").is_some_and(|value| self.holds(value))
            }
            ([], ..) => self.holds_for_members(field),
        }
    }

    fn holds_for_members(&self, json: &Json) -> bool {
        let Json::Array(members) = json else { return self.holds(json) };
        // Elements of lists are shown with their ids.
        let holds = |one: &Json| {
            self.holds(one.get("value").filter(|_| self.kind.is_list()).unwrap_or(one))
        };
        self.among(members.iter().map(holds))
    }

    /// Returns true if one member meets the condition. For "not equal", all must.
    fn among(&self, mut members: impl Iterator<Item = bool>) -> bool {
        match self.comparison {
            Comparison::NotEqual => members.all(|holds| holds),
            _ => members.any(|holds| holds),
        }
    }

    /// Compares two values. Values of different kinds are not equal, and neither is less.
    fn holds(&self, json: &Json) -> bool {
        let Ok(value) = value_of(json, is_counter(&self.kind)) else { return false };
        let wanted = &self.wanted;
        let alike = std::mem::discriminant(&value) == std::mem::discriminant(wanted);
        match self.comparison {
            Comparison::Unspecified => false,
            Comparison::Equal => value == *wanted,
            Comparison::NotEqual => value != *wanted,
            Comparison::Less => alike && value < *wanted,
            Comparison::LessOrEqual => alike && value <= *wanted,
            Comparison::Greater => alike && value > *wanted,
            Comparison::GreaterOrEqual => alike && value >= *wanted,
        }
    }
}

fn is_counter(kind: &Kind) -> bool {
    match kind {
        Kind::Map(inner, _) => is_counter(inner),
        kind => matches!(kind, Kind::GCounter | Kind::PnCounter | Kind::BoundedCounter),
    }
}

/// Converts a value. A counter beyond 64 bits is shown as text, but compares as a number.
fn value_of(json: &Json, is_counter: bool) -> Result<Value, BadValue> {
    let total = is_counter.then(|| json.as_total()).flatten();
    match total.filter(|total| total.is_whole() && total.as_i64().is_none()) {
        Some(large) => Ok(Value::Number(large)),
        None => Value::from_json(json),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition() -> Definition {
        let fields = json!({ "n": "pn-counter", "tags": "or-set", "todo": "list", "last": "lww-register",
                    "sum": "ordered from 0", "left": "bounded-counter", "points": "map of max" });
        Definition::from_json(&json!({ "category": "c", "version": 1, "fields": fields })).unwrap()
    }

    fn condition(field: &str, comparison: Comparison, value: &str) -> v1::Condition {
        v1::Condition {
            field: field.into(),
            comparison: comparison.into(),
            value: value.as_bytes().to_vec().into(),
        }
    }

    #[test]
    fn conditions_are_about_values_or_about_members() {
        let fields = json!({ "n": 5, "tags": ["a", "b"], "todo": [{ "id": "x", "value": 7 }], "last": null,
                             "sum": { "settled": 3, "tentative": 8 },
                             "points": { "ada": 9, "a.b": 2 }, "left": { "value": 3, "rights": { "eu": 3 } } });
        let fields = Json::from(fields);
        let fields = fields.as_object().unwrap();
        for (field, comparison, value, wanted) in [
            ("n", Comparison::Greater, "4", true),
            ("n", Comparison::Greater, "5", false),
            ("n", Comparison::GreaterOrEqual, "5", true),
            ("n", Comparison::Less, "\"6\"", false),
            ("tags", Comparison::Equal, "\"b\"", true),
            ("tags", Comparison::Equal, "\"c\"", false),
            ("tags", Comparison::NotEqual, "\"b\"", false),
            ("tags", Comparison::NotEqual, "\"c\"", true),
            ("todo", Comparison::Equal, "7", true),
            ("last", Comparison::Equal, "null", true),
            ("last", Comparison::LessOrEqual, "1", false),
            ("sum.settled", Comparison::Less, "4", true),
            ("left", Comparison::Greater, "2", true),
            ("left", Comparison::Greater, "3", false),
            ("left.oversold", Comparison::Equal, "0", true),
            ("points", Comparison::Greater, "5", true),
            ("points", Comparison::NotEqual, "2", false),
            ("points[ada]", Comparison::Greater, "5", true),
            ("points[a.b]", Comparison::Greater, "5", false),
            ("points[bob]", Comparison::Less, "5", false),
            ("sum.tentative", Comparison::Less, "4", false),
            ("sum.tentative", Comparison::Equal, "8", true),
        ] {
            let condition = condition(field, comparison, value);
            let conditions = Conditions::read(&[condition], &definition()).unwrap();
            assert_eq!(conditions.hold(fields), wanted, "{field} {comparison:?} {value}");
        }
    }

    #[test]
    fn what_is_wrong_with_one_is_named() {
        let read = |condition| {
            let read = Conditions::read(&[condition], &definition());
            read.err().unwrap().message().to_owned()
        };
        let text = read(condition("m", Comparison::Equal, "1"));
        assert!(
            text.contains("conditions[0].field")
                && text.contains("last, left, n, points, sum, tags, todo"),
            "{text}"
        );
        for field in ["sum", "sum.now"] {
            let text = read(condition(field, Comparison::Equal, "1"));
            assert!(text.contains("say sum.settled or sum.tentative"), "{text}");
        }
        let text = read(condition("n.settled", Comparison::Equal, "1"));
        assert!(text.contains("is not a field of c"), "{text}");
        let text = read(condition("n", Comparison::Unspecified, "1"));
        assert!(text.contains("conditions[0].comparison"), "{text}");
        let text = read(condition("n", Comparison::Equal, "{"));
        assert!(text.contains("conditions[0].value"), "{text}");
        let many = vec![condition("n", Comparison::Equal, "1"); CONDITIONS_MAX + 1];
        assert!(Conditions::read(&many, &definition()).is_err());
    }
}
