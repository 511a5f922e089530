//! Lost changes of access. Those that take access away are repeated, by a replay and by a restore.
//!
//! Those that give access are only named: an intruder may have made them.

use std::collections::BTreeMap;
use std::fmt;

use anabranch_client::access::{Change, Holder, Rule, Setting};
use anabranch_client::wire::list_access_response::LastChange;
use anabranch_client::{Client, Dot, Stamp};
use anabranch_core::Command;
use anabranch_core::atlas::access::STREAM;
use anabranch_core::planted::{self, Bug};
use anabranch_core::sequencer::Submission;
use anabranch_proto::convert::required;
use anyhow::Result;

use crate::history::{Entry, dot_text, parse_dot};
use crate::partitions::append;

/// Keys in the metadata of a line that [`lines`] has made.
const DOT_KEY: &str = "dot";
const STAMP_KEY: &str = "stamp";

/// Last change of each setting in some history.
#[derive(Debug, Clone, Default)]
pub struct Settings(BTreeMap<(Holder, String), (Stamp, Dot, Change)>);

/// A lost change of access, and what becomes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LostChange {
    /// It takes access away, and is repeated.
    Repeated(Change),
    /// It has replaced a password by one that is not known. The old password is removed.
    PasswordRemoved(Holder),
    /// It gives access, changes a quota, or was overtaken by a later change.
    NotRepeated(Change),
}

impl LostChange {
    /// Returns the change to make.
    pub(crate) fn remedy(&self) -> Option<Change> {
        match self {
            Self::Repeated(change) => Some(change.clone()),
            Self::PasswordRemoved(holder) => Some(Change {
                holder: holder.clone(),
                setting: Setting::Password(String::new()),
                removed: true,
            }),
            Self::NotRepeated(_) => None,
        }
    }
}

impl fmt::Display for LostChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Repeated(change) => write!(f, "{change}  repeated"),
            Self::PasswordRemoved(holder) => {
                write!(
                    f,
                    "{holder} loses: password  repeated; its new password is lost, so set that again"
                )
            }
            Self::NotRepeated(change) => write!(f, "{change}  not repeated"),
        }
    }
}

impl Settings {
    /// Returns the settings of a region, without the hashes of passwords.
    pub(crate) async fn of(client: &Client) -> Result<Self> {
        Self::read(client.list_access_changes().await?.changes)
    }

    fn read(changes: Vec<LastChange>) -> Result<Self> {
        let mut settings = Self::default();
        for last in changes {
            let change = Change::try_from(required("setting", last.setting)?)?;
            settings.add(Stamp(last.stamp), required("dot", last.dot)?.try_into()?, change);
        }
        Ok(settings)
    }

    /// Takes an event of any stream.
    fn take(&mut self, stamp: Stamp, dot: impl FnOnce() -> Dot, stream: &str, payload: &[u8]) {
        if stream == STREAM
            && let Ok(change) = Change::read(payload)
        {
            self.add(stamp, dot(), change);
        }
    }

    /// Takes any line of an export.
    pub(crate) fn take_line(&mut self, Entry { stream, payload, metadata, source, .. }: &Entry) {
        let noted = || {
            let (origin, seq) = parse_dot(metadata.get(DOT_KEY)?)?;
            Some((Stamp(metadata.get(STAMP_KEY)?.parse().ok()?), Dot { origin, seq }))
        };
        if stream == STREAM
            && let Some((stamp, dot)) =
                source.as_ref().map(|it| (it.stamp, it.dot.clone())).or_else(noted)
        {
            self.take(stamp, || dot, stream, payload);
        }
    }

    /// Takes the events of a log entry.
    pub(crate) fn take_command(&mut self, command: &Command) {
        for bundle in command.bundles().iter().map(|placed| &placed.bundle) {
            for event in bundle.events().iter() {
                let dot = || Dot { origin: bundle.origin().clone(), seq: event.seq };
                self.take(bundle.stamp(), dot, &event.stream, &event.payload);
            }
        }
    }

    fn add(&mut self, stamp: Stamp, dot: Dot, change: Change) {
        let key = change.key();
        if self.0.get(&key).is_none_or(|(known, at, _)| (*known, at) < (stamp, &dot)) {
            self.0.insert(key, (stamp, dot, change));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&Dot) -> bool) {
        self.0.retain(|_, (_, dot, _)| is_wanted(dot));
    }

