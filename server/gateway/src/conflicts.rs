//! Listing and resolving conflicts, and their policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::conflict::{Breach, Declaration, Policy, RESOLVED, Resolution};
use anabranch_core::context::Scope;
use anabranch_core::declared::Declare;
use anabranch_core::limits::{HEARTBEAT_DEFAULT, HEARTBEAT_MIN, SESSION_WAIT_DEFAULT};
use anabranch_core::{
    Context, Cursor, Dot, ReadOrder, Region, RegionName, SessionToken, ShardId, class,
};
use anabranch_proto::convert::{self, Problem, invalid, read_order, refusal_status};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::conflicts::{Query, Shown};
use anabranch_views::moved::Moved;
use anabranch_views::read::Target;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::aggregates::check_losers_chosen;
use super::page::{PAGE_DEFAULT, page_size};
use super::refusal::{of_conflict, write_lost};
use crate::admin::declare::{End, in_turn};
use crate::admin::rules::in_each;
use crate::entry::until_sealed;
use crate::reads::cursors::stamped;
use crate::reads::reading::covering;
use crate::reads::{not_read, scope};
use crate::sessions::session_token;
use crate::{Call, Gateway, Pass, Shards, seen_in};

/// Longest time that the call which sets a policy waits for the other regions.
const SPREAD_WITHIN: Duration = Duration::from_secs(1);

/// Conflicts between concurrent events.
#[derive(Clone)]
pub struct Conflicts {
    pub(crate) gateway: Gateway,
}

impl Conflicts {
    /// Returns a page of conflicts.
    #[anabranch_base::boxed]
    pub async fn list(
        &self,
        Call { pass, .. }: Call,
        request: v1::ListConflictsRequest,
    ) -> Result<v1::ListConflictsResponse, Status> {
        let query = Query {
            target: self.whose(&pass, request.category, request.stream)?,
            order: read_order("order", request.order)?,
            after: cursor(request.after, request.order)?,
            from: None,
            of_any_region: false,
            open_only: request.open_only,
            with_breaches: request.with_breaches,
            limit: page_size(request.limit)?,
            session: session_token(request.session_token)?.context,
        };
        let mut lists = Lists::new(self, query, request.deadline_ms).await?;
        let page = lists.page(&pass, self.gateway.session_wait_ms(request.deadline_ms)).await?;
        pass.account.check()?;
        Ok(page)
    }

