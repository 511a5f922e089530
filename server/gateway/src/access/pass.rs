//! Passes: a caller, with its permissions and quotas.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use anabranch_base::admission::{Account, Caller};
use anabranch_core::Refusal;
use anabranch_core::atlas::access::{Holder, Limit, Permissions, Rule, Streams, Verb};
use anabranch_core::planted::{self, Bug};

use super::audit::{Audit, Outcome, Record};
use super::quota::{Quota, Taken};
use crate::Access;

/// User that has proved its name.
#[derive(Clone, Default)]
pub(super) struct Login {
    pub(super) name: String,
    /// Roles that its token names.
    pub(super) claimed: Vec<String>,
    /// Names in its token that no role can have, such as groups with spaces.
    pub(super) unusable: Vec<String>,
    /// Hash that its password has matched.
    pub(super) password: Option<String>,
    /// End of its token, in Unix milliseconds.
    pub(super) expires_ms: Option<u64>,
}

pub(super) struct User {
    login: Login,
    /// Version of the settings that this is a copy of.
    version: u64,
    roles: BTreeSet<String>,
    permissions: Arc<Permissions>,
    quotas: Vec<Quota>,
    /// True if the user's password is no longer the one that it has logged in with.
    has_old_password: bool,
}

/// Caller that was let in.
pub struct Pass {
    /// Account on which the caller's memory and work count.
    pub account: Arc<Account>,
    /// True if the call comes from a node, or with the certificate of this region. Only nodes may pass calls on.
    pub is_of_node: bool,
    from: Option<IpAddr>,
    /// `None` for a caller that may do everything.
    user: Option<User>,
    audit: Arc<Audit>,
}

impl Pass {
    /// Returns the name of the caller. Only the name for a certificate has spaces.
    pub fn name(&self) -> &str {
        self.user.as_ref().map_or("certificate of the region", |user| &user.login.name)
    }

    /// Returns the rules of the caller; `None` if it may do everything.
    pub fn permissions(&self) -> Option<&Arc<Permissions>> {
        self.user.as_ref().map(|user| &user.permissions)
    }

    /// Returns true if the caller may do all of `wanted`.
    pub fn may(&self, wanted: &Rule) -> bool {
        self.permissions().is_none_or(|all| all.rule_for(wanted).is_some())
    }

    /// Returns true if the caller may do this on one stream.
    pub fn may_on(&self, verb: Verb, stream: &str) -> bool {
        self.permissions().is_none_or(|all| all.allow(verb, stream))
    }

    /// Returns true if the caller may see what is declared for these streams.
    pub fn sees(&self, streams: &Streams) -> bool {
        self.permissions().is_none_or(|all| all.concern(streams))
    }

    /// Refuses unless the caller may do all of `wanted`. Each refusal of a pass goes into the audit log.
    pub fn check(&self, wanted: &Rule) -> Result<(), Refusal> {
        if self.may(wanted) { Ok(()) } else { Err(self.deny(wanted)) }
    }

    /// Refuses unless the caller may do this on one stream.
    pub fn check_on(&self, verb: Verb, stream: &str) -> Result<(), Refusal> {
        if self.may_on(verb, stream) {
            Ok(())
        } else {
            Err(self.deny(&verb.on(Streams::Stream(stream.to_owned()))))
        }
    }

    /// Refuses unless the caller may do a part of `wanted`. The answer must then leave the rest out.
    pub fn check_some(&self, wanted: &Rule) -> Result<(), Refusal> {
        if self.permissions().is_none_or(|all| all.allow_some(wanted)) {
            Ok(())
        } else {
            Err(self.deny(wanted))
        }
    }

    /// Says which rule allows `wanted`, or that none does.
    pub fn explain(&self, wanted: &Rule) -> String {
        let name = self.name();
        let Some(user) = &self.user else { return format!("the {name} may do everything") };
        match user.permissions.rule_for(wanted) {
            Some((role, rule)) => {
                format!("{name} has the role {role}, with the permission `{rule}`")
            }
            None if user.roles.is_empty() => format!("{name} has no role"),
            None => {
                let roles = Vec::from_iter(user.roles.iter().map(String::as_str)).join(", ");
                format!(
                    "no role of {name} allows `{:.120}`; its roles are: {roles:.200}",
                    wanted.to_string()
                )
            }
        }
    }

    /// Counts a subscription until the result is dropped.
    ///
    /// # Errors
    /// [`Refusal::Overloaded`] if a quota is used up.
    pub fn subscription(&self) -> Result<Vec<Taken>, Refusal> {
        self.quotas()
            .iter()
            .filter(|quota| quota.limit == Limit::Subscriptions)
            .map(|quota| quota.take(1))
            .collect()
    }

    /// Returns true if a quota limits the number of the caller's connections.
    pub fn limits_connections(&self) -> bool {
        self.quotas().iter().any(|quota| quota.limit == Limit::Connections)
    }

