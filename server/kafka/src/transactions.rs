//! Requests of transactional producers, and for the ids of idempotent ones.

use anabranch_core::kafka::transaction::Producer;
use anabranch_gateway::topics::Session;

use super::wire::{In, Out, Read};

pub(super) fn read_producer(from: &mut In) -> Read<Producer> {
    Ok(Producer { id: from.i64()?, epoch: from.i16()? })
}

pub(super) async fn init(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.optional_text()?;
    let timeout_ms = from.i32()?.max(0).cast_unsigned();
    let known = from.since(3, read_producer)?.filter(|known| known.id >= 0);
    let begun = session.begin_producer(id.as_deref(), timeout_ms, known).await;
    let producer = begun.unwrap_or(Producer { id: -1, epoch: -1 });
    out.throttle(0).code(begun.err()).i64(producer.id).i16(producer.epoch);
    Ok(true)
}

pub(super) async fn add_partitions(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let topics =
        from.structs(|from| Ok((from.text()?, from.list(|from| Ok((from.i32()?, ())))?)))?;
    let codes = session.add_partitions(&id, producer, topics).await;
    out.throttle(0).by_topic(codes, Out::code);
    Ok(true)
}

pub(super) async fn add_offsets(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let added = session.add_group(&id, producer, &from.text()?).await;
    out.throttle(0).code(added.err());
    Ok(true)
}

pub(super) async fn end(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let ended = session.end_transaction(&id, producer, from.bool()?).await;
    out.throttle(0).code(ended.err());
    Ok(true)
}