    /// Returns conflicts as they are found.
    #[anabranch_base::boxed]
    pub async fn subscribe(
        &self,
        Call { pass, .. }: Call,
        request: v1::SubscribeConflictsRequest,
    ) -> Result<BoxStream<'static, Result<v1::ListConflictsResponse, Status>>, Status> {
        let shards = self.gateway.shards();
        let order = read_order("order", request.order)?;
        let mut after = cursor(request.after, request.order)?;
        if request.from_now {
            if after.is_some() {
                return Err(invalid("from_now", "is not for a subscription with a cursor"));
            }
            let now = after.insert(Cursor::start(order));
            for shard in shards.iter() {
                now.context.merge(&shard.conflicts().now(order).await.context);
            }
        }
        let query = Query {
            target: self.whose(&pass, request.category, request.stream)?,
            order,
            after,
            from: None,
            of_any_region: true,
            open_only: request.open_only,
            with_breaches: request.with_breaches,
            limit: PAGE_DEFAULT,
            session: session_token(request.session_token)?.context,
        };
        let lists = Lists::new(self, query, request.deadline_ms).await?;
        let heartbeat = match request.heartbeat_ms {
            0 => HEARTBEAT_DEFAULT,
            ms => Duration::from_millis(ms.into()).max(HEARTBEAT_MIN),
        };
        let within = self.gateway.session_wait_ms(request.deadline_ms);
        let moved = lists.of.iter().map(|(shard, _)| shard.conflicts().moved(order)).collect();
        let quotas = pass.subscription().map_err(refusal_status)?;
        let feed = Feed { pass: Arc::clone(&pass), lists, within, heartbeat, moved, spoke: None };
        let conflicts = self.clone();
        let frames = stream::unfold(Some(feed), move |open| {
            let over = conflicts.gateway.clone().ended();
            async move {
                let mut feed = open?;
                let next = tokio::select! {
                    biased;
                    status = over => Err(status),
                    next = feed.next() => next,
                };
                match next {
                    Ok(frame) => Some((Ok(frame), Some(feed))),
                    Err(status) => Some((Err(status), None)),
                }
            }
        });
        Ok(self.gateway.while_allowed(pass, quotas, until_sealed(&self.gateway, frames)))
    }

    /// Sets the conflict policy of a category or a pattern.
    #[anabranch_base::boxed]
    pub async fn set_policy(
        &self,
        call: Call,
        request: v1::SetPolicyRequest,
    ) -> Result<v1::SetPolicyResponse, Status> {
        let message = &request;
        let category = self.gateway.name("category", message.category.clone())?;
        call.check(&Verb::Declare.on(Streams::Category(category.clone())))?;
        let policy = policy(&message.policy, &message.regions)?;
        check_policy_name(self.gateway.first_shard(), &category, &policy)?;
        let set_in = |shard| {
            let (call, request, policy) = (&call, &request, &policy);
            let set = move |end| self.set_policy_in(shard, call, request, policy.clone(), end);
            in_turn::<Declaration, _, _>(shard, &message.category, set)
        };
        let set = in_each(self.gateway.admin().shards_of_rules(), set_in).await?;
        await_spread(self.gateway.shards()).await;
        Ok(set)
    }

    /// Lists the policies, and counts the conflicts.
    #[anabranch_base::boxed]
    pub async fn policies(
        &self,
        Call { pass, .. }: Call,
        request: v1::PoliciesRequest,
    ) -> Result<v1::PoliciesResponse, Status> {
        let order = read_order("order", request.order)?;
        let wanted = |category: &str| {
            // An administrator also gets the conflicts of system streams in the list.
            (request.category.is_empty() || request.category == category)
                && (pass.sees(&Streams::Category(category.to_owned()))
                    || pass.may_on(Verb::Read, category))
        };
        let within = self.gateway.session_wait_ms(request.deadline_ms);
        let deadline = Instant::now() + within;
        let mut response = v1::PoliciesResponse::default();
        let mut counts = BTreeMap::<_, v1::ConflictCount>::new();
        for shard in self.gateway.shards().iter() {
            let overview = shard.conflicts().overview_now(order, deadline).await;
            let overview = overview.map_err(|error| of_conflict(error, within))?;
            response.position += overview.position;
            let is_listed = |declaration: &Declaration| {
                response.policies.iter().any(|known| {
                    known.category == declaration.category
                        && known.policy == declaration.policy.name()
                        && known.regions == regions(&declaration.policy)
                })
            };
            let mut policies = overview.policies;
            // A category is listed twice if a change has not reached all shards.
            policies
                .retain(|one| wanted(&one.declaration.category) && !is_listed(&one.declaration));
            let policies = policies.into_iter();
            response.policies.extend(policies.map(|declared| v1::DeclaredPolicy {
                version: declared.declaration.version,
                policy: declared.declaration.policy.name().to_owned(),
                regions: regions(&declared.declaration.policy),
                category: declared.declaration.category.clone(),
                dot: Some((&declared.dot).into()),
                unix_ms: declared.stamp.unix_ms(),
            }));
            for (category, count) in
                overview.counts.into_iter().filter(|(category, _)| wanted(category))
            {
                let sum = counts.entry(category).or_default();
                sum.conflicts += count.conflicts;
                sum.pairs = sum.pairs.saturating_add(count.pairs);
            }
        }
        response.counts.extend(
            counts.into_iter().map(|(category, sum)| v1::ConflictCount { category, ..sum }),
        );
        Ok(response)
    }

    /// Chooses the winner of a conflict.
    #[anabranch_base::boxed]
    pub async fn resolve(
        &self,
        call: Call,
        message: v1::ResolveRequest,
    ) -> Result<v1::AppendResponse, Status> {
        let stream = self.gateway.name("stream", message.stream)?;
        call.pass.check_on(Verb::Append, &stream).map_err(refusal_status)?;
        let shard = self.gateway.shards().of_stream(&stream);
        let winner = message.winner.ok_or_else(|| Problem::Missing.of("winner"))?;
        let winner = Dot::try_from(winner)?;
        let session = |token| seen_in(&session_token(token)?.context, shard).map_err(write_lost);
        let observed =
            if message.observed.is_empty() { None } else { Some(session(message.observed)?) };
        let mut seen = self.gateway.seen(message.session_token).await?;
        observed.iter().for_each(|observed| seen.merge(observed));
        let within = self.gateway.session_wait_ms(message.deadline_ms);
        let wanted = seen_in(&seen, shard).map_err(write_lost)?;
        if let Err(missing) = shard.await_context(&wanted, Instant::now() + within).await {
            let error = anabranch_views::conflicts::ConflictError::NotCaughtUp { missing };
            return Err(of_conflict(error, within));
        }
        check_winner(shard, &stream, &winner).await?;
        let payload = Resolution { winner, observed }.to_json();
        let append = v1::AppendRequest {
            events: vec![v1::NewEvent {
                stream,
                id: message.id,
                r#type: RESOLVED.to_owned(),
                payload: payload.into(),
                ..v1::NewEvent::default()
            }],
            regions: message.regions,
            regions_deadline_ms: message.regions_deadline_ms,
            first_sent_ms_ago: message.first_sent_ms_ago,
            session_token: SessionToken { context: seen }.encode(),
            ..v1::AppendRequest::default()
        };
        Ok(self.gateway.appends().append(call, append).await?)
    }

    async fn set_policy_in(
        &self,
        shard: &Shard,
        call: &Call,
        request: &v1::SetPolicyRequest,
        policy: Policy,
        end: End,
    ) -> Result<v1::SetPolicyResponse, Status> {
        let v1::SetPolicyRequest { category, version, session_token, deadline_ms, .. } =
            request.clone();
        self.gateway.await_session(shard, session_token.clone(), deadline_ms).await?;
        let deadline = Instant::now() + SESSION_WAIT_DEFAULT;
        let known = shard.conflicts().overview_now(ReadOrder::Regional, deadline).await;
        let known = known.map_err(|error| of_conflict(error, SESSION_WAIT_DEFAULT))?;
        let known = known.policies.into_iter().find(|known| known.declaration.category == category);
        let known = known.map(|known| known.declaration);
        // The first shard has checked the version. Another one may have missed a change.
        let version = if shard.id() == ShardId(0) { version } else { 0 };
        let (version, repeated) = next_version(known.as_deref(), &policy, version)?;
        let mut response = v1::SetPolicyResponse {
            category: category.clone(),
            version,
            repeated,
            ..v1::SetPolicyResponse::default()
        };
        if !repeated {
            if shard.id() == ShardId(0) {
                check_losers_chosen(shard, &category, &policy).await?;
                let decided = known.is_some_and(|known| known.policy != Policy::KeepAll);
                if policy != Policy::KeepAll && !decided && !request.groups_count_losers {
                    crate::groups::losers::check_no_group(shard, &category)?;
                }
            }
            let declaration = Declaration { category, version, policy };
            let append = v1::AppendRequest { session_token, ..end.declaring(&declaration) };
            let appended = self.gateway.admin().append_rule(shard, call, append).await?;
            (response.dot, response.session_token) = (appended.first, appended.session_token);
        }
        Ok(response)
    }

    fn whose(&self, pass: &Pass, category: String, stream: String) -> Result<Target, Status> {
        crate::reads::check_category(&category)?;
        let target = match (category.is_empty(), stream.is_empty()) {
            (true, true) => Target::All,
            (false, true) => Target::Category(self.gateway.name("category", category)?),
            (true, false) => Target::Stream(self.gateway.name("stream", stream)?),
            (false, false) => {
                return Err(invalid("stream", "is given beside a category: one of them"));
            }
        };
        pass.check_some(&Verb::Read.on(target.streams())).map_err(refusal_status)?;
        Ok(target)
    }
}