    /// Returns the text that tells another node for whom a call is made; empty if it is not for a user.
    pub fn on_behalf(&self) -> String {
        let Some(User { login, .. }) = &self.user else { return String::new() };
        login.claimed.iter().fold(login.name.clone(), |text, role| text + " " + role)
    }

    /// Returns the version of the settings that a user's pass is a copy of.
    pub(crate) fn version(&self) -> Option<u64> {
        self.user.as_ref().map(|user| user.version)
    }

    pub(super) fn roles(&self) -> Option<&BTreeSet<String>> {
        self.user.as_ref().map(|user| &user.roles)
    }

    /// Names the groups of a token that give no role, for the end of a refusal.
    pub(super) fn unusable_roles(&self) -> String {
        let unusable = self.user.as_ref().map(|user| &user.login.unusable);
        let Some(names) = unusable.filter(|names| !names.is_empty()) else { return String::new() };
        let names = format!("{names:?}");
        format!(
            "; {names:.200} in the token cannot name roles: map them in access.issuers.NAME.roles"
        )
    }

    pub(super) fn quotas(&self) -> &[Quota] {
        self.user.as_ref().map_or(&[], |user| &user.quotas)
    }

    pub(super) fn record(&self, outcome: Outcome, action: &str) -> Record {
        Record::new(outcome, Some(self.name()), self.from, action)
    }

    fn deny(&self, wanted: &Rule) -> Refusal {
        self.audit.note(self.record(Outcome::Denied, &wanted.to_string()));
        Refusal::Denied(self.explain(wanted) + &self.unusable_roles())
    }
}

impl Access {
    /// Returns the pass for work of this region itself.
    pub fn own_pass(&self) -> Arc<Pass> {
        self.pass_of_node(Caller::Region(self.gateway.identity().region().clone()), "")
    }

    /// Returns the pass for a call of a node or a region, which has proved to be one. `on_behalf` is from [`Pass::on_behalf`].
    pub fn pass_of_node(&self, caller: Caller, on_behalf: &str) -> Arc<Pass> {
        let mut words = on_behalf.split_whitespace().map(str::to_owned);
        let Some(name) = words.next() else {
            let from = if let Caller::Address(address) = caller { Some(address) } else { None };
            let audit = Arc::clone(&self.door().audit);
            return Arc::new(Pass {
                account: self.gateway.admission().account(caller),
                is_of_node: true,
                from,
                user: None,
                audit,
            });
        };
        let login = Login { name, claimed: words.collect(), ..Login::default() };
        Arc::new(Pass { is_of_node: true, ..self.issue(login, None) })
    }

    /// Returns the pass that a user would get, without the roles of a token.
    pub fn pass_of_user(&self, name: &str) -> Arc<Pass> {
        Arc::new(self.issue(Login { name: name.to_owned(), ..Login::default() }, None))
    }

    pub(super) fn issue(&self, login: Login, from: Option<IpAddr>) -> Pass {
        let account = self.gateway.admission().account(Caller::User(login.name.as_str().into()));
        let user = self.gateway.region(|region| {
            let access = region.access();
            let roles = access.roles(&login.name, &login.claimed);
            let holders =
                roles.iter().cloned().map(Holder::Role).chain([Holder::User(login.name.clone())]);
            User {
                version: access.version(),
                permissions: access.permissions(&roles).into(),
                quotas: holders
                    .flat_map(|holder| self.door().gauges.quotas(access, holder))
                    .collect(),
                has_old_password: login
                    .password
                    .as_deref()
                    .is_some_and(|hash| access.password(&login.name) != Some(hash)),
                roles,
                login,
            }
        });
        Pass {
            account,
            is_of_node: false,
            from,
            user: Some(user),
            audit: Arc::clone(&self.door().audit),
        }
    }

    /// Brings the pass of an open call up to date. Returns true if its permissions or quotas have changed.
    ///
    /// # Errors
    /// The log-in is over, or the region is cut off for too long. The call must end; the client may make it again.
    pub fn renew(&self, pass: &mut Arc<Pass>) -> Result<bool, Refusal> {
        let Some(old) = &pass.user else { return Ok(false) };
        self.check_in_touch()?;
        if old.has_old_password || self.has_expired(&old.login) {
            return Err(Refusal::no_leader(
                "the token has expired, or the password was changed; log in again",
            ));
        }
        if self.gateway.region(|region| region.access().version()) == old.version
            || planted::is(Bug::PassNotRenewed)
        {
            return Ok(false);
        }
        let new = self.issue(old.login.clone(), pass.from);
        let differs = new.permissions() != pass.permissions() || new.quotas() != pass.quotas();
        *pass = Arc::new(new);
        Ok(self.renew(pass)? || differs)
    }

    pub(super) fn has_expired(&self, login: &Login) -> bool {
        login.expires_ms.is_some_and(|end| end <= self.gateway.clock().unix_ms())
    }
}
