//! Questions about the brokers. The region's leader is the controller, and takes the requests of all groups and transactions.

use anabranch_core::kafka::Code;

use super::connection::Session;
use super::topics::{Broker, NOT_TOLD};
use super::wire::{Fault, In, Out, Read};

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
        Some(broker) => broker.write(out),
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
    out.structs(&brokers, |out, broker| broker.write(out).null_text()).i32(NOT_TOLD);
    Ok(true)
}
