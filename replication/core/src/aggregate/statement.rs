//! Statements: what an ordinary event does to a field.
//!
//! ```text
//! statement := field [ '[' expr ']' ] what [ 'for' 'each' path ] [ 'when' expr ]
//! what      := '+=' expr | '-=' expr | '=' expr | 'offer' expr | 'add' expr | 'remove' expr
//!            | 'merge' expr | 'enable' | 'disable' | 'clear' | 'remove-key'
//! expr      := and { 'or' and }          and := not { 'and' not }       not := 'not' not | compare
//! compare   := sum [ ( '==' | '!=' | '<' | '<=' | '>' | '>=' ) sum ]
//! sum       := product { ( '+' | '-' ) product }                        product := term { '*' term }
//! term      := path | '@stream' | '@type' | '@region' | '@time' | number | "text" | 'true' | 'false'
//!            | 'null' | 'exists' path | '(' expr ')' | ( 'min' | 'max' ) '(' expr ',' expr ')' | field
//!            | ( 'day' | 'month' | 'number' ) '(' expr ')'
//! path      := ( '$' | '@item' ) { '.' name | '[' number ']' | '["name"]' }
//! ```
//! Sums and products are exact. If the payload has nothing at a path, the event is bad, except after
//! `exists`. Only ordered fields can be read, and only by statements that change an ordered field.

mod function;
mod path;
mod typing;

use std::cell::OnceCell;
use std::collections::BTreeMap;

use super::definition::{Kind, NoSuchPlace, ordered};
use super::operation::{Action, OPERATIONS, Operation};
use super::value::{BadValue, Value};
use crate::json::{Json, Number, SUM_PLACES};
use function::Function;
use path::{Path, Step};

/// Largest size of a statement in bytes.
const STATEMENT_BYTES: usize = 1024;
/// Largest number of items in a loop.
pub(super) const ITEMS: usize = OPERATIONS;
/// Largest number of expressions nested within each other.
const DEPTH: usize = 16;

/// Words with a meaning of their own where a value is expected. A statement cannot read a field
/// with such a name.
pub(super) const RESERVED: [&str; 8] =
    ["and", "or", "not", "when", "exists", "true", "false", "null"];

/// Reason why a statement is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadStatement {
    /// The statement does not follow the grammar.
    #[error("at byte {at}: {problem}")]
    Grammar {
        /// Place in the statement, in bytes.
        at: usize,
        /// Problem at that place.
        problem: String,
    },
    /// The definition does not have the field.
    #[error("there is no field {field:?}")]
    NoField {
        /// Name of the field.
        field: String,
    },
    /// The type of the field does not support the action.
    #[error("field {field} is a {kind}, which does not support {action:?}; it supports {has}")]
    WrongAction {
        /// Name of the field.
        field: String,
        /// Type of the field.
        kind: String,
        /// Action in the statement.
        action: &'static str,
        /// Actions that the type supports.
        has: &'static str,
    },
    /// A map without a key, or another field with one.
    #[error("field {field} is a {kind}: {problem}")]
    Key {
        /// Name of the field.
        field: String,
        /// Type of the field.
        kind: String,
        /// Problem with the key.
        problem: &'static str,
    },
    /// Ordered fields do not support the action.
    #[error("field {field} is ordered: {problem}")]
    Ordered {
        /// Name of the field.
        field: String,
        /// Problem with the statement.
        problem: String,
    },
    /// The statement reads a field that it cannot read. Merged fields do not know the global order,
    /// and ordered fields do not know the merged ones.
    #[error("field {field} is {kind} and cannot read {read}, which is {of}")]
    Reads {
        /// Name of the field that is changed.
        field: String,
        /// Type of the field that is changed.
        kind: String,
        /// Name of the field that is read.
        read: String,
        /// Type of the field that is read.
        of: String,
    },
    /// The statement is too long.
    #[error("has {bytes} bytes, at most {STATEMENT_BYTES} are allowed")]
    TooLong {
        /// Size of the statement in bytes.
        bytes: usize,
    },
}

/// Reason why a statement cannot be applied to an event. It is the same in every region.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPayload {
    /// The payload is not valid JSON.
    #[error("the payload is not valid JSON: {0}")]
    NoJson(String),
    /// The payload has nothing at this path.
    #[error("there is no {0} in the payload")]
    NoPath(String),
    /// A value has another kind than the statement needs.
    #[error("{what} is {found}, not {wanted}")]
    Kind {
        /// Expression that gave the value.
        what: String,
        /// Kind of the value.
        found: &'static str,
        /// Kind that the statement needs.
        wanted: &'static str,
    },
    /// A sum, or a part of it, has too many digits.
    #[error("{0} needs more than {SUM_PLACES} digits before or after the point")]
    Overflow(String),
    /// The array of a loop is too long.
    #[error("{0} has more than {ITEMS} items")]
    TooMany(String),
    /// No field can hold the value.
    #[error(transparent)]
    Value(#[from] BadValue),
}

/// Parts of an event that a statement can read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// Payload. It is parsed only when a path needs it, so events with any other payload can be
    /// counted too.
    pub(crate) payload: &'a Payload<'a>,
    /// Present item of a loop.
    pub(crate) item: Option<&'a Json>,
    pub(crate) stream: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) region: &'a str,
    pub(crate) unix_ms: u64,
    /// Values of the ordered fields before the event. Empty for statements that change merged
    /// fields.
    pub(crate) ordered: &'a [Value],
}

