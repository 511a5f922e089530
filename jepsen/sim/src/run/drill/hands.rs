//! What an operator does to machines. The program of a host cannot reach the cluster, so this is done between two steps.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use anabranch_log::disk::MemoryDisk;
use anabranch_server::config::Config;

use crate::cluster::{Cluster, NodeAt, SimSites, region_name};

/// One action on all nodes of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Cuts its links to the other regions.
    Cut,
    Heal,
    /// Cuts the power.
    Stop,
    /// Starts the nodes that do not run, and starts them again if they exit.
    Start,
    /// Starts only this node.
    StartNode(usize),
    /// Kills the process of one node, which starts again.
    Bounce(usize),
    /// Empties the disks of all nodes, or of all but one.
    Empty {
        but: Option<usize>,
    },
    /// Sets `learner = true`.
    Learn,
    /// Copies the disks.
    Copy,
    /// Puts these copies back.
    RollBack,
    /// Starts a copy of the only node elsewhere.
    StartStaging,
    StopStaging,
}

/// Actions that wait for the next step. Clones share them.
#[derive(Clone, Default)]
pub struct Hands(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    due: Vec<(usize, Action)>,
    stopped: BTreeSet<NodeAt>,
    copies: BTreeMap<NodeAt, MemoryDisk>,
    staging: Option<(IpAddr, SimSites)>,
    /// Second of the run in which exited processes were last started.
    tended: u64,
}

impl Hands {
    pub fn act(&self, region: usize, actions: impl IntoIterator<Item = Action>) {
        self.0.borrow_mut().due.extend(actions.into_iter().map(|action| (region, action)));
    }

    /// Returns the sites for clients of the staging system, while that runs.
    pub fn staging(&self) -> Option<SimSites> {
        self.0.borrow().staging.as_ref().map(|(_, sites)| sites.clone())
    }

    /// Carries the actions out.
    pub fn work(&self, cluster: &mut Cluster) {
        let state = &mut *self.0.borrow_mut();
        for (region, action) in std::mem::take(&mut state.due) {
            cluster.journal().note(format!("{}: {action:?}", region_name(region)));
            cluster.region_nodes(region).into_iter().for_each(|at| state.act(cluster, at, action));
        }
        if std::mem::replace(&mut state.tended, cluster.elapsed().as_secs()) != state.tended {
            for at in Vec::from_iter(cluster.shape().all_nodes()) {
                if !state.stopped.contains(&at) && !cluster.runs(at) {
                    cluster.kill(at);
                    cluster.restart(at);
                }
            }
        }
    }
}

impl State {
    fn act(&mut self, cluster: &mut Cluster, at: NodeAt, action: Action) {
        let storage = cluster.seat(at).storage.clone();
        match action {
            Action::Cut | Action::Heal => {
                let change = if action == Action::Cut { Cluster::cut } else { Cluster::heal };
                for other in cluster.shape().all_nodes().filter(|other| other.0 != at.0) {
                    change(cluster, at, other);
                    change(cluster, other, at);
                }
            }
            Action::Stop => {
                if self.stopped.insert(at) {
                    cluster.power_off(at);
                }
            }
            Action::StartNode(node) | Action::Bounce(node) if node != at.1 => {}
            Action::Start | Action::StartNode(_) => drop(self.stopped.remove(&at)),
            Action::Bounce(_) if self.stopped.contains(&at) => {}
            Action::Bounce(_) => cluster.kill(at),
            Action::Empty { but } if but == Some(at.1) => {}
            Action::Empty { .. } => storage.lose(),
            Action::Learn => {
                let config = Config { guest: true, ..cluster.config(at) };
                cluster.reconfigure(at, config).expect("any region can be a learner");
            }
            Action::Copy => {
                let copy = storage.disk.fork(0);
                copy.crash();
                self.copies.insert(at, copy);
            }
            Action::StartStaging => {
                self.staging = Some(cluster.start_copy(at.0).expect("only its addresses differ"));
            }
            Action::StopStaging => {
                self.staging.take().into_iter().for_each(|(ip, _)| cluster.stop_copy(ip));
            }
            Action::RollBack => {
                storage.archive.undelete(&format!("{}/", region_name(at.0)));
                storage.set_back(&self.copies[&at]);
            }
        }
    }
}
