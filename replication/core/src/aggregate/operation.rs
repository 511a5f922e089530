//! Operations: changes to fields, as JSON in an event.

use super::definition::{Definition, Kind, NoSuchPlace};
use super::list::ElementId;
use super::value::{VALUE_BYTES, Value};
use crate::codec::Reader;
use crate::context::Context;
use crate::id::RegionName;
use crate::json::{Json, Map, Number, SUM_PLACES};

/// Type of the events that carry operations.
pub const EVENT_TYPE: &str = "$operations";
pub(crate) use crate::event::RIGHTS_TYPE;
/// Largest number of operations in one event.
pub const OPERATIONS: usize = 1000;

/// Change that an operation makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Counters: adds this number, which may be negative.
    Increment(Number),
    /// Bounded counters: adds this number, and the right to take as much.
    Earn(u64),
    /// Bounded counters: takes this number, out of the region's rights.
    Spend(u64),
    /// Bounded counters: gives this much of the region's rights to another region.
    Pass {
        /// Amount of rights.
        amount: u64,
        /// Region that gets the rights.
        to: RegionName,
    },
    /// `bounded-counter`: takes over rights of a sealed region. Only its heir may do this.
    Inherit {
        /// Amount to take.
        amount: u64,
        /// Sealed region.
        from: RegionName,
    },
    /// Registers and `pn-counter`: replaces the values that were seen with this one.
    Set(Value),
    /// Documents: applies a JSON Merge Patch.
    Merge(Value),
    /// `max` and `min`: takes this value if it is larger or smaller than the present one.
    Offer(Value),
    /// Sets: adds a member.
    Add(Value),
    /// `or-set`: removes a member.
    Remove(Value),
    /// Flags: sets the flag to true.
    Enable,
    /// Flags: sets the flag to false.
    Disable,
    /// Lists: inserts an element between two others. Without one of these, it goes to that end of
    /// the list.
    Insert {
        /// Element that comes before the new one.
        after: Option<ElementId>,
        /// Element that comes after the new one.
        before: Option<ElementId>,
        /// Value of the new element.
        value: Value,
    },
    /// Lists: deletes an element.
    Delete(ElementId),
    /// Lists: moves an element to the place between two others.
    Move {
        /// Element that moves.
        element: ElementId,
        /// Element that comes before the place.
        after: Option<ElementId>,
        /// Element that comes after the place.
        before: Option<ElementId>,
    },
    /// Lists: changes the value of an element.
    Update {
        /// Element that changes.
        element: ElementId,
        /// Member of an object that gets the value. `None`: the whole element.
        member: Option<Box<str>>,
        /// New value.
        value: Value,
    },
    /// Maps: removes the key and everything under it.
    RemoveKey,
    /// All fields: resets the field, as if it had never been written.
    Clear,
}

impl Action {
    /// Returns the name of the action in events and messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Increment(_) => "increment",
            Self::Earn(_) => "earn",
            Self::Spend(_) => "spend",
            Self::Pass { .. } => "pass",
            Self::Inherit { .. } => "inherit",
            Self::Set(_) => "set",
            Self::Merge(_) => "merge",
            Self::Offer(_) => "offer",
            Self::Add(_) => "add",
            Self::Remove(_) => "remove",
            Self::Enable => "enable",
            Self::Disable => "disable",
            Self::Insert { .. } => "insert",
            Self::Delete(_) => "delete",
            Self::Move { .. } => "move",
            Self::Update { .. } => "update",
            Self::RemoveKey => "remove-key",
            Self::Clear => "clear",
        }
    }
}

impl Action {
    /// Returns true if the action changes the rights to a bounded counter.
    pub fn is_about_rights(&self) -> bool {
        matches!(self, Self::Earn(_) | Self::Spend(_) | Self::Pass { .. } | Self::Inherit { .. })
    }
}

