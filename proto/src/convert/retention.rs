//! Rules of retention.

use anabranch_core::refusal::Invalid;
use anabranch_core::retention::{RetentionPolicy, Rule, Scope};

use crate::v1::RetentionRule;
use crate::v1::retention_rule::Scope as Wire;

impl From<(Scope, Rule)> for RetentionRule {
    fn from((scope, rule): (Scope, Rule)) -> Self {
        let scope = Some(match scope {
            Scope::Category(name) => Wire::Category(name),
            Scope::Stream(name) => Wire::Stream(name),
        });
        Self {
            scope,
            max_events: rule.max_events.map(u64::from),
            max_age_ms: rule.max_age_ms.map(u64::from),
            max_idle_ms: None,
        }
    }
}

impl TryFrom<RetentionRule> for (Scope, Rule) {
    type Error = Invalid;

    fn try_from(wire: RetentionRule) -> Result<Self, Invalid> {
        let scope = match wire.scope {
            Some(Wire::Category(name)) => Scope::Category(name),
            Some(Wire::Stream(name)) => Scope::Stream(name),
            None => return Err(Invalid::new("rule.scope", "is missing", 0, 0)),
        };
        Ok((scope, Rule::new(wire.max_events, wire.max_age_ms)?))
    }
}

impl From<(Scope, RetentionPolicy)> for RetentionRule {
    fn from((scope, policy): (Scope, RetentionPolicy)) -> Self {
        Self { max_idle_ms: policy.max_idle_ms.map(u64::from), ..(scope, policy.rule).into() }
    }
}

impl TryFrom<RetentionRule> for (Scope, RetentionPolicy) {
    type Error = Invalid;

    fn try_from(wire: RetentionRule) -> Result<Self, Invalid> {
        let max_idle_ms = wire.max_idle_ms;
        let (scope, rule): (Scope, Rule) = wire.try_into()?;
        Ok((scope, RetentionPolicy::new(rule, max_idle_ms)?))
    }
}
