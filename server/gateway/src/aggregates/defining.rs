//! Declares a definition in all shards, after a check of what it changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::aggregate::{DEFINITION_BYTES, Definition, Dropped};
use anabranch_core::declared::Declare;
use anabranch_core::json::vet;
use anabranch_core::region::Region;
use anabranch_core::{Context, Refusal};
use anabranch_log::store::StoreError;
use anabranch_proto::{convert, v1};
use anabranch_shard::Shard;
use anabranch_views::aggregates::REBUILD;
use anabranch_views::read::Target;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::defaults::Sent;
use super::{newest, refused};
use crate::admin::declare::{End, in_turn};
use crate::sessions::token_of;
use crate::{Aggregates, Call};

/// Reads the definition of a request.
pub(super) fn read(text: &[u8]) -> Result<Sent, Status> {
    vet(text, DEFINITION_BYTES, 2).map_err(|unfit| wrong(&unfit))?;
    let json = serde_json::from_slice(text)
        .map_err(|error| wrong(&format!("is not valid JSON: {error}")))?;
    let definition = Definition::from_json(&json).map_err(|bad| wrong(&bad))?;
    Ok(Sent { definition, names_bad_events: json.get("bad_events").is_some() })
}

fn wrong(problem: &dyn std::fmt::Display) -> Status {
    convert::invalid("definition", &problem.to_string())
}

impl Aggregates {
    /// Refuses a new version with a mistake that stored definitions may have.
    pub(super) async fn check_statements(
        &self,
        request: &v1::DefineRequest,
        next: &Definition,
    ) -> Result<(), Status> {
        let Err(bad) = next.check_new() else { return Ok(()) };
        let first = self.gateway.first_shard();
        let (known, _) = self.known_definition(first, request, &next.category).await?;
        if known.is_some_and(|known| known.version >= next.version) {
            Ok(())
        } else {
            Err(wrong(&bad))
        }
    }

    /// Refuses a higher version while another region may have declared the present one in another way. A higher version is
    /// not merged, so that region's events would stop counting.
    pub(super) async fn check_agreed(
        &self,
        request: &v1::DefineRequest,
        next: &Definition,
    ) -> Result<(), Status> {
        let Definition { category, version, .. } = next;
        let first = self.gateway.first_shard();
        let (known, _) = self.known_definition(first, request, category).await?;
        let Some(known) = known.filter(|known| known.version < *version) else { return Ok(()) };
        let deadline = Instant::now() + self.gateway.session_wait_ms(request.deadline_ms);
        if first.aggregates().await_agreed(category, deadline).await.map_err(refused)? {
            return Ok(());
        }
        Err(convert::refusal_status(Refusal::no_leader(format!(
            "not all regions have confirmed version {} of {category}. Version {version} would replace what they have \
             declared meanwhile, so wait until they are connected, or force the change",
            known.version
        ))))
    }

