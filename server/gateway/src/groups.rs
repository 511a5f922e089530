//! Consumer groups: what operators ask for. [`consume`] has the calls of members.

pub(crate) mod arrival;
pub(crate) mod consume;
mod describe;
pub(crate) mod dispatch;
mod history;
pub(crate) mod lag;
pub(crate) mod losers;
mod reasons;
pub(crate) mod reports;
pub(crate) mod savepoints;
mod shards;
mod update;
pub(crate) mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::{Rule, of_group};
use anabranch_core::event::category;
use anabranch_core::groups::{
    self, Change, Group, HELD_MAX, PARKED_MAX, Record, Settings, UNLIMITED, Why,
};
use anabranch_core::names::Categories;
use anabranch_core::region::Region;
use anabranch_core::{Context, Cursor, Dot, Event, Refusal, RegionName, SessionToken};
use anabranch_proto::convert::{beyond, invalid, refusal_status, required};
use anabranch_proto::v1;
use anabranch_proto::v1::change_group_request::{Change as Asked, Parked};
use anabranch_proto::v1::group_start::From;
use anabranch_shard::{Shard, group_place};
use anabranch_views::read::Target;
use anabranch_views::read::groups::before_time;
use bytes::Bytes;
use tonic::Status;

use self::describe::{add_to, describe, summary};
use self::losers::check_group_gets_none;
use super::page::page_size;
use super::refusal::of_read;
use crate::admin::homes::region as region_name;
use crate::admin::rules::in_each;
use crate::appends::validate::{at_most, check_group};
use crate::sessions::token_of;
use crate::{Append, AppendError, Attempt, Call, Failed, Gateway, Pass, wire};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Time before which no event was written, in milliseconds since 1970. A caller who names an earlier one means seconds.
const EARLIEST_MS: u64 = 100_000_000_000;
/// Longest wait for a record that another node has written.
const ARRIVAL_MS: u32 = 500;
/// Steps through the log in which a lag is counted: about 100,000 events.
pub(crate) const LAG_STEPS: usize = 50;

/// Consumer groups, their savepoints, and the reports of workers.
#[derive(Clone)]
pub struct Groups {
    pub(crate) gateway: Gateway,
}

impl Groups {
    /// Creates a group, unless it exists with these settings.
    #[anabranch_base::boxed]
    pub async fn create(
        &self,
        call: Call,
        request: v1::CreateGroupRequest,
    ) -> Result<v1::GroupChanged, Status> {
        let call = &call;
        let v1::CreateGroupRequest {
            group: name,
            settings,
            start,
            home,
            session_token,
            count_losers,
        } = &request;
        check_group("group", name).map_err(Failed::from)?;
        let asked = settings.clone().unwrap_or_default();
        let settings = &self.group_settings(asked.clone())?;
        check_member(&call.pass, settings)?;
        let seen = self.gateway.await_session_in_all(session_token.clone()).await?;
        // A group that exists stays where it is.
        if self.gateway.region(|region| region.groups().named(name).is_err()) {
            self.check_start(&call.pass, name, settings, start.as_ref()).await?;
            if !count_losers {
                check_group_gets_none(self.gateway.first_shard(), settings).await?;
            }
        }
        let home =
            &if home.is_empty() { self.default_home(settings) } else { region_name("home", home)? };
        let mut after = Context::new();
        for shard in self.gateway.shards().iter() {
            after.merge(&self.place(shard, start.clone().unwrap_or_default()).await?);
        }
        let first = self.gateway.first_shard();
        let fits = |known: &Settings| history::fits(known, settings, &asked);
        let has_fitted = history::has_fitted(first, name, fits).await?;
        let start = |region: &Region| match region.groups().named(name) {
            Ok(known) if has_fitted || fits(known.settings()) => Ok(None),
            Ok(_) => Err(refusal_status(Why::Exists.of(name, None).into())),
            Err(_) => Ok(Some(Record::Started {
                number: region.groups().next_number(name),
                settings: settings.clone(),
                home: home.clone(),
                after: after.clone(),
            })),
        };
        let attempt = Attempt::default();
        let mut created =
            self.write_record(first, call, name, (attempt, false), seen.clone(), start).await;
        // Another region may have created the group meanwhile.
        if created.is_err() && first.region(|region| region.groups().named(name).is_ok()) {
            created = self.write_record(first, call, name, (attempt, false), seen, start).await;
        }
        self.copy_group(call, name, created?).await
    }

