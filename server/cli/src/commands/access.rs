//! `anabranch access`.

use anabranch_client::wire::ListAccessResponse;
use std::num::NonZeroU64;

use anabranch_client::Client;
use anabranch_client::access::{Change, Holder, Limit, Rule, Setting};
use anabranch_login::scram::Scram;
use anabranch_server::config::Size;
use anabranch_server::env::{OsSeeds, Seeds};
use anabranch_server::gateway::check_password;
use anyhow::{Result, ensure};
use serde_json::{Map, Value, json};

use super::connect::{Connect, explain};
use super::listing::Listing;
use super::login::new_password;
use super::print::clean;
use super::spread::Wanted;
use super::{Exit, WrongUsage};

/// Manage users, roles and quotas
///
/// Users have roles, and roles have permissions. Anything that no permission allows is denied.
/// docs/secure/access-control.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Grant permissions to a role
    Allow(Rules),
    /// Revoke permissions from a role
    Revoke(Rules),
    /// Give a role to a user
    Assign(Assignment),
    /// Take a role from a user
    Unassign(Assignment),
    /// Set the password of a user. It is asked for, or read from standard input
    Password {
        /// Name of the user
        name: String,
        /// Let Kafka clients log in with SCRAM with this password. Its hash is then easier to attack, so choose
        /// a long, random one
        #[arg(long, value_name = "HASH", value_parser = ["sha-256", "sha-512"])]
        scram: Option<String>,
        #[command(flatten)]
        connect: Changing,
    },
    /// Set a quota for a user, or a shared quota for all users of a role
    Quota {
        #[command(flatten)]
        of: Named,
        /// events-per-second, bytes-per-second, bytes-in-flight, streams, connections or subscriptions
        limit: Limit,
        /// A number, a size such as 10MiB, or `none`
        most: String,
    },
    /// Remove all settings of a user or a role
    Remove(Named),
    /// Show all users and roles
    List(Listing),
    /// Show whether a user may do something, and which permission allows it
    Explain {
        /// Name of the user
        name: String,
        /// read, append, consume, declare, delete, operate or administer
        verb: String,
        /// A stream, a category or a prefix
        streams: Option<String>,
        #[command(flatten)]
        connect: Connect,
    },
}

/// Connection for a change
#[derive(Debug, clap::Args)]
pub struct Changing {
    #[command(flatten)]
    regions: Wanted,
    #[command(flatten)]
    connect: Connect,
}

/// Rules of a role
#[derive(Debug, clap::Args)]
pub struct Rules {
    /// Name of the role
    role: String,
    /// Verbs, separated by commas: read, append, consume, declare, delete, operate, administer
    verbs: String,
    /// A category (orders), a stream (orders-1), a prefix ('orders-eu*'), or '*'. Not for operate and administer
    streams: Option<String>,
    #[command(flatten)]
    connect: Changing,
}

/// Role of a user
#[derive(Debug, clap::Args)]
pub struct Assignment {
    /// Name of the user
    name: String,
    /// Name of the role
    role: String,
    #[command(flatten)]
    connect: Changing,
}

/// User or role
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Kind of the name that follows
    #[arg(value_parser = ["user", "role"])]
    kind: String,
    /// Name of the user or the role
    name: String,
    #[command(flatten)]
    connect: Changing,
}

impl Rules {
    fn changes(&self, removed: bool) -> Result<Vec<Change>> {
        let change = |verb| {
            Ok(Change {
                holder: Holder::Role(self.role.clone()),
                setting: Setting::Rule(rule(verb, self.streams.as_deref())?),
                removed,
            })
        };
        self.verbs.split(',').map(change).collect()
    }
}

impl Assignment {
    fn changes(&self, removed: bool) -> Vec<Change> {
        vec![Change {
            holder: Holder::User(self.name.clone()),
            setting: Setting::Role(self.role.clone()),
            removed,
        }]
    }
}