    /// Refuses a higher version that undoes a merge. Its author has probably not seen the other region's declaration.
    pub(super) async fn check_merge_kept(
        &self,
        request: &v1::DefineRequest,
        next: &Definition,
    ) -> Result<(), Status> {
        let first = self.gateway.first_shard();
        let (known, _) = self.known_definition(first, request, &next.category).await?;
        let Some(known) = known.filter(|known| known.version < next.version) else { return Ok(()) };
        let declarations = first.aggregates().declarations(&known).await.map_err(refused)?;
        let merged_in = Vec::from_iter(declarations.iter().flat_map(|one| one.lacks_of(&known)));
        let mut undone = next.lacks_of(&known);
        undone.retain(|part| merged_in.contains(part));
        if undone.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "version {} of {} lacks what the merge of several regions has added to version {}: {}. Declare that too, or \
             force the change",
            next.version,
            next.category,
            known.version,
            undone.join("; ")
        );
        let count = undone.len() as u64;
        Err(convert::invalid_as(Code::FailedPrecondition, "definition", &problem, 0, count))
    }

    /// Refuses the next version of a definition if stored operations or events would stop counting.
    pub(super) async fn check_nothing_dropped(
        &self,
        call: &Call,
        request: &v1::DefineRequest,
        next: &Definition,
    ) -> Result<(), Status> {
        let shards = self.gateway.shards();
        let (known, _) = self.known_definition(shards.first(), request, &next.category).await?;
        let Some(known) = known.filter(|known| known.version == next.version - 1) else {
            return Ok(());
        };
        let pass = Arc::clone(&call.pass);
        let mut dropped = Dropped::default();
        for shard in shards.iter() {
            let trial = shard.aggregates().dropped(&known, next, &pass.account);
            dropped.add(trial.await.map_err(refused)?);
        }
        shards.iter().for_each(|shard| shard.aggregates().end_trial());
        if dropped.count() == 0 {
            return Ok(());
        }
        let problem = format!(
            "version {} of {} would drop {dropped}. Keep the field and its type, guard the statement with \
             `when exists`, or force the change",
            next.version, next.category
        );
        Err(convert::invalid_as(
            Code::FailedPrecondition,
            "definition",
            &problem,
            0,
            dropped.count(),
        ))
    }

    /// Gives the first shard's definition to the shards that an earlier change did not reach. No shard may skip a version.
    pub(super) async fn finish_defining(
        &self,
        call: &Call,
        request: &v1::DefineRequest,
        next: &Definition,
    ) -> Result<(), Status> {
        let mut first = None;
        for shard in self.gateway.admin().shards_of_rules() {
            let (known, _) = self.known_definition(shard, request, &next.category).await?;
            if let Some(first) = first.get_or_insert_with(|| known.clone())
                && first.version < next.version
                && known.is_none_or(|known| known.version < first.version)
            {
                self.define_in(shard, call, request, first).await?;
            }
        }
        Ok(())
    }

    /// Returns the definition in a shard, once it holds what the caller has seen, and also what that is.
    async fn known_definition(
        &self,
        shard: &Shard,
        asked: &v1::DefineRequest,
        category: &str,
    ) -> Result<(Option<Arc<Definition>>, Context), Status> {
        let seen = self
            .gateway
            .await_session(shard, asked.session_token.clone(), asked.deadline_ms)
            .await?;
        Ok((newest(shard, category).await?, seen))
    }

    pub(super) async fn define_in(
        &self,
        shard: &Shard,
        call: &Call,
        request: &v1::DefineRequest,
        definition: &Definition,
    ) -> Result<v1::DefineResponse, Status> {
        let define = |end| self.define_at(shard, call, request, definition, end);
        in_turn::<Definition, _, _>(shard, &definition.category, define).await
    }

    async fn define_at(
        &self,
        shard: &Shard,
        call: &Call,
        request: &v1::DefineRequest,
        definition: &Definition,
        end: End,
    ) -> Result<v1::DefineResponse, Status> {
        let mut response = v1::DefineResponse {
            category: definition.category.clone(),
            version: definition.version,
            ..v1::DefineResponse::default()
        };
        let (known, seen) = self.known_definition(shard, request, &definition.category).await?;
        if let Some(known) = known {
            // Another region's declaration was merged with it, or a later version has replaced it.
            let was_declared = known.version >= definition.version
                && *known != *definition
                && shard
                    .aggregates()
                    .declarations(definition)
                    .await
                    .map_err(refused)?
                    .contains(definition);
            if was_declared && known.version == definition.version {
                check_in_force(&known, definition)?;
            }
            if was_declared || *known == *definition {
                let target = Target::Stream(Definition::stream_of(&known.category));
                return Ok(v1::DefineResponse {
                    repeated: true,
                    version: known.version,
                    session_token: token_of(shard, target, seen).await,
                    ..response
                });
            }
            check_version(&known, definition)?;
        }
        let session_token = request.session_token.clone();
        let append = v1::AppendRequest { session_token, ..end.declaring(definition) };
        let appended = self.gateway.admin().append_rule(shard, call, append).await?;
        (response.dot, response.session_token) = (appended.first, appended.session_token);
        Ok(response)
    }

    /// Declares each definition again, because the events of an `object` of the archive are given up. Every node then computes
    /// the aggregates without them. A definition that is among them stays in force. A second call repeats no declaration.
    pub(crate) async fn rebuild_without(&self, shard: &Shard, object: &str) -> Result<(), Status> {
        for definition in readable_definitions(shard).await?.into_values() {
            let mut append =
                End::of::<Definition>(shard, &definition.category).declaring(&*definition);
            for event in &mut append.events {
                let mut id = blake3::Hasher::new();
                id.update(object.as_bytes()).update(&event.payload);
                event.id = id.finalize().as_bytes()[..16].to_vec().into();
                event.metadata.insert(REBUILD.to_owned(), String::new());
            }
            self.gateway
                .appends()
                .append(Call::new(self.gateway.access().own_pass(), None).to(shard), append)
                .await?;
        }
        Ok(())
    }
}

