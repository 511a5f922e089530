//! Requests about the members of a group. Subscriptions and assignments travel as base64.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::{Answer, By, Instance, Join, Member, Request};
use anabranch_gateway::topics::Session;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::wire::{In, NOT_TOLD, Out, Read};

/// Number of characters of a client's name that its member keeps.
const CLIENT_CHARACTERS: usize = 64;
/// Bytes of an answer from which further groups are refused.
pub(super) const ANSWER_BYTES: usize = 4 * 1024 * 1024;
/// Type of the groups whose members assign the partitions.
const CLASSIC: &str = "classic";

/// Reads the generation and the id of a member, and from a version on its instance id.
pub(super) fn read_by(from: &mut In, instance_since: i16) -> Read<By> {
    Ok(By {
        generation: from.i32()?,
        member: from.text()?,
        instance: read_instance(from, instance_since)?,
    })
}

fn read_instance(from: &mut In, since: i16) -> Read<Option<String>> {
    Ok(from.since(since, In::text)?.filter(|name| !name.is_empty()))
}

fn read_named_bytes(from: &mut In) -> Read<(String, String)> {
    Ok((from.text()?, STANDARD.encode(from.bytes()?)))
}

fn decoded(text: &str) -> Vec<u8> {
    STANDARD.decode(text).unwrap_or_default()
}

/// Returns the topics in a consumer's subscription.
fn topics_in(subscription: &str) -> Vec<String> {
    let mut from = In::new(Bytes::from(decoded(subscription)));
    from.i16().and_then(|_version| from.list(In::text)).unwrap_or_default()
}

pub(super) async fn join(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let session_ms = from.i32()?.cast_unsigned();
    let rebalance_ms = from.since(1, In::i32)?.map_or(session_ms, |ms| ms.max(0).cast_unsigned());
    let mut id = from.text()?;
    let asked_ms = session.gateway().clock().unix_ms();
    let instance = read_instance(&mut from, 5)?.map(|name| Instance { name, asked_ms });
    let kind = from.text()?;
    let protocols = from.structs(read_named_bytes)?;
    let client = format!("{:.CLIENT_CHARACTERS$}", session.client);
    let has_no_id = id.is_empty();
    if has_no_id {
        id = format!("{client}-{:032x}", session.gateway().seeds().next_u128());
        session.new_member = Some(id.clone());
    }
    // A client that knows its id leaves no ghost behind if it has to ask again. A static member replaces its ghost.
    let joined = if has_no_id && instance.is_none() && from.version >= 4 {
        Err(Code::MemberIdRequired)
    } else {
        let topics = protocols
            .iter()
            .filter(|_| kind == "consumer")
            .flat_map(|(_, subscription)| topics_in(subscription))
            .collect();
        let host = format!("/{}", session.remote.address.ip());
        let member = Member {
            client,
            host,
            session_ms,
            rebalance_ms,
            topics,
            protocols,
            assignment: String::new(),
            instance,
        };
        let is_new = session.new_member.take().is_some_and(|new| new == id);
        let join = Join { id: id.clone(), is_new, since: None, kind: kind.clone(), member };
        session.join_group(&group, join).await
    };
    out.throttle(2).code(joined.as_ref().err().copied());
    match joined {
        Ok(Answer::Joined { generation, protocol, leader, members, instances, is_assigned }) => {
            out.i32(generation).since(7, |out| out.text(&kind)).text(&protocol).text(&leader);
            out.since(9, |out| out.bool(is_assigned && leader == id)).text(&id);
            out.structs(members, |out, (id, subscription)| {
                let instance = instances.get(&id).map(String::as_str);
                out.text(&id).since(5, |out| out.optional_text(instance));
                out.bytes(&decoded(&subscription))
            })
        }
        _ => {
            out.i32(-1).since(7, Out::null_text).text("").text("");
            out.since(9, |out| out.bool(false)).text(&id).length(0)
        }
    };
    Ok(true)
}

pub(super) async fn sync(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let by = read_by(&mut from, 3)?;
    let kind = from.since(5, In::optional_text)?.flatten();
    let protocol = from.since(5, In::optional_text)?.flatten();
    let parts = BTreeMap::from_iter(from.structs(read_named_bytes)?);
    let synced = session.await_others(&group, |_| Request::Sync(by.clone(), parts.clone())).await;
    let part = if let Ok(Answer::Assigned(part)) = &synced { decoded(part) } else { Vec::new() };
    out.throttle(1).code(synced.err());
    out.since(5, |out| out.optional_text(kind.as_deref()).optional_text(protocol.as_deref()));
    out.bytes(&part);
    Ok(true)
}

pub(super) async fn heartbeat(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let heard = session.ask_group(&group, Request::Heartbeat(read_by(&mut from, 3)?)).await;
    out.throttle(1).code(heard.err());
    Ok(true)
}

pub(super) async fn leave(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    out.throttle(1);
    if from.version < 3 {
        out.code(session.ask_group(&group, Request::Leave(from.text()?)).await.err());
        return Ok(true);
    }
    let members = from.structs(|from| {
        let member = (from.text()?, from.optional_text()?);
        from.since(5, In::text).map(|_reason| member)
    })?;
    out.code(None).length(members.len());
    for (id, instance) in members {
        let left = session.remove(&group, &id, instance.as_deref()).await;
        out.text(&id).optional_text(instance.as_deref()).code(left.err()).tags();
    }
    Ok(true)
}

pub(super) async fn describe(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let names = BTreeSet::from_iter(from.list(In::text)?);
    out.throttle(1).length(names.len());
    for name in names {
        let group = if out.len() < ANSWER_BYTES {
            session.described(&name).await
        } else {
            Err(Code::InvalidRequest)
        };
        out.code(group.as_ref().err().copied());
        let group = group.unwrap_or_default();
        out.text(&name).text(group.state()).text(group.kind()).text(group.protocol());
        out.structs(group.members(), |out, (id, member)| {
            out.text(id).since(4, |out| out.optional_text(member.instance_name()));
            out.text(&member.client).text(&member.host);
            out.bytes(&decoded(member.subscription(group.protocol()).unwrap_or_default()))
                .bytes(&decoded(&member.assignment))
        });
        out.since(3, |out| out.i32(NOT_TOLD)).tags();
    }
    Ok(true)
}

pub(super) async fn list(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let states = from.since(4, |from| from.list(In::text))?.unwrap_or_default();
    let types = from.since(5, |from| from.list(In::text))?.unwrap_or_default();
    let admits = |filter: &[String], word: &str| {
        filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(word))
    };
    let mut groups = if admits(&types, CLASSIC) {
        session.list_groups(from.version >= 4).await
    } else {
        Vec::new()
    };
    groups.retain(|(.., state)| admits(&states, state));
    out.throttle(1).code(None).structs(groups, |out, (name, kind, state)| {
        out.text(&name).text(&kind).since(4, |out| out.text(state));
        out.since(5, |out| out.text(CLASSIC))
    });
    Ok(true)
}

pub(super) async fn delete(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let names = from.list(In::text)?;
    out.throttle(0).length(names.len());
    for name in names {
        let code = session.delete_group(&name).await.err();
        out.text(&name).code(code).tags();
    }
    Ok(true)
}