/// Action on a field, or on a key of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Name of the field.
    pub field: String,
    /// Key, if the field is a map.
    pub key: Option<Box<str>>,
    /// Change to make.
    pub action: Action,
}

/// Reason why an operation is not possible. It is the same in every region.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadOperation {
    /// The payload is not JSON in the form of operations.
    #[error("operation {nth}: {problem}")]
    Form {
        /// Number of the operation within the event, from 0.
        nth: usize,
        /// Problem with its form.
        problem: String,
    },
    /// The definition does not have the field.
    #[error("field {field:?} is not in the definition of {category:?}, which has {fields}")]
    NoField {
        /// Name of the field.
        field: String,
        /// Category of the aggregate.
        category: String,
        /// Names of the fields that the definition has.
        fields: String,
    },
    /// The type of the field does not support the action.
    #[error("field {field:?} is a {kind}, which does not support {action:?}; it supports {has}")]
    WrongAction {
        /// Name of the field.
        field: String,
        /// Type of the field.
        kind: String,
        /// Action that was requested.
        action: &'static str,
        /// Actions that the type supports.
        has: &'static str,
    },
    /// Operations cannot change ordered fields.
    #[error(
        "field {field:?} is ordered: operations cannot change it, only the stream's events can, through \
         the statements of the definition"
    )]
    Ordered {
        /// Name of the field.
        field: String,
    },
    /// A map needs a key for this action, or another field has one.
    #[error("field {field:?} is a {kind}: {problem}")]
    Key {
        /// Name of the field.
        field: String,
        /// Type of the field.
        kind: String,
        /// Problem with the key.
        problem: &'static str,
    },
    /// Changes of rights to bounded counters have an event type of their own. Before format 4, such
    /// events carry nothing else.
    #[error("operation {action:?} on field {field:?} belongs in an event of type {belongs}")]
    Elsewhere {
        /// Name of the field.
        field: String,
        /// Action that was requested.
        action: &'static str,
        /// Type of the events that carry this action.
        belongs: &'static str,
    },
    /// The two neighbours of a new list element are in the wrong order.
    #[error("field {field:?}: the element in `after` does not come before the element in `before`")]
    Order {
        /// Name of the field.
        field: String,
    },
}

impl Operation {
    /// Checks that the definition has the field, and that its type supports the action.
    ///
    /// # Errors
    /// Any [`BadOperation`] except `Form`.
    pub fn check(&self, definition: &Definition) -> Result<(), BadOperation> {
        let Some(kind) = definition.fields.get(&self.field) else {
            let fields = definition.fields.keys().map(String::as_str).collect::<Vec<_>>();
            let field = self.field.clone();
            let category = definition.category.clone();
            return Err(BadOperation::NoField { field, category, fields: fields.join(", ") });
        };
        if let Kind::Ordered(_) = kind {
            return Err(BadOperation::Ordered { field: self.field.clone() });
        }
        let key = |problem| {
            Err(BadOperation::Key { field: self.field.clone(), kind: kind.to_string(), problem })
        };
        let inner = match kind.reached(self.key.is_some(), &self.action) {
            Ok(Some(inner)) => inner,
            Ok(None) => return Ok(()),
            Err(NoSuchPlace::KeyMissing) => return key("name the key"),
            Err(NoSuchPlace::NoKeys) => return key("only maps have keys"),
        };
        if !inner.admits(&self.action) {
            return Err(BadOperation::WrongAction {
                field: self.field.clone(),
                kind: kind.to_string(),
                action: self.action.name(),
                has: inner.actions(),
            });
        }
        match &self.action {
            Action::Insert { after: Some(after), before: Some(before), .. }
                if after.is_not_before(before) =>
            {
                Err(BadOperation::Order { field: self.field.clone() })
            }
            _ => Ok(()),
        }
    }