/// Payload that is parsed as JSON at most once.
#[derive(Debug)]
pub(crate) struct Payload<'a> {
    bytes: &'a [u8],
    json: OnceCell<Result<Json, BadPayload>>,
}

impl<'a> Payload<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, json: OnceCell::new() }
    }
    fn json(&self) -> Result<&Json, BadPayload> {
        let read = || match self.bytes {
            [] => Ok(Json::Null),
            bytes => Json::from_slice(bytes).map_err(|e| BadPayload::NoJson(e.to_string())),
        };
        self.json.get_or_init(read).as_ref().map_err(Clone::clone)
    }
}

/// One statement of a definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    text: String,
    field: String,
    /// Number of the field among the ordered fields. `None` if the field is merged.
    ordered: Option<usize>,
    key: Option<Expr>,
    verb: Verb,
    argument: Option<Expr>,
    /// Array for each of whose items the statement applies.
    each: Option<Path>,
    when: Option<Expr>,
    reads_field: bool,
}

/// Change that a statement makes to an ordered field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// The field gets this value.
    Set(Value),
    /// This number is added to the field.
    Add(Number),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    Plus,
    Minus,
    Set,
    Merge,
    Offer,
    Add,
    Remove,
    Enable,
    Disable,
    Clear,
    RemoveKey,
}

impl Verb {
    fn read(token: &Token<'_>) -> Option<Self> {
        Some(match token {
            Token::Sign("+=") => Self::Plus,
            Token::Sign("-=") => Self::Minus,
            Token::Sign("=") => Self::Set,
            Token::Word("merge") => Self::Merge,
            Token::Word("offer") => Self::Offer,
            Token::Word("add") => Self::Add,
            Token::Word("remove") => Self::Remove,
            Token::Word("enable") => Self::Enable,
            Token::Word("disable") => Self::Disable,
            Token::Word("clear") => Self::Clear,
            Token::Word("remove-key") => Self::RemoveKey,
            _ => return None,
        })
    }
    fn takes_argument(self) -> bool {
        !matches!(self, Self::Enable | Self::Disable | Self::Clear | Self::RemoveKey)
    }
    fn action(self, value: Value) -> Action {
        match self {
            Self::Plus => Action::Increment(1.into()),
            Self::Minus => Action::Increment((-1).into()),
            Self::Set => Action::Set(value),
            Self::Merge => Action::Merge(value),
            Self::Offer => Action::Offer(value),
            Self::Add => Action::Add(value),
            Self::Remove => Action::Remove(value),
            Self::Enable => Action::Enable,
            Self::Disable => Action::Disable,
            Self::Clear => Action::Clear,
            Self::RemoveKey => Action::RemoveKey,
        }
    }
}

impl Statement {
    /// Returns true if a number is written in another way than as a 64-bit integer.
    pub(super) fn has_fraction(&self) -> bool {
        tokens(&self.text).into_iter().flatten().any(|(at, token)| {
            let rest = &self.text[at..];
            matches!(token, Token::Number(_)) && rest[..number_len(rest)].parse::<i64>().is_err()
        })
    }

    /// Returns true if the statement has a product or a loop.
    pub(super) fn multiplies_or_loops(&self) -> bool {
        let mut tokens = tokens(&self.text).into_iter().flatten();
        self.each.is_some() || tokens.any(|(_, token)| token == Token::Sign("*"))
    }

    /// Returns true if the statement reads an ordered field.
    pub(super) fn reads_field(&self) -> bool {
        self.reads_field
    }

    /// Returns true if the statement gives its field a value.
    pub(super) fn sets(&self) -> bool {
        self.verb == Verb::Set
    }

    /// Returns true if the statement has a function of one argument.
    pub(super) fn calls_function(&self) -> bool {
        tokens(&self.text).unwrap_or_default().windows(2).any(|pair| {
            matches!(pair, [(_, Token::Word(name)), (_, Token::Sign("("))] if Function::named(name).is_some())
        })
    }

