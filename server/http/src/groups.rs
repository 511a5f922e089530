//! Consumer groups.

use std::time::Duration;

use anabranch_base::hex::to_hex;
use anabranch_core::groups::HELD_MAX;
use anabranch_core::limits::FILTER_ENTRIES;
use anabranch_proto::v1;
use anabranch_proto::v1::change_group_request::{Change, Delete};
use anabranch_proto::v1::group_start::From;
use anabranch_proto::v1::read_request::End;
use anabranch_proto::v1::settlement::Outcome;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::body::{self, Field};
use crate::call::Call;
use crate::{Answer, Failure, query, show};

/// Number of events of a fetch that names no limit.
const FETCHED: u32 = 10;
/// Time before which a fetch that waits is not answered without events. One call of the service waits a little longer.
const WAIT_MIN: Duration = Duration::from_millis(900);
/// Characters of a reason that are passed on. The log keeps no more.
const REASON_CHARS: usize = 256;

pub(crate) async fn create(mut call: Call) -> Answer {
    let names = [
        "category",
        "types",
        "stream_prefixes",
        "from",
        "home",
        "regional",
        "timeout_ms",
        "attempts",
        "count_losers",
    ];
    let mut body = body::read(&call.body)?.object(&names)?;
    let texts = |list: Field<'_>| list.list(FILTER_ENTRIES, Field::text);
    let settings = v1::GroupSettings {
        category: body.or_default("category", Field::text)?,
        filter: Some(v1::Filter {
            types: body.or_default("types", texts)?,
            stream_prefixes: body.or_default("stream_prefixes", texts)?,
            ..Default::default()
        }),
        regional: body.or_default("regional", Field::flag)?,
        timeout_ms: body.or_default("timeout_ms", Field::count)?,
        attempts: body.or_default("attempts", Field::count)?,
    };
    let from = body.or_default("from", |from| {
        from.choice(&[("start", None), ("end", Some(From::End(End {})))])
    })?;
    let request = v1::CreateGroupRequest {
        group: call.name.clone(),
        settings: Some(settings),
        start: Some(v1::GroupStart { from }),
        home: body.or_default("home", Field::text)?,
        count_losers: body.or_default("count_losers", Field::flag)?,
        session_token: call.session_token.clone(),
    };
    changed(
        call.ask("/anabranch.v1.Groups/Create", async |gateway, call| {
            gateway.groups().create(call, request).await
        })
        .await?,
    )
}

pub(crate) async fn delete(mut call: Call) -> Answer {
    let request = v1::ChangeGroupRequest {
        group: call.name.clone(),
        change: Some(Change::Delete(Delete {})),
        drop_parked: call.query.flag("drop_parked")?,
        session_token: call.session_token.clone(),
        ..Default::default()
    };
    changed(
        call.ask("/anabranch.v1.Groups/Change", async |gateway, call| {
            gateway.groups().change(call, request).await
        })
        .await?,
    )
}

fn changed(changed: v1::GroupChanged) -> Answer {
    Ok(show::json(
        &json!({ "repeated": changed.repeated, "session_token": to_hex(&changed.session_token) }),
    ))
}

pub(crate) async fn describe(mut call: Call) -> Answer {
    let request = v1::DescribeGroupRequest {
        group: call.name.clone(),
        parked_after: None,
        parked_limit: 1,
        session_token: call.session_token.clone(),
    };
    let found = call
        .ask("/anabranch.v1.Groups/Describe", async |gateway, call| {
            gateway.groups().describe(call, request).await
        })
        .await?;
    let summary = found.summary.unwrap_or_default();
    Ok(show::json(&json!({
        "home": summary.home,
        "paused": summary.paused,
        "gap": summary.gap,
        "parked": summary.parked,
        "lag_events": found.lag_events,
        "lag_ms": found.lag_ms,
        "lag_is_partial": found.lag_is_partial,
    })))
}

pub(crate) async fn fetch(mut call: Call) -> Answer {
    let mut body =
        body::read(&call.body)?.object(&["member", "limit", "held", "wait", "upcast"])?;
    let name = body.required("member")?.text()?;
    if name.is_empty() {
        return Err(Failure::invalid("member", "is empty"));
    }
    let mut member = [0; 8];
    call.hash(name.as_bytes()).finalize_xof().fill(&mut member);
    let limit =
        body.optional("limit", |limit| query::number(&limit.path, limit.json, 0, HELD_MAX as u32))?;
    let mut request = v1::FetchRequest {
        group: call.name.clone(),
        member: u64::from_le_bytes(member),
        held: body.or_default("held", receipts)?,
        credits: limit.unwrap_or(FETCHED),
        at_once: body.optional("wait", Field::flag)? == Some(false),
        upcast: body.or_default("upcast", Field::flag)?,
        session_token: call.session_token.clone(),
        ..Default::default()
    };
    let began = Instant::now();
    let fetched = loop {
        // The time spares callers a counter that must outlive their restarts. A node whose clock is behind hands
        // out nothing for that long.
        request.number = call.node.gateway.clock().unix_ms();
        let fetched = call
            .ask("/anabranch.v1.Groups/Fetch", async |gateway, call| {
                gateway.groups().fetch(call, request.clone()).await
            })
            .await?;
        let waits = !request.at_once && request.credits > 0 && began.elapsed() < WAIT_MIN;
        if !waits || !fetched.deliveries.is_empty() {
            break fetched;
        }
        // The events in line were deleted, and others may follow. The pause gives the next fetch a higher number.
        sleep(Duration::from_millis(1)).await;
    };
    let delivery = |one: v1::Delivery| {
        let rest = json!({ "receipt": to_hex(&one.receipt), "attempt": one.attempt });
        show::with_member(&rest, "event", &show::event(&one.event.unwrap_or_default()))
    };
    let rest = json!({ "timeout_ms": fetched.timeout_ms, "gap": fetched.gap, "session_token": to_hex(&fetched.session_token) });
    Ok(show::with_list(
        &rest,
        "deliveries",
        &Vec::from_iter(fetched.deliveries.into_iter().map(delivery)),
    ))
}

pub(crate) async fn acknowledge(mut call: Call) -> Answer {
    let mut body =
        body::read(&call.body)?.object(&["receipts", "outcome", "reason", "delay_ms"])?;
    let outcome = body.optional("outcome", |word| {
        word.choice(&[("done", Outcome::Done), ("retry", Outcome::Retry), ("park", Outcome::Park)])
    })?;
    let outcome = outcome.unwrap_or(Outcome::Done).into();
    let reason: String =
        body.or_default("reason", Field::text)?.chars().take(REASON_CHARS).collect();
    let delay_ms = body.or_default("delay_ms", Field::count)?;
    let settlement =
        |receipt| v1::Settlement { receipt, outcome, reason: reason.clone(), delay_ms };
    let request = v1::SettleRequest {
        group: call.name.clone(),
        settlements: receipts(body.required("receipts")?)?.into_iter().map(settlement).collect(),
        session_token: call.session_token.clone(),
    };
    let settled = call
        .ask("/anabranch.v1.Groups/Settle", async |gateway, call| {
            gateway.groups().settle(call, request).await
        })
        .await?;
    let refused = settled
        .refused
        .iter()
        .map(|one| json!({ "dot": show::dot(one.event.as_ref()), "why": show::why(one) }));
    Ok(show::json(
        &json!({ "refused": Value::from_iter(refused), "session_token": to_hex(&settled.session_token) }),
    ))
}

pub(crate) fn receipts(list: Field<'_>) -> Result<Vec<Bytes>, Failure> {
    list.list(HELD_MAX, Field::bytes)
}
