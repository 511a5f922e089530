//! Settings of users and roles.

use std::num::NonZeroU64;

use anabranch_core::atlas::access::{Change, Holder, Rule, Setting};
use anabranch_core::refusal::Invalid;

use crate::v1::access_setting::{Holder as WireHolder, Quota, Setting as WireSetting};
use crate::v1::{AccessRule, AccessSetting};

impl From<Rule> for AccessRule {
    fn from(rule: Rule) -> Self {
        Self { verb: rule.verb.to_string(), streams: rule.streams_text() }
    }
}

impl From<Change> for AccessSetting {
    fn from(Change { holder, setting, removed }: Change) -> Self {
        let holder = match holder {
            Holder::User(name) => WireHolder::User(name),
            Holder::Role(name) => WireHolder::Role(name),
        };
        let setting = match setting {
            Setting::Password(password) => WireSetting::Password(password),
            Setting::Role(role) => WireSetting::HasRole(role),
            Setting::Rule(rule) => WireSetting::Rule(rule.into()),
            Setting::Quota(limit, most) => {
                WireSetting::Quota(Quota { limit: limit.to_string(), most: most.get() })
            }
        };
        Self { holder: Some(holder), setting: Some(setting), removed }
    }
}

impl TryFrom<AccessSetting> for Change {
    type Error = Invalid;
    fn try_from(
        AccessSetting { holder, setting, removed }: AccessSetting,
    ) -> Result<Self, Invalid> {
        let missing = |field| Invalid::new(field, "is missing", 0, 0);
        let holder = match holder.ok_or_else(|| missing("holder"))? {
            WireHolder::User(name) => Holder::User(name),
            WireHolder::Role(name) => Holder::Role(name),
        };
        let setting = match setting.ok_or_else(|| missing("setting"))? {
            WireSetting::Password(password) => Setting::Password(password),
            WireSetting::HasRole(role) => Setting::Role(role),
            WireSetting::Rule(rule) => Setting::Rule(Rule::parse(&rule.verb, &rule.streams)?),
            WireSetting::Quota(Quota { limit, most }) => {
                let most = NonZeroU64::new(most).or(removed.then_some(NonZeroU64::MAX));
                Setting::Quota(
                    limit.parse()?,
                    most.ok_or_else(|| Invalid::new("quota.most", "is 0, the least is 1", 1, 0))?,
                )
            }
        };
        Ok(Self { holder, setting, removed })
    }
}
