//! Aggregates and their definitions.

use anabranch_base::hex::to_hex;
use anabranch_engine::gateway::route::decoded;
use anabranch_proto::{Message, v1};
use serde_json::json;

use crate::body::{self, Field};
use crate::call::Call;
use crate::{Answer, Failure, append, follow, show};

const OPERATIONS_MAX: usize = 1_000;

pub(crate) async fn define(mut call: Call) -> Answer {
    let request = v1::DefineRequest {
        definition: body::read(&call.body)?.json.to_owned().into(),
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    let defined: v1::DefineResponse =
        call.ask("/anabranch.v1.Aggregates/Define", request.encode_to_vec()).await?.read()?;
    Ok(show::json(
        &json!({ "repeated": defined.repeated, "session_token": to_hex(&defined.session_token) }),
    ))
}

fn request(call: &mut Call) -> Result<Vec<u8>, Failure> {
    let request = v1::GetAggregateRequest {
        stream: call.name.clone(),
        r#final: call.query.flag("final")?,
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    Ok(request.encode_to_vec())
}

pub(crate) async fn get(mut call: Call) -> Answer {
    let request = request(&mut call)?;
    let aggregate = call.ask("/anabranch.v1.Aggregates/Get", request).await?.read()?;
    Ok(show::json(&show::aggregate(&aggregate)))
}

pub(crate) async fn follow(mut call: Call) -> Answer {
    // The id is a session token, so that the value does not go back in time at another node.
    if let Some(seen) = follow::last_id(&call)? {
        call.session_token = seen;
    }
    let request = request(&mut call)?;
    Ok(follow::send(call.open("/anabranch.v1.Aggregates/Watch", request).await?, |encoded| {
        let aggregate: v1::Aggregate = decoded(encoded)?;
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
        conditions: Vec::new(),
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    let page: v1::QueryResponse =
        call.ask("/anabranch.v1.Aggregates/Query", request.encode_to_vec()).await?.read()?;
    let rest = json!({ "next": page.next, "session_token": to_hex(&page.session_token) });
    Ok(show::with_list(
        &rest,
        "aggregates",
        &Vec::from_iter(page.aggregates.iter().map(show::aggregate)),
    ))
}

pub(crate) async fn change(mut call: Call) -> Answer {
    let wait_ms = call.query.wait_ms()?;
    let mut body = body::read(&call.body)?.object(&[
        "operations",
        "observed",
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
    let prepared: v1::PrepareResponse =
        call.ask("/anabranch.v1.Aggregates/Prepare", request.encode_to_vec()).await?.read()?;
    let session_token = [request.session_token, request.observed].concat().into();
    let events = Vec::from_iter(prepared.event);
    append::send(call, v1::AppendRequest { events, session_token, ..options }).await
}
