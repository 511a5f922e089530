//! Definitions: the fields of a category's aggregates, and what changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde_json::{Map, Value as Json};

use super::operation::{Action, EVENT_TYPE, RIGHTS_TYPE};
use super::renames;
use super::statement::{BadStatement, RESERVED, Statement};
use super::value::Value;
use crate::declared::Declare;
use crate::format::Format;
use crate::json::Number;

/// Event type that stands for all types except [`EVENT_TYPE`] and [`rights::EVENT_TYPE`](crate::rights::EVENT_TYPE).
pub const ANY_TYPE: &str = "*";
/// Text after the type of a bounded counter for which no region asks other regions for rights.
const OWN_RIGHTS: &str = ", own-rights";
/// Text after the type of a map in which a removal wins.
const REMOVE_WINS: &str = ", remove-wins";
/// Members of a definition that users write.
const PARTS: [&str; 7] =
    ["category", "version", "fields", "on", "losers", "formerly", "bad_events"];
/// Largest number of fields in a definition.
pub const FIELDS: usize = 64;
/// Largest number of event types in a definition.
pub const EVENT_TYPES: usize = 256;
/// Largest number of statements for one event type.
pub const STATEMENTS: usize = 64;
/// Largest size of a definition in bytes, as JSON.
pub const DEFINITION_BYTES: usize = 64 * 1024;
/// Largest size in bytes of the name of a category, a field or an event type.
pub const NAME_BYTES: usize = 128;

/// Type of a field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// Counter that only grows.
    GCounter,
    /// Counter that goes up and down.
    PnCounter,
    /// Counter that never goes below zero in any region.
    BoundedCounter,
    /// Largest value offered.
    Max,
    /// Smallest value offered.
    Min,
    /// Value written last, by stamp.
    LwwRegister,
    /// Values written last: one value, or several if they were written without knowledge of each
    /// other.
    MvRegister,
    /// Set that only grows.
    GSet,
    /// Set in which adding wins over removing.
    OrSet,
    /// Flag in which enabling wins over disabling.
    Flag,
    /// List of values.
    List,
    /// JSON object that merges key by key, at any depth.
    Document,
    /// Map from keys to fields of one of the types above, except `BoundedCounter` and `Document`.
    Map(Box<Kind>, Wins),
    /// Value that the stream's events change one after the other, in the global order. It is not
    /// merged. It starts with this value.
    Ordered(Value),
}

/// Operation that counts if a key of a map is written and removed at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wins {
    /// The key stays, with the writes that the removal had not seen.
    Write,
    /// The key goes, with all writes that had not seen the removal.
    Removal,
}

/// Treatment of the events that have lost a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Losers {
    /// They change the aggregate like other events.
    Count,
    /// They have no effect.
    Ignore,
}

impl Losers {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Ignore => "ignore",
        }
    }
}

/// Reason why an action does not fit a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoSuchPlace {
    /// The field is a map, and the action needs a key but has none.
    KeyMissing,
    /// The action has a key, but the field is not a map.
    NoKeys,
}

