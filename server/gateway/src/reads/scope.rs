//! Cursors that come back with another target, filter or query.
//!
//! Such a read is refused if the cursor has passed over an event that it wants. So a reader may narrow its filter, or
//! add a type that has no events yet.

use anabranch_base::hex::to_hex;
use anabranch_core::Cursor;
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::context::Scope;
use anabranch_core::event::category;
use anabranch_core::groups::Settings;
use anabranch_core::query::{Item, Query};
use anabranch_log::store::PlacedEvent;
use anabranch_proto::convert::invalid;
use anabranch_views::read::{Content, Filter, From, Spec, Target};
use tonic::Status;

use super::not_read;
use crate::refusal::of_read;
use crate::{Pass, Reads};

/// Number of events after which a search gives up, and the read is refused.
const SEARCHED_MAX: usize = 100_000;

pub(crate) fn of_target(target: &Target) -> Scope {
    match target {
        Target::Stream(name) => Scope::stream(name),
        Target::Category(name) => Scope::category(name),
        Target::All => Scope::default(),
    }
}

pub(crate) fn of_spec(Spec { target, filter, .. }: &Spec, upcast: bool) -> Scope {
    let scope = of_target(target).filtered(&filter.types, &filter.stream_prefixes);
    let scope = filter.times.iter().cloned().fold(scope, Scope::during).matching(&filter.query);
    // A condition may add types to a query that has none.
    let types_matter = !filter.types.is_empty() || !filter.query.items.is_empty();
    if upcast && types_matter { scope.upcast() } else { scope }
}

/// Adds the caller's permissions to the scope of a read, if they hide a part of its target. Conditions check them.
pub(crate) fn with_permissions(mut scope: Scope, spec: &Spec, pass: &Pass) -> Scope {
    let wanted = Verb::Read.on(spec.target.streams());
    if let Some(permissions) = pass.permissions().filter(|_| !pass.may(&wanted)) {
        let [mut streams, mut categories, mut prefixes] = [const { Vec::new() }; 3];
        for part in permissions.parts_of(&wanted) {
            match part {
                Streams::Stream(name) => streams.push(name.as_str()),
                Streams::Category(name) => categories.push(name.as_str()),
                Streams::Prefix(name) => prefixes.push(name.as_str()),
            }
        }
        scope = scope.restricted(&streams, &categories, &prefixes);
    }
    match &spec.from {
        From::Cursor(cursor) => scope.continuing(cursor.scope()),
        _ => scope,
    }
}

pub(crate) fn of_group(Settings { category, types, stream_prefixes, .. }: &Settings) -> Scope {
    let streams = if category.is_empty() { Scope::default() } else { Scope::category(category) };
    streams.filtered(types, stream_prefixes)
}

/// Returns true if a scope has all streams of a target that begin with `prefix`.
pub(crate) fn has_streams(scope: &Scope, target: &Target, prefix: &str) -> bool {
    match target {
        Target::Stream(name) => scope.has_stream(name, category(name)),
        Target::Category(name) => scope.has_streams(prefix, Some(name)),
        Target::All => {
            scope.has_streams(prefix, Some(category(prefix)).filter(|name| *name != prefix))
        }
    }
}

pub(crate) fn refusal(field: &str, cursor: &Cursor, skipped: &str) -> Status {
    let unscoped = to_hex(&cursor.clone().unscoped().encode());
    let problem = format!(
        "was taken with another target or filter, and {skipped}; read from the start, or skip on purpose with the cursor {unscoped}"
    );
    invalid(field, &problem)
}

/// Returns the entries of a filter's list that a scope lacks, if any. An empty list stands for all names.
fn added(list: &[String], has: impl Fn(Option<&str>) -> bool) -> Option<Vec<String>> {
    let added = Vec::from_iter(list.iter().filter(|name| !has(Some(name))).cloned());
    (!added.is_empty() || (list.is_empty() && !has(None))).then_some(added)
}

