//! Rules: a verb, and the streams that it applies to.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::setting::one_of;
use super::{AUDIT, FORGOTTEN, STREAM};
use crate::event::category;
use crate::limits::Limits;
use crate::refusal::Invalid;
use crate::retention;
use crate::system::SystemStream;

/// Kind of action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Read events, aggregates and conflicts.
    Read,
    /// Append events, change aggregates, resolve conflicts.
    Append,
    /// Create, change and join consumer groups.
    Consume,
    /// Set definitions, schemas, policies and homes.
    Declare,
    /// Delete events, at once or by rules of retention.
    Delete,
    /// Compare and change regions, and see groups and declarations. It has no streams.
    Operate,
    /// Change access, and do all of the above. It has no streams.
    Administer,
}

impl Verb {
    /// All verbs.
    pub const ALL: [Self; 7] = [
        Self::Read,
        Self::Append,
        Self::Consume,
        Self::Declare,
        Self::Delete,
        Self::Operate,
        Self::Administer,
    ];

    /// Returns false if the verb applies to the installation as a whole.
    pub fn has_streams(self) -> bool {
        !matches!(self, Self::Operate | Self::Administer)
    }

    /// Returns the rule with this verb.
    pub fn on(self, streams: Streams) -> Rule {
        Rule { verb: self, streams }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Verb {
    type Err = Invalid;
    fn from_str(text: &str) -> Result<Self, Invalid> {
        one_of("verb", text, &Self::ALL)
    }
}

/// Set of streams.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Streams {
    /// Streams whose names begin with this text, except the store's own.
    Prefix(String),
    /// Streams of a category.
    Category(String),
    /// One stream.
    Stream(String),
}

impl Streams {
    /// All streams, except the store's own.
    pub const ALL: Self = Self::Prefix(String::new());

    /// Returns true if the stream is in the set.
    pub fn has(&self, stream: &str) -> bool {
        match self {
            Self::Prefix(prefix) => stream.starts_with(prefix) && !stream.starts_with('$'),
            Self::Category(name) => category(stream) == name,
            Self::Stream(name) => stream == name,
        }
    }

    /// Returns true if every stream of `other` is in the set.
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Stream(_), _) => self == other,
            (Self::Category(_), Self::Prefix(prefix)) => prefix.contains('-') && self.has(prefix),
            _ => self.has(other.text()),
        }
    }

    /// Returns true if the sets have a stream in common. Of two such sets, one always covers the other.
    pub fn meets(&self, other: &Self) -> bool {
        self.covers(other) || other.covers(self)
    }

    fn text(&self) -> &str {
        let (Self::Prefix(text) | Self::Category(text) | Self::Stream(text)) = self;
        text
    }
}

/// Reads `orders` or `orders-*` as a category, `orders-eu*` as a prefix, and `orders-1` as one stream.
impl From<&str> for Streams {
    fn from(text: &str) -> Self {
        let name = text.strip_suffix("-*").unwrap_or(text);
        match text.strip_suffix('*') {
            _ if !name.contains('-') && !name.ends_with('*') => Self::Category(name.to_owned()),
            Some(prefix) => Self::Prefix(prefix.to_owned()),
            None => Self::Stream(text.to_owned()),
        }
    }
}

impl fmt::Display for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
            Self::Category(name) | Self::Stream(name) => f.write_str(name),
        }
    }
}

/// Action on streams that a role allows, or that a caller asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The action.
    pub verb: Verb,
    /// The streams. [`Streams::ALL`] for a verb that has none.
    pub streams: Streams,
}

impl Rule {
    /// Rule of operators.
    pub const OPERATE: Self = Self { verb: Verb::Operate, streams: Streams::ALL };
    /// Rule of administrators.
    pub const ADMINISTER: Self = Self { verb: Verb::Administer, streams: Streams::ALL };