impl Kind {
    const PLAIN: [(&'static str, Self); 12] = [
        ("g-counter", Self::GCounter),
        ("pn-counter", Self::PnCounter),
        ("bounded-counter", Self::BoundedCounter),
        ("max", Self::Max),
        ("min", Self::Min),
        ("lww-register", Self::LwwRegister),
        ("mv-register", Self::MvRegister),
        ("g-set", Self::GSet),
        ("or-set", Self::OrSet),
        ("flag", Self::Flag),
        ("list", Self::List),
        ("document", Self::Document),
    ];

    /// Returns the type that an action changes, with a key or without one. Returns `None` if it
    /// changes the map itself.
    ///
    /// # Errors
    /// [`NoSuchPlace`].
    pub(super) fn reached(
        &self,
        has_key: bool,
        action: &Action,
    ) -> Result<Option<&Self>, NoSuchPlace> {
        match (self, has_key, action) {
            (Self::Map(..), false, Action::Clear) | (Self::Map(..), true, Action::RemoveKey) => {
                Ok(None)
            }
            (Self::Map(inner, _), true, _) => Ok(Some(inner)),
            (Self::Map(..), false, _) => Err(NoSuchPlace::KeyMissing),
            (_, true, _) => Err(NoSuchPlace::NoKeys),
            (plain, false, _) => Ok(Some(plain)),
        }
    }

    /// Returns true if the type supports the action. Actions on the keys of a map are not
    /// considered here.
    pub fn admits(&self, action: &Action) -> bool {
        match action {
            Action::Increment(by) => match self {
                Self::GCounter => *by >= Number::ZERO,
                _ => *self == Self::PnCounter,
            },
            Action::Earn(_) | Action::Spend(_) | Action::Pass { .. } | Action::Inherit { .. } => {
                *self == Self::BoundedCounter
            }
            Action::Set(Value::Number(to)) if *self == Self::PnCounter => to.is_summable(),
            Action::Merge(patch) => *self == Self::Document && matches!(patch, Value::Object(_)),
            Action::Set(_) => matches!(self, Self::LwwRegister | Self::MvRegister),
            Action::Offer(_) => matches!(self, Self::Max | Self::Min),
            Action::Add(_) => matches!(self, Self::GSet | Self::OrSet),
            Action::Remove(_) => *self == Self::OrSet,
            Action::Enable | Action::Disable => *self == Self::Flag,
            Action::Insert { .. }
            | Action::Delete(_)
            | Action::Move { .. }
            | Action::Update { .. } => *self == Self::List,
            Action::RemoveKey => false,
            Action::Clear => !matches!(
                self,
                Self::GCounter | Self::BoundedCounter | Self::GSet | Self::Ordered(_)
            ),
        }
    }

    /// Returns true for a list, and for a map of lists.
    pub fn is_list(&self) -> bool {
        matches!(self, Self::List) || matches!(self, Self::Map(inner, _) if inner.is_list())
    }

    /// Returns the names of the supported actions, for messages.
    pub fn actions(&self) -> &'static str {
        match self {
            Self::GCounter => "increment, by 0 or more",
            Self::PnCounter => "increment, set to a number, clear",
            Self::BoundedCounter => "earn, spend, pass",
            Self::Max | Self::Min => "offer, clear",
            Self::LwwRegister | Self::MvRegister => "set, clear",
            Self::GSet => "add",
            Self::OrSet => "add, remove, clear",
            Self::Flag => "enable, disable, clear",
            Self::List => "insert, delete, move, update, clear",
            Self::Document => "merge with an object, clear",
            Self::Map(..) => "clear; with a key: remove-key, and what the type under it supports",
            Self::Ordered(_) => "none: only events change it",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Map(inner, Wins::Write) => return write!(f, "map of {inner}"),
            Self::Map(inner, Wins::Removal) => return write!(f, "map of {inner}{REMOVE_WINS}"),
            Self::Ordered(Value::Null) => return f.write_str("ordered"),
            Self::Ordered(first) => return write!(f, "ordered from {first}"),
            _ => {}
        }
        let name = Self::PLAIN.iter().find(|(_, kind)| kind == self).map(|(name, _)| *name);
        f.write_str(name.expect("every plain type has a name"))
    }
}

impl FromStr for Kind {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let plain = |text: &str| Self::PLAIN.into_iter().find(|(name, _)| *name == text);
        if let Some(inner) = text.strip_prefix("map of ") {
            let marked = inner.strip_suffix(REMOVE_WINS).map(|inner| (inner, Wins::Removal));
            let (inner, wins) = marked.unwrap_or((inner, Wins::Write));
            // Rights are counted by stream and field, so a bounded counter cannot be under a key. A document has
            // keys of its own.
            let inner = plain(inner)
                .filter(|(_, kind)| !matches!(kind, Self::BoundedCounter | Self::Document));
            return inner.map(|(_, kind)| Self::Map(Box::new(kind), wins)).ok_or(());
        }
        if let Some(first) = text.strip_prefix("ordered from ") {
            return Value::first(first).map(Self::Ordered).ok_or(());
        }
        match text {
            "ordered" => Ok(Self::Ordered(Value::Null)),
            text => plain(text).map(|(_, kind)| kind).ok_or(()),
        }
    }
}