/// The conflicts of some shards as one list: those of each shard in its order, shard after shard.
struct Lists {
    of: Vec<(Shard, Query)>,
    /// The query over all of them. Its cursor moves with the pages.
    all: Query,
}

impl Lists {
    async fn new(conflicts: &Conflicts, mut all: Query, deadline_ms: u32) -> Result<Self, Status> {
        let shards = conflicts.gateway.shards();
        if let Some(after) = &all.after
            && !scope::has_streams(after.scope(), &all.target, "")
        {
            return Err(scope::refusal("after", after, "may skip conflicts"));
        }
        // No conflict was listed since the cursor stood at its given events, so the list can continue there.
        if let Some(after) = all.after.as_mut().filter(|after| !shards.hold(&after.context)) {
            *after = after.moved_to(after.context.given());
        }
        conflicts.gateway.check_session(&all.session).await.map_err(refusal_status)?;
        if let Some(after) = &mut all.after {
            for shard in shards.of_target(&all.target) {
                conflicts.gateway.reads().resume(shard, after).await.map_err(not_read)?;
                // Events that arrive during the wait must be compared too.
                if after.context.last_stamps().any(|last| last.origin.shard == shard.id()) {
                    let token =
                        SessionToken { context: after.context.of_shard(shard.id()) }.encode();
                    conflicts.gateway.await_session(shard, token, deadline_ms).await?;
                    conflicts.gateway.reads().resume(shard, after).await.map_err(not_read)?;
                }
            }
        }
        let part = |shard: &Shard| {
            let mut query = Query { session: seen_in(&all.session, shard)?, ..all.clone() };
            if let Some(after) = &mut query.after {
                *after = after.moved_to(seen_in(&after.context, shard)?);
            }
            Ok((shard.clone(), query))
        };
        let of = shards.of_target(&all.target).into_iter().map(part);
        Ok(Self { of: of.collect::<Result<_, _>>().map_err(write_lost)?, all })
    }