    /// Updates, resets, moves or deletes a group, or settles its parked events.
    #[anabranch_base::boxed]
    pub async fn change(
        &self,
        call: Call,
        request: v1::ChangeGroupRequest,
    ) -> Result<v1::GroupChanged, Status> {
        let call = &call;
        let v1::ChangeGroupRequest {
            group: name,
            change,
            session_token,
            id,
            first_sent_ms_ago,
            drop_parked,
        } = &request;
        let attempt = wire::read_attempt(id, *first_sent_ms_ago).map_err(Failed::from)?;
        check_group("group", name).map_err(Failed::from)?;
        let seen = self.gateway.await_session_in_all(session_token.clone()).await?;
        let shards = self.gateway.shards();
        if let (Some(Asked::Delete(_)), Some(id)) = (change, attempt.id)
            && shards::is_deleted_by(shards.first(), name, id).await?
        {
            let session_token = token_of_group(shards.first(), name, seen).await;
            return self
                .copy_group(call, name, v1::GroupChanged { repeated: true, session_token })
                .await;
        }
        self.await_group(shards.first(), name).await?;
        if let Some(Asked::Update(update)) = change {
            return self.update_group(call, name, update, attempt, seen).await;
        }
        let is_concerned = |shard: &&Shard| {
            let concerns = |asked| shard.region(|region| concerns(shard, region, name, asked));
            change.as_ref().is_some_and(concerns)
        };
        let mut concerned: Vec<_> = shards.of_rules().filter(is_concerned).collect();
        if concerned.is_empty() {
            // It has the words for what is wrong.
            concerned.push(shards.first());
        }
        // A reset that one shard refuses must not begin in another.
        let mut after = Context::new();
        for shard in &concerned {
            shard.region(|region| check_member(&call.pass, named(region, name)?.settings()))?;
            if let Some(Asked::Reset(start)) = change {
                after.merge(&self.place(shard, start.clone()).await?);
                if start.from.is_some() {
                    shard.region(|region| check_kept(region, name, &after))?;
                }
            }
        }
        let keeps_parked =
            !drop_parked && matches!(change, Some(Asked::Reset(_) | Asked::Delete(_)));
        // The first shard's home checks for itself, and recognises a retry before that.
        for shard in
            concerned.iter().filter(|shard| keeps_parked && shard.id() != shards.first().id())
        {
            let after = matches!(change, Some(Asked::Reset(_))).then_some(&after);
            shard.region(|region| {
                named(region, name)?.check_parked(after, "drop_parked").map_err(refusal_status)
            })?;
        }
        if let Some(Asked::Reset(start)) = change {
            let settings = shards
                .first()
                .region(|region| named(region, name).map(|group| group.settings().clone()))?;
            self.check_start(&call.pass, name, &settings, Some(start)).await?;
        }
        let asked = required("change", change.as_ref())?;
        let first = shards.first();
        if matches!(asked, Asked::Reset(_) | Asked::Delete(_)) && concerned[0].id() == first.id() {
            let record = |region: &Region| record_for(region, name, asked.clone(), after);
            let changed =
                self.write_record(first, call, name, (attempt, keeps_parked), seen, record).await?;
            return self.copy_group(call, name, changed).await;
        }
        in_each(concerned, |shard| {
            let mut asked = asked.clone();
            if let Asked::Replay(Parked { events }) | Asked::Drop(Parked { events }) = &mut asked
                && events.iter().any(|dot| is_in(shard, dot))
            {
                events.retain(|dot| is_in(shard, dot));
            }
            self.write_record(shard, call, name, (attempt, false), seen.clone(), move |region| {
                record_for(region, name, asked, Context::new())
            })
        })
        .await
    }

