//! Law of repairs: what users ask after one.
//!
//! - Each event on the disks that were found is there once, or the repair has listed it, or a client has deleted it.
//! - A seat is either sold or released, never both and never neither. No month is due or billed twice, also after retries.
//! - No access that was revoked works, and no session token of a branch that was given up.
//!
//! Source: docs/understand/guarantees.md; docs/develop/timers.md.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::access::{Change, Holder};
use anabranch_client::{Client, Event, Login, Refusal};
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_core::system::is_marker;
use anabranch_history::checks::Verdict;
use anabranch_procedures::partitions::length;
use anabranch_procedures::replay::{Listed, Outcome};
use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::box_office::{BILLED, DUE, EXPIRED, HELD, LEASE, SEATS, SOLD, TICKET};
use super::operator::{DISMISSED, LEAKED, OLD_PASSWORD, Operator};
use crate::cluster::NodeAt;

/// What the operator has seen.
#[derive(Default)]
pub struct Told {
    /// Events on the disks or in the file from which the repair was made.
    pub found: Vec<Event>,
    /// Lines of all runs of the repair.
    pub listed: Vec<Listed>,
    /// True if timers were held, so that no sale may be left out.
    pub keeps_sales: bool,
    /// True if the repair used a file of a region that purges within seconds. The import notes this limit.
    pub may_lack_acknowledgements: bool,
    pub has_revoked: bool,
    /// Revoked access that worked after a restore to an earlier time, before any import.
    pub revoked_after_restore: Option<Vec<&'static str>>,
    pub stale_token_works: Option<bool>,
    pub interruptions: u64,
    pub has_copy_written: bool,
}

/// Lets the application go on in `region`, and checks what it then holds.
pub async fn check(operator: &Operator, region: usize, verdict: &mut Verdict) -> Result<()> {
    let client = operator.client(region);
    operator.office.close();
    let seats = operator.office.seats.borrow().clone();
    for seat in seats.iter().filter(|_| operator.chance(0.5)) {
        let refusal = seat.hold(&client).await.err().and_then(|error| error.refusal().cloned());
        let is_mistaken = matches!(refusal, Some(Refusal::SequenceReused { .. }));
        verdict.check(!is_mistaken, || {
            format!("the retry for {} is taken for another request", seat.stream())
        });
    }
    operator.open_office(region);
    let months = async || Ok::<_, anyhow::Error>(length(&client, LEASE).await?);
    let before = operator.persist("count the months", months).await?;
    let goes_on = async || {
        sleep(Duration::from_secs(3)).await;
        let holds = client.status().await?.timer_holds;
        ensure!(months().await? > before + 2, "the rent is no longer billed; holds: {holds:?}");
        Ok(())
    };
    operator.persist("wait for the next months", goes_on).await?;
    operator.office.close();
    let waiting = async || {
        sleep(Duration::from_secs(3)).await;
        let timers = client.timers(None, "").await?.timers;
        let seat = timers.iter().find(|timer| timer.stream.starts_with(SEATS));
        ensure!(seat.is_none(), "{seat:?} has not fired");
        Ok(())
    };
    operator.persist("wait for the timers", waiting).await?;

    let mut streams = BTreeMap::<String, Vec<Event>>::new();
    for (event, _) in operator.persist("read", async || Ok(operator.read(&client).await?)).await? {
        streams.entry(event.stream.clone()).or_default().push(event);
    }
    let told = std::mem::take(&mut *operator.told.lock());
    check_found(&client, &told, &streams, verdict).await?;
    check_seats(&told, &streams, verdict);
    check_rent(&streams[LEASE], verdict);
    let again = operator.office.handled_again.borrow().clone();
    verdict.check(again.is_empty() || told.may_lack_acknowledgements, || {
        format!("months {again:?} were handed out again")
    });
    let revoked = revoked_access(operator, region).await?;
    for works in told.revoked_after_restore.iter().chain(told.has_revoked.then_some(&revoked)) {
        verdict
            .check(works.is_empty(), || format!("access that was revoked works again: {works:?}"));
    }
    if let Some(works) = told.stale_token_works {
        verdict.check(!works, || "a session token of the other branch is accepted".to_owned());
    }
    let count =
        |is: fn(&Outcome) -> bool| told.listed.iter().filter(|one| is(&one.outcome)).count() as u64;
    verdict.reach("a lost event was appended again", count(|it| *it == Outcome::Appended));
    verdict.reach("a lost event was left out", count(|it| matches!(it, Outcome::LeftOut(_))));
    verdict.reach("a copy of a region accepted appends", told.has_copy_written.into());
    verdict.reach("a repair was interrupted", told.interruptions);
    Ok(())
}

/// Returns true if a stored event is the one that was found, its copy, or a retry of its append.
fn stands_for(stored: &Event, found: &Event) -> bool {
    let identity = |event: &Event| event.source.as_ref().map(|source| source.identity);
    is_same(stored, found)
        || is_copy(stored, found)
        || (stored.dot != found.dot && identity(stored) == identity(found))
}

