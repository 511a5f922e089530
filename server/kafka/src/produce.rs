//! Requests with records. One is read while it arrives, so its size does not decide its memory.

use anabranch_base::admission::Outcome;
use anabranch_gateway::topics::{Ack, Fault, Producing, Session, by_topic};

use super::wire::{Broken, In, Out, Read};

/// Bytes between two batches of a request, at most.
const BETWEEN_BYTES: usize = 64 * 1024;
/// Bytes of the names of a request's topics, which the answer repeats.
const NAMES_BYTES: usize = 1024 * 1024;

pub(super) async fn produce(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let transaction = from.since(3, In::optional_text)?.flatten();
    let wants_answer = from.i16()? != 0;
    let mut producing = Producing::begin(session, transaction.as_deref(), from.i32()?);
    let mut topics = Vec::new();
    let mut names_bytes = 0;
    for _ in 0..from.elements()?.unwrap_or_default() {
        from.fill(BETWEEN_BYTES).await;
        let topic = from.text()?;
        names_bytes += topic.len();
        if names_bytes > NAMES_BYTES {
            return Err(Broken::Malformed("the names of its topics have more than 1 MiB"));
        }
        let mut partitions = Vec::new();
        for _ in 0..from.elements()?.unwrap_or_default() {
            let partition = from.i32()?;
            let bytes = from.bytes_up_to(producing.batch_bytes_max()).await?;
            from.fill(BETWEEN_BYTES).await;
            from.tags()?;
            producing.add(&topic, partition, bytes).await;
            partitions.push((partition, ()));
        }
        from.tags()?;
        topics.push((topic, partitions));
    }
    let acks = producing.finish(topics).await;
    let worst = by_topic::entries(&acks).filter_map(|ack| Some(ack.as_ref().err()?.outcome)).max();
    if !wants_answer {
        return worst.map_or(Ok(false), |outcome| Err(Broken::NotWritten(outcome)));
    }
    out.by_topic(acks, |out, ack| write_ack(out, &ack)).throttle(1);
    // The codes cannot tell a quota from an outage.
    out.outcome = worst.unwrap_or(Outcome::Ok);
    Ok(true)
}

fn write_ack<'a>(out: &'a mut Out, ack: &Result<Ack, Fault>) -> &'a mut Out {
    let fault = ack.as_ref().err();
    let Ack { offset, append_time, first } =
        *ack.as_ref().unwrap_or(&Ack { offset: -1, append_time: -1, first: -1 });
    out.code(fault.map(|fault| fault.code)).i64(offset);
    out.since(2, |out| out.i64(append_time)).since(5, |out| out.i64(first));
    let wrong = fault.map_or(&[][..], |fault| &fault.records);
    out.since(8, |out| {
        out.structs(wrong, |out, nth| out.i32(*nth).null_text())
            .optional_text(fault.map(|fault| &*fault.why))
    })
}