    /// Returns a page of groups.
    #[anabranch_base::boxed]
    pub async fn list(
        &self,
        Call { pass, .. }: Call,
        request: v1::ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, Status> {
        let v1::ListGroupsRequest { after, limit, session_token } = request;
        let limit = page_size(limit)?;
        let shards = self.gateway.shards();
        self.gateway.await_session_in_all(session_token).await?;
        let mut groups: Vec<_> = shards.first().region(|region| {
            let page = region
                .groups()
                .iter()
                .filter(|(name, group)| **name > after && sees(&pass, group))
                .take(limit);
            page.map(|(name, group)| summary(name, group)).collect()
        });
        for shard in shards.iter().skip(1) {
            shard.region(|region| {
                for listed in &mut groups {
                    region
                        .groups()
                        .named(&listed.group)
                        .iter()
                        .for_each(|part| add_to(listed, part));
                }
            });
        }
        Ok(v1::ListGroupsResponse { groups })
    }

    /// Returns the lag and the failures of a group.
    #[anabranch_base::boxed]
    pub async fn describe(
        &self,
        Call { pass, .. }: Call,
        message: v1::DescribeGroupRequest,
    ) -> Result<v1::DescribeGroupResponse, Status> {
        let unix_ms = self.gateway.clock().unix_ms();
        let shards: Vec<_> = self.gateway.shards().iter().cloned().collect();
        for shard in &shards {
            self.enter_to_look(shard, &pass, &message.group, message.session_token.clone()).await?;
        }
        pass.account.long_work(move |_| describe(&shards, &message, unix_ms)).await
    }

    /// Returns a page of the groups of Kafka's clients.
    #[anabranch_base::boxed]
    pub async fn list_kafka(
        &self,
        Call { pass, .. }: Call,
        mut asked: v1::ListKafkaGroupsRequest,
    ) -> Result<v1::ListKafkaGroupsResponse, Status> {
        asked.limit = page_size(asked.limit)? as u32;
        let groups = match self.gateway.topics() {
            Some(kafka) => kafka.list(pass, asked).await,
            None => Vec::new(),
        };
        Ok(v1::ListKafkaGroupsResponse { groups })
    }

    /// Hands events out, at the leader.
    #[anabranch_base::boxed]
    pub async fn claim(
        &self,
        call: Call,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        self.handle_claim(&call.pass, request).await.map(|(answer, _)| answer)
    }

    /// Checks the name of a group, and waits until this node holds the group and what the caller has seen.
    pub(crate) async fn enter_group(
        &self,
        shard: &Shard,
        name: &str,
        token: Bytes,
    ) -> Result<Context, Status> {
        check_group("group", name).map_err(Failed::from)?;
        let seen = self.gateway.await_session(shard, token, 0).await?;
        self.await_group(shard, name).await?;
        Ok(seen)
    }

    /// Does the same, and refuses a caller that may not consume all events of the group.
    pub(crate) async fn enter_as_member(
        &self,
        shard: &Shard,
        pass: &Pass,
        name: &str,
        token: Bytes,
    ) -> Result<Context, Status> {
        let seen = self.enter_group(shard, name, token).await?;
        shard.region(|region| check_member(pass, named(region, name)?.settings()))?;
        Ok(seen)
    }

    /// Does the same, but also lets operators in.
    pub(crate) async fn enter_to_look(
        &self,
        shard: &Shard,
        pass: &Pass,
        name: &str,
        token: Bytes,
    ) -> Result<Context, Status> {
        if pass.may(&Rule::OPERATE) {
            self.enter_group(shard, name, token).await
        } else {
            self.enter_as_member(shard, pass, name, token).await
        }
    }

    /// Returns the home of the group's categories, so that `done` can append there. If they have none in common, or the
    /// group is regional, returns this region.
    fn default_home(&self, settings: &Settings) -> RegionName {
        let mut categories: Vec<_> =
            settings.stream_prefixes.iter().map(|prefix| category(prefix)).collect();
        if categories.is_empty() || !settings.category.is_empty() {
            categories = vec![settings.category.as_str()];
        }
        let mut homes: BTreeSet<_> = self.gateway.region(|region| {
            let home = |name: &&str| Some(region.homes().of(name)?.region.clone());
            categories.iter().map(home).collect()
        });
        let common =
            homes.pop_first().flatten().filter(|_| homes.is_empty() && !settings.is_regional);
        common.unwrap_or_else(|| self.gateway.identity().region().clone())
    }

    fn group_settings(&self, wire: v1::GroupSettings) -> Result<Settings, Status> {
        let filter = self.gateway.reads().filter(wire.filter.unwrap_or_default())?;
        if filter.times.is_some() {
            return Err(invalid("filter", "selects by time, which a group cannot do"));
        }
        let (category, stream_prefixes) = streams_of(wire.category, filter.stream_prefixes)?;
        let settings = Settings {
            category,
            types: filter.types,
            stream_prefixes,
            is_regional: wire.regional,
            timeout: wire::duration(wire.timeout_ms.into()).unwrap_or(TIMEOUT_DEFAULT),
            attempts: if wire.attempts == 0 { UNLIMITED } else { wire.attempts },
            is_paused: false,
            foreign: String::new(),
        };
        at_most("filter", "bytes", groups::FILTER_BYTES, settings.filter_bytes())
            .map_err(Failed::from)?;
        Ok(settings)
    }

    /// Returns the events that a group leaves out if it begins at `start`.
    async fn place(&self, shard: &Shard, start: v1::GroupStart) -> Result<Context, Status> {
        let state = Arc::clone(shard.state());
        match start.from {
            None => Ok(Context::new()),
            Some(From::End(_)) => Ok(state.frontier()),
            Some(From::UnixMs(early @ 1..EARLIEST_MS)) => Err(beyond(
                "unix_ms",
                "is before 1974; it counts milliseconds, not seconds",
                EARLIEST_MS,
                early,
            )),
            Some(From::UnixMs(unix_ms)) => {
                blocking(move || before_time(&*state, unix_ms)).await.map_err(of_read)
            }
            Some(From::Cursor(bytes)) => {
                let mut cursor =
                    Cursor::decode(bytes).map_err(|error| invalid("cursor", &error.to_string()))?;
                let token = SessionToken { context: cursor.context.given() }.encode();
                self.gateway.await_session(shard, token, 0).await?;
                let held = state.frontier();
                self.gateway
                    .reads()
                    .resume(shard, &mut cursor)
                    .await
                    .map_err(crate::reads::not_read)?;
                Ok(cursor.context.meet(&held))
            }
        }
    }

    /// Appends the record that `make` returns. There is none if the group is as wanted already. A start has the
    /// place for all shards. With `keeps_parked`, the record is refused if it would drop parked events.
    async fn write_record(
        &self,
        shard: &Shard,
        call: &Call,
        name: &str,
        (attempt, keeps_parked): (Attempt, bool),
        seen: Context,
        make: impl FnOnce(&Region) -> Result<Option<Record>, Status>,
    ) -> Result<v1::GroupChanged, Status> {
        let mut held = seen.clone();
        let record = shard.region(|region| {
            held.merge(region.frontier());
            make(region)
        });
        let repeated = async {
            v1::GroupChanged {
                repeated: true,
                session_token: token_of_group(shard, name, seen).await,
            }
        };
        let Some(mut record) = record? else { return Ok(repeated.await) };
        let mut metadata = BTreeMap::new();
        if let Record::Started { after, .. } = &mut record
            && self.gateway.shards().count() > 1
        {
            metadata = group_place(after);
            *after = after.of_shard(shard.id());
        }
        metadata.extend(keeps_parked.then(|| (groups::KEEPS_PARKED.to_owned(), String::new())));
        let append = Append {
            seen: held,
            ..attempt.of(vec![Event { metadata, ..record.event(name) }]).into()
        };
        match self.gateway.appends().submit(call.clone().to(shard), append).await {
            Ok(appended) => {
                // The home may have written it, and the caller's next call may come without a session. The change is
                // made even if this wait fails.
                let _ =
                    self.gateway.await_session(shard, appended.token.encode(), ARRIVAL_MS).await;
                Ok(v1::GroupChanged { repeated: false, session_token: appended.token.encode() })
            }
            Err(failed) if is_repeat(&failed.error) => Ok(repeated.await),
            Err(failed) => Err(match &*failed.error {
                // It is this node that is out of date, so the caller may simply ask again.
                AppendError::Refused(Refusal::Group(refused)) if refused.why == Why::Outdated => {
                    refusal_status(Refusal::too_many(
                        format!("changes of group {name}"),
                        Duration::from_millis(50),
                    ))
                }
                _ => failed.into(),
            }),
        }
    }
}

fn is_in(shard: &Shard, dot: &v1::Dot) -> bool {
    dot.origin.as_ref().is_some_and(|origin| origin.shard == u32::from(shard.id().0))
}

/// Returns false if a change of a group has nothing to do in a shard. An earlier attempt may have deleted the group there.
fn concerns(shard: &Shard, region: &Region, name: &str, asked: &Asked) -> bool {
    match asked {
        Asked::Delete(_) => region.groups().named(name).is_ok(),
        Asked::Replay(Parked { events }) | Asked::Drop(Parked { events }) => {
            events.is_empty() || events.iter().any(|dot| is_in(shard, dot))
        }
        Asked::Reset(_)
        | Asked::HandOver(_)
        | Asked::TakeOver(_)
        | Asked::Update(_)
        | Asked::AcceptGap(_) => true,
    }
}

pub(crate) fn check_member(pass: &Pass, settings: &Settings) -> Result<(), Status> {
    of_group(settings).iter().try_for_each(|rule| pass.check(rule)).map_err(refusal_status)
}

pub(crate) fn sees(pass: &Pass, group: &Group) -> bool {
    pass.may(&Rule::OPERATE) || of_group(group.settings()).iter().all(|rule| pass.may(rule))
}

/// Returns true if a record with this id is written already. The second one differs, because it was made later.
pub fn is_repeat(error: &AppendError) -> bool {
    match error {
        // The refusal has this form after it has come from another node.
        AppendError::Refused(Refusal::Invalid(wrong)) => wrong.field == "events.id",
        other => matches!(other, AppendError::Refused(Refusal::IdReused { .. })),
    }
}

/// Returns the category and the prefixes of a group. A pattern becomes a prefix.
fn streams_of(category: String, prefixes: Vec<String>) -> Result<(String, Vec<String>), Status> {
    if category.is_empty() || category.starts_with('$') {
        return crate::reads::check_category(&category).map(|()| (category, prefixes));
    }
    match Categories::parse("category", &category).map_err(Failed::from)? {
        Categories::One(_) => Ok((category, prefixes)),
        Categories::Beginning("") => Ok((String::new(), prefixes)),
        Categories::Beginning(start) if prefixes.is_empty() => {
            Ok((String::new(), vec![start.to_owned()]))
        }
        Categories::Beginning(_) => {
            Err(invalid("category", "is a pattern, so the group can have no stream prefixes"))
        }
    }
}

/// Refuses to reset a group to a place after which its category's retention has deleted events.
fn check_kept(region: &Region, name: &str, after: &Context) -> Result<(), Status> {
    let category = &named(region, name)?.settings().category;
    if after.covers(&region.retention().deleted().of_category(category)) {
        return Ok(());
    }
    let problem = format!(
        "is older than what category {category} keeps; reset group {name} to the start, or to a later place"
    );
    Err(anabranch_proto::convert::invalid_as(
        tonic::Code::FailedPrecondition,
        "reset",
        &problem,
        0,
        0,
    ))
}

/// Returns a group, or the refusal for one that does not exist.
pub(crate) fn named<'a>(region: &'a Region, name: &str) -> Result<&'a Group, Status> {
    region.groups().named(name).map_err(|unknown| refusal_status(unknown.into()))
}