/// Rules that make aggregates of the events in a category's streams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definition {
    /// Category of the streams: the part of a name before the first `-`.
    pub category: String,
    /// Version of the definition. It rises with every change.
    pub version: u32,
    /// Types of the fields, by name.
    pub fields: BTreeMap<String, Kind>,
    /// Names of the bounded counters for which no region asks other regions for rights.
    pub own_rights: BTreeSet<String>,
    /// Statements by event type, in the order in which they apply. The statements of [`ANY_TYPE`]
    /// apply after them.
    pub on: BTreeMap<String, Vec<Statement>>,
    /// Treatment of the losers of conflicts. They count if the definition does not choose.
    pub losers: Option<Losers>,
    /// Former names of fields. A field also takes the operations on these.
    pub formerly: BTreeMap<String, BTreeSet<String>>,
    /// True if appends of events on which a statement fails are refused.
    pub refuses_bad_events: bool,
}

/// Reason why a definition is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadDefinition {
    /// A part is missing, unknown, or has the wrong form.
    #[error("{at}: {problem}")]
    Form {
        /// Place in the definition.
        at: String,
        /// Problem at that place.
        problem: String,
    },
    /// There are too many of something, or a text is too long.
    #[error("{at}: {actual}, at most {limit} are allowed")]
    Limit {
        /// Place in the definition.
        at: String,
        /// Number found, and of what.
        actual: String,
        /// Largest number allowed.
        limit: usize,
    },
    /// Only bounded counters have rights.
    #[error("{at}: only a bounded-counter can have own-rights, not a {kind}")]
    OwnRights {
        /// Place in the definition.
        at: String,
        /// Type of the field.
        kind: Kind,
    },
    /// A statement cannot be read, or does not fit its field.
    #[error("on.{event}[{nth}], {text:?}: {source}")]
    Statement {
        /// Event type of the statement.
        event: String,
        /// Number of the statement among those of its event type, from 0.
        nth: usize,
        /// Text of the statement.
        text: String,
        /// Problem with the statement.
        source: Box<BadStatement>,
    },
}

pub(super) fn form(at: impl Into<String>, problem: impl Into<String>) -> BadDefinition {
    BadDefinition::Form { at: at.into(), problem: problem.into() }
}

fn at_most(at: &str, limit: usize, actual: usize, what: &str) -> Result<(), BadDefinition> {
    if actual <= limit {
        Ok(())
    } else {
        let actual = format!("{actual} {what}");
        Err(BadDefinition::Limit { at: at.into(), actual, limit })
    }
}

fn check_name(at: &str, name: &str) -> Result<(), BadDefinition> {
    at_most(at, NAME_BYTES, name.len(), "bytes in a name")?;
    if name.is_empty() || name.chars().any(char::is_control) {
        Err(form(at, "is empty or contains a control character"))
    } else {
        Ok(())
    }
}

impl Definition {
    /// Returns the merged fields, which are all except the ordered ones.
    pub(super) fn merged(&self) -> impl Iterator<Item = (&String, &Kind)> {
        self.fields.iter().filter(|(_, kind)| !matches!(kind, Kind::Ordered(_)))
    }
    /// Returns the ordered fields, each with the value that it starts with.
    pub(super) fn ordered(&self) -> impl Iterator<Item = (&String, &Value)> {
        ordered(&self.fields)
    }
    /// Returns true if a field is a bounded counter. Every region reads its events, and they are never deleted.
    pub fn has_bounded_counter(&self) -> bool {
        self.fields.values().any(|kind| *kind == Kind::BoundedCounter)
    }
    /// Returns the format that has brought its newest feature. Its JSON names that, as `format`. A stored definition
    /// that does not was ignored by its release, and stays ignored.
    fn format(&self) -> Option<Format> {
        let statements = || self.on.values().flatten();
        let sets_counter = |one: &Statement| one.sets() && self.is_counter(one.field());
        if self.fields.values().any(|kind| *kind == Kind::Document)
            || statements().any(|one| sets_counter(one) || one.calls_function())
            || !self.formerly.is_empty()
            || self.refuses_bad_events
        {
            return Some(Format(5));
        }
        let removal_wins =
            self.fields.values().any(|kind| matches!(kind, Kind::Map(_, Wins::Removal)));
        if self.losers.is_some() || removal_wins || statements().any(Statement::multiplies_or_loops)
        {
            return Some(Format(4));
        }
        statements().any(Statement::has_fraction).then_some(Format(3))
    }
    /// Returns true if the field is a `pn-counter`, or a map of them.
    pub(super) fn is_counter(&self, field: &str) -> bool {
        self.fields.get(field).is_some_and(|kind| match kind {
            Kind::Map(inner, _) => **inner == Kind::PnCounter,
            kind => *kind == Kind::PnCounter,
        })
    }
    /// Returns true if a field is a list, or a map of lists.
    pub fn has_list(&self) -> bool {
        self.fields.values().any(Kind::is_list)
    }
    /// Returns true if the losers of conflicts have no effect.
    pub fn ignores_losers(&self) -> bool {
        self.losers == Some(Losers::Ignore)
    }
    /// Returns true if any field is ordered.
    pub fn has_ordered(&self) -> bool {
        self.ordered().next().is_some()
    }

