//! Policies for conflicts: setting and reading them.

use anabranch_core::conflict::Policy;
use anabranch_core::{Dot, ReadOrder, RegionName};
use anabranch_proto::v1;
use bytes::Bytes;

use super::service;
use crate::client::Client;
use crate::error::{Malformed, ReadError};
use crate::setting::Changed;

/// Result of setting a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicySet {
    /// Category of the policy.
    pub category: String,
    /// Version of the policy.
    pub version: u32,
    /// True if the same policy was set before, so nothing was written.
    pub repeated: bool,
    /// Event that declares the policy, if it was written now.
    pub dot: Option<Dot>,
}

/// Reason why a change of a policy was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum SetPolicyError {
    /// Nothing was written.
    #[error(transparent)]
    Refused(ReadError),
    /// The policy may have been set: an attempt was not answered. It is safe to set the same policy
    /// again.
    #[error("no acknowledgement: {0}")]
    Unknown(#[source] ReadError),
}

impl Changed for v1::SetPolicyResponse {
    type Error = SetPolicyError;
    const REFUSED: fn(ReadError) -> SetPolicyError = SetPolicyError::Refused;
    const UNKNOWN: fn(ReadError) -> SetPolicyError = SetPolicyError::Unknown;

    fn session_token(&self) -> &Bytes {
        &self.session_token
    }
}

/// Policy of a category.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredPolicy {
    /// Category of the policy.
    pub category: String,
    /// Version of the policy.
    pub version: u32,
    /// Rule that decides which event counts.
    pub policy: Policy,
    /// Event that declares the policy.
    pub dot: Option<Dot>,
    /// Time of the declaration, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// Number of conflicts in a category.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counted {
    /// Name of the category. Empty for all categories after the first 4,096, which are counted together.
    pub category: String,
    /// Number of conflicts, as the list shows them.
    pub conflicts: u64,
    /// Number of pairs of concurrent events.
    pub pairs: u64,
}

/// Policies and numbers of conflicts that a node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoliciesKnown {
    /// Policies, sorted by category. Categories without a policy keep all events.
    pub policies: Vec<DeclaredPolicy>,
    /// Numbers of conflicts, sorted by category.
    pub counts: Vec<Counted>,
    /// Number of events that the node has searched for conflicts.
    pub position: u64,
}

impl Client {
    /// Sets the policy that decides which of several concurrent events of a category counts. It is valid
    /// for all regions, and also applies to existing conflicts. Without a `version`, the next one is
    /// used.
    ///
    /// The call retries until it has an answer or reaches its deadline. Repeating it is safe.
    ///
    /// # Errors
    /// [`SetPolicyError::Refused`] if the request has a mistake, or if there is a different policy with
    /// this version or a higher one. [`SetPolicyError::Unknown`] if an attempt was not answered.
    pub async fn set_policy(
        &self,
        category: impl Into<String>,
        policy: &Policy,
        version: Option<u32>,
    ) -> Result<PolicySet, SetPolicyError> {
        self.set_policy_with(category, policy, version, false).await
    }

    /// Does as [`set_policy`](Self::set_policy). With `groups_count_losers`, it accepts that consumer groups get the losers too.
    ///
    /// # Errors
    /// As for `set_policy`.
    pub async fn set_policy_with(
        &self,
        category: impl Into<String>,
        policy: &Policy,
        version: Option<u32>,
        groups_count_losers: bool,
    ) -> Result<PolicySet, SetPolicyError> {
        let regions = match policy {
            Policy::RegionPriority(regions) => regions.iter().map(ToString::to_string).collect(),
            _ => Vec::new(),
        };
        let category = category.into();
        let version = version.unwrap_or_default();
        let policy = policy.name().to_owned();
        let session_token = self.session().to_send();
        let deadline_ms = self.session_wait_ms();
        let request = v1::SetPolicyRequest {
            category,
            policy,
            regions,
            version,
            session_token,
            deadline_ms,
            groups_count_losers,
        };
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).set_policy(request).await }
        };
        let wire = self.change_setting(ask).await?;
        let dot = wire.dot.map(Dot::try_from).transpose();
        let dot = dot.map_err(|error| SetPolicyError::Unknown(error.into()))?;
        let v1::SetPolicyResponse { category, version, repeated, .. } = wire;
        Ok(PolicySet { category, version, repeated, dot })
    }

    /// Returns the policies and the numbers of conflicts that a node of the own region knows. An empty
    /// `category` means all categories.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn policies(
        &self,
        category: impl Into<String>,
        order: ReadOrder,
    ) -> Result<PoliciesKnown, ReadError> {
        let request = v1::PoliciesRequest {
            category: category.into(),
            order: v1::Order::from(order) as i32,
            deadline_ms: self.session_wait_ms(),
        };
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).policies(request).await }
        };
        let wire = self.ask(self.asking(false), ask).await?;
        let count = |count: v1::ConflictCount| {
            let v1::ConflictCount { category, conflicts, pairs } = count;
            Counted { category, conflicts, pairs }
        };
        Ok(PoliciesKnown {
            policies: wire.policies.into_iter().map(declared).collect::<Result<_, _>>()?,
            counts: wire.counts.into_iter().map(count).collect(),
            position: wire.position,
        })
    }
}

fn declared(wire: v1::DeclaredPolicy) -> Result<DeclaredPolicy, ReadError> {
    let wrong = |problem: String| ReadError::Malformed {
        problem: Malformed::Json { field: "policy", problem },
    };
    let regions = wire.regions.iter().map(|name| RegionName::new(name));
    let regions = regions.collect::<Result<_, _>>().map_err(|error| wrong(error.to_string()))?;
    let policy = Policy::named(&wire.policy, regions).map_err(|error| wrong(error.to_string()))?;
    let dot = wire.dot.map(Dot::try_from).transpose()?;
    let v1::DeclaredPolicy { category, version, unix_ms, .. } = wire;
    Ok(DeclaredPolicy { category, version, policy, dot, unix_ms })
}