fn record_for(
    region: &Region,
    name: &str,
    asked: Asked,
    after: Context,
) -> Result<Option<Record>, Status> {
    let group = named(region, name)?;
    let number = region.groups().next_number(name);
    let home = group.home().region.clone();
    let start = group.start();
    let dots = |Parked { events }| -> Result<BTreeSet<Dot>, Status> {
        // The record names each event. Another region may be parking further ones.
        if events.is_empty() {
            return Ok(group.parked().map(|(dot, _)| dot.clone()).take(PARKED_MAX).collect());
        }
        at_most("events", "events", HELD_MAX, events.len()).map_err(Failed::from)?;
        events.into_iter().map(|dot| Ok(dot.try_into()?)).collect()
    };
    Ok(Some(match asked {
        Asked::Reset(_) => {
            Record::Started { number, settings: group.settings().clone(), home, after }
        }
        Asked::HandOver(to) | Asked::TakeOver(to) if to == home.as_str() => return Ok(None),
        Asked::HandOver(to) => group.hand_over(&region_name("hand_over", &to)?, false),
        Asked::TakeOver(to) => group.hand_over(&region_name("take_over", &to)?, true),
        Asked::Replay(which) => Record::Changed { start, change: Change::Replay(dots(which)?) },
        Asked::Drop(which) => Record::Changed { start, change: Change::Drop(dots(which)?) },
        Asked::Delete(_) => Record::Deleted { number },
        Asked::AcceptGap(_) => group.changed(Change::AcceptGap),
        Asked::Update(_) => unreachable!("an update takes another way"),
    }))
}

/// Returns a token of what a caller has seen, and of the creation and the changes of a group.
async fn token_of_group(shard: &Shard, name: &str, seen: Context) -> Bytes {
    token_of(shard, Target::Stream(groups::stream_of(name)), seen).await
}
