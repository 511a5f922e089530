//! Requests about the committed offsets of a group.

use std::collections::BTreeMap;

use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::{By, Offset, Offsets};
use anabranch_gateway::topics::{ByTopic, NO_EPOCH, Progress, Session, by_topic};

use super::fetch::read_epoch;
use super::groups::{ANSWER_BYTES, read_by};
use super::transactions::read_producer;
use super::wire::{In, Out, Read};

fn read_offsets(from: &mut In, leader_epoch_since: i16) -> Read<ByTopic<Offset>> {
    from.by_topic(|from| {
        let next = from.i64()?;
        let epoch = read_epoch(from, leader_epoch_since)?;
        Ok(Offset { next, metadata: from.text()?, epoch, ..Offset::default() })
    })
}

pub(super) async fn commit(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let by = read_by(&mut from, 7)?;
    if from.version < 5 {
        let _retention_ms = from.i64()?;
    }
    let codes = session.commit(&group, by, read_offsets(&mut from, 6)?, None).await;
    out.throttle(3).by_topic(codes, Out::code);
    Ok(true)
}

pub(super) async fn commit_in_transaction(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let id = from.text()?;
    let group = from.text()?;
    let producer = read_producer(&mut from)?;
    let by = from.since(3, |from| read_by(from, 3))?;
    let by = by.unwrap_or(By { member: String::new(), generation: -1, instance: None });
    let codes = session.commit(&group, by, read_offsets(&mut from, 2)?, Some((id, producer))).await;
    out.throttle(0).by_topic(codes, Out::code);
    Ok(true)
}

pub(super) async fn delete(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let codes = session.delete_offsets(&group, from.by_topic(|_| Ok(()))?).await;
    out.code(codes.as_ref().err().copied())
        .throttle(0)
        .by_topic(codes.unwrap_or_default(), Out::code);
    Ok(true)
}

/// Reads the name of a group, and its partitions that are asked for. `None` stands for all.
fn read_asked(from: &mut In) -> Read<(String, Option<ByTopic<()>>)> {
    let group = from.text()?;
    let _member_of_new_protocol = from.since(9, |from| Ok((from.text()?, from.i32()?)))?;
    let asked = from.optional_list(|from| {
        let topic = (from.text()?, from.list(|from| Ok((from.i32()?, ())))?);
        from.tags().map(|()| topic)
    })?;
    Ok((group, asked))
}

pub(super) async fn fetch(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let groups =
        if from.version >= 8 { from.structs(read_asked)? } else { vec![read_asked(&mut from)?] };
    let must_be_stable = from.since(7, In::bool)?.unwrap_or(true);
    out.throttle(3).since(8, |out| out.length(groups.len()));
    for (group, asked) in groups {
        let progress = if out.len() >= ANSWER_BYTES {
            Err(Code::CoordinatorLoadInProgress)
        } else if must_be_stable {
            session.stable_progress(&group).await
        } else {
            session.progress(&group).await.map(|(offsets, _)| (offsets, BTreeMap::new()))
        };
        write_progress(out.since(8, |out| out.text(&group)), asked, progress);
        out.since(8, Out::tags);
    }
    Ok(true)
}

fn write_progress(out: &mut Out, asked: Option<ByTopic<()>>, progress: Result<Progress, Code>) {
    // Older versions do not know the code for offsets that are pending. They try again if the coordinator is loading.
    let knows_pending = out.version >= 7;
    // After the usual code for a home that is away, librdkafka never asks again.
    let is_away = progress == Err(Code::CoordinatorNotAvailable);
    let mut code = match &progress {
        _ if is_away => {
            (!knows_pending || asked.is_none()).then_some(Code::CoordinatorLoadInProgress)
        }
        progress => progress.as_ref().err().copied(),
    };
    let (offsets, pending) = progress.unwrap_or_default();
    let all = || {
        offsets
            .iter()
            .map(|(topic, known)| {
                (topic.clone(), known.keys().map(|partition| (*partition, ())).collect())
            })
            .collect()
    };
    let mut is_any_pending = false;
    let found = by_topic::map(asked.unwrap_or_else(all), |topic, partition, ()| {
        let has = |offsets: &Offsets| {
            offsets.get(topic).is_some_and(|known| known.contains_key(&partition))
        };
        let is_pending = is_away || pending.values().any(|pending| has(&pending.offsets));
        is_any_pending |= is_pending;
        if is_pending {
            Err(Code::UnstableOffsetCommit)
        } else {
            Ok(offsets.get(topic).and_then(|known| known.get(&partition)))
        }
    });
    if is_any_pending && !knows_pending {
        code = Some(Code::CoordinatorLoadInProgress);
    }
    out.by_topic(found, |out, found| {
        let offset = found.unwrap_or_default().filter(|_| code.is_none());
        out.i64(offset.map_or(-1, |offset| offset.next));
        out.since(5, |out| out.i32(offset.and_then(|offset| offset.epoch).unwrap_or(NO_EPOCH)));
        out.text(offset.map_or("", |offset| &offset.metadata)).code(code.or(found.err()))
    });
    out.since(2, |out| out.code(code));
}
