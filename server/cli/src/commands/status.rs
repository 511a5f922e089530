//! `anabranch status`.

use anabranch_client::wire::{Context, Dot, NodeStatus, RegionStatus, StatusResponse};
use anabranch_client::{Stamp, status_of_leader};
use anabranch_proto::convert::{part_for_people, status_of_all};
use anyhow::Result;
use comfy_table::{Table, presets};
use futures_util::future::join_all;
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::Exit;
use super::connect::{Connect, answered};
use super::print::{clean, utc};
pub use anabranch_procedures::region::ask_shards as ask;
use anabranch_procedures::region::in_time;
use anabranch_server::hex::to_hex;

/// Show the state of regions and nodes
///
/// Asks every address in --endpoint. Fails if one of them does not answer.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// Let each node forward the request to its leader; use this behind a load balancer
    #[arg(long)]
    leader: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Asks all nodes and prints their answers.
pub async fn run(args: Args) -> Result<Exit> {
    args.connect.check()?;
    let mut found = Vec::new();
    let mut exit = Exit::Done;
    let connect = &args.connect;
    let answers = if args.leader {
        let ask = |at: String| async move { (at.clone(), ask_leaders(connect, &at).await) };
        join_all(connect.endpoints().iter().cloned().map(ask)).await
    } else {
        ask_all(connect).await
    };
    for (endpoint, answer) in answers {
        match answer {
            Ok(shards) => found.extend(shards.into_iter().map(|shard| (endpoint.clone(), shard))),
            Err(error) => {
                eprintln!("error: {error:#}");
                exit = Exit::Failed;
            }
        }
    }
    if args.json {
        println!("{}", Value::from_iter(found.iter().map(|(at, s)| as_json(at, s))))
    } else {
        found.iter().for_each(|(at, status)| println!("{}", as_text(at, status)))
    }
    Ok(exit)
}

/// Asks all addresses at the same time, so that a node that hangs does not delay the others.
pub async fn ask_all(connect: &Connect) -> Vec<(String, Result<Vec<StatusResponse>>)> {
    let asking = connect.endpoints().iter().map(|endpoint| async move {
        (endpoint.clone(), ask(endpoint, connect.cluster(endpoint)).await)
    });
    join_all(asking).await
}

/// Asks the leader of each shard, through the node `at`.
pub async fn ask_leaders(connect: &Connect, at: &str) -> Result<Vec<StatusResponse>> {
    let asking = async {
        let cluster = connect.cluster(at).await?;
        let ask = |request| status_of_leader(cluster.clone(), request);
        status_of_all(ask).await.map_err(|status| answered(at, status))
    };
    in_time(at, asking).await
}

/// Describes the status of a node in lines of text.
fn as_text(endpoint: &str, status: &StatusResponse) -> String {
    let StatusResponse { region, node, term, .. } = status;
    let version = &status.version;
    let leader = match status.leader {
        0 => "knows no leader".to_owned(),
        leader if leader == *node => "leader".to_owned(),
        leader => format!("leader is node {leader}"),
    };
    let shard = of_shard(status).map(|shard| format!(", {shard}")).unwrap_or_default();
    let mut text = format!(
        "{region}, node {node} at {endpoint}{shard}: {leader}, term {term}, version {version}\n"
    );
    text += &format!(
        "  {} events in {} streams, {} of log, applied {} of {} entries\n",
        HumanCount(status.position),
        HumanCount(status.streams),
        HumanBytes(status.log_bytes),
        HumanCount(status.applied_index),
        HumanCount(status.last_index),
    );
    if !status.not_ready.is_empty() {
        text += &format!("  does not serve clients: {}\n", clean(&status.not_ready));
    }
    if status.archived_bytes > 0 {
        text += &format!(
            "  {} of older log have moved to the archive, before any later deletion\n",
            HumanBytes(status.archived_bytes)
        );
    }
    if status.deleted_bytes > 0 {
        text += &format!(
            "  {} of the log are deleted events, which compaction will free\n",
            HumanBytes(status.deleted_bytes)
        );
    }
    text += &remembered(status);
    if status.nodes.iter().any(|node| node.reads > status.format) {
        text += &format!(
            "  format {} is in use; a newer one is not finalized yet (anabranch upgrade status)\n",
            status.format
        );
    }
    let waits = match status.blocked_by.as_slice() {
        [] => String::new(),
        regions => format!(", waits for {}", regions.join(", ")),
    };
    text +=
        &format!("  global order is final up to {}{waits}\n", HumanCount(status.global_position));
    text.extend(super::repair::held_timers(status).map(|held| format!("  {held}\n")));
    if status.conflicts > 0 {
        text += &format!(
            "  {} conflicts of {} pairs of events (anabranch conflicts list)\n",
            HumanCount(status.conflicts),
            HumanCount(status.concurrent_pairs),
        );
    }
    text += &format!("{}\n", nodes(&status.nodes, status.leader));
    text += &format!("{}\n", regions(&status.regions));
    let all = super::regions::say::all(status);
    for region in all.filter(|region| !matches!(&*region.part, "member" | "")) {
        let part = part_for_people(&region.part);
        text += &format!("  {}: {part} (anabranch regions list)\n", region.region);
    }
    let forked = status.outside.iter().filter(|region| region.forked);
    for region in status.regions.iter().filter(|region| !region.problem.is_empty()).chain(forked) {
        text += &format!("  problem of {}: {}\n", region.region, clean(&region.problem));
    }
    if let Some(hint) = ask_the_leader(status) {
        text += &format!("  {hint}\n");
    }
    text
}

