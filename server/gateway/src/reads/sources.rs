//! Sources of events: the facts that an export needs to compute aggregates again, and to keep payloads in their holders.

use anabranch_core::aggregate::identity;
use anabranch_core::atlas::members::Places;
use anabranch_core::residency::Holders;
use anabranch_core::{Dot, ReadOrder};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::read::{Delivered, is_later_copy};

use crate::Shards;
use crate::appends::validate::HOLDERS_KEY;

/// Returns the source and the holders of each event. Decodes a bundle once for all neighbours that are in it. `places` has
/// those of each shard. Whoever knows the id of a producer can fence it, so only operators get the `producers`.
pub(crate) fn sources(
    events: &[Delivered],
    places: &[Places],
    producers: bool,
) -> Vec<(v1::Source, Option<Holders>)> {
    let bundle_of = |one: &Delivered| {
        // Two excerpts of one bundle differ in their positions.
        let source = &one.event.source;
        (one.event.origin().shard, source.entry, source.position..source.end_position())
    };
    let mut sources = Vec::with_capacity(events.len());
    for neighbours in events.chunk_by(|one, next| bundle_of(one) == bundle_of(next)) {
        let bundle = neighbours[0].event.source.bundle();
        let requests = bundle.look();
        for Delivered { event: placed, .. } in neighbours {
            let dot = Dot { origin: bundle.origin().clone(), seq: placed.event.seq };
            let begun = requests.partition_point(|request| request.events[0].seq <= dot.seq);
            let request = &requests[begun - 1];
            let nth = request.purged + dot.seq.0 - request.events[0].seq.0;
            let identity = identity(placed.event.id, request.producer.as_ref(), nth, &dot);
            let source = v1::Source {
                context: Some((&bundle.header().context).into()),
                identity: identity.to_be_bytes().to_vec().into(),
                place: places[usize::from(dot.origin.shard.0)]
                    .of(&dot.origin, dot.seq, bundle.stamp())
                    .0,
                index: nth,
                is_copy: false,
                producer: request.producer.filter(|_| producers).map(Into::into),
            };
            sources.push((source, placed.event.holders()));
        }
    }
    sources
}

/// Does the same as [`sources`] for the events of a running node, and marks the copies.
pub(crate) fn sources_in(
    shards: &Shards,
    events: &[Delivered],
    producers: bool,
) -> Vec<(v1::Source, Option<Holders>)> {
    let states = Vec::from_iter(shards.iter().map(Shard::state));
    let places =
        states.iter().map(|state| state.region(|region| region.membership().places().clone()));
    let mut all = sources(events, &Vec::from_iter(places), producers);
    for ((source, _), Delivered { event, global_position }) in all.iter_mut().zip(events) {
        let order = global_position.map_or(ReadOrder::Regional, |_| ReadOrder::Global);
        let state = states[usize::from(event.origin().shard.0)];
        source.is_copy =
            state.region(|region| is_later_copy(region, event.origin(), event.seq(), order));
    }
    all
}

/// Puts one result of [`sources`] into the message of its event.
pub(crate) fn add_source(
    event: &mut v1::RecordedEvent,
    (source, holders): (v1::Source, Option<Holders>),
) {
    event.source = Some(source);
    event.metadata.extend(holders.map(|holders| (HOLDERS_KEY.to_owned(), holders.to_string())));
}
