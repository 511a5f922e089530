//! Transactions with resident records. Their batches reach only holders, so a holder must carry the commit out.

use std::collections::BTreeSet;

use anabranch_core::RegionName;
use anabranch_core::atlas::members::Status;
use anabranch_core::kafka::transaction;
use anabranch_core::residency::Holders;
use bytes::Bytes;

use super::question::{Question, Request};
use crate::Gateway;
use crate::route::Way;
use crate::topics::residency::active_holder;

/// Returns the streams of the batches that a request stages.
pub(super) fn staged_for(request: &transaction::Request) -> impl Iterator<Item = &str> {
    let heads = match request {
        transaction::Request::Stage(_, heads) | transaction::Request::Place(_, heads) => &heads[..],
        _ => &[],
    };
    heads.iter().map(|(stream, _)| stream.as_str())
}

/// Keeps resident batches from third regions, and from an excluded coordinator. That one still gets the request, so that a
/// producer whose id has moved there learns that it is fenced.
pub(crate) fn confine(gateway: &Gateway, to: &RegionName, encoded: &mut Bytes, way: &mut Way) {
    let log = gateway.first_shard().state();
    if log.region(|region| region.residency().is_empty()) {
        return;
    }
    let Some((question, _)) = Question::decode(encoded.clone()) else { return };
    let Request::Transaction { request, .. } = &question.request else { return };
    let rules: Vec<_> = log.region(|region| {
        staged_for(request).filter_map(|one| region.residency().holders(one)).cloned().collect()
    });
    way.may_relay &= rules.is_empty();
    if rules.iter().any(|holders| !holders.contains(to)) {
        *encoded = question.encode(&[]);
    }
}

/// Returns the holder that takes a commit over from this region.
pub(super) fn successor(gateway: &Gateway, holders: &Holders) -> Option<RegionName> {
    gateway.region(|region| active_holder(region, holders))
}

/// Returns the name that stands among the served streams of a page, once a region has found that it lacks a batch of it.
/// No partition has such a name. This is a stored format.
pub(super) fn lacking(region: &RegionName) -> String {
    format!("$withheld/{region}")
}

/// Returns the other holders that may have the batches which this region lacks. `None` if these are lost.
pub(super) fn remaining(
    gateway: &Gateway,
    holders: &Holders,
    served: &BTreeSet<String>,
) -> Option<Holders> {
    gateway.region(|region| {
        let may_have = |name: &RegionName| {
            name != gateway.identity().region()
                && !served.contains(&lacking(name))
                && region.membership().status(name).is_some_and(|status| status != Status::Sealed)
        };
        Holders::new(holders.regions().filter(may_have)).ok()
    })
}
