//! Status of each region, requested through its API several times a second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, wire};
use anabranch_core::RegionName;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::Endpoints;
use super::patience::Patience;

/// Pause between two requests.
const EVERY: Duration = Duration::from_millis(250);
/// Time after which a node counts as silent.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Latest status of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sight {
    /// Number of the leader; 0 if there is none.
    pub leader: u64,
    /// Number of times that another node became leader.
    pub leader_changes: u64,
    /// Number of events in this region, by region of origin.
    pub held: BTreeMap<String, u64>,
    /// Number of events in the final part of the global order.
    pub global_position: u64,
    /// Regions that the global order waits for.
    pub blocked_by: Vec<String>,
    /// Number of member regions that this region knows, including itself.
    pub known: usize,
    /// Term and number of the last leader.
    last: (u64, u64),
}

impl Sight {
    /// Takes the answers of the region's nodes.
    fn update(&mut self, answers: Vec<wire::StatusResponse>) {
        // A node that is behind may name the leader of an older term. The leader itself knows most.
        let authority = |s: &wire::StatusResponse| (s.term, s.leader == s.node, s.applied_index);
        let Some(status) = answers.into_iter().max_by_key(authority) else { return };
        self.leader = if status.leader == status.node { status.leader } else { 0 };
        let (term, leader) = self.last;
        if self.leader != 0 && status.term > term {
            self.leader_changes += u64::from(leader != 0 && leader != self.leader);
            self.last = (status.term, self.leader);
        }
        let dots = status.frontier.into_iter().flat_map(|context| context.dots);
        self.held = dots.filter_map(|dot| Some((dot.origin?.region, dot.seq))).collect();
        self.global_position = status.global_position;
        self.blocked_by = status.blocked_by;
        self.known = status.regions.iter().filter(|r| !r.incarnation.is_empty()).count();
    }
}

/// Returns the status of each node that answers.
async fn statuses(nodes: &[Client]) -> Vec<wire::StatusResponse> {
    let asked = nodes.iter().map(|node| timeout(ANSWER_WITHIN, node.status()));
    join_all(asked).await.into_iter().flatten().flatten().collect()
}

/// Latest status of every region.
pub type Sights = Arc<Mutex<BTreeMap<RegionName, Sight>>>;

/// Requests the status of all nodes of `region` again and again, until `stop`. `nodes` has a client for
/// each node.
pub async fn watch(
    nodes: Vec<Client>,
    region: RegionName,
    sights: Sights,
    stop: CancellationToken,
) {
    let ask = async {
        loop {
            let answers = statuses(&nodes).await;
            sights.lock().entry(region.clone()).or_default().update(answers);
            sleep(EVERY).await;
        }
    };
    stop.run_until_cancelled(ask).await;
}

/// Waits until every region has a leader and knows all `regions`.
///
/// # Errors
/// The regions that are not ready, once nothing has changed for the time `within`.
pub async fn ready(
    sights: &Sights,
    regions: &[RegionName],
    within: Duration,
) -> Result<(), Vec<RegionName>> {
    let mut patience = Patience::new(Instant::now(), within);
    loop {
        let known = |name| sights.lock().get(name).map_or((0, 0), |s| (s.leader, s.known));
        let known: Vec<_> = regions.iter().map(known).collect();
        let is_ready = |(leader, known): &(u64, usize)| *leader != 0 && *known == regions.len();
        if known.iter().all(is_ready) {
            return Ok(());
        }
        let lacking = regions.iter().zip(&known).filter(|(_, known)| !is_ready(known));
        let lacking = lacking.map(|(name, _)| name.clone()).collect();
        if !patience.lasts(Instant::now(), known) {
            return Err(lacking);
        }
        sleep(EVERY / 5).await;
    }
}

/// Waits until every region has a leader, and these leaders are linked.
///
/// # Errors
/// An address is not valid.
pub async fn linked(regions: &[Endpoints]) -> anyhow::Result<()> {
    let nodes: Vec<_> =
        regions.iter().map(Endpoints::clients_of_nodes).collect::<Result<_, _>>()?;
    loop {
        let answers = join_all(nodes.iter().map(|nodes| statuses(nodes))).await;
        let leaders = answers.into_iter().map(|all| all.into_iter().find(|s| s.leader == s.node));
        if leaders.collect::<Option<Vec<_>>>().is_some_and(|leaders| are_linked(&leaders)) {
            return Ok(());
        }
        sleep(EVERY / 5).await;
    }
}

/// Returns true if any two regions that count each other as members know each other, and have a direct link.
fn are_linked(leaders: &[wire::StatusResponse]) -> bool {
    let entry = |of: &wire::StatusResponse, about: &wire::StatusResponse| {
        let entry = of.regions.iter().find(|entry| entry.region == about.region)?;
        Some(entry.link == "direct" && !entry.incarnation.is_empty())
    };
    let mut pairs = leaders.iter().flat_map(|a| leaders.iter().map(move |b| (a, b)));
    pairs.all(|(a, b)| a.region == b.region || entry(b, a).and(entry(a, b)).unwrap_or(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_linked_once_all_links_between_members_are_direct() {
        let says = |region: &str, links: &[(&str, &str)]| {
            let entry = |(region, link): &(&str, &str)| wire::RegionStatus {
                region: region.to_string(),
                link: link.to_string(),
                incarnation: vec![1].into(),
                ..Default::default()
            };
            let regions = links.iter().map(entry).collect();
            wire::StatusResponse { region: region.to_owned(), regions, ..Default::default() }
        };
        let eu = || says("eu", &[("eu", "own"), ("us", "direct")]);
        assert!(!are_linked(&[eu(), says("us", &[("eu", "down")])]));
        assert!(!are_linked(&[eu(), says("us", &[("eu", "relayed")])]));
        let removed = says("asia", &[("eu", "down"), ("us", "down")]);
        assert!(are_linked(&[eu(), says("us", &[("eu", "direct")]), removed]));
    }

    #[test]
    fn the_leader_of_the_newest_term_is_believed_and_its_changes_are_counted() {
        let says =
            |node, leader, term| wire::StatusResponse { node, leader, term, ..Default::default() };
        let mut sight = Sight::default();
        sight.update(vec![says(1, 1, 1), says(2, 1, 1)]);
        assert_eq!((sight.leader, sight.leader_changes), (1, 0));
        sight.update(vec![says(2, 1, 1), says(3, 1, 1)]);
        assert_eq!(sight.leader, 0, "no node says that it is the leader");
        sight.update(vec![says(2, 2, 2), says(3, 1, 1)]);
        assert_eq!((sight.leader, sight.leader_changes), (2, 1));
        sight.update(vec![says(1, 1, 1), says(2, 2, 2)]);
        assert_eq!(
            (sight.leader, sight.leader_changes),
            (2, 1),
            "a deposed leader is not believed"
        );
        sight.update(vec![says(2, 2, 3)]);
        assert_eq!((sight.leader, sight.leader_changes), (2, 1), "the same leader again");
        sight.update(Vec::new());
        assert_eq!(sight.leader, 2, "without an answer, nothing changes");
    }
}