    /// Returns the statements that apply to events of a type, in order.
    pub(super) fn statements(&self, kind: &str) -> impl Iterator<Item = &Statement> {
        let of = |kind: &str| self.on.get(kind).map_or(&[][..], Vec::as_slice).iter();
        let carries_operations = kind == EVENT_TYPE || kind == RIGHTS_TYPE;
        of(kind).chain(of(ANY_TYPE).filter(move |_| !carries_operations))
    }

    /// Reads a definition:
    /// `{"category": …, "version": …, "fields": {name: type}, "on": {event type: [statement]}}`.
    ///
    /// # Errors
    /// Any [`BadDefinition`].
    pub fn from_json(json: &Json) -> Result<Self, BadDefinition> {
        at_most("the definition", DEFINITION_BYTES, json.to_string().len(), "bytes")?;
        let object = json.as_object().ok_or_else(|| form("the definition", "is not an object"))?;
        let is_known = |key: &str| PARTS.contains(&key) || key == "format";
        if let Some(unknown) = object.keys().find(|key| !is_known(key)) {
            let parts = PARTS.join(", ");
            return Err(form(unknown, format!("is not a known part; a definition has {parts}")));
        }
        let category = object.get("category").and_then(Json::as_str);
        let category = category.ok_or_else(|| form("category", "is missing, or not text"))?;
        check_name("category", category)?;
        if category.contains('-') || category.starts_with('$') {
            return Err(form(
                "category",
                "contains '-', where the name of a category ends, or begins with '$'",
            ));
        }
        let version = object.get("version").and_then(Json::as_u64);
        let version = version.and_then(|version| u32::try_from(version).ok()).filter(|v| *v > 0);
        let version =
            version.ok_or_else(|| form("version", "is not a whole number of 1 or more"))?;
        let (fields, own_rights) = Self::fields_of(object)?;
        let on = Self::statements_of(object, &fields)?;
        let losers =
            object.get("losers").map(|losers| Self::losers_of(losers, &fields)).transpose()?;
        let formerly = object.get("formerly").map(|json| renames::read(json, &fields));
        let formerly = formerly.transpose()?.unwrap_or_default();
        let refuses_bad_events = match object.get("bad_events") {
            Some(choice) if choice != "skip" && choice != "refuse" => {
                return Err(form("bad_events", r#"is neither "skip" nor "refuse""#));
            }
            choice => choice.is_some_and(|choice| choice == "refuse"),
        };
        let category = category.into();
        Ok(Self { category, version, fields, own_rights, on, losers, formerly, refuses_bad_events })
    }

    fn losers_of(json: &Json, fields: &BTreeMap<String, Kind>) -> Result<Losers, BadDefinition> {
        let losers = [Losers::Count, Losers::Ignore].into_iter().find(|one| json == one.name());
        let losers = losers.ok_or_else(|| form("losers", r#"is neither "count" nor "ignore""#))?;
        let is_final =
            |(_, kind): &(&String, &Kind)| matches!(kind, Kind::BoundedCounter | Kind::Ordered(_));
        match fields.iter().find(is_final).filter(|_| losers == Losers::Ignore) {
            Some((name, kind)) => Err(form(
                "losers",
                format!(
                    "cannot be ignored, because {name} ({kind}) cannot take an event back; move that \
                     field to another category"
                ),
            )),
            None => Ok(losers),
        }
    }

    /// Reads the types of the fields, and the names of those with [`own_rights`](Self::own_rights).
    fn fields_of(
        object: &Map<String, Json>,
    ) -> Result<(BTreeMap<String, Kind>, BTreeSet<String>), BadDefinition> {
        let fields = object.get("fields").and_then(Json::as_object);
        let fields = fields.ok_or_else(|| form("fields", "is missing, or not a table"))?;
        at_most("fields", FIELDS, fields.len(), "fields")?;
        let mut kinds = BTreeMap::new();
        let mut own_rights = BTreeSet::new();
        for (name, kind) in fields {
            let at = format!("fields.{name}");
            check_name(&at, name)?;
            if !is_field_name(name) {
                return Err(form(
                    at,
                    "is not a valid name: use a letter, then letters, digits and _",
                ));
            }
            let text = kind.as_str().ok_or_else(|| form(&at, "is not text"))?;
            let (typed, is_own) = match text.strip_suffix(OWN_RIGHTS) {
                Some(typed) => (typed, true),
                None => (text, false),
            };
            let kind = typed.parse().map_err(|()| {
                let names: Vec<_> = Kind::PLAIN.iter().map(|(name, _)| *name).collect();
                let names = names.join(", ");
                let others = "ordered, ordered from a JSON value, and map of T, where T is any of these \
                              except bounded-counter, document and ordered";
                form(&at, format!("{text:?} is not a type; the types are {names}, {others}"))
            })?;
            if matches!(kind, Kind::Ordered(_)) && RESERVED.contains(&name.as_str()) {
                return Err(form(
                    at,
                    "is a reserved word of statements, so no statement could read the field",
                ));
            }
            if is_own {
                if kind != Kind::BoundedCounter {
                    return Err(BadDefinition::OwnRights { at, kind });
                }
                own_rights.insert(name.clone());
            }
            kinds.insert(name.clone(), kind);
        }
        if kinds.is_empty() { Err(form("fields", "is empty")) } else { Ok((kinds, own_rights)) }
    }

    fn statements_of(
        object: &Map<String, Json>,
        fields: &BTreeMap<String, Kind>,
    ) -> Result<BTreeMap<String, Vec<Statement>>, BadDefinition> {
        let mut on = BTreeMap::new();
        let Some(json) = object.get("on") else { return Ok(on) };
        let events = json.as_object().ok_or_else(|| form("on", "is not a table"))?;
        at_most("on", EVENT_TYPES, events.len(), "event types")?;
        for (event, statements) in events {
            let at = format!("on.{event}");
            check_name(&at, event)?;
            if event == EVENT_TYPE || event == RIGHTS_TYPE {
                return Err(form(
                    at,
                    "is the type of events that carry operations, which cannot have statements",
                ));
            }
            let list = statements.as_array().ok_or_else(|| {
                match statements.as_object().and_then(|inner| inner.keys().next()) {
                    Some(rest) => {
                        let name = format!("{event}.{rest}");
                        form(
                            &at,
                            format!("is not an array; a name with a dot needs quotes: {name:?}"),
                        )
                    }
                    None => form(&at, "is not an array"),
                }
            })?;
            at_most(&at, STATEMENTS, list.len(), "statements")?;
            let mut read = Vec::with_capacity(list.len());
            for (nth, text) in list.iter().enumerate() {
                let text =
                    text.as_str().ok_or_else(|| form(format!("{at}[{nth}]"), "is not text"))?;
                let bad = |source| BadDefinition::Statement {
                    event: event.clone(),
                    nth,
                    text: text.to_owned(),
                    source: Box::new(source),
                };
                read.push(Statement::parse(text, fields).map_err(bad)?);
            }
            on.insert(event.clone(), read);
        }
        Ok(on)
    }

    /// Checks a definition before it is declared. Stored definitions need not pass.
    ///
    /// # Errors
    /// [`BadDefinition::Form`] for a statement with an expression that fails on every event, and for a former name that is
    /// still in use.
    pub fn check_new(&self) -> Result<(), BadDefinition> {
        self.check_former_names()?;
        for (event, statements) in &self.on {
            for (nth, statement) in statements.iter().enumerate() {
                if let Some(mistake) = statement.mistake(self.is_counter(statement.field())) {
                    return Err(form(
                        format!("on.{event}[{nth}], {:?}", statement.text()),
                        mistake,
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the type of a field as text, as a definition writes it.
    pub fn type_of(&self, field: &str) -> Option<String> {
        let kind = self.fields.get(field)?;
        let behind = if self.own_rights.contains(field) { OWN_RIGHTS } else { "" };
        Some(format!("{kind}{behind}"))
    }

    /// Returns the definition as JSON. The same definition always gives the same JSON.
    pub fn to_json(&self) -> Json {
        let fields = self.fields.keys().map(|name| (name.clone(), self.type_of(name).into()));
        let texts = |statements: &Vec<Statement>| -> Json {
            statements.iter().map(|statement| Json::from(statement.text())).collect()
        };
        let on = self.on.iter().map(|(event, statements)| (event.clone(), texts(statements)));
        let mut json = serde_json::json!({
            "category": self.category,
            "version": self.version,
            "fields": fields.collect::<Map<_, _>>(),
            "on": on.collect::<Map<_, _>>(),
        });
        if let Some(losers) = self.losers {
            json["losers"] = losers.name().into();
        }
        if !self.formerly.is_empty() {
            json["formerly"] = serde_json::json!(self.formerly);
        }
        if self.refuses_bad_events {
            json["bad_events"] = "refuse".into();
        }
        if let Some(format) = self.format() {
            json["format"] = format.0.into();
        }
        json
    }
}

impl Declare for Definition {
    const CATEGORY: &'static str = "$definition";
    const EVENT_TYPE: &'static str = "DefinitionDeclared";
    const WHAT: &'static str = "definition";
    type Bad = BadDefinition;

    fn from_json(json: &Json) -> Result<Self, BadDefinition> {
        Self::from_json(json)
    }
    fn to_json(&self) -> Json {
        self.to_json()
    }
    fn category(&self) -> &str {
        &self.category
    }
    fn version(&self) -> u32 {
        self.version
    }
    fn is_marked_in(&self, payload: &Json) -> bool {
        payload.get("format") == self.format().map(|format| Json::from(format.0)).as_ref()
    }
}

/// Returns the ordered fields among `fields`, each with the value that it starts with.
pub(super) fn ordered(fields: &BTreeMap<String, Kind>) -> impl Iterator<Item = (&String, &Value)> {
    fields.iter().filter_map(|(name, kind)| match kind {
        Kind::Ordered(first) => Some((name, first)),
        _ => None,
    })
}

/// Returns true if the name is a letter, followed by letters, digits and `_`.
pub(super) fn is_field_name(name: &str) -> bool {
    let mut chars = name.chars();
    chars.next().is_some_and(|first| first.is_ascii_alphabetic())
        && chars.all(|char| char.is_ascii_alphanumeric() || char == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Definition, BadDefinition> {
        Definition::from_json(&serde_json::from_str(text).unwrap())
    }

    #[test]
    fn definitions_come_back() {
        let definition = read(
            r#"{"category": "file", "version": 3,
                "fields": {"lines": "pn-counter", "by": "map of pn-counter", "authors": "or-set",
                           "state": "ordered from \"new\"", "last": "ordered", "high": "ordered from -1"},
                "on": {"FileChanged": ["lines += $.added - $.deleted", "authors add $.author",
                                       "by[$.author] += 1 when $.added > 0",
                                       "last = $.author", "high = max(high, $.added)"]}}"#,
        )
        .unwrap();
        assert_eq!(definition.fields["state"], Kind::Ordered("new".into()));
        assert_eq!(definition.to_json()["fields"]["last"], "ordered");
        assert_eq!(Definition::from_json(&definition.to_json()), Ok(definition));
    }

    #[test]
    fn a_bounded_counter_may_keep_to_the_rights_that_a_region_holds() {
        // This is how earlier versions wrote it. It still means the same, and is written in the
        // same way.
        let before =
            r#"{"category":"c","fields":{"a":"bounded-counter","b":"max"},"on":{},"version":1}"#;
        let definition = read(before).unwrap();
        assert!(definition.own_rights.is_empty());
        assert_eq!(definition.to_json().to_string(), before);

        let said = before.replace("bounded-counter", "bounded-counter, own-rights");
        let own = read(&said).unwrap();
        assert_eq!((&own.fields, own.own_rights.contains("a")), (&definition.fields, true));
        assert_eq!(own.to_json().to_string(), said);
        assert_ne!(own, definition);

        let with_b = |kind: Json| {
            let mut json = definition.to_json();
            json["fields"]["b"] = kind;
            Definition::from_json(&json).unwrap_err()
        };
        let at = "fields.b".to_owned();
        let kind = Kind::PnCounter;
        let error = with_b("pn-counter, own-rights".into());
        assert_eq!(error, BadDefinition::OwnRights { at: at.clone(), kind });
        assert_eq!(
            error.to_string(),
            "fields.b: only a bounded-counter can have own-rights, not a pn-counter"
        );
        let kind = Kind::Ordered("x, own-rights".into());
        let error = with_b(r#"ordered from "x, own-rights", own-rights"#.into());
        assert_eq!(error, BadDefinition::OwnRights { at, kind });
        for text in ["bounded-counter, own-rights, own-rights", "bounded-counter,own-rights"] {
            assert!(with_b(text.into()).to_string().contains("is not a type"), "{text}");
        }
    }

    #[test]
    fn the_error_names_what_is_wrong() {
        let with = |fields: &str, on: &str| {
            format!(r#"{{"category":"c","version":1,"fields":{fields},"on":{on}}}"#)
        };
        for (text, wanted) in [
            ("[]".into(), "the definition: is not an object"),
            (r#"{"category":"a-b","version":1,"fields":{}}"#.into(), "category: contains '-'"),
            (
                r#"{"category":"a","version":0,"fields":{}}"#.into(),
                "version: is not a whole number",
            ),
            (r#"{"category":"a","version":1,"feilds":{}}"#.into(), "feilds: is not a known part"),
            (with("{}", "{}"), "fields: is empty"),
            (
                with(r#"{"a":"counter"}"#, "{}"),
                r#"fields.a: "counter" is not a type; the types are g-counter"#,
            ),
            (with(r#"{"a b":"max"}"#, "{}"), "fields.a b: is not a valid name"),
            (with(r#"{"a":"map of map of max"}"#, "{}"), "is not a type"),
            (with(r#"{"a":"map of bounded-counter"}"#, "{}"), "is not a type"),
            (
                with(r#"{"a":"bounded-counter"}"#, r#"{"E":["a -= 1"]}"#),
                "field a is a bounded-counter, which does not support \"increment\"",
            ),
            (with(r#"{"a":"max"}"#, r#"{"$rights":[]}"#), "carry operations"),
            (
                with(r#"{"a":"max"}"#, r#"{"E":["b += 1"]}"#),
                r#"on.E[0], "b += 1": there is no field"#,
            ),
            (
                with(r#"{"a":"max"}"#, r#"{"E":["a += 1"]}"#),
                "field a is a max, which does not support \"increment\"",
            ),
            (with(r#"{"a":"max"}"#, r#"{"$operations":[]}"#), "carry operations"),
            (with(r#"{"a":"ordered from x"}"#, "{}"), r#""ordered from x" is not a type"#),
            (with(r#"{"a":"map of ordered"}"#, "{}"), "is not a type"),
            (with(r#"{"not":"ordered"}"#, "{}"), "fields.not: is a reserved word of statements"),
            (
                with(r#"{"a":"max","o":"ordered"}"#, r#"{"E":["o = 1","a offer o"]}"#),
                r#"on.E[1], "a offer o": field a is a max and cannot read o, which is ordered"#,
            ),
            (
                with(r#"{"a":"max","o":"ordered"}"#, r#"{"*":["o = a"]}"#),
                "field o is ordered and cannot read a, which is a max",
            ),
        ] {
            let error = read(&text).unwrap_err().to_string();
            assert!(error.contains(wanted), "{text}: {error}");
        }
        let many: Vec<_> = (0..=FIELDS).map(|n| format!(r#""f{n}":"max""#)).collect();
        let error = read(&with(&format!("{{{}}}", many.join(",")), "{}")).unwrap_err();
        assert_eq!(error.to_string(), "fields: 65 fields, at most 64 are allowed");
    }
}
