//! `anabranch health`.

use std::time::Duration;

use anabranch_client::wire::{RegionStatus, StatusResponse};
use anabranch_proto::convert::{part_for_people, whole_status};
use anyhow::Result;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::Exit;
use super::connect::{Connect, answered};
use super::print::clean;
use super::status::{ask, ask_leaders};

/// Time that a node has to answer. Probes of containers often wait for 5 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Further time that a serving node has to name its problems.
const PROBLEM_WITHIN: Duration = Duration::from_secs(1);

/// Check whether a node serves clients, for probes and scripts
///
/// Exits with code 0 if the node serves clients, and with 1 if it does not or does not answer. With several
/// addresses in --endpoint, all of them must serve. Other problems, such as missing keys or a full disk, are
/// warnings for callers who may see the status.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    connect: Connect,
}

/// Asks all nodes, and prints a line for each.
pub async fn run(args: Args) -> Result<Exit> {
    let connect = &args.connect;
    connect.check()?;
    let mut exit = Exit::Done;
    let asking = connect.endpoints().iter().map(|at| async move {
        let silent = |_| Err(anyhow::anyhow!("{at}: no answer within {ANSWER_WITHIN:?}"));
        let answer = timeout(ANSWER_WITHIN, why_not(connect, at)).await;
        let own = if matches!(answer, Ok(Ok(None))) { own_region(connect, at).await } else { None };
        (at, answer.unwrap_or_else(silent), own.unwrap_or_default())
    });
    for (at, answer, own) in join_all(asking).await {
        if !own.problem.is_empty() {
            eprintln!("warning: {at}: {}", clean(&own.problem));
        }
        match answer {
            Ok(None) => println!("{at} {}", service(&own)),
            Ok(Some(why)) => {
                eprintln!("{at} does not serve clients: {why}");
                exit = Exit::Failed;
            }
            Err(error) => {
                eprintln!("error: {error:#}");
                exit = Exit::Failed;
            }
        }
    }
    Ok(exit)
}

/// Says what a node that is ready does for clients.
fn service(own: &RegionStatus) -> String {
    match &*own.part {
        part @ ("standby" | "guest") => {
            format!("serves reads only: the status of its region is {}", part_for_people(part))
        }
        _ if own.held => "serves reads only".to_owned(),
        _ => "serves clients".to_owned(),
    }
}

/// Returns what a node says of its own region, if it answers in time. A leader that refuses appends counts instead,
/// because the node forwards appends to it.
async fn own_region(connect: &Connect, at: &str) -> Option<RegionStatus> {
    let (node, leaders) = tokio::join!(
        timeout(PROBLEM_WITHIN, ask(at, connect.cluster(at))),
        timeout(PROBLEM_WITHIN, ask_leaders(connect, at)),
    );
    let [node, leaders] = [node, leaders].map(|answer| {
        let status = whole_status(answer.ok()?.ok()?);
        status.regions.into_iter().find(|region| region.region == status.region)
    });
    leaders.filter(|own| own.held).or(node)
}

/// Returns why a node does not serve clients; `None` if it does.
async fn why_not(connect: &Connect, at: &str) -> Result<Option<String>> {
    let channel = connect.channel(at, ANSWER_WITHIN).await?;
    let mut health = HealthClient::new(channel);
    let checked = health.check(HealthCheckRequest { service: String::new() }).await;
    let checked = checked.map_err(|status| answered(at, status))?.into_inner();
    if checked.status() == ServingStatus::Serving {
        return Ok(None);
    }
    let status = ask(at, connect.cluster(at)).await;
    Ok(Some(status.map_or_else(
        |error| format!("its status cannot be read: {error:#}"),
        |shards| reason(&whole_status(shards)),
    )))
}

/// Returns the node's reason, with its other problems. For a node that names none, returns the most likely one.
fn reason(status: &StatusResponse) -> String {
    let own = status.regions.iter().find(|region| region.region == status.region);
    let why = &status.not_ready;
    if !why.is_empty() {
        return clean(&match own.map_or("", |own| &own.problem) {
            "" => why.clone(),
            problem if problem.contains(why) => problem.to_owned(),
            problem => format!("{why}; {problem}"),
        });
    }
    if status.incarnation.is_empty() {
        let region = &status.region;
        return format!(
            "region {region} is not born yet; it waits until all of its first nodes run"
        );
    }
    match own {
        Some(own) if !own.problem.is_empty() => own.problem.clone(),
        _ if status.leader == 0 => "it knows no leader; is a majority of the nodes up?".into(),
        _ => "it has not heard from a majority of its region for a while".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_what_the_node_says_of_itself() {
        let region = "eu".to_owned();
        let unborn = StatusResponse { region: region.clone(), ..Default::default() };
        assert!(reason(&unborn).starts_with("region eu is not born yet"));
        let leaderless = StatusResponse { incarnation: vec![1; 16].into(), ..unborn };
        assert!(reason(&leaderless).starts_with("it knows no leader"));
        let cut_off = StatusResponse { leader: 2, ..leaderless.clone() };
        assert!(reason(&cut_off).starts_with("it has not heard from a majority"));
        let problem = "node 1 is not a member".to_owned();
        let own = RegionStatus { region, problem: problem.clone(), ..Default::default() };
        let left = StatusResponse { regions: vec![own], ..leaderless };
        assert_eq!(reason(&left), problem);
        let named = StatusResponse { not_ready: "it is behind".into(), ..left };
        assert_eq!(reason(&named), format!("it is behind; {problem}"));
    }

    #[test]
    fn a_node_that_refuses_appends_serves_reads_only() {
        for (part, held, reads_only) in
            [("parked", false, false), ("member", true, true), ("standby", false, true)]
        {
            let own = RegionStatus { part: part.into(), held, ..Default::default() };
            assert_eq!(service(&own).contains("reads only"), reads_only, "{part}");
        }
    }
}