impl Named {
    fn holder(&self) -> Holder {
        let kind = if self.kind == "user" { Holder::User } else { Holder::Role };
        kind(self.name.clone())
    }
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Allow(rules) => change(&rules.connect, rules.changes(false)?).await,
        Command::Revoke(rules) => take_back(&rules.connect, rules.changes(true)?).await,
        Command::Assign(role) => change(&role.connect, role.changes(false)).await,
        Command::Unassign(role) => take_back(&role.connect, role.changes(true)).await,
        Command::Password { name, scram: Some(scram), connect: Changing { regions, connect } } => {
            let password = new_password(&name)?;
            check_password(&password)?;
            let scram = if scram == "sha-256" { Scram::Sha256 } else { Scram::Sha512 };
            let change = Change {
                holder: Holder::User(name),
                setting: Setting::Password(
                    scram.hash(&password, OsSeeds.next_u128().to_le_bytes()),
                ),
                removed: false,
            };
            let client = connect.client().await?;
            // The call for changes would hash it again.
            anabranch_procedures::partitions::append(&client, change.event().into()).await?;
            println!("{change}");
            Ok(regions.wait(&client).await)
        }
        Command::Password { name, scram: None, connect } => {
            let setting = Setting::Password(new_password(&name)?);
            change(&connect, vec![Change { holder: Holder::User(name), setting, removed: false }])
                .await
        }
        Command::Quota { of, limit, most } => {
            let removed = most == "none";
            let setting =
                Setting::Quota(limit, if removed { NonZeroU64::MAX } else { amount(&most)? });
            change(&of.connect, vec![Change { holder: of.holder(), setting, removed }]).await
        }
        Command::Remove(of) => remove(&of.connect, &of.holder()).await,
        Command::List(listing) => {
            for of_one in settings(&listing.connect.client().await?)
                .await?
                .chunk_by(|one, next| one.holder == next.holder)
            {
                let words: Vec<_> = of_one.iter().map(|one| one.setting.to_string()).collect();
                listing.print(
                    &format!("{}: {}", of_one[0].holder, words.join(", ")),
                    &as_json(of_one),
                );
            }
            Ok(Exit::Done)
        }
        Command::Explain { name, verb, streams, connect } => {
            let wanted = rule(&verb, streams.as_deref())?;
            let answer =
                connect.client().await?.explain_access(&name, wanted).await.map_err(explain)?;
            println!(
                "{}: {}",
                if answer.allowed { "allowed" } else { "denied" },
                clean(&answer.why)
            );
            Ok(Exit::Done)
        }
    }
}

/// Returns the settings of one user or role.
fn as_json(settings: &[Change]) -> Value {
    let mut has_password = false;
    let mut roles = Vec::new();
    let mut permissions = Vec::new();
    let mut quotas = Map::new();
    for one in settings {
        match &one.setting {
            Setting::Password(_) => has_password = true,
            Setting::Role(role) => roles.push(role),
            Setting::Rule(rule) => {
                permissions
                    .push(json!({"verb": rule.verb.to_string(), "streams": rule.streams_text()}));
            }
            Setting::Quota(limit, most) => {
                drop(quotas.insert(limit.to_string(), most.get().into()))
            }
        }
    }
    match &settings[0].holder {
        Holder::User(name) => {
            json!({"user": name, "has_password": has_password, "roles": roles, "quotas": quotas})
        }
        Holder::Role(name) => json!({"role": name, "permissions": permissions, "quotas": quotas}),
    }
}

fn rule(verb: &str, streams: Option<&str>) -> Result<Rule, WrongUsage> {
    Rule::parse(verb, streams.unwrap_or_default()).map_err(|wrong| WrongUsage(wrong.to_string()))
}

fn amount(text: &str) -> Result<NonZeroU64, WrongUsage> {
    let amount = text.parse().ok().or_else(|| NonZeroU64::new(text.parse::<Size>().ok()?.0));
    amount.ok_or_else(|| {
        WrongUsage(format!(
            "the quota {text:?} must be a number above 0, a size such as 10MiB, or `none`"
        ))
    })
}

async fn settings(client: &Client) -> Result<Vec<Change>> {
    settings_in(client.list_access().await.map_err(explain)?)
}

fn settings_in(listed: ListAccessResponse) -> Result<Vec<Change>> {
    if !listed.enabled {
        eprintln!("warning: access control is off at this node, so every caller may do everything");
    }
    listed.settings.into_iter().map(|one| Ok(one.try_into()?)).collect()
}

async fn change(Changing { regions, connect }: &Changing, changes: Vec<Change>) -> Result<Exit> {
    let client = connect.client().await?;
    client.change_access(changes.clone()).await.map_err(explain)?;
    changes.iter().for_each(|change| println!("{change}"));
    Ok(regions.wait(&client).await)
}

/// Returns the settings, and those that were removed. Removing one again waits until all regions know of it.
async fn ever_set(connect: &Changing) -> Result<Vec<Change>> {
    let client = connect.connect.client().await?;
    let mut listed = client.list_access_changes().await.map_err(explain)?;
    let changes = std::mem::take(&mut listed.changes);
    let mut all = settings_in(listed)?;
    for last in changes {
        let change = last.setting.map(Change::try_from).transpose()?;
        all.extend(change.filter(|change| change.removed));
    }
    Ok(all)
}

/// Removes settings that exist or have existed. A typing mistake must not look as if a permission was gone.
async fn take_back(connect: &Changing, changes: Vec<Change>) -> Result<Exit> {
    let known = ever_set(connect).await?;
    for Change { holder, setting, .. } in &changes {
        let exists = known.iter().any(|one| one.holder == *holder && one.setting == *setting);
        ensure!(
            exists,
            "nothing was changed: {holder} does not have `{setting}`; see `anabranch access list`"
        );
    }
    change(connect, changes).await
}

async fn remove(connect: &Changing, holder: &Holder) -> Result<Exit> {
    let mut known = ever_set(connect).await?;
    known.retain(|one| one.holder == *holder || matches!((holder, &one.setting), (Holder::Role(role), Setting::Role(has)) if role == has));
    ensure!(!known.is_empty(), "there is no {holder}");
    if known.iter().any(|one| !one.removed) {
        known.retain(|one| !one.removed);
    }
    change(connect, known.into_iter().map(|one| Change { removed: true, ..one }).collect()).await
}