    /// Returns the scopes in which the statement applies: that of the event, or one for each item.
    pub(super) fn scopes<'a>(
        &self,
        scope: Scope<'a>,
    ) -> Result<impl Iterator<Item = Scope<'a>> + use<'a>, BadPayload> {
        let items = self.each.as_ref().map(|each| each.items(&scope)).transpose()?;
        let looped =
            items.into_iter().flatten().map(move |item| Scope { item: Some(item), ..scope });
        Ok(items.is_none().then_some(scope).into_iter().chain(looped))
    }

    /// Reads a statement about one of `fields`.
    ///
    /// # Errors
    /// Any [`BadStatement`].
    pub fn parse(text: &str, fields: &BTreeMap<String, Kind>) -> Result<Self, BadStatement> {
        if text.len() > STATEMENT_BYTES {
            return Err(BadStatement::TooLong { bytes: text.len() });
        }
        let tokens = tokens(text)?;
        let end = text.len();
        let mut parser = Parser {
            tokens,
            next: 0,
            end,
            depth: 0,
            fields,
            field: String::new(),
            item_at: None,
            has_read_field: false,
        };
        let field = match parser.take() {
            Some(Token::Word(word)) => (*word).to_owned(),
            _ => return Err(parser.wrong_last("a statement begins with the name of a field")),
        };
        parser.field.clone_from(&field);
        let key = if parser.accept(&Token::Sign("[")) {
            let key = parser.expr()?;
            parser.expect("]")?;
            Some(key)
        } else {
            None
        };
        let verb = parser.take().and_then(Verb::read);
        let verb = verb.ok_or_else(|| {
            parser.wrong_last(
                "+=, -=, =, merge, offer, add, remove, enable, disable, clear or remove-key is needed",
            )
        })?;
        let argument = if verb.takes_argument() { Some(parser.expr()?) } else { None };
        let each = parser.each()?;
        let when = if parser.accept(&Token::Word("when")) { Some(parser.expr()?) } else { None };
        if parser.take().is_some() {
            return Err(parser.wrong_last("nothing more is expected"));
        }
        if let Some(at) = parser.item_at.filter(|_| each.is_none()) {
            let problem = "@item needs a loop, such as: for each $.lines".to_owned();
            return Err(BadStatement::Grammar { at, problem });
        }
        let ordered = ordered(fields).position(|(name, _)| *name == field);
        let (text, reads_field) = (text.to_owned(), parser.has_read_field);
        let statement = Self { text, field, ordered, key, verb, argument, each, when, reads_field };
        statement.check(fields)?;
        Ok(statement)
    }

    fn check(&self, fields: &BTreeMap<String, Kind>) -> Result<(), BadStatement> {
        let field = self.field.clone();
        let Some(kind) = fields.get(&field) else { return Err(BadStatement::NoField { field }) };
        if self.ordered.is_some() {
            return self.check_ordered();
        }
        let any = if self.verb == Verb::Merge { Value::Object([].into()) } else { 0.into() };
        let action = self.verb.action(any);
        let key = |problem| {
            let field = self.field.clone();
            let kind = kind.to_string();
            Err(BadStatement::Key { field, kind, problem })
        };
        let inner = match kind.reached(self.key.is_some(), &action) {
            Ok(Some(inner)) => inner,
            Ok(None) => return Ok(()),
            Err(NoSuchPlace::KeyMissing) => return key("name the key, in brackets"),
            Err(NoSuchPlace::NoKeys) => return key("only maps have keys"),
        };
        // Elements of a list are named by ids, which no payload contains.
        if inner.admits(&action) && *inner != Kind::List {
            Ok(())
        } else {
            let action = action.name();
            let has = inner.actions();
            Err(BadStatement::WrongAction { field, kind: kind.to_string(), action, has })
        }
    }

    fn check_ordered(&self) -> Result<(), BadStatement> {
        let problem = match self.verb {
            _ if self.key.is_some() => "only maps have keys".to_owned(),
            Verb::Set | Verb::Plus | Verb::Minus => return Ok(()),
            verb => {
                format!("it supports =, += and -=, not {:?}", verb.action(Value::Null).name())
            }
        };
        Err(BadStatement::Ordered { field: self.field.clone(), problem })
    }

    /// Returns the statement as it was written.
    pub fn text(&self) -> &str {
        &self.text
    }
    /// Returns the name of the field that the statement changes.
    pub(crate) fn field(&self) -> &str {
        &self.field
    }
    /// Returns the number of the field among the definition's ordered fields, or `None` if the
    /// field is merged.
    pub(crate) fn ordered(&self) -> Option<usize> {
        self.ordered
    }

    /// Returns the change that an event makes to the ordered field, or `None` if the condition is
    /// false.
    pub(crate) fn change(&self, scope: &Scope<'_>) -> Result<Option<Change>, BadPayload> {
        if let Some(when) = &self.when
            && !when.truth(scope)?
        {
            return Ok(None);
        }
        let expr = self.argument.as_ref().expect("all actions on ordered fields take an argument");
        Ok(Some(match self.verb {
            Verb::Plus | Verb::Minus => Change::Add(self.amount(expr, scope)?),
            _ => Change::Set(expr.evaluate(scope)?),
        }))
    }

    /// Returns the number to add.
    fn amount(&self, expr: &Expr, scope: &Scope<'_>) -> Result<Number, BadPayload> {
        let by = expr.number(scope)?;
        if !by.is_summable() {
            return Err(BadPayload::Overflow(expr.to_text()));
        }
        Ok(if self.verb == Verb::Minus { -by } else { by })
    }

    /// Returns the operation that an event does, or `None` if the condition is false.
    pub(crate) fn evaluate(&self, scope: &Scope<'_>) -> Result<Option<Operation>, BadPayload> {
        if let Some(when) = &self.when
            && !when.truth(scope)?
        {
            return Ok(None);
        }
        let key = match &self.key {
            None => None,
            Some(expr) => {
                let value = expr.evaluate(scope)?;
                let wrong = || BadPayload::Kind {
                    what: expr.to_text(),
                    found: value.kind(),
                    wanted: "a text, a number or a boolean",
                };
                Some(value.to_key().ok_or_else(wrong)?)
            }
        };
        let argument = self.argument.as_ref();
        let action = match self.verb {
            Verb::Plus | Verb::Minus => {
                let expr = argument.expect("+= and -= take an argument");
                Action::Increment(self.amount(expr, scope)?)
            }
            verb => match argument {
                Some(expr) => verb.action(expr.evaluate(scope)?),
                None => verb.action(Value::Null),
            },
        };
        Ok(Some(Operation { field: self.field.clone(), key, action }))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Expr {
    Constant(Value),
    Path(Path),
    Exists(Path),
    Stream,
    Type,
    Region,
    Time,
    /// Value of an ordered field before the event.
    Field {
        name: Box<str>,
        at: usize,
    },
    Call(Function, Box<Expr>),
    Min(Box<[Expr; 2]>),
    Max(Box<[Expr; 2]>),
    Plus(Box<[Expr; 2]>),
    Minus(Box<[Expr; 2]>),
    Times(Box<[Expr; 2]>),
    Compare(Comparison, Box<[Expr; 2]>),
    And(Box<[Expr; 2]>),
    Or(Box<[Expr; 2]>),
    Not(Box<Expr>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Expr {
    fn evaluate(&self, scope: &Scope<'_>) -> Result<Value, BadPayload> {
        Ok(match self {
            Self::Constant(value) => value.clone(),
            Self::Path(path) => Value::from_json(path.get(scope)?)?,
            Self::Exists(path) => Value::Bool(path.find(scope)?.is_some()),
            Self::Stream => Value::from(scope.stream),
            Self::Type => Value::from(scope.kind),
            Self::Region => Value::from(scope.region),
            Self::Time => Value::from(i64::try_from(scope.unix_ms).unwrap_or(i64::MAX)),
            Self::Field { at, .. } => scope.ordered[*at].clone(),
            Self::Call(function, argument) => {
                let value = argument.evaluate(scope)?;
                let wrong = || BadPayload::Kind {
                    what: argument.to_text(),
                    found: value.kind(),
                    wanted: function.takes(),
                };
                function.of(&value).ok_or_else(wrong)?
            }
            Self::Min(sides) => Self::best(sides, scope, Value::min)?,
            Self::Max(sides) => Self::best(sides, scope, Value::max)?,
            Self::Plus(sides) => self.sum(&sides[0].number(scope)?, &sides[1].number(scope)?)?,
            Self::Minus(sides) => self.sum(&sides[0].number(scope)?, &-sides[1].number(scope)?)?,
            Self::Times(sides) => {
                let product = sides[0].number(scope)?.checked_mul(&sides[1].number(scope)?);
                Value::Number(product.ok_or_else(|| BadPayload::Overflow(self.to_text()))?)
            }
            Self::Compare(comparison, sides) => {
                let [left, right] = [sides[0].evaluate(scope)?, sides[1].evaluate(scope)?];
                Value::Bool(match comparison {
                    Comparison::Equal => left == right,
                    Comparison::Unequal => left != right,
                    ordering => {
                        sides[0].check_alike(&left, &right)?;
                        match ordering {
                            Comparison::Less => left < right,
                            Comparison::LessOrEqual => left <= right,
                            Comparison::Greater => left > right,
                            _ => left >= right,
                        }
                    }
                })
            }
            Self::And(sides) => Value::Bool(sides[0].truth(scope)? && sides[1].truth(scope)?),
            Self::Or(sides) => Value::Bool(sides[0].truth(scope)? || sides[1].truth(scope)?),
            Self::Not(inner) => Value::Bool(!inner.truth(scope)?),
        })
    }

    /// Returns the better of two values of the same kind. If one of them is null, returns the
    /// other, because null means that there was no value yet.
    fn best(
        sides: &[Self; 2],
        scope: &Scope<'_>,
        best: fn(Value, Value) -> Value,
    ) -> Result<Value, BadPayload> {
        match (sides[0].evaluate(scope)?, sides[1].evaluate(scope)?) {
            (Value::Null, other) | (other, Value::Null) => Ok(other),
            (left, right) => {
                sides[0].check_alike(&left, &right)?;
                Ok(best(left, right))
            }
        }
    }

    /// Returns an error unless both values have the same kind. Only such values can be compared by
    /// size.
    fn check_alike(&self, own: &Value, other: &Value) -> Result<(), BadPayload> {
        if std::mem::discriminant(own) == std::mem::discriminant(other) {
            Ok(())
        } else {
            let what = self.to_text();
            let found = own.kind();
            Err(BadPayload::Kind { what, found, wanted: other.kind() })
        }
    }

    fn sum(&self, left: &Number, right: &Number) -> Result<Value, BadPayload> {
        let sum = left.checked_add(right).ok_or_else(|| BadPayload::Overflow(self.to_text()))?;
        Ok(Value::Number(sum))
    }

    fn number(&self, scope: &Scope<'_>) -> Result<Number, BadPayload> {
        match self.evaluate(scope)? {
            Value::Number(number) => Ok(number),
            other => Err(BadPayload::Kind {
                what: self.to_text(),
                found: other.kind(),
                wanted: "a number",
            }),
        }
    }

    fn truth(&self, scope: &Scope<'_>) -> Result<bool, BadPayload> {
        match self.evaluate(scope)? {
            Value::Bool(truth) => Ok(truth),
            other => Err(BadPayload::Kind {
                what: self.to_text(),
                found: other.kind(),
                wanted: "a boolean",
            }),
        }
    }

    /// Returns the expression as text, for messages.
    fn to_text(&self) -> String {
        match self {
            Self::Constant(value) => value.to_string(),
            Self::Path(path) => path.to_text(),
            Self::Exists(path) => format!("exists {}", path.to_text()),
            Self::Stream => "@stream".into(),
            Self::Type => "@type".into(),
            Self::Region => "@region".into(),
            Self::Time => "@time".into(),
            Self::Field { name, .. } => name.to_string(),
            Self::Call(function, argument) => {
                format!("{}({})", function.name(), argument.to_text())
            }
            Self::Min(sides) => format!("min({}, {})", sides[0].to_text(), sides[1].to_text()),
            Self::Max(sides) => format!("max({}, {})", sides[0].to_text(), sides[1].to_text()),
            Self::Plus(sides) => format!("{} + {}", sides[0].to_text(), sides[1].to_text()),
            Self::Minus(sides) => format!("{} - {}", sides[0].to_text(), sides[1].to_text()),
            Self::Times(sides) => format!("{} * {}", sides[0].to_text(), sides[1].to_text()),
            Self::Compare(..) | Self::And(_) | Self::Or(_) | Self::Not(_) => "the condition".into(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    Sign(&'a str),
    Number(Number),
    Text(String),
}

const SIGNS: [&str; 20] = [
    "+=", "-=", "==", "!=", "<=", ">=", "=", "<", ">", "+", "-", "(", ")", "[", "]", "$", ".", "@",
    ",", "*",
];

fn tokens(text: &str) -> Result<Vec<(usize, Token<'_>)>, BadStatement> {
    let mut tokens = Vec::new();
    let mut at = 0;
    let wrong = |at, problem: &str| BadStatement::Grammar { at, problem: problem.to_owned() };
    while let Some(first) = text[at..].chars().next() {
        let rest = &text[at..];
        let (token, len) = if first.is_whitespace() {
            at += first.len_utf8();
            continue;
        } else if first.is_ascii_alphabetic() || first == '_' {
            let len = word_len(rest);
            (Token::Word(&rest[..len]), len)
        } else if first.is_ascii_digit() {
            let len = number_len(rest);
            let number = rest[..len].parse().map_err(|_| wrong(at, "the number is too large"))?;
            (Token::Number(number), len)
        } else if first == '"' {
            // JSON's own rules apply to quotes and escapes.
            let mut texts = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            match texts.next() {
                Some(Ok(quoted)) => (Token::Text(quoted), texts.byte_offset()),
                _ => return Err(wrong(at, "the text has no closing quote, or a wrong escape")),
            }
        } else {
            let sign = SIGNS.into_iter().find(|sign| rest.starts_with(sign));
            let sign = sign.ok_or_else(|| wrong(at, &format!("{first:?} is not allowed here")))?;
            (Token::Sign(sign), sign.len())
        };
        tokens.push((at, token));
        at += len;
    }
    Ok(tokens)
}

/// Returns the length of the number at the start, with its fraction and exponent.
fn number_len(rest: &str) -> usize {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let part = |at: usize, marks: &[&str]| {
        let lens = marks.iter().filter_map(|mark| {
            let len = digits(rest[at..].strip_prefix(mark)?);
            (len > 0).then_some(mark.len() + len)
        });
        at + lens.max().unwrap_or(0)
    };
    part(part(digits(rest), &["."]), &["e", "e+", "e-", "E", "E+", "E-"])
}

/// Returns the length of the word at the start. A word has letters, digits and `_`, and may have a
/// `-` between letters, as in `remove-key`.
fn word_len(rest: &str) -> usize {
    let bytes = rest.as_bytes();
    let inside = |at: usize| {
        let letter = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_alphabetic);
        let plain = bytes[at].is_ascii_alphanumeric() || bytes[at] == b'_';
        plain || bytes[at] == b'-' && letter(at - 1) && letter(at + 1)
    };
    (1..bytes.len()).find(|at| !inside(*at)).unwrap_or(bytes.len())
}

const VALUE_NEEDED: &str = "a path, a number, a text or another value is needed";

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    next: usize,
    end: usize,
    depth: usize,
    fields: &'a BTreeMap<String, Kind>,
    /// Name of the field that the statement changes.
    field: String,
    /// Place of the first `@item`.
    item_at: Option<usize>,
    has_read_field: bool,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Option<&Token<'a>> {
        self.tokens.get(self.next).map(|(_, token)| token)
    }
    fn take(&mut self) -> Option<&Token<'a>> {
        self.next += 1;
        self.tokens.get(self.next - 1).map(|(_, token)| token)
    }
    fn accept(&mut self, token: &Token<'_>) -> bool {
        let accepted = self.peek() == Some(token);
        self.next += usize::from(accepted);
        accepted
    }
    fn expect(&mut self, sign: &'static str) -> Result<(), BadStatement> {
        if self.accept(&Token::Sign(sign)) {
            Ok(())
        } else {
            Err(self.wrong(&format!("{sign:?} is needed")))
        }
    }
    fn wrong(&self, problem: &str) -> BadStatement {
        let at = self.tokens.get(self.next).map_or(self.end, |(at, _)| *at);
        BadStatement::Grammar { at, problem: problem.to_owned() }
    }
    fn wrong_last(&mut self, problem: &str) -> BadStatement {
        self.next -= 1;
        self.wrong(problem)
    }

    fn expr(&mut self) -> Result<Expr, BadStatement> {
        self.depth += 1;
        if self.depth > DEPTH {
            return Err(self.wrong(&format!("expressions are nested more than {DEPTH} deep")));
        }
        let mut left = self.and()?;
        while self.accept(&Token::Word("or")) {
            left = Expr::Or(Box::new([left, self.and()?]));
        }
        self.depth -= 1;
        Ok(left)
    }

    fn and(&mut self) -> Result<Expr, BadStatement> {
        let mut left = self.not()?;
        while self.accept(&Token::Word("and")) {
            left = Expr::And(Box::new([left, self.not()?]));
        }
        Ok(left)
    }

    fn not(&mut self) -> Result<Expr, BadStatement> {
        let mut negate = false;
        while self.accept(&Token::Word("not")) {
            negate = !negate;
        }
        let compare = self.compare()?;
        Ok(if negate { Expr::Not(Box::new(compare)) } else { compare })
    }

    fn compare(&mut self) -> Result<Expr, BadStatement> {
        let left = self.sum()?;
        let comparison = match self.peek() {
            Some(Token::Sign("==")) => Comparison::Equal,
            Some(Token::Sign("!=")) => Comparison::Unequal,
            Some(Token::Sign("<")) => Comparison::Less,
            Some(Token::Sign("<=")) => Comparison::LessOrEqual,
            Some(Token::Sign(">")) => Comparison::Greater,
            Some(Token::Sign(">=")) => Comparison::GreaterOrEqual,
            _ => return Ok(left),
        };
        self.next += 1;
        Ok(Expr::Compare(comparison, Box::new([left, self.sum()?])))
    }

    fn sum(&mut self) -> Result<Expr, BadStatement> {
        let mut left = self.product()?;
        loop {
            if self.accept(&Token::Sign("+")) {
                left = Expr::Plus(Box::new([left, self.product()?]));
            } else if self.accept(&Token::Sign("-")) {
                left = Expr::Minus(Box::new([left, self.product()?]));
            } else {
                return Ok(left);
            }
        }
    }

    fn product(&mut self) -> Result<Expr, BadStatement> {
        let mut left = self.term()?;
        while self.accept(&Token::Sign("*")) {
            left = Expr::Times(Box::new([left, self.term()?]));
        }
        Ok(left)
    }

    /// Reads a loop, if one comes next.
    fn each(&mut self) -> Result<Option<Path>, BadStatement> {
        if !self.accept(&Token::Word("for")) {
            return Ok(None);
        }
        if !self.accept(&Token::Word("each")) {
            return Err(self.wrong("\"each\" is needed"));
        }
        self.expect("$")?;
        self.path(false).map(Some)
    }

    fn term(&mut self) -> Result<Expr, BadStatement> {
        let token = self.take().cloned();
        Ok(match token {
            Some(Token::Number(number)) => Expr::Constant(Value::Number(number)),
            Some(Token::Text(text)) => Expr::Constant(Value::from(&*text)),
            Some(Token::Word("true")) => Expr::Constant(Value::Bool(true)),
            Some(Token::Word("false")) => Expr::Constant(Value::Bool(false)),
            Some(Token::Word("null")) => Expr::Constant(Value::Null),
            Some(Token::Word("exists")) => {
                let is_of_item = self.accept(&Token::Sign("@"));
                if !is_of_item {
                    self.expect("$")?;
                } else if !self.accept(&Token::Word("item")) {
                    return Err(self.wrong("@item is needed"));
                }
                Expr::Exists(self.path(is_of_item)?)
            }
            Some(Token::Sign("-")) => match self.take() {
                Some(Token::Number(number)) => Expr::Constant(Value::Number(-number.clone())),
                _ => return Err(self.wrong_last("a number is needed after '-'")),
            },
            Some(Token::Sign("$")) => Expr::Path(self.path(false)?),
            Some(Token::Sign("@")) => match self.take() {
                Some(Token::Word("stream")) => Expr::Stream,
                Some(Token::Word("type")) => Expr::Type,
                Some(Token::Word("region")) => Expr::Region,
                Some(Token::Word("time")) => Expr::Time,
                Some(Token::Word("item")) => Expr::Path(self.path(true)?),
                _ => {
                    return Err(
                        self.wrong_last("@stream, @type, @region, @time or @item is needed")
                    );
                }
            },
            Some(Token::Sign("(")) => {
                let inner = self.expr()?;
                self.expect(")")?;
                inner
            }
            Some(Token::Word("min")) if self.accept(&Token::Sign("(")) => Expr::Min(self.two()?),
            Some(Token::Word("max")) if self.accept(&Token::Sign("(")) => Expr::Max(self.two()?),
            Some(Token::Word(name)) if !RESERVED.contains(&name) => {
                let Some(function) =
                    Function::named(name).filter(|_| self.accept(&Token::Sign("(")))
                else {
                    return self.field(name);
                };
                let argument = self.expr()?;
                self.expect(")")?;
                Expr::Call(function, argument.into())
            }
            _ => return Err(self.wrong_last(VALUE_NEEDED)),
        })
    }

    /// Reads the two arguments of a function, up to the closing bracket.
    fn two(&mut self) -> Result<Box<[Expr; 2]>, BadStatement> {
        let left = self.expr()?;
        self.expect(",")?;
        let right = self.expr()?;
        self.expect(")")?;
        Ok(Box::new([left, right]))
    }

    /// Makes an expression of the word that was just read, which must be the name of a field that
    /// the statement may read.
    fn field(&mut self, name: &str) -> Result<Expr, BadStatement> {
        let kind = |name: &str| match self.fields.get(name)? {
            Kind::Ordered(_) => Some("ordered".to_owned()),
            kind => Some(format!("a {kind}")),
        };
        let field = self.field.clone();
        let read = name.to_owned();
        match (kind(&field), kind(name)) {
            (Some(kind), Some(of)) if kind == "ordered" && of == "ordered" => {
                let at = ordered(self.fields).position(|(known, _)| known == name);
                self.has_read_field = true;
                Ok(Expr::Field { name: name.into(), at: at.expect("the field is ordered") })
            }
            (Some(kind), Some(of)) => Err(BadStatement::Reads { field, kind, read, of }),
            (Some(kind), None) if kind == "ordered" => Err(BadStatement::NoField { field: read }),
            _ => Err(self.wrong_last(VALUE_NEEDED)),
        }
    }

    /// Reads the steps after `$` or `@item`.
    fn path(&mut self, is_of_item: bool) -> Result<Path, BadStatement> {
        if is_of_item {
            self.item_at.get_or_insert(self.tokens[self.next - 2].0);
        }
        let mut steps = Vec::new();
        loop {
            if self.accept(&Token::Sign(".")) {
                match self.take().cloned() {
                    Some(Token::Word(name)) => steps.push(Step::Name(name.to_owned())),
                    _ => return Err(self.wrong_last("a name is needed after '.'")),
                }
            } else if self.accept(&Token::Sign("[")) {
                match self.take().cloned() {
                    Some(Token::Number(at)) => {
                        let at = at
                            .as_i64()
                            .ok_or_else(|| self.wrong_last("a whole number is needed"))?;
                        steps.push(Step::At(at as usize));
                    }
                    Some(Token::Text(name)) => steps.push(Step::Name(name)),
                    _ => return Err(self.wrong_last("a number or a text is needed after '['")),
                }
                self.expect("]")?;
            } else {
                return Ok(Path { is_of_item, steps });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> BTreeMap<String, Kind> {
        [
            ("n", "pn-counter"),
            ("last", "lww-register"),
            ("tags", "or-set"),
            ("by", "map of pn-counter"),
            ("up", "flag"),
            ("list", "list"),
            ("grown", "g-counter"),
            ("balance", "ordered from 0"),
            ("state", "ordered"),
        ]
        .map(|(name, kind)| (name.to_owned(), kind.parse().unwrap()))
        .into()
    }

    fn run(text: &str, payload: &str) -> Result<Option<Operation>, BadPayload> {
        let payload = &Payload::new(payload.as_bytes());
        let scope = Scope {
            payload,
            item: None,
            stream: "a-1",
            kind: "E",
            region: "eu",
            unix_ms: 7,
            ordered: &[],
        };
        Statement::parse(text, &fields()).unwrap().evaluate(&scope)
    }

    /// Returns the change that a statement makes if `balance` is 10 and `state` has the given
    /// value.
    fn change(text: &str, state: Value, payload: &str) -> Result<Option<Change>, String> {
        let payload = &Payload::new(payload.as_bytes());
        let ordered = &[Value::from(10), state];
        let scope = Scope {
            payload,
            item: None,
            stream: "a-1",
            kind: "E",
            region: "eu",
            unix_ms: 7,
            ordered,
        };
        let statement = Statement::parse(text, &fields()).unwrap();
        statement.change(&scope).map_err(|bad| bad.to_string())
    }

    #[test]
    fn ordered_fields_are_read_as_they_were_before_the_event() {
        let set = |value| Ok(Some(Change::Set(value)));
        for (text, wanted) in [
            ("balance = balance - $.a when balance >= $.a", set(Value::from(7))),
            ("balance = 1 when balance < $.a", Ok(None)),
            ("balance -= $.a + balance", Ok(Some(Change::Add((-13).into())))),
            ("balance += max($.a, 4)", Ok(Some(Change::Add(4.into())))),
            ("state = min(balance, max($.a, 4) - 1)", set(Value::from(3))),
            ("state = max(state, $.t)", set("x".into())),
            ("state = @region when state == null or $.a == 1", set("eu".into())),
            ("state = 1 when state > 1", Err("state is null, not a number".into())),
            ("state = max(balance, $.t)", Err("balance is a number, not text".into())),
            ("balance += state", Err("state is null, not a number".into())),
        ] {
            assert_eq!(change(text, Value::Null, r#"{"a":3,"t":"x"}"#), wanted, "{text}");
        }
        let later = change("state = \"paid\" when state == \"placed\"", "placed".into(), "{}");
        assert_eq!(later, set("paid".into()));
    }

    fn action(text: &str, payload: &str) -> Action {
        run(text, payload).unwrap().unwrap().action
    }

    #[test]
    fn statements_take_what_they_need_from_the_payload() {
        let payload = r#"{"a": 5, "b": {"c d": [1, 2, {"e": "x"}]}, "t": true}"#;
        for (text, wanted) in [
            ("n += $.a - 2 + 4", Action::Increment(7.into())),
            ("n -= $.a", Action::Increment((-5).into())),
            ("n += -0.25 + 1.5e-1 when $.a > 4.99", Action::Increment("-0.1".parse().unwrap())),
            ("n += -3", Action::Increment((-3).into())),
            (r#"last = $.b["c d"][2].e"#, Action::Set("x".into())),
            ("last = $.b", Action::Set(Value::first(r#"{"c d":[1,2,{"e":"x"}]}"#).unwrap())),
            ("last = @region", Action::Set("eu".into())),
            ("last = @time", Action::Set(Value::from(7))),
            (r#"tags add "q\"""#, Action::Add("q\"".into())),
            ("tags remove @stream", Action::Remove("a-1".into())),
            ("up enable when $.t", Action::Enable),
            ("up disable when $.a > 4 and not ($.a == 6 or exists $.z)", Action::Disable),
            ("by[$.a] += 1", Action::Increment(1.into())),
            ("by[$.t] remove-key", Action::RemoveKey),
            ("by clear", Action::Clear),
        ] {
            assert_eq!(action(text, payload), wanted, "{text}");
        }
        assert_eq!(run("by[$.a] += 1", payload).unwrap().unwrap().key.as_deref(), Some("5"));
        assert_eq!(run("n += 1 when $.a < 5", payload), Ok(None));
        assert_eq!(run("n += 1", "no JSON").unwrap().unwrap().action, Action::Increment(1.into()));
        assert_eq!(run("n += $.z when exists $.z", payload), Ok(None));
    }

    #[test]
    fn the_error_names_what_the_payload_lacks() {
        for (text, wanted) in [
            ("n += $.z", "there is no $.z in the payload"),
            ("n += $.s", "$.s is text, not a number"),
            ("n += $.f", "$.f is an array, not a number"),
            ("n += $.max + 1", "$.max + 1 needs more than 400 digits before or after the point"),
            ("n -= $.max", "$.max needs more than 400 digits before or after the point"),
            ("n += 1 when $.s", "$.s is text, not a boolean"),
            ("n += 1 when $.s > 1", "$.s is text, not a number"),
            ("by[$.none] += 1", "$.none is null, not a text, a number or a boolean"),
        ] {
            let payload = r#"{"s":"x","f":[1.5],"max":1e400,"none":null}"#;
            assert_eq!(run(text, payload).unwrap_err().to_string(), wanted, "{text}");
        }
    }

    #[test]
    fn a_bad_statement_is_refused_with_the_place_of_the_mistake() {
        for (text, wanted) in [
            ("", "at byte 0: a statement begins with the name of a field"),
            ("n", "at byte 1: +=, -=, =, merge, offer"),
            ("n += ", "at byte 5: a path, a number"),
            ("n += 1 1", "at byte 7: nothing more is expected"),
            ("n += $.", "at byte 7: a name is needed"),
            ("n += #", "at byte 5: '#' is not allowed here"),
            ("n += @now", "at byte 6: @stream, @type"),
            (r#"tags add "x"#, "at byte 9: the text has no closing quote"),
            ("n += 1e99999999999999999999", "at byte 5: the number is too large"),
            ("n += $[1.5]", "at byte 7: a whole number is needed"),
            ("m += 1", "there is no field \"m\""),
            ("grown -= 1", "field grown is a g-counter, which does not support \"increment\""),
            ("list add 1", "field list is a list, which does not support \"add\""),
            ("by += 1", "field by is a map of pn-counter: name the key"),
            ("n[1] += 1", "field n is a pn-counter: only maps have keys"),
            (
                "balance offer 1",
                "field balance is ordered: it supports =, += and -=, not \"offer\"",
            ),
            ("balance clear", "field balance is ordered: it supports =, += and -=, not \"clear\""),
            ("balance[1] = 1", "field balance is ordered: only maps have keys"),
            ("balance = state + m", "there is no field \"m\""),
            ("balance = last", "field balance is ordered and cannot read last, which is a lww-reg"),
            ("n += balance", "field n is a pn-counter and cannot read balance, which is ordered"),
            (
                "by[state] += 1",
                "field by is a map of pn-counter and cannot read state, which is ord",
            ),
            (
                "n += 1 when n > 1",
                "field n is a pn-counter and cannot read n, which is a pn-counter",
            ),
            ("last = x", "at byte 7: a path, a number"),
            ("balance = max(1)", "at byte 15: \",\" is needed"),
            ("balance = and", "at byte 10: a path, a number"),
        ] {
            let error = Statement::parse(text, &fields()).unwrap_err().to_string();
            assert!(error.starts_with(wanted), "{text}: {error}");
        }
        let deep = format!("n += {}1{}", "(".repeat(40), ")".repeat(40));
        assert!(
            Statement::parse(&deep, &fields())
                .unwrap_err()
                .to_string()
                .contains("nested more than 16 deep")
        );
        let long = format!("n += {}", "1 + ".repeat(300));
        assert_eq!(Statement::parse(&long, &fields()), Err(BadStatement::TooLong { bytes: 1205 }));
    }
}