/// Names the shard of a status, if there are several.
pub fn of_shard(status: &StatusResponse) -> Option<String> {
    (status.shards > 1).then(|| format!("shard {}", status.shard))
}

/// Returns the line that says how far back retries are recognised.
fn remembered(status: &StatusResponse) -> String {
    let since = match status.remembered_after_unix_ms {
        0 => "the first append".to_owned(),
        unix_ms => utc(unix_ms),
    };
    let [used, most] = [status.remembered_bytes, status.remembered_bytes_max].map(HumanBytes);
    format!("  event ids and retries are remembered since {since} ({used} of {most})\n")
}

/// Returns a hint about the details that only the leader knows.
pub fn ask_the_leader(status: &StatusResponse) -> Option<String> {
    let StatusResponse { leader, node, leader_address, .. } = status;
    (*leader != 0 && leader != node).then(|| {
        format!(
            "only the leader knows links, problems and how far the nodes are: ask node {leader} at \
             {leader_address}, or run `anabranch status --leader`"
        )
    })
}

/// Returns a table of the nodes of a region.
pub fn nodes(nodes: &[NodeStatus], leader: u64) -> Table {
    let mut table = table(&["node", "address", "role", "log up to", "behind", "version"]);
    for node in nodes {
        let role = match (node.node == leader, node.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let known =
            |count: Option<u64>| count.map_or_else(|| "-".into(), |count| count.to_string());
        table.add_row([
            node.node.to_string(),
            node.address.clone(),
            role.to_owned(),
            known(node.matched_index),
            known(node.lag_entries),
            clean(node.release().unwrap_or("-")),
        ]);
    }
    table
}

fn regions(regions: &[RegionStatus]) -> Table {
    let mut table = table(&["region", "link", "events held", "known", "heard up to", "behind by"]);
    for region in regions {
        let heard = match (region.watermark, &*region.link) {
            // The region exists, but has not confirmed any events yet.
            (0, "own" | "direct" | "relayed") => "-".to_owned(),
            (0, _) => "never".to_owned(),
            (stamp, _) => utc(Stamp(stamp).unix_ms()),
        };
        let lag = match region.lag_ms {
            0 => "-".to_owned(),
            lag_ms => format!("{lag_ms} ms"),
        };
        table.add_row([
            region.region.clone(),
            region.link.clone(),
            region.seq.to_string(),
            region.known_seq.to_string(),
            heard,
            lag,
        ]);
    }
    table
}

/// Returns an empty table with these column names.
pub fn table(head: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::UTF8_HORIZONTAL_ONLY).set_header(head);
    table
}

/// Returns the members and the leader of a region.
pub fn nodes_json(status: &StatusResponse) -> Value {
    json!({
        "region": status.region,
        "shard": status.shard,
        "asked": status.node,
        "leader": status.leader,
        "leader_address": status.leader_address,
        "nodes": Value::from_iter(status.nodes.iter().map(node_json)),
    })
}