    /// Reads a rule as people write it. `streams` is empty for a verb that has none.
    ///
    /// # Errors
    /// The verb is unknown, or the streams do not fit it.
    pub fn parse(verb: &str, streams: &str) -> Result<Self, Invalid> {
        let verb: Verb = verb.parse()?;
        let most = Limits::DEFAULT.name_bytes;
        let problem = match (verb.has_streams(), streams) {
            (false, "") => return Ok(verb.on(Streams::ALL)),
            (false, _) => format!("must be left out: {verb} applies to the whole installation"),
            (true, "") => {
                "is missing: name a category, a stream, a prefix with '*', or '*' for all"
                    .to_owned()
            }
            _ if streams.len() > most || streams.contains(char::is_control) => {
                format!("may have at most {most} bytes, and no control character")
            }
            _ if Streams::from(streams).text().contains('*') => {
                "may have a '*' only at its end".to_owned()
            }
            _ => return Ok(verb.on(streams.into())),
        };
        Err(Invalid::new("streams", problem, 0, 0))
    }

    /// Returns the streams as [`parse`](Self::parse) reads them.
    pub fn streams_text(&self) -> String {
        if self.verb.has_streams() { self.streams.to_string() } else { String::new() }
    }

    /// Checks that a role may have this rule.
    pub(super) fn check(&self) -> Result<(), Invalid> {
        let is_public =
            [AUDIT, FORGOTTEN].iter().any(|name| *self == Verb::Read.on((*name).into()));
        let problem = if self.streams.text().starts_with('$') && !is_public {
            format!(
                "belong to the store; the only permissions for such streams are `read {AUDIT}` and `read {FORGOTTEN}`"
            )
        } else if matches!(self, Self { verb: Verb::Consume, streams: Streams::Stream(_) }) {
            "must be a category or a prefix, because no group has only one stream".to_owned()
        } else if Self::parse(&self.verb.to_string(), &self.streams_text())? != *self {
            format!("must be written as {:?}", Streams::from(&*self.streams_text()))
        } else {
            return Ok(());
        };
        Err(Invalid::new("streams", problem, 0, 0))
    }

    fn allows(&self, verb: Verb, stream: &str) -> bool {
        let is_read = verb == Verb::Read;
        let stream = retention::settings_of(stream).filter(|_| is_read).unwrap_or(stream);
        match SystemStream::of(stream).and_then(SystemStream::declares).filter(|_| is_read) {
            _ if self.verb == Verb::Administer => !is_read || stream != STREAM,
            Some(of) => self.streams.meets(&Streams::Category(of.to_owned())),
            None => self.verb == verb && self.streams.has(stream),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.verb, self.streams_text()).trim_end())
    }
}

/// All rules of one user, each with its role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permissions(pub(super) Vec<(String, Rule)>);

impl Permissions {
    /// Returns true if there is no rule at all.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first rule that allows all of `wanted`, with its role.
    pub fn rule_for(&self, wanted: &Rule) -> Option<&(String, Rule)> {
        self.0.iter().find(|(_, rule)| match &wanted.streams {
            Streams::Stream(stream) => rule.allows(wanted.verb, stream),
            streams => {
                rule.verb == Verb::Administer
                    || (rule.verb == wanted.verb && rule.streams.covers(streams))
            }
        })
    }

    /// Returns true if a rule allows the verb on this stream. Any rule about a category lets its declarations be read.
    pub fn allow(&self, verb: Verb, stream: &str) -> bool {
        self.0.iter().any(|(_, rule)| rule.allows(verb, stream))
    }

    /// Returns true if a rule allows at least a part of `wanted`.
    pub fn allow_some(&self, wanted: &Rule) -> bool {
        self.rule_for(wanted).is_some() || self.parts_of(wanted).next().is_some()
    }

    /// Returns the streams of each rule that has the verb of `wanted`, and some of its streams.
    pub fn parts_of(&self, wanted: &Rule) -> impl Iterator<Item = &Streams> {
        let of_verb = self.0.iter().filter(|(_, rule)| rule.verb == wanted.verb);
        of_verb.map(|(_, rule)| &rule.streams).filter(|streams| streams.meets(&wanted.streams))
    }

    /// Returns true if any rule is about some of these streams. The user may then see what is declared for them.
    pub fn concern(&self, streams: &Streams) -> bool {
        self.0.iter().any(|(_, rule)| rule.streams.meets(streams))
    }
}