fn is_same(stored: &Event, found: &Event) -> bool {
    (&stored.dot, stored.stamp) == (&found.dot, found.stamp)
}

fn is_copy(stored: &Event, found: &Event) -> bool {
    stored.metadata.get(RECOVERED_KEY).is_some_and(|dot| *dot == found.dot.to_string())
}

async fn check_found(
    client: &Client,
    told: &Told,
    streams: &BTreeMap<String, Vec<Event>>,
    verdict: &mut Verdict,
) -> Result<()> {
    let left_out = told.listed.iter().filter(|one| matches!(one.outcome, Outcome::LeftOut(_)));
    let left_out = BTreeSet::from_iter(left_out.map(|one| &one.dot));
    let there = told.listed.iter().filter(|one| one.outcome == Outcome::There);
    let there = BTreeSet::from_iter(there.map(|one| &one.dot));
    let markers = told.found.iter().filter(|found| is_marker(&found.kind));
    let deleted = BTreeSet::from_iter(markers.map(|marker| &marker.stream));
    for found in told.found.iter().filter(|found| !found.stream.starts_with('$')) {
        let Event { dot, stream, kind, .. } = found;
        let stored = streams.get(stream).map_or(&[][..], Vec::as_slice);
        let times = stored.iter().filter(|one| is_same(one, found) || is_copy(one, found)).count();
        verdict.check(times <= 1, || format!("{kind} {dot} is {times} times in {stream}"));
        let is_accounted = stored.iter().any(|one| stands_for(one, found))
            // Of the copies that a retry has written in several regions, one comes back.
            || told.found.iter().any(|twin| {
                (&twin.stream, &twin.payload) == (stream, &found.payload)
                    && stands_for(twin, found)
                    && stored.iter().any(|one| is_copy(one, twin))
            })
            || left_out.contains(dot)
            || found.is_forgotten()
            || is_forgotten(found, streams)
            // A transaction that was committed again has other ids.
            || (there.contains(dot)
                && stored.iter().any(|one| (&one.kind, &one.payload) == (kind, &found.payload)))
            || is_marker(kind)
            // Reads still show the changes of rights in a deleted stream.
            || (kind == anabranch_core::rights::EVENT_TYPE && deleted.contains(stream))
            || length(client, stream).await? > stored.len() as u64;
        verdict.check(is_accounted, || format!("{kind} {dot} is neither in {stream} nor listed"));
    }
    Ok(())
}

fn is_forgotten(found: &Event, streams: &BTreeMap<String, Vec<Event>>) -> bool {
    use anabranch_core::subject::{STREAM_PREFIX, SUBJECT};
    found
        .metadata
        .get(SUBJECT)
        .is_some_and(|subject| streams.contains_key(&[STREAM_PREFIX, subject].concat()))
}

fn check_seats(told: &Told, streams: &BTreeMap<String, Vec<Event>>, verdict: &mut Verdict) {
    let kinds = |stream: &str| {
        Vec::from_iter(streams.get(stream).into_iter().flatten().map(|one| one.kind.as_str()))
    };
    for stream in streams.keys().filter(|stream| stream.starts_with(SEATS)) {
        let kinds = kinds(stream);
        let is_right = matches!(kinds[..], [HELD, EXPIRED] | [HELD, SOLD] | [HELD, SOLD, TICKET]);
        verdict.check(is_right, || format!("{stream} has {kinds:?}"));
    }
    let sales =
        told.found.iter().filter(|found| found.stream.starts_with(SEATS) && found.kind == SOLD);
    for Event { stream, .. } in sales.filter(|_| told.keeps_sales) {
        verdict.check(kinds(stream).contains(&SOLD), || {
            format!("{stream} is no longer sold, although timers were held")
        });
    }
}

fn check_rent(lease: &[Event], verdict: &mut Verdict) {
    for kind in [DUE, BILLED] {
        let months = lease.iter().filter(|one| one.kind == kind);
        let months =
            Vec::from_iter(months.map(|one| String::from_utf8_lossy(&one.payload).into_owned()));
        let is_counted =
            months.iter().zip(1..).all(|(month, nth): (_, u32)| *month == nth.to_string());
        verdict.check(is_counted, || format!("the months that are {kind} are {months:?}"));
    }
}

/// Returns the revoked access that works in a region.
pub async fn revoked_access(operator: &Operator, region: usize) -> Result<Vec<&'static str>> {
    let mut works = Vec::new();
    let client = operator.client(region);
    let settings =
        operator.persist("list access", async || Ok(client.list_access().await?.settings)).await?;
    let mut settings = settings.into_iter().filter_map(|one| Change::try_from(one).ok());
    works.extend(
        settings.any(|one| one.holder == Holder::User(DISMISSED.into())).then_some("a role"),
    );
    if operator.shape.is_guarded {
        let intruder = operator.sites.guarded_client(
            NodeAt(region, 0),
            Some(Login::password(LEAKED, OLD_PASSWORD)),
            1,
        );
        works.extend(intruder.read_stream(LEASE).collect().await.is_ok().then_some("a password"));
    }
    Ok(works)
}
