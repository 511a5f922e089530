//! Users, roles and quotas.
//!
//! Users have roles, and roles have [`Rule`]s. Whatever no rule allows is denied.
//!
//! Each event of the stream [`STREAM`] sets or removes one [`Setting`]. The last event about a setting counts, by stamp
//! and dot. So regions agree once they hold the same events, and no change undoes a concurrent change of something else.
//!
//! Source: docs/adr/0028-access.md.

mod needs;
mod rule;
mod setting;
#[cfg(test)]
mod tests;

pub use needs::{Need, of_group};
pub use rule::{Permissions, Rule, Streams, Verb};
pub use setting::{Change, Holder, Limit, Setting, check_name};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Dot, Origin, Seq};
use crate::lww::LwwMap;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Stream of all [`Change`]s. It holds hashes of passwords, so no user reads it.
pub const STREAM: &str = "$access";
/// Category of the audit log. Each region writes one stream of it.
pub const AUDIT: &str = "$audit";
/// Category of the streams that say which subjects are forgotten.
pub const FORGOTTEN: &str = "$forgotten";
/// Type of the audit log's record of a change that is about to be made.
pub const AUDIT_ALLOWED: &str = "Allowed";
/// Category of the events by which an idle region learns that it is not cut off.
pub const HEARTBEAT: &str = "$heartbeat";
/// Largest number of settings. Those that were removed do not count.
pub const SETTINGS_MAX: usize = 100_000;

type Changes = LwwMap<(Holder, String), (Stamp, Dot, Change)>;

/// All settings that follow from the events of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// The last change of each setting. A removal stays, because an earlier change may still come.
    last: Arc<Changes>,
    /// Number of settings that are not removed.
    live: usize,
    /// Lowest stamp of any change.
    began: Option<Stamp>,
    /// Number of changes.
    version: u64,
}

impl Access {
    /// Returns a number that rises with every change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns all settings: those of users first, then those of roles, each by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Holder, &Setting)> {
        self.last
            .values()
            .filter(|(.., change)| !change.removed)
            .map(|(.., change)| (&change.holder, &change.setting))
    }

    /// Returns the last change of each setting, also if it is a removal.
    pub fn changes(&self) -> impl Iterator<Item = &(Stamp, Dot, Change)> {
        self.last.values()
    }

    /// Returns the settings of a user or a role.
    pub fn of(&self, holder: Holder) -> impl Iterator<Item = &Setting> {
        let changes =
            self.last.range((holder.clone(), String::new())..).map(|(_, (.., change))| change);
        changes
            .take_while(move |change| change.holder == holder)
            .filter(|change| !change.removed)
            .map(|change| &change.setting)
    }

    /// Returns the hash of a user's password.
    pub fn password(&self, user: &str) -> Option<&str> {
        self.of(Holder::User(user.to_owned())).find_map(|setting| match setting {
            Setting::Password(hash) => Some(hash.as_str()),
            _ => None,
        })
    }

    /// Returns the roles of a user whose token names the roles `claimed`.
    pub fn roles(&self, user: &str, claimed: &[String]) -> BTreeSet<String> {
        let assigned = self.of(Holder::User(user.to_owned())).filter_map(|setting| match setting {
            Setting::Role(role) => Some(role),
            _ => None,
        });
        assigned.chain(claimed).cloned().collect()
    }

    /// Returns the rules of these roles.
    pub fn permissions<'a>(&self, roles: impl IntoIterator<Item = &'a String>) -> Permissions {
        let rules = |role: &'a String| {
            self.of(Holder::Role(role.clone())).filter_map(move |setting| match setting {
                Setting::Rule(rule) => Some((role.clone(), rule.clone())),
                _ => None,
            })
        };
        Permissions(roles.into_iter().flat_map(rules).collect())
    }

    /// Returns the quotas of a user or a role.
    pub fn quotas(&self, holder: Holder) -> BTreeMap<Limit, u64> {
        let quotas = self.of(holder).filter_map(|setting| match setting {
            Setting::Quota(limit, most) => Some((*limit, most.get())),
            _ => None,
        });
        quotas.collect()
    }

    /// Returns false if the change would add a setting beyond [`SETTINGS_MAX`].
    pub fn has_room_for(&self, change: &Change) -> bool {
        self.live < SETTINGS_MAX || change.removed || self.has(&change.key())
    }

    fn has(&self, key: &(Holder, String)) -> bool {
        self.last.get(key).is_some_and(|(.., change)| !change.removed)
    }

    pub(crate) fn began(&self) -> Option<Stamp> {
        self.began
    }

    pub(crate) fn take(&mut self, stamp: Stamp, dot: Dot, change: Change) {
        self.version += 1;
        self.began = Some(self.began.map_or(stamp, |began| began.min(stamp)));
        let key = change.key();
        self.live -= usize::from(self.has(&key));
        let last = Arc::make_mut(&mut self.last);
        if planted::is(Bug::AccessByArrival) {
            last.forget(&key);
        }
        last.merge(key.clone(), (stamp, dot, change));
        self.live += usize::from(self.has(&key));
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.version);
        self.began.iter().for_each(|began| out.put_u64(began.0));
        out.put_varint(self.last.len() as u64);
        for (stamp, dot, change) in self.last.values() {
            out.put_u64(stamp.0);
            dot.origin.encode(out);
            out.put_varint(dot.seq.0);
            out.put_slice_with_len(&change.event().payload);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let version = reader.varint("changes of access")?;
        let began = (version > 0).then(|| reader.u64("first change").map(Stamp)).transpose()?;
        let mut last = LwwMap::default();
        for _ in 0..reader.count("settings of access", Origin::ENCODED_MIN)? {
            let stamp = Stamp(reader.u64("stamp of a setting")?);
            let dot = Dot {
                origin: Origin::decode(reader)?,
                seq: Seq(reader.varint("seq of a setting")?),
            };
            let change = Change::read(reader.text("setting")?.as_bytes())
                .map_err(|_| DecodeError::Text { what: "setting" })?;
            last.merge(change.key(), (stamp, dot, change));
        }
        let live = last.values().filter(|(.., change)| !change.removed).count();
        Ok(Self { last: last.into(), live, began, version })
    }
}
