//! Warnings about the things that a recovery leaves to the operator.

use std::collections::BTreeSet;

use anabranch_client::Client;
use anabranch_client::wire::StatusResponse;
use anabranch_core::format::Format;
use anabranch_proto::Message;
use anabranch_proto::v1::access_setting::Holder;
use anyhow::{Result, ensure};

use super::super::say;
use crate::commands::print::clean;

/// Largest number of names in a warning.
const NAMED_MAX: usize = 20;

/// Newest format of the first release that tells retry keys.
const TELLS_RETRY_KEYS: Format = Format(4);

/// Warns that the node whose status this is has told no retry keys. Fails if a permission is all that is missing.
pub(super) fn of_retry_keys(there: &StatusResponse, is_dry: bool) -> Result<()> {
    let StatusResponse { region, version, .. } = there;
    let own = there.nodes.iter().find(|node| node.node == there.node);
    let risk = "so a client that retries a recovered append would write it twice";
    if own.is_none_or(|node| node.reads < TELLS_RETRY_KEYS.0.into()) {
        eprintln!(
            "warning: {region} runs release {}, which tells no retry keys, {risk}. \
             To keep them, start {region} with this release before you recover its events",
            clean(version)
        );
        return Ok(());
    }
    let problem = format!(
        "{region} tells retry keys only to a user with the permission `operate`, {risk}. Run this as a user who \
         had that permission before {region} was removed, such as an administrator"
    );
    ensure!(is_dry, "nothing was appended: {problem}");
    eprintln!("warning: {problem}");
    Ok(())
}

/// Warns if the region whose status this is still accepts appends.
pub(super) fn of_open_source(there: &StatusResponse) {
    let region = &there.region;
    // A region that lacks purged events cannot import its removal, and becomes a guest instead.
    if say::find(there, region).is_some_and(|own| !matches!(&*own.part, "sealed" | "guest")) {
        eprintln!(
            "warning: {region} has not heard that it is removed, so it may still accept appends. Keep its \
             clients away, or let it reach a member and run this again"
        );
    }
}

/// Warns of streams in which a recovered event follows events that its writer did not know.
pub(super) fn of_overtaken(streams: &BTreeSet<String>) {
    if !streams.is_empty() {
        eprintln!(
            "warning: these streams have events that the lost ones did not know, and may contradict them: {}",
            some_of(streams)
        );
    }
}

/// Warns of users and roles that differ. Their changes cannot be read as events, so a lost revocation is not listed.
pub(super) async fn of_access(member: &Client, sealed: &Client, region: &str) {
    let (ours, theirs) = match tokio::try_join!(member.list_access(), sealed.list_access()) {
        Ok((ours, theirs)) => (ours.settings, theirs.settings),
        Err(error) => {
            return eprintln!("warning: users and roles were not compared with {region}: {error}");
        }
    };
    // A list has no setting twice.
    let mut differing = BTreeSet::new();
    for setting in ours.iter().chain(&theirs) {
        let name = match &setting.holder {
            Some(Holder::User(name)) => format!("user {name}"),
            Some(Holder::Role(name)) => format!("role {name}"),
            None => continue,
        };
        let key = (name, setting.encode_to_vec());
        if !differing.remove(&key) {
            differing.insert(key);
        }
    }
    let holders = BTreeSet::from_iter(differing.into_iter().map(|(name, _)| name));
    if !holders.is_empty() {
        eprintln!(
            "warning: changes of access are not recovered. Compare `anabranch access list` with {region} for: {}",
            some_of(&holders)
        );
    }
}

fn some_of(names: &BTreeSet<String>) -> String {
    let named = Vec::from_iter(names.iter().take(NAMED_MAX).map(|name| clean(name))).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named}, and {more} more"),
    }
}
