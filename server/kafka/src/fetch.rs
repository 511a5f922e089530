//! Requests for records, and for their offsets.

use std::time::Duration;

use anabranch_gateway::topics::{FIRST_EPOCH, Fetch, NO_EPOCH, Records, Session, by_topic};

use super::wire::{In, Out, Read};

/// Isolation level of a client that wants only committed records.
const READ_COMMITTED: i8 = 1;
/// Bytes that a partition takes in an answer besides its records, at most.
const PARTITION_BYTES: usize = 64;

/// Reads an epoch that a request has from a version on.
pub(super) fn read_epoch(from: &mut In, version: i16) -> Read<Option<i32>> {
    Ok(from.since(version, In::i32)?.filter(|epoch| *epoch >= FIRST_EPOCH))
}

pub(super) async fn fetch(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let _replica = from.i32()?;
    let wait = Duration::from_millis(from.i32()?.max(0) as u64);
    let least = from.i32()?.max(0) as usize;
    let bytes = from.i32()?.max(1) as usize;
    let is_committed = from.i8()? == READ_COMMITTED;
    let _session = from.since(7, In::i64)?;
    let asked = from.by_topic(|from| {
        let epoch = read_epoch(from, 9)?;
        let offset = from.i64()?;
        let _epoch_of_a_follower = from.since(12, In::i32)?;
        let _first_offset = from.since(5, In::i64)?;
        Ok((epoch, offset, from.i32()?.max(1) as usize))
    })?;
    let fetched = session.fetch(Fetch { wait, least, bytes, is_committed, asked }).await?;
    let heads = fetched.iter().map(|(topic, all)| topic.len() + PARTITION_BYTES * (1 + all.len()));
    let batches = by_topic::entries(&fetched).flatten().map(|records| records.batches.len());
    out.reserve(heads.chain(batches).sum());
    // No sessions are kept: the client names all its partitions each time.
    out.throttle(0).since(7, |out| out.code(None).i32(0)).by_topic(fetched, |out, fetched| {
        out.code(fetched.as_ref().err().copied());
        let (first, end, batches) = fetched
            .map_or((-1, -1, Vec::new()), |Records { held, batches }| {
                (held.start.cast_signed(), held.end.cast_signed(), batches)
            });
        // Everything is stable, nothing is aborted, and no other broker is preferred.
        out.i64(end)
            .i64(end)
            .since(5, |out| out.i64(first))
            .length(0)
            .since(11, |out| out.i32(-1))
            .bytes(&batches)
    });
    Ok(true)
}

pub(super) async fn list_offsets(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let _replica = from.i32()?;
    let is_committed = from.since(2, In::i8)? == Some(READ_COMMITTED);
    let asked =
        from.by_topic(|from| from.since(4, In::i32).and_then(|_leader_epoch| from.i64()))?;
    let found = session.find_offsets(asked, is_committed).await;
    out.throttle(2).by_topic(found, |out, found| {
        let ((time, offset), epoch) = found.unwrap_or(((-1, -1), NO_EPOCH));
        out.code(found.err()).i64(time).i64(offset).since(4, |out| out.i32(epoch))
    });
    Ok(true)
}

/// Answers `OffsetForLeaderEpoch`.
pub(super) async fn ends_of_epochs(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let _replica = from.since(3, In::i32)?;
    let asked = from.by_topic(|from| Ok((read_epoch(from, 2)?, from.i32()?)))?;
    let found = session.ends_of_epochs(asked).await;
    out.throttle(2).structs(found, |out, (topic, partitions)| {
        out.text(&topic).structs(partitions, |out, (partition, found)| {
            let (epoch, end) = found.unwrap_or((NO_EPOCH, -1));
            out.code(found.err()).i32(partition).i32(epoch).i64(end)
        })
    });
    Ok(true)
}
