//! Questions about the brokers and their topics. The region's leader is the controller, and takes the requests of all groups and transactions.

use anabranch_core::kafka::Code;
use anabranch_gateway::topics::{Broker, Described, Fault, NO_ID, Session};

use super::wire::{In, NOT_TOLD, Out, Read};

/// Type of the endpoints of brokers.
const OF_BROKERS: i8 = 1;

pub(super) async fn find_coordinator(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let brokers = session.kafka.brokers();
    let leader = brokers.first();
    let fault = leader.is_none().then(|| Fault::from(Code::CoordinatorNotAvailable));
    out.throttle(1);
    if from.version < 4 {
        write(leader, out.fault(1, fault.as_ref()));
    } else {
        let _kind = from.i8()?;
        out.structs(from.list(In::text)?, |out, key| {
            write(leader, out.text(&key)).fault(0, fault.as_ref())
        });
    }
    Ok(true)
}

fn write<'a>(broker: Option<&Broker>, out: &'a mut Out) -> &'a mut Out {
    match broker {
        Some(broker) => out.i32(broker.id).text(&broker.host).i32(broker.port),
        None => out.i32(-1).text("").i32(-1),
    }
}

pub(super) async fn describe_cluster(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let _wants_permissions = from.bool()?;
    let other = from.since(1, In::i8)?.filter(|endpoints| *endpoints != OF_BROKERS);
    let fault = other.map(|_| Fault::new(Code::InvalidRequest, "only brokers have endpoints"));
    let brokers = session.kafka.brokers();
    out.throttle(0).fault(0, fault.as_ref()).since(1, |out| out.i8(OF_BROKERS));
    out.text(&session.kafka.cluster).i32(brokers.first().map_or(-1, |leader| leader.id));
    out.structs(&brokers, |out, broker| write(Some(broker), out).null_text()).i32(NOT_TOLD);
    Ok(true)
}

pub(super) async fn metadata(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let asked = from.optional_list(|from| {
        let one = (from.since(10, In::uuid)?.unwrap_or(NO_ID), from.text()?);
        from.tags().map(|()| one)
    })?;
    let asked = asked.filter(|asked| from.version > 0 || !asked.is_empty());
    let creates = from.since(4, In::bool)?.unwrap_or(true) && asked.is_some();
    let topics = session.describe_topics(asked, creates).await;
    let brokers = session.kafka.brokers();
    let leader = brokers.first().map_or(-1, |broker| broker.id);
    out.throttle(3)
        .structs(&brokers, |out, broker| write(Some(broker), out).since(1, Out::null_text));
    out.since(2, |out| out.text(&session.kafka.cluster)).since(1, |out| out.i32(leader));
    let replicas = |out: &mut Out| {
        brokers.iter().fold(out.length(brokers.len()), |out, broker| out.i32(broker.id));
    };
    out.structs(topics, |out, Described { name, id, epochs }| {
        out.code(epochs.as_ref().err().copied())
            .text(&name)
            .since(10, |out| out.uuid(id))
            .since(1, |out| out.bool(false));
        out.structs(
            epochs.unwrap_or_default().into_iter().enumerate(),
            |out, (partition, epoch)| {
                out.code(None).i32(partition as i32).i32(leader).since(7, |out| out.i32(epoch));
                // All nodes hold a partition, and are in sync. None is offline.
                replicas(out);
                replicas(out);
                out.since(5, |out| out.length(0))
            },
        )
        .since(8, |out| out.i32(NOT_TOLD))
    });
    if (8..=10).contains(&out.version) {
        out.i32(NOT_TOLD);
    }
    Ok(true)
}