    /// Returns the changes in `lost` that make a difference to these settings.
    pub(crate) fn lacks(&self, lost: &Self) -> Vec<LostChange> {
        let lost = lost.0.iter().filter(|_| !planted::is(Bug::RevocationsDropped));
        lost.filter_map(|(key, (stamp, _, change))| {
            let ours = self.0.get(key);
            let is_overtaken = ours.is_some_and(|(own, ..)| own > stamp);
            let Some((own, _, ours)) = ours.filter(|(.., ours)| !ours.removed) else {
                return (!change.removed && !is_overtaken)
                    .then(|| LostChange::NotRepeated(change.clone()));
            };
            let is_password = matches!(change.setting, Setting::Password(_));
            let is_quota = matches!(change.setting, Setting::Quota(..));
            Some(match &change.setting {
                _ if own == stamp && ours.removed == change.removed => return None,
                _ if !change.removed && !is_password && ours.setting == change.setting => {
                    return None;
                }
                _ if is_overtaken || is_quota => LostChange::NotRepeated(change.clone()),
                Setting::Password(hash) if hash.is_empty() && !change.removed => {
                    LostChange::PasswordRemoved(change.holder.clone())
                }
                _ => LostChange::Repeated(change.clone()),
            })
        })
        .collect()
    }
}

/// Returns the lines with which an administrator's export ends: the last change of each setting, without passwords.
///
/// With access control, only a region's certificate can read these changes as events.
pub async fn lines(client: &Client) -> Result<Vec<Entry>> {
    if !client.explain_access("", Rule::ADMINISTER).await.is_ok_and(|it| it.allowed) {
        return Ok(Vec::new());
    }
    let listed = client.list_access_changes().await?;
    let settings = Settings::read(if listed.enabled { listed.changes } else { Vec::new() })?;
    let line = |(stamp, dot, change): (Stamp, Dot, Change)| {
        let event = change.event();
        let metadata =
            [(DOT_KEY, dot_text(&dot.origin, dot.seq)), (STAMP_KEY, stamp.0.to_string())];
        Entry {
            region: dot.origin.region.to_string(),
            unix_ms: stamp.unix_ms(),
            stream: event.stream,
            kind: event.kind,
            payload: event.payload,
            metadata: metadata.map(|(key, value)| (key.to_owned(), value)).into(),
            ..Entry::default()
        }
    };
    Ok(settings.0.into_values().map(line).collect())
}

/// Repeats in a member the lost changes that take access away, unless the run `is_dry`.
pub(crate) async fn repeat(
    member: &Client,
    lost: &Settings,
    is_dry: bool,
) -> Result<Vec<LostChange>> {
    if lost.is_empty() {
        return Ok(Vec::new());
    }
    let changes = Settings::of(member).await?.lacks(lost);
    let events = Vec::from_iter(changes.iter().filter_map(|it| Some(it.remedy()?.event())));
    for events in events.chunks(100).filter(|_| !is_dry) {
        // The call for changes would hash a password again.
        let request = anabranch_core::Request { producer: None, events: events.to_vec() };
        append(member, Submission::from(request)).await?;
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, Origin, Seq, ShardId};

    use super::*;

    #[test]
    fn only_what_takes_access_away_is_repeated() {
        let origin = Origin {
            region: "eu".parse().unwrap(),
            incarnation: Incarnation(1),
            shard: ShardId(0),
        };
        let history = |changes: &[(u64, &Change)]| {
            let mut settings = Settings::default();
            for (at, change) in changes {
                settings.add(
                    Stamp(*at),
                    Dot { origin: origin.clone(), seq: Seq(*at) },
                    (*change).clone(),
                );
            }
            settings
        };
        let of_bob =
            |setting, removed| Change { holder: Holder::User("bob".into()), setting, removed };
        let [given, taken] =
            [false, true].map(|removed| of_bob(Setting::Role("clerk".into()), removed));
        let [old, new, hidden] =
            ["old", "new", ""].map(|hash| of_bob(Setting::Password(hash.into()), false));
        let check =
            |ours: &[(u64, &Change)], lost: &[(u64, &Change)], wanted: Option<LostChange>| {
                assert_eq!(
                    history(ours).lacks(&history(lost)),
                    Vec::from_iter(wanted),
                    "{ours:?} {lost:?}"
                );
            };
        check(&[(1, &given)], &[(2, &taken)], Some(LostChange::Repeated(taken.clone())));
        check(&[(1, &given)], &[(2, &taken), (3, &given)], None);
        check(&[(1, &given), (3, &taken)], &[(2, &taken)], None);
        check(&[(3, &given)], &[(2, &taken)], Some(LostChange::NotRepeated(taken.clone())));
        check(&[], &[(2, &given)], Some(LostChange::NotRepeated(given.clone())));
        check(&[], &[(2, &new)], Some(LostChange::NotRepeated(new.clone())));
        check(&[(1, &old)], &[(1, &old)], None);
        check(&[(1, &old)], &[(2, &new)], Some(LostChange::Repeated(new.clone())));
        check(
            &[(1, &hidden)],
            &[(2, &hidden)],
            Some(LostChange::PasswordRemoved(old.holder.clone())),
        );
    }
}