    fn to_json(&self) -> Json {
        let mut json = Map::new();
        json.insert("field".into(), self.field.clone().into());
        json.insert("do".into(), self.action.name().into());
        if let Some(key) = &self.key {
            json.insert("key".into(), (&**key).into());
        }
        if let Action::Insert { after, before, .. } | Action::Move { after, before, .. } =
            &self.action
        {
            for (name, id) in [("after", after), ("before", before)] {
                json.extend(id.as_ref().map(|id| (name.into(), id.to_string().into())));
            }
        }
        match &self.action {
            Action::Increment(by) => drop(json.insert("by".into(), by.into())),
            Action::Earn(by) | Action::Spend(by) => drop(json.insert("by".into(), (*by).into())),
            Action::Pass { amount, to } => {
                json.insert("by".into(), (*amount).into());
                json.insert("to".into(), to.as_str().into());
            }
            Action::Inherit { amount, from } => {
                json.insert("by".into(), (*amount).into());
                json.insert("from".into(), from.as_str().into());
            }
            Action::Set(value)
            | Action::Merge(value)
            | Action::Offer(value)
            | Action::Add(value)
            | Action::Remove(value)
            | Action::Insert { value, .. } => {
                json.insert("value".into(), value.to_json());
            }
            Action::Delete(element) | Action::Move { element, .. } => {
                json.insert("element".into(), element.to_string().into());
            }
            Action::Update { element, member, value } => {
                json.insert("element".into(), element.to_string().into());
                json.extend(member.as_deref().map(|member| ("member".into(), member.into())));
                json.insert("value".into(), value.to_json());
            }
            Action::Enable | Action::Disable | Action::RemoveKey | Action::Clear => {}
        }
        Json::Object(json)
    }

    /// Reads one operation, such as `{"field": "lines", "do": "increment", "by": 3}`.
    ///
    /// # Errors
    /// A text that says what is wrong with the form.
    pub fn from_json(json: &Json) -> Result<Self, String> {
        let json = json.as_object().ok_or("is not an object")?;
        let text = |name: &str| match json.get(name) {
            None => Ok(None),
            Some(found) => found.as_str().map(Some).ok_or_else(|| format!("{name} is not text")),
        };
        let value = || {
            let value = json.get("value").ok_or("value is missing")?;
            Value::from_json(value).map_err(|error| error.to_string())
        };
        let element = |name: &str| match text(name)? {
            None => Ok(None),
            Some(id) => {
                id.parse::<ElementId>().map(Some).map_err(|error| format!("{name} {error}"))
            }
        };
        let target = || element("element")?.ok_or_else(|| "element is missing".to_owned());
        let amount = || {
            let by = json.get("by").and_then(Json::as_u64);
            by.filter(|by| *by <= i64::MAX as u64)
                .ok_or("by is not a whole number from 0 to 2^63 - 1")
        };
        let region = |name: &str| {
            let region = text(name)?.ok_or_else(|| format!("{name} is missing"))?;
            region.parse::<RegionName>().map_err(|error| error.to_string())
        };
        let action = match text("do")?.ok_or("do is missing")? {
            "increment" => Action::Increment(json.get("by").map_or(Ok(1.into()), summand)?),
            "earn" => Action::Earn(amount()?),
            "spend" => Action::Spend(amount()?),
            "pass" => Action::Pass { to: region("to")?, amount: amount()? },
            "inherit" => Action::Inherit { from: region("from")?, amount: amount()? },
            "set" => Action::Set(value()?),
            "merge" => Action::Merge(value()?),
            "offer" => Action::Offer(value()?),
            "add" => Action::Add(value()?),
            "remove" => Action::Remove(value()?),
            "enable" => Action::Enable,
            "disable" => Action::Disable,
            "insert" => Action::Insert {
                after: element("after")?,
                before: element("before")?,
                value: value()?,
            },
            "delete" => Action::Delete(target()?),
            "move" => Action::Move {
                element: target()?,
                after: element("after")?,
                before: element("before")?,
            },
            "update" => Action::Update {
                element: target()?,
                member: text("member")?.map(Into::into),
                value: value()?,
            },
            "remove-key" => Action::RemoveKey,
            "clear" => Action::Clear,
            other => return Err(format!("{other:?} is not an operation")),
        };
        const KNOWN: [&str; 10] =
            ["field", "do", "key", "by", "to", "from", "value", "after", "before", "element"];
        let is_known = |name: &str| {
            KNOWN.contains(&name) || (name == "member" && matches!(action, Action::Update { .. }))
        };
        if let Some(unknown) = json.keys().find(|name| !is_known(name)) {
            return Err(format!("{unknown:?} is not a known part of an operation"));
        }
        let field = text("field")?.ok_or("field is missing")?.to_owned();
        let key = text("key")?;
        for name in ["key", "member"] {
            if text(name)?.is_some_and(|text| text.len() > VALUE_BYTES) {
                return Err(format!("{name} has more than {VALUE_BYTES} bytes"));
            }
        }
        Ok(Self { field, key: key.map(Into::into), action })
    }
}