/// Returns the newest definition of each category, although an object of the archive is lost.
///
/// The follower may be stuck at that object, and the log may have a declaration in it. So each fills the gaps of the other.
async fn readable_definitions(shard: &Shard) -> Result<BTreeMap<String, Arc<Definition>>, Status> {
    shard.aggregates().catch_up().await;
    let of = shard.clone();
    let prefix = Definition::stream_of("");
    let listing = shard.region(Region::listing);
    let (followed, streams) = blocking({
        let prefix = prefix.clone();
        move || (of.aggregates().definitions(), listing.streams(&prefix, "", usize::MAX).listed)
    })
    .await;
    // A definition that is being built follows the one that is served.
    let mut all = BTreeMap::from_iter(
        followed.into_iter().map(|it| (it.definition.category.clone(), it.definition)),
    );
    for category in streams.iter().filter_map(|stream| stream.name.strip_prefix(&prefix)) {
        match shard.aggregates().newest(category).await {
            Ok(newest) => all.extend(newest.map(|newest| (category.to_owned(), newest))),
            Err(StoreError::Log(error)) if error.is_lost_object() => {}
            Err(error) => return Err(refused(error.into())),
        }
    }
    Ok(all)
}

/// Refuses a declared definition of which the merge with another one has left something out.
fn check_in_force(merged: &Definition, declared: &Definition) -> Result<(), Status> {
    let lacking = merged.lacks_of(declared);
    if lacking.is_empty() {
        return Ok(());
    }
    let Definition { category, version, .. } = merged;
    let problem = format!(
        "is {version}, and was merged with another region's version {version} of {category}. Not in force: {}. Declare \
         version {} with what you need of both",
        lacking.join("; "),
        version.saturating_add(1)
    );
    let version = u64::from(*version);
    Err(convert::invalid_as(
        Code::FailedPrecondition,
        "definition.version",
        &problem,
        version,
        version,
    ))
}

/// Refuses a changed definition that does not have a higher version.
fn check_version(known: &Definition, wanted: &Definition) -> Result<(), Status> {
    let next = known.version.saturating_add(1);
    if wanted.version >= next {
        return Ok(());
    }
    let changed = known.fields.keys().filter_map(|name| {
        let old = known.type_of(name)?;
        match wanted.type_of(name) {
            Some(new) if new != old => Some(format!("fields.{name} was {old} and would be {new}")),
            Some(_) => None,
            None => Some(format!("fields.{name} would be gone")),
        }
    });
    let changed: Vec<_> = changed.collect();
    let what =
        if changed.is_empty() { "it says something else".into() } else { changed.join(", ") };
    let problem = format!(
        "is {}, and version {} of {} is there: {what}. A change needs version {next}; its aggregates are \
         built anew from the events",
        wanted.version, known.version, known.category
    );
    let limit = known.version.into();
    let actual = wanted.version.into();
    let code = Code::FailedPrecondition;
    let field = "definition.version";
    Err(convert::invalid_as(code, field, &problem, limit, actual))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(version: u32, fields: serde_json::Value) -> Definition {
        Definition::from_json(&json!({ "category": "c", "version": version, "fields": fields }))
            .unwrap()
    }

    #[test]
    fn a_change_needs_a_higher_version_and_says_what_changes() {
        let known = definition(2, json!({ "n": "pn-counter", "m": "max" }));
        assert!(check_version(&known, &definition(3, json!({ "n": "g-counter" }))).is_ok());
        let status =
            check_version(&known, &definition(2, json!({ "n": "g-counter" }))).unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        let text = status.message();
        assert!(
            text.contains("fields.m would be gone, fields.n was pn-counter and would be g-counter"),
            "{text}"
        );
        assert!(text.contains("needs version 3"), "{text}");
    }
}