    /// Returns the next page, without the conflicts that the caller may not read.
    async fn page(
        &mut self,
        pass: &Pass,
        within: Duration,
    ) -> Result<v1::ListConflictsResponse, Status> {
        let deadline = Instant::now() + within;
        let mut response = v1::ListConflictsResponse::default();
        let cursor = self.all.after.get_or_insert(Cursor::start(self.all.order));
        let mut given = cursor.context.given();
        let scope = scope::of_target(&self.all.target);
        let seen = &mut self.all.session;
        let shards = Vec::from_iter(self.of.iter().map(|(shard, _)| shard.clone()));
        for (shard, query) in &mut self.of {
            query.limit = self.all.limit - response.conflicts.len();
            if query.limit == 0 {
                response.more = true;
                break;
            }
            let page = shard.conflicts().page(query, deadline).await;
            let page = page.map_err(|error| of_conflict(error, within))?;
            let listed = Vec::from_iter(page.shown.into_iter().filter(|one| may_read(pass, one)));
            if !listed.is_empty() {
                given.merge(&covering(shard, sources_of(&listed)).await);
            }
            for mut shown in listed {
                // The cursor may be in the middle of a bundle.
                seen.advance(&shown.conflict.events.origin, shown.conflict.events.last);
                if let Some(Breach { by, .. }) = &shown.breach {
                    seen.advance(&by.dot.origin, by.dot.seq);
                }
                replace_part(cursor, shard, &shown.cursor, &scope);
                shown.cursor = stamped(noting(cursor, &given), &shards);
                response.conflicts.push(conflict_wire(&shown));
            }
            replace_part(cursor, shard, &page.cursor, &scope);
            (query.after, query.from) = (Some(page.cursor), Some(page.next));
            // Hidden conflicts can leave room in the page. Filling it from the next shard would mix the shards.
            if page.more {
                response.more = true;
                break;
            }
        }
        *cursor = stamped(noting(cursor, &given), &shards);
        seen.merge(&cursor.context.given());
        response.cursor = cursor.encode();
        response.session_token = SessionToken { context: seen.clone() }.encode();
        Ok(response)
    }
}