impl Reads {
    /// Refuses a read with this scope if its cursor has passed over one of its events.
    #[anabranch_base::boxed]
    pub(crate) async fn check_scope(
        &self,
        pass: &Pass,
        spec: &Spec,
        scope: &Scope,
    ) -> Result<(), Status> {
        let From::Cursor(cursor) = &spec.from else { return Ok(()) };
        let old = cursor.scope();
        if old.is_all() || old == scope {
            return Ok(());
        }
        let mut wanted = Filter { with_truncations: false, ..spec.filter.clone() };
        let older = if scope.is_upcast() || old.is_upcast() {
            self.older_types(&spec.target, &spec.filter, &mut 0).await?
        } else {
            Default::default()
        };
        if scope.is_upcast() {
            older.widen(&spec.filter, &mut wanted);
        }
        let was_delivered = |kind: Option<&str>, tags: &[String]| {
            let has = |kind: &str| old.has_events(Some(kind), tags);
            old.has_events(kind, tags)
                || (old.is_upcast() && kind.is_some_and(|kind| older.newer(kind).any(has)))
        };
        let is_left_out = |one: &PlacedEvent| {
            let event = &one.event;
            let unix_ms = event.happened().unix_ms.unwrap_or(one.stamp().unix_ms());
            !(was_delivered(Some(&event.kind), &Vec::from_iter(event.tags().map(str::to_owned)))
                && old.has_stream(&event.stream, category(&event.stream))
                && old.times().contains(&unix_ms))
        };
        // One search for each way in which the read is wider, so that the index skips what was delivered.
        let mut wider = Vec::new();
        if let Some(types) = added(&wanted.types, |kind| was_delivered(kind, &[]))
            && !old.has_matches(&wanted.query, &types)
        {
            let items =
                Vec::from_iter(wanted.query.items.iter().filter_map(|Item { types, tags }| {
                    let types = added(types, |kind| was_delivered(kind, tags))?;
                    Some(Item { types, tags: tags.clone() })
                }));
            if !items.is_empty() || wanted.query.items.is_empty() {
                wider.push(Filter { types, query: Query { items }, ..wanted.clone() });
            }
        }
        if let Some(stream_prefixes) = added(&wanted.stream_prefixes, |prefix| {
            has_streams(old, &spec.target, prefix.unwrap_or_default())
        }) {
            wider.push(Filter { stream_prefixes, ..wanted.clone() });
        }
        let now = scope.times();
        for times in
            [now.start..now.end.min(old.times().start), now.start.max(old.times().end)..now.end]
        {
            if !times.is_empty() {
                wider.push(Filter { times: Some(times), ..wanted.clone() });
            }
        }
        for filter in wider {
            let search = Spec {
                filter,
                session: cursor.context.clone(),
                session_wait: spec.session_wait,
                ..Spec::of(spec.target.clone())
            };
            if let Some(skipped) = self.find_skipped(pass, search, is_left_out).await? {
                return Err(refusal("cursor", cursor, &skipped));
            }
        }
        Ok(())
    }

    /// Describes the first event within the session of `search` that was left out.
    async fn find_skipped(
        &self,
        pass: &Pass,
        search: Spec,
        is_left_out: impl Fn(&PlacedEvent) -> bool,
    ) -> Result<Option<String>, Status> {
        let cut = search.session.clone();
        let mut reader = self.open(pass, search).await.map_err(not_read)?;
        let mut searched = 0;
        while let Some((frame, _)) = reader.next_frame().await.map_err(of_read)? {
            if let Content::Batch(events) = &frame.content {
                let mut covered =
                    events.iter().map(|one| &one.event).filter(|one| cut.covers_dot(&one.dot()));
                if let Some(PlacedEvent { event, .. }) = covered.find(|one| is_left_out(one)) {
                    return Ok(Some(format!("would skip {} in {}", &*event.kind, &*event.stream)));
                }
            }
            searched += frame.content.events();
            if frame.cursor.is_some_and(|read| read.context.covers(&cut)) {
                break;
            }
            if searched > SEARCHED_MAX {
                return Ok(Some("may skip events".to_owned()));
            }
        }
        Ok(None)
    }
}
