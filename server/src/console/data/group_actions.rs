//! Actions of an operator on a consumer group. The calls name no region, because such calls may only read.

use anabranch_proto::v1::change_group_request::{Change, Parked};
use anabranch_proto::v1::group_start::From;
use anabranch_proto::v1::read_request::End;
use anabranch_proto::v1::settlement::Outcome;
use anabranch_proto::v1::{
    ChangeGroupRequest, Delivery, DescribeGroupRequest, Dot, FetchRequest, GroupStart,
    SavepointRequest, SettleRequest, Settlement,
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::sent::{self, SentDot};
use super::{Answer, Data, Failure, Json};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    group: String,
    action: Action,
    /// Random id, so that a repeated change is made only once. It also names the member that parks.
    #[serde(deserialize_with = "sent::hex")]
    id: Bytes,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Action {
    Park(Failing),
    /// Parked events to hand out again; empty means all.
    Replay(Vec<SentDot>),
    /// Parked events to forget; empty means all.
    Drop(Vec<SentDot>),
    Save(String),
    Reset(Place),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Failing {
    stream: String,
    dot: SentDot,
    reason: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Place {
    Start,
    End,
    Savepoint(String),
}

/// Carries out one action.
pub(super) async fn act(data: Data, body: Bytes) -> Answer {
    let Order { group, action, id } = sent::read(&body)?;
    let parked =
        |events: Vec<SentDot>| Parked { events: events.into_iter().map(Dot::from).collect() };
    let change = match action {
        Action::Park(failing) => return park(&data, group, &id, failing).await,
        Action::Save(name) => return save(&data, group, name).await,
        Action::Replay(events) => Change::Replay(parked(events)),
        Action::Drop(events) => Change::Drop(parked(events)),
        Action::Reset(place) => Change::Reset(find(&data, place).await?),
    };
    let request = ChangeGroupRequest { group, change: Some(change), id, ..Default::default() };
    data.groups().change(request).await?;
    Ok(Json(json!({})))
}

async fn park(data: &Data, group: String, id: &[u8], failing: Failing) -> Answer {
    let Failing { stream, dot, reason } = failing;
    let member = id.first_chunk().ok_or_else(|| Failure::bad("id: is too short".to_owned()))?;
    let seize = FetchRequest {
        group: group.clone(),
        member: u64::from_be_bytes(*member),
        number: 1,
        seize: Some(dot.into()),
        ..Default::default()
    };
    let moved_on = || Failure::bad(format!("{stream} has moved on, so nothing was parked"));
    let mut fetched = data.groups().fetch(seize).await?.into_inner();
    let Delivery { receipt, .. } = fetched.deliveries.pop().ok_or_else(moved_on)?;
    let settlements =
        vec![Settlement { receipt, outcome: Outcome::Park as i32, reason, delay_ms: 0 }];
    let request = SettleRequest { group, settlements, session_token: fetched.session_token };
    let refused = data.groups().settle(request).await?.into_inner().refused;
    if refused.is_empty() { Ok(Json(json!({}))) } else { Err(moved_on()) }
}

async fn save(data: &Data, group: String, name: String) -> Answer {
    let request =
        DescribeGroupRequest { group: group.clone(), parked_limit: 1, ..Default::default() };
    let cursor = data.groups().describe(request).await?.into_inner().cursor;
    data.groups()
        .savepoint(SavepointRequest { name, cursor, ..Default::default() }.of_group(&group))
        .await?;
    Ok(Json(json!({})))
}

async fn find(data: &Data, place: Place) -> Result<GroupStart, Failure> {
    let from = match place {
        Place::Start => None,
        Place::End => Some(From::End(End::default())),
        Place::Savepoint(name) => {
            let request = SavepointRequest { name, ..Default::default() };
            Some(From::Cursor(data.groups().savepoint(request).await?.into_inner().cursor))
        }
    };
    Ok(GroupStart { from })
}