fn may_read(pass: &Pass, shown: &Shown) -> bool {
    pass.may_on(Verb::Read, &shown.conflict.stream)
        && shown.breach.as_ref().is_none_or(|breach| pass.may_on(Verb::Read, &breach.by.stream))
}

/// Returns the streams whose events and policies decide these conflicts.
fn sources_of(listed: &[Shown]) -> Vec<Target> {
    let mut streams = BTreeSet::new();
    for Shown { conflict, breach, .. } in listed {
        streams.insert(conflict.stream.to_string());
        streams.extend(breach.as_ref().map(|breach| breach.by.stream.clone()));
    }
    let policies = (!listed.is_empty()).then(|| Target::Category(Declaration::CATEGORY.to_owned()));
    streams.into_iter().map(Target::Stream).chain(policies).collect()
}

/// Returns a cursor that depends only on the `given` events, unless it stands among the breaches of one event.
fn noting(cursor: &Cursor, given: &Context) -> Cursor {
    let is_within_event =
        cursor.context.iter().any(|(origin, _)| cursor.scope().listed(origin.shard).is_some());
    // Without a note, a cursor depends on its whole cut.
    if is_within_event || given.covers(&cursor.context) {
        return cursor.clone();
    }
    let given = given.meet(&cursor.context);
    cursor.clone().with_given(given.clone(), given)
}

/// Moves a cursor within one shard. Its scope becomes `target`, with the last listed breach of each shard.
fn replace_part(cursor: &mut Cursor, shard: &Shard, part: &Cursor, target: &Scope) {
    let others = cursor.context.iter().filter(|(origin, _)| origin.shard != shard.id());
    let context: Context =
        others.chain(part.context.iter()).map(|(origin, seq)| (origin.clone(), seq)).collect();
    let mut scope = target.clone();
    for id in BTreeSet::from_iter(context.iter().map(|(origin, _)| origin.shard)) {
        let source = if id == shard.id() { part } else { &*cursor };
        if let Some(breach) = source.scope().listed(id) {
            scope = scope.with_listed(id, breach);
        }
    }
    *cursor = Cursor { order: cursor.order, context }.with_scope(scope);
}

/// A subscription under way.
struct Feed {
    pass: Arc<Pass>,
    lists: Lists,
    within: Duration,
    heartbeat: Duration,
    moved: Moved<Option<u64>>,
    /// Time when the last answer was sent.
    spoke: Option<Instant>,
}

impl Feed {
    async fn next(&mut self) -> Result<v1::ListConflictsResponse, Status> {
        loop {
            self.pass.account.room().await?;
            // A conflict that is found from here on wakes the wait below, also if the page does not show it.
            self.moved.mark_seen();
            let page = self.lists.page(&self.pass, self.within).await?;
            let due = self.spoke.is_none_or(|spoke| spoke.elapsed() >= self.heartbeat);
            if !page.conflicts.is_empty() || due {
                self.spoke = Some(Instant::now());
                return Ok(page);
            }
            if !page.more {
                let left = self
                    .spoke
                    .map_or(Duration::ZERO, |spoke| self.heartbeat.saturating_sub(spoke.elapsed()));
                let moved = timeout(left, self.moved.changed()).await;
                if matches!(moved, Ok(Err(_))) {
                    return Err(Status::unavailable("the node is shutting down"));
                }
            }
        }
    }
}

/// Refuses a name that no stream has, and a deciding pattern that nodes of the last release would ignore.
fn check_policy_name(shard: &Shard, name: &str, policy: &Policy) -> Result<(), Status> {
    crate::reads::check_category(name)?;
    let decides = class::is_pattern(name) && *policy != Policy::KeepAll;
    if decides && !shard.region(Region::has_safe_defaults) {
        let problem =
            "is a pattern, which can only have keep-all until `anabranch upgrade finalize`";
        return Err(precondition("category", problem, 0, 0));
    }
    Ok(())
}

