//! The regions: each one as its own leader sees it.

use std::collections::BTreeMap;

use anabranch_core::Stamp;
use anabranch_proto::convert::{Role, status_of_all, whole_status};
use anabranch_proto::v1::{RegionStatus, StatusRequest, StatusResponse};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::Status;

use super::{Answer, Asked, Data, Failure, Json, of_region};
use crate::hex::to_hex;

/// Returns all regions with the links between them, and what the global order waits for.
pub(super) async fn overview(data: &Data) -> Result<Value, Failure> {
    let here = data.cluster().status(StatusRequest { shard: 0 }).await?.into_inner();
    let mut names: Vec<_> = here.regions.iter().map(|region| region.region.clone()).collect();
    if names.is_empty() {
        names.push(here.region.clone());
    }
    let ask = |name: String| async move { (status_of(data, &name).await, name) };
    let answers = join_all(names.into_iter().map(ask)).await;
    let answers: BTreeMap<_, _> =
        answers.into_iter().map(|(answer, name)| (name, answer)).collect();
    Ok(summary(&here, &answers))
}

async fn status_of(data: &Data, region: &str) -> Result<StatusResponse, Status> {
    let ask = |request| async move {
        Ok(data.cluster().status(of_region(region, request)?).await?.into_inner())
    };
    status_of_all(ask).await.map(whole_status)
}

fn summary(
    here: &StatusResponse,
    answers: &BTreeMap<String, Result<StatusResponse, Status>>,
) -> Value {
    // Its leader knows more than this node.
    let own = answers.get(&here.region).and_then(|answer| answer.as_ref().ok()).unwrap_or(here);
    let regions = answers.iter().map(|(name, answer)| match answer {
        Ok(status) => answering(status),
        Err(error) => silent(own, name, error),
    });
    let views = answers.values().filter_map(|answer| answer.as_ref().ok());
    let links = views.flat_map(|status| {
        let others = status.regions.iter().filter(move |other| other.region != status.region);
        others.map(move |other| link(&status.region, other))
    });
    json!({
        "here": { "region": here.region, "node": here.node, "version": here.version },
        "now": own.unix_ms,
        "order": order(own),
        "parts": parts(own),
        "regions": regions.collect::<Vec<_>>(),
        "links": links.collect::<Vec<_>>(),
    })
}

/// Returns the regions that are not ordinary members.
fn parts(status: &StatusResponse) -> Value {
    let special =
        status.regions.iter().chain(&status.outside).filter(|region| !region.is(Role::Member));
    let part = |region: &RegionStatus| json!({ "name": region.region, "part": region.part, "last": region.seq, "why": region.why });
    let former = status.former.iter().filter_map(|last| {
        Some(json!({ "name": last.origin.as_ref()?.region, "part": "renewed", "last": last.seq }))
    });
    special.map(part).chain(former).collect()
}

/// Returns how far the global order is, and which regions it waits for since when.
fn order(status: &StatusResponse) -> Value {
    let waits_for = status.blocked_by.iter().map(|name| {
        let region = status.regions.iter().find(|region| region.region == *name);
        let watermark = region.map_or(0, |region| region.watermark);
        json!({ "region": name, "since": Stamp(watermark).unix_ms() })
    });
    json!({
        "events": status.position,
        "final": status.global_position,
        "waits_for": waits_for.collect::<Vec<_>>(),
    })
}

fn answering(status: &StatusResponse) -> Value {
    let own = status.regions.iter().find(|region| region.region == status.region);
    json!({
        "name": status.region,
        "answers": true,
        "leader": status.leader,
        "nodes": status.nodes.len(),
        "events": status.position,
        "written": own.map_or(0, |own| own.seq),
        "streams": status.streams,
        "conflicts": status.conflicts,
        "held": own.is_some_and(|own| own.held),
        "problem": own.map_or("", |own| own.problem.as_str()),
    })
}

/// Returns what this region knows of one that does not answer.
fn silent(own: &StatusResponse, name: &str, error: &Status) -> Value {
    let known = own.regions.iter().find(|region| region.region == name);
    json!({
        "name": name,
        "answers": false,
        "error": error.message(),
        "events": known.map_or(0, |known| known.receipt_events),
        "written": known.map_or(0, |known| known.seq),
        "held": known.is_some_and(|known| known.held),
        "problem": known.map_or("", |known| known.problem.as_str()),
    })
}

/// Returns the link to `other` as region `from` sees it.
fn link(from: &str, other: &RegionStatus) -> Value {
    json!({
        "from": from,
        "to": other.region,
        "state": other.link,
        "lag_ms": other.lag_ms,
        "behind": other.known_seq.saturating_sub(other.seq),
        "round_trip_ms": other.round_trip_ms,
        "clock_offset_ms": other.clock_offset_ms,
        "held": other.held,
        "problem": other.problem,
    })
}

/// Returns everything that the leader of one region knows of it.
pub(super) async fn region(data: Data, asked: Asked) -> Answer {
    let status = status_of(&data, &asked.text("name")).await?;
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "node": node.node,
            "address": node.address,
            "voter": node.voter,
            "lag_entries": node.lag_entries,
        })
    });
    let links = status.regions.iter().filter(|other| other.region != status.region);
    let links = links.map(|other| link(&status.region, other));
    Ok(Json(json!({
        "summary": answering(&status),
        "answered_by": status.node,
        "leader": status.leader,
        "term": status.term,
        "version": status.version,
        "incarnation": to_hex(&status.incarnation),
        "now": status.unix_ms,
        "log_bytes": status.log_bytes,
        "archived_bytes": status.archived_bytes,
        "deleted_bytes": status.deleted_bytes,
        "log_syncs": status.log_syncs,
        "log_entries": status.last_index,
        "not_applied": status.last_index.saturating_sub(status.applied_index),
        "order": order(&status),
        "nodes": nodes.collect::<Vec<_>>(),
        "links": links.collect::<Vec<_>>(),
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(region: &str, others: &[&str]) -> StatusResponse {
        let other = |name: &&str| RegionStatus { region: (*name).to_owned(), ..Default::default() };
        let regions = others.iter().map(other).collect();
        StatusResponse { region: region.to_owned(), regions, ..Default::default() }
    }

    #[test]
    fn a_region_that_does_not_answer_is_shown_as_the_others_know_it() {
        let mut eu = status("eu", &["eu", "asia"]);
        let since = Stamp::from_unix_ms(1_766_000_000_000);
        eu.blocked_by = vec!["asia".to_owned()];
        eu.regions[1].watermark = since.0;
        eu.regions[1].receipt_events = 7;
        eu.regions[1].link = "down".to_owned();
        let answers = BTreeMap::from([
            ("asia".to_owned(), Err(Status::unavailable("there is no session with asia"))),
            ("eu".to_owned(), Ok(eu.clone())),
        ]);
        let shown = summary(&eu, &answers);
        assert_eq!(shown["regions"][0]["answers"], false);
        assert_eq!(shown["regions"][0]["events"], 7);
        assert_eq!(
            shown["order"]["waits_for"],
            json!([{ "region": "asia", "since": 1_766_000_000_000_u64 }])
        );
        let links = shown["links"].as_array().unwrap();
        assert_eq!(links.len(), 1, "only eu tells what it sees");
        assert_eq!((&links[0]["to"], &links[0]["state"]), (&json!("asia"), &json!("down")));
    }
}