fn node_json(node: &NodeStatus) -> Value {
    json!({
        "node": node.node,
        "address": node.address,
        "voter": node.voter,
        "matched_index": node.matched_index,
        "lag_entries": node.lag_entries,
        "version": node.release(),
    })
}

fn as_json(endpoint: &str, status: &StatusResponse) -> Value {
    let region = |region: &RegionStatus| {
        json!({
            "region": region.region,
            "incarnation": to_hex(&region.incarnation),
            "seq": region.seq,
            "known_seq": region.known_seq,
            "watermark_unix_ms": (region.watermark > 0).then(|| Stamp(region.watermark).unix_ms()),
            "receipt_events": region.receipt_events,
            "lag_ms": region.lag_ms,
            "link": region.link,
            "held": region.held,
            "forked": region.forked,
            "problem": region.problem,
            "carried_to": region.carried_to,
            "carried_failed": region.carried_failed,
            "carried_from": region.carried_from,
        })
    };
    json!({
        "endpoint": endpoint,
        "region": status.region,
        "node": status.node,
        "shard": status.shard,
        "incarnation": to_hex(&status.incarnation),
        "version": status.version,
        "format": status.format,
        "leader": status.leader,
        "leader_address": status.leader_address,
        "term": status.term,
        "not_ready": status.not_ready,
        "conflicts": status.conflicts,
        "concurrent_pairs": status.concurrent_pairs,
        "last_index": status.last_index,
        "applied_index": status.applied_index,
        "position": status.position,
        "global_position": status.global_position,
        "streams": status.streams,
        "log_bytes": status.log_bytes,
        "archived_bytes": status.archived_bytes,
        "deleted_bytes": status.deleted_bytes,
        "log_syncs": status.log_syncs,
        "remembered_bytes": status.remembered_bytes,
        "remembered_bytes_max": status.remembered_bytes_max,
        "remembered_after_unix_ms": status.remembered_after_unix_ms,
        "blocked_by": status.blocked_by,
        "timer_holds": status.timer_holds,
        "overdue_timers": status.overdue_timers,
        "frontier": frontier(status.frontier.as_ref()),
        "nodes": Value::from_iter(status.nodes.iter().map(node_json)),
        "regions": Value::from_iter(status.regions.iter().map(region)),
    })
}

fn frontier(context: Option<&Context>) -> Value {
    let dots = context.map(|context| context.dots.as_slice()).unwrap_or_default();
    let dot = |dot: &Dot| {
        let origin = dot.origin.as_ref();
        json!({
            "region": origin.map(|origin| origin.region.as_str()),
            "incarnation": origin.map(|origin| to_hex(&origin.incarnation)),
            "seq": dot.seq,
        })
    };
    Value::from_iter(dots.iter().map(dot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_has_its_own_line_and_the_leader_is_named() {
        let problem = "its disks were set back to an older copy, or lost; ".repeat(5);
        let region = |region: &str, link: &str, problem: &str| RegionStatus {
            region: region.to_owned(),
            link: link.to_owned(),
            problem: problem.to_owned(),
            ..RegionStatus::default()
        };
        let regions = vec![region("eu", "own", &problem), region("us", "down", "")];
        let leader_address = "a:1".to_owned();
        let asked = StatusResponse { node: 2, leader: 1, leader_address, regions, ..status() };
        let text = as_text("b:1", &asked);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines.contains(&format!("  problem of eu: {problem}").as_str()), "{text}");
        let row = |start: &str| *lines.iter().find(|line| line.trim().starts_with(start)).unwrap();
        assert!(row("region ").chars().count() < 100, "{text}");
        assert!(
            lines.last().unwrap().contains("how far the nodes are: ask node 1 at a:1"),
            "{text}"
        );
        assert!(!row("eu ").contains("never") && row("us ").contains("never"), "{text}");

        assert_eq!(ask_the_leader(&StatusResponse { node: 1, leader: 1, ..status() }), None);
        assert_eq!(ask_the_leader(&StatusResponse { node: 1, leader: 0, ..status() }), None);
    }

    fn status() -> StatusResponse {
        StatusResponse { region: "eu".to_owned(), ..StatusResponse::default() }
    }
}
