//! Aggregates and their definitions.

use anabranch_base::hex::to_hex;
use anabranch_core::aggregate::SELECTED_MAX;
use anabranch_gateway::Gateway;
use anabranch_proto::v1;
use serde_json::json;

use crate::body::{self, Field};
use crate::call::Call;
use crate::{Answer, Failure, append, follow, show};

const OPERATIONS_MAX: usize = 1_000;
const POLL_MS_MAX: u32 = 30_000;

pub(crate) async fn define(mut call: Call) -> Answer {
    let request = v1::DefineRequest {
        definition: body::read(&call.body)?.json.to_owned().into(),
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
        force: call.query.flag("force")?,
    };
    let defined = call
        .ask("/anabranch.v1.Aggregates/Define", async |gateway, call| {
            gateway.aggregates().define(call, request).await
        })
        .await?;
    Ok(show::json(
        &json!({ "repeated": defined.repeated, "session_token": to_hex(&defined.session_token) }),
    ))
}

fn top(call: &mut Call) -> Result<u32, Failure> {
    Ok(call.query.number("top", 1, SELECTED_MAX as u32)?.unwrap_or_default())
}

fn request(call: &mut Call) -> Result<v1::GetAggregateRequest, Failure> {
    Ok(v1::GetAggregateRequest {
        stream: call.name.clone(),
        r#final: call.query.flag("final")?,
        select: call.query.all("select"),
        top: top(call)?,
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    })
}

pub(crate) async fn get(mut call: Call) -> Answer {
    let request = request(&mut call)?;
    let aggregate = call
        .ask("/anabranch.v1.Aggregates/Get", async |gateway, call| {
            gateway.aggregates().get(call, request).await
        })
        .await?;
    Ok(show::json(&show::aggregate(&aggregate)))
}

pub(crate) async fn follow(mut call: Call) -> Answer {
    // The id is a session token, so that the value does not go back in time at another node.
    if let Some(seen) = follow::last_id(&call)? {
        call.session_token = seen;
    }
    let request = request(&mut call)?;
    let watch = async |gateway: Gateway, call| gateway.aggregates().watch(call, request).await;
    Ok(follow::send(call.open("/anabranch.v1.Aggregates/Watch", watch).await?, |aggregate| {
        Ok(format!(
            "id: {}\n{}",
            to_hex(&aggregate.session_token),
            follow::data(&show::aggregate(&aggregate))
        ))
    }))
}

pub(crate) async fn list(mut call: Call) -> Answer {
    let request = v1::QueryRequest {
        category: call.name.clone(),
        after: call.query.text("after")?.unwrap_or_default(),
        limit: call.query.limit()?,
        conditions: call
            .query
            .all("where")
            .iter()
            .map(|text| text.parse().map_err(|problem: String| Failure::invalid("where", problem)))
            .collect::<Result<_, _>>()?,
        select: call.query.all("select"),
        top: top(&mut call)?,
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    let page = call
        .ask("/anabranch.v1.Aggregates/Query", async |gateway, call| {
            gateway.aggregates().query(call, request).await
        })
        .await?;
    let rest = json!({ "next": page.next, "session_token": to_hex(&page.session_token) });
    Ok(show::with_list(
        &rest,
        "aggregates",
        &Vec::from_iter(page.aggregates.iter().map(show::aggregate)),
    ))
}

pub(crate) async fn changes(mut call: Call) -> Answer {
    let request = v1::ChangesRequest {
        category: call.name.clone(),
        cursor: call.query.bytes("cursor")?.unwrap_or_default(),
        limit: call.query.limit()?,
        wait_ms: call.query.number("poll_ms", 0, POLL_MS_MAX)?.unwrap_or_default(),
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    let page = call
        .ask("/anabranch.v1.Aggregates/Changes", async |gateway, call| {
            gateway.aggregates().changes(call, request).await
        })
        .await?;
    let rest = json!({
        "cursor": to_hex(&page.cursor),
        "reset": page.reset,
        "caught_up": page.caught_up,
        "includes_session": page.includes_session,
    });
    let aggregates = Vec::from_iter(page.aggregates.iter().map(show::aggregate));
    Ok(show::with_list(&rest, "aggregates", &aggregates))
}

pub(crate) async fn change(mut call: Call) -> Answer {
    let wait_ms = call.query.wait_ms()?;
    let mut body = body::read(&call.body)?.object(&[
        "operations",
        "observed",
        "expected_revision",
        "regions",
        "first_sent_ms_ago",
        "ack",
    ])?;
    let request = v1::PrepareRequest {
        stream: call.name.clone(),
        operations: body
            .required("operations")?
            .list(OPERATIONS_MAX, |one| Ok(one.json.to_owned()))?,
        observed: body.or_default("observed", Field::bytes)?,
        deadline_ms: wait_ms,
        session_token: call.session_token.clone(),
    };
    let options = append::options(&call, body, wait_ms)?;
    let mut keyed = [v1::NewEvent::default()];
    let producer = append::apply_key(&call, &mut keyed)?;
    let [v1::NewEvent { id, .. }] = keyed;
    let request = v1::OperateRequest {
        operations: Some(request),
        id,
        producer,
        regions: options.regions,
        first_sent_ms_ago: options.first_sent_ms_ago,
        done: options.done,
        expectations: options.expectations,
        ..v1::OperateRequest::default()
    };
    let appended = call
        .ask("/anabranch.v1.Aggregates/Operate", async |gateway, call| {
            gateway.aggregates().operate(call, request).await
        })
        .await?;
    Ok(show::json(&show::appended(&appended)))
}
