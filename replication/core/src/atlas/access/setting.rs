//! Settings of users and roles, and the events that change them.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Rule, STREAM};
use crate::event::Event;
use crate::refusal::Invalid;

/// Type of the event of a [`Change`].
const EVENT_TYPE: &str = "AccessChanged";
/// Bytes of a name, and of the hash of a password.
const TEXT_BYTES_MAX: usize = 256;

/// User or role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Holder {
    /// A person or a program.
    User(String),
    /// A set of rules. Its users share its quotas, so it also serves as a tenant.
    Role(String),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Role(name) => write!(f, "role {name}"),
        }
    }
}

/// Quantity that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// Events appended in one region.
    EventsPerSecond,
    /// Bytes appended in one region.
    BytesPerSecond,
    /// Bytes of the appends that one region has not answered yet.
    BytesInFlight,
    /// Existing streams that the holder may append to.
    Streams,
    /// Connections to one node.
    Connections,
    /// Subscriptions and watches at one node.
    Subscriptions,
}

impl Limit {
    /// All quantities.
    pub const ALL: [Self; 6] = [
        Self::EventsPerSecond,
        Self::BytesPerSecond,
        Self::BytesInFlight,
        Self::Streams,
        Self::Connections,
        Self::Subscriptions,
    ];

    /// Returns true if the quantity is an amount in each second.
    pub fn is_rate(self) -> bool {
        matches!(self, Self::EventsPerSecond | Self::BytesPerSecond)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Limit {
    type Err = Invalid;
    fn from_str(text: &str) -> Result<Self, Invalid> {
        one_of("limit", text, &Self::ALL)
    }
}

/// One fact about a user or a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// Password of a user. In the log, this is its hash.
    Password(String),
    /// Role of a user.
    Role(String),
    /// Rule of a role.
    Rule(Rule),
    /// Quota of a user or a role.
    Quota(Limit, NonZeroU64),
}

impl Setting {
    /// Returns the setting in words, without its value. A holder has one setting of each name.
    fn name(&self) -> String {
        match self {
            Self::Password(_) => "password".to_owned(),
            Self::Role(role) => format!("role {role}"),
            Self::Rule(rule) => rule.to_string(),
            Self::Quota(limit, _) => format!("quota {limit}"),
        }
    }
}

/// Never shows a password.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quota(_, most) => write!(f, "{} {most}", self.name()),
            _ => f.write_str(&self.name()),
        }
    }
}

/// Change of one setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// Owner of the setting.
    pub holder: Holder,
    /// The setting.
    pub setting: Setting,
    /// True if the setting ends. The value of a password or a quota does not matter then.
    pub removed: bool,
}

impl Change {
    /// Returns the event with this content.
    pub fn event(&self) -> Event {
        let payload = serde_json::to_vec(self).expect("a change has a JSON form").into();
        Event {
            stream: STREAM.to_owned(),
            id: None,
            kind: EVENT_TYPE.to_owned(),
            metadata: BTreeMap::new(),
            payload,
        }
    }

    /// Reads the payload of such an event.
    ///
    /// # Errors
    /// The reason why the event has no effect.
    pub fn read(payload: &[u8]) -> Result<Self, Invalid> {
        let change: Self = serde_json::from_slice(payload)
            .map_err(|_| Invalid::new("payload", "is not a change of access", 0, 0))?;
        change.check().map(|()| change)
    }

    fn check(&self) -> Result<(), Invalid> {
        let refuse = |problem: &str| Err(Invalid::new("setting", problem, 0, 0));
        match &self.holder {
            Holder::User(name) => check_name("user", name)?,
            Holder::Role(name) => check_name("role", name)?,
        }
        match (&self.holder, &self.setting) {
            (Holder::User(name), Setting::Password(_)) if name.contains(':') => {
                refuse("a user with ':' in the name logs in with a token, and has no password")
            }
            (_, Setting::Password(hash)) if hash.len() > TEXT_BYTES_MAX => {
                refuse("is not the hash of a password")
            }
            (Holder::User(_), Setting::Password(_)) | (_, Setting::Quota(..)) => Ok(()),
            (Holder::User(_), Setting::Role(role)) => check_name("role", role),
            (Holder::Role(_), Setting::Rule(rule)) => rule.check(),
            _ => refuse("only users have passwords and roles, and only roles have permissions"),
        }
    }

    /// Returns the holder and the name of the setting. Of two changes with the same key, the later one counts.
    pub fn key(&self) -> (Holder, String) {
        (self.holder.clone(), self.setting.name())
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.removed {
            write!(f, "{} loses: {}", self.holder, self.setting.name())
        } else {
            write!(f, "{} gets: {}", self.holder, self.setting)
        }
    }
}

/// Checks the name of a user or a role.
///
/// # Errors
/// It is empty or too long, or has a space or a control character.
pub fn check_name(field: &str, name: &str) -> Result<(), Invalid> {
    if (1..=TEXT_BYTES_MAX).contains(&name.len())
        && !name.contains(|c: char| c.is_control() || c.is_whitespace())
    {
        return Ok(());
    }
    let problem =
        format!("must have 1 to {TEXT_BYTES_MAX} bytes, without spaces or control characters");
    Err(Invalid::new(field, problem, TEXT_BYTES_MAX as u64, name.len() as u64))
}

pub(super) fn one_of<T: Copy + fmt::Display>(
    field: &str,
    text: &str,
    all: &[T],
) -> Result<T, Invalid> {
    all.iter().copied().find(|one| one.to_string() == text).ok_or_else(|| {
        let names: Vec<_> = all.iter().map(T::to_string).collect();
        Invalid::new(field, format!("must be one of {}", names.join(", ")), 0, 0)
    })
}