fn summand(by: &Json) -> Result<Number, String> {
    by.as_number().filter(Number::is_summable).ok_or_else(|| {
        format!("by is not a number with at most {SUM_PLACES} digits on each side of the point")
    })
}

/// Payload of an event of type [`EVENT_TYPE`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Operations {
    /// Operations, at least one.
    pub operations: Vec<Operation>,
    /// Events that the client had seen. `None`: everything that its region held.
    pub observed: Option<Context>,
}

impl Operations {
    /// Returns the payload as JSON.
    pub fn to_json(&self) -> String {
        Json::Object(self.to_members()).to_string()
    }

    /// Returns the members of the payload. Readers ignore further ones.
    pub fn to_members(&self) -> Map {
        let mut json = Map::new();
        json.insert("do".into(), self.operations.iter().map(Operation::to_json).collect());
        if let Some(observed) = &self.observed {
            json.insert("observed".into(), hex_of_context(observed).into());
        }
        json
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// [`BadOperation::Form`].
    pub fn from_json(payload: &[u8]) -> Result<Self, BadOperation> {
        Self::read(&Json::from_slice(payload).map_err(|error| bad(0, &error.to_string()))?)
    }

    /// Reads the payload of an event of type [`rights::EVENT_TYPE`](crate::rights::EVENT_TYPE).
    ///
    /// Rights are applied state, so all versions must accept the same payloads, unless the event
    /// [is marked](crate::rights::MARK): serde_json can read them, amounts have no point or exponent,
    /// and a value is as long as serde_json writes it. Values have no other effect in such an event.
    pub(crate) fn of_rights(payload: &[u8], is_marked: bool) -> Result<Self, BadOperation> {
        if is_marked {
            return Self::from_json(payload);
        }
        let mut json: serde_json::Value =
            serde_json::from_slice(payload).map_err(|error| bad(0, &error.to_string()))?;
        let list = json.get_mut("do").and_then(serde_json::Value::as_array_mut);
        for operation in list.into_iter().flatten() {
            if let Some(by) = operation.get_mut("by").filter(|by| !by.is_i64()) {
                by.take();
            }
            if let Some(value) = operation.get_mut("value").filter(|value| !value.is_string()) {
                *value = value.to_string().into();
            }
        }
        Self::read(&json.into())
    }

    fn read(json: &Json) -> Result<Self, BadOperation> {
        let list = json.get("do").and_then(Json::as_array);
        let list = list.ok_or_else(|| bad(0, "the payload has no array named do"))?;
        if list.is_empty() || list.len() > OPERATIONS {
            return Err(bad(0, &format!("{} operations instead of 1 to {OPERATIONS}", list.len())));
        }
        let operations = list.iter().enumerate();
        let operations = operations
            .map(|(nth, json)| Operation::from_json(json).map_err(|problem| bad(nth, &problem)))
            .collect::<Result<_, _>>()?;
        let observed = match json.get("observed") {
            None => None,
            Some(hex) => {
                let context = hex.as_str().and_then(context_of_hex);
                Some(context.ok_or_else(|| bad(0, "observed is not a valid context"))?)
            }
        };
        Ok(Self { operations, observed })
    }
}

fn bad(nth: usize, problem: &str) -> BadOperation {
    BadOperation::Form { nth, problem: problem.to_owned() }
}

/// Returns a context as text.
pub(crate) fn hex_of_context(context: &Context) -> String {
    let mut bytes = Vec::new();
    context.encode(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a context from text that [`hex_of_context`] made. Returns `None` if the text is not valid.
pub(crate) fn context_of_hex(hex: &str) -> Option<Context> {
    let digits = hex.as_bytes().chunks(2);
    let byte = |two: &[u8]| u8::from_str_radix(std::str::from_utf8(two).ok()?, 16).ok();
    let bytes: Vec<u8> = digits.map(byte).collect::<Option<_>>()?;
    let mut reader = Reader::new(bytes.into());
    let context = Context::decode(&mut reader).ok()?;
    reader.finish("context").ok()?;
    Some(context)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::cut;

    fn whole(text: &str) -> Result<Operations, BadOperation> {
        Operations::from_json(text.as_bytes())
    }

    #[test]
    fn operations_come_back() {
        let operation = |key: Option<&str>, action| Operation {
            field: "f".into(),
            key: key.map(Into::into),
            action,
        };
        let operations = vec![
            operation(None, Action::Increment((-3).into())),
            operation(Some("k"), Action::Set(Value::from("x"))),
            operation(None, Action::Offer(Value::from(7))),
            operation(None, Action::Earn(7)),
            operation(None, Action::Spend(0)),
            operation(None, Action::Inherit { amount: 7, from: "eu".parse().unwrap() }),
            operation(None, Action::Pass { amount: 7, to: "eu".parse().unwrap() }),
            operation(None, Action::Add(Value::Null)),
            operation(None, Action::Remove(Value::Bool(true))),
            operation(None, Action::Enable),
            operation(None, Action::Disable),
            operation(
                None,
                Action::Insert {
                    after: Some("-1/2@ff.0;3@1.2".parse().unwrap()),
                    before: None,
                    value: Value::from("v"),
                },
            ),
            operation(None, Action::Delete("0@a.1".parse().unwrap())),
            operation(Some("k"), Action::RemoveKey),
            operation(None, Action::Clear),
        ];
        let observed = Some(cut(&[("eu", 3), ("us", 9)]));
        let operations = Operations { operations, observed };
        assert_eq!(whole(&operations.to_json()), Ok(operations));
    }

    #[test]
    fn the_error_names_what_is_wrong() {
        for (text, wanted) in [
            ("[]", "no array named do"),
            (r#"{"do":[]}"#, "0 operations instead of 1 to 1000"),
            (r#"{"do":[{"field":"a","do":"grow"}]}"#, r#"operation 0: "grow" is not an operation"#),
            (r#"{"do":[{"do":"clear"}]}"#, "field is missing"),
            (r#"{"do":[{"field":"a","do":"increment","by":1e400}]}"#, "at most 400 digits"),
            (r#"{"do":[{"field":"a","do":"clear","vaule":1}]}"#, r#""vaule" is not a known part"#),
            (
                r#"{"do":[{"field":"a","do":"delete","element":"1/0@1.1"}]}"#,
                "element is not the id",
            ),
            (
                r#"{"do":[{"field":"a","do":"clear"}],"observed":"0g"}"#,
                "observed is not a valid context",
            ),
        ] {
            let error = whole(text).unwrap_err().to_string();
            assert!(error.contains(wanted), "{text}: {error}");
        }
    }
}