/// Gives the other regions a moment to get a new policy. Until they have it, they refuse the checks that it allows.
async fn await_spread(shards: &Shards) {
    let deadline = Instant::now() + SPREAD_WITHIN;
    for shard in shards.iter() {
        shard.await_heard_by_all(deadline).await;
    }
}

/// Returns the version that a policy gets, and whether that policy counts already. A changed policy needs
/// the next version.
fn next_version(
    known: Option<&Declaration>,
    wanted: &Policy,
    version: u32,
) -> Result<(u32, bool), Status> {
    let Some(known) = known else { return Ok((version.max(1), false)) };
    if known.policy == *wanted && (version == 0 || version == known.version) {
        return Ok((known.version, true));
    }
    let next = known.version.saturating_add(1);
    if version == 0 || version >= next {
        return Ok((version.max(next), false));
    }
    let problem = format!(
        "is {version}, and version {} of {} is there: {}. A change needs version {next}",
        known.version, known.category, known.policy
    );
    Err(precondition("version", &problem, known.version.into(), version.into()))
}

fn precondition(field: &str, problem: &str, limit: u64, actual: u64) -> Status {
    convert::invalid_as(Code::FailedPrecondition, field, problem, limit, actual)
}

/// Refuses a winner that does not exist, or is of another stream. It would leave the conflict open for ever.
async fn check_winner(shard: &Shard, stream: &str, winner: &Dot) -> Result<(), Status> {
    let state = shard.state().clone();
    let dot = winner.clone();
    let name = stream.to_owned();
    let held = shard.region(|region| region.frontier().covers_dot(winner));
    let of_stream = move || {
        let slices = state.store().read_origin(&dot.origin, dot.seq, 1)?;
        let mut events = slices.iter().flat_map(|slice| slice.bundle().events());
        Ok(events.any(|event| event.seq == dot.seq && *event.stream == *name))
    };
    let found = if held {
        blocking(of_stream).await.map_err(|error| of_conflict(error, Duration::ZERO))?
    } else {
        false
    };
    if found {
        Ok(())
    } else {
        Err(Status::not_found(format!(
            "{winner} is not an event of {stream} that this region holds"
        )))
    }
}

fn policy(name: &str, names: &[String]) -> Result<Policy, Status> {
    let region = |name: &String| {
        RegionName::new(name).map_err(|error| invalid("regions", &error.to_string()))
    };
    let regions = names.iter().map(region).collect::<Result<Vec<_>, _>>()?;
    Policy::named(name, regions).map_err(|error| invalid("policy", &error.to_string()))
}

fn regions(policy: &Policy) -> Vec<String> {
    match policy {
        Policy::RegionPriority(regions) => regions.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

fn cursor(after: Bytes, order: i32) -> Result<Option<Cursor>, Status> {
    if after.is_empty() {
        return Ok(None);
    }
    let cursor = Cursor::decode(after).map_err(|error| invalid("after", &error.to_string()))?;
    if cursor.order != read_order("order", order)? {
        return Err(invalid("after", "a cursor of one order does not go on in the other"));
    }
    Ok(Some(cursor))
}

fn conflict_wire(shown: &Shown) -> v1::Conflict {
    let conflict = &shown.conflict;
    let breach = shown.breach.as_ref();
    v1::Conflict {
        id: Bytes::copy_from_slice(&breach.map_or_else(|| conflict.id(), Breach::id).0),
        stream: conflict.stream.to_string(),
        events: Some((&conflict.events).into()),
        against: conflict.against.iter().map(Into::into).collect(),
        pairs: conflict.pairs(),
        position: shown.position,
        policy: breach.map_or(shown.policy.name(), |_| Breach::POLICY).to_owned(),
        breaching_stream: breach.map(|breach| breach.by.stream.clone()).unwrap_or_default(),
        standing: v1::ConflictStanding::from(shown.standing) as i32,
        winner: shown.winner.as_ref().map(Into::into),
        resolved_by: shown.resolved_by.as_ref().map(Into::into),
        cursor: shown.cursor.encode(),
    }
}
