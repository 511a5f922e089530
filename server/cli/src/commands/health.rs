//! `anabranch health`.

use std::time::Duration;

use anabranch_client::wire::StatusResponse;
use anabranch_proto::convert::whole_status;
use anyhow::Result;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::Exit;
use super::connect::{Connect, answered};
use super::print::clean;
use super::status::ask;

/// Time that a node has to answer. Probes of containers often wait for 5 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Further time that a serving node has to name its problems.
const PROBLEM_WITHIN: Duration = Duration::from_secs(1);

/// Say if a node serves clients, for probes and scripts
///
/// Ends with code 0 if the node serves appends and reads, and with 1 if it does not or does not answer.
/// With several addresses in --endpoint, all of them must serve.
/// Other problems, such as missing keys, are warnings for callers who may see the status.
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
        if matches!(answer, Ok(Ok(None)))
            && let Some(problem) = problem(connect, at).await
        {
            eprintln!("warning: {at}: {}", clean(&problem));
        }
        (at, answer.unwrap_or_else(silent))
    });
    for (at, answer) in join_all(asking).await {
        match answer {
            Ok(None) => println!("{at} serves clients"),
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

/// Returns what is wrong with a node although it serves, if it says so.
async fn problem(connect: &Connect, at: &str) -> Option<String> {
    let status =
        whole_status(timeout(PROBLEM_WITHIN, ask(at, connect.cluster(at))).await.ok()?.ok()?);
    let own = status.regions.into_iter().find(|region| region.region == status.region)?;
    Some(own.problem).filter(|problem| !problem.is_empty())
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
        |error| format!("it does not say why: {error:#}"),
        |shards| reason(&whole_status(shards)),
    )))
}

/// Returns the most likely reason, by what the node says of itself.
fn reason(status: &StatusResponse) -> String {
    let own = status.regions.iter().find(|region| region.region == status.region);
    if status.incarnation.is_empty() {
        let region = &status.region;
        return format!(
            "region {region} is not born yet; it waits until all of its first nodes run"
        );
    }
    match own {
        Some(own) if !own.problem.is_empty() => own.problem.clone(),
        _ if status.leader == 0 => {
            "its region has no leader; is a majority of the nodes up?".into()
        }
        _ => "it has not heard from a majority of its region for a while".into(),
    }
}

#[cfg(test)]
mod tests {
    use anabranch_client::wire::RegionStatus;

    use super::*;

    #[test]
    fn the_reason_is_what_the_node_says_of_itself() {
        let region = "eu".to_owned();
        let unborn = StatusResponse { region: region.clone(), ..Default::default() };
        assert!(reason(&unborn).starts_with("region eu is not born yet"));
        let leaderless = StatusResponse { incarnation: vec![1; 16].into(), ..unborn };
        assert!(reason(&leaderless).starts_with("its region has no leader"));
        let cut_off = StatusResponse { leader: 2, ..leaderless.clone() };
        assert!(reason(&cut_off).starts_with("it has not heard from a majority"));
        let problem = "node 1 is not a member".to_owned();
        let own = RegionStatus { region, problem: problem.clone(), ..Default::default() };
        let left = StatusResponse { regions: vec![own], ..leaderless };
        assert_eq!(reason(&left), problem);
    }
}
