//! Regions write stamps in the future if nothing contradicts a wrong clock: two clocks are equally far ahead, or a region
//! knows no other one yet. The runbook then says to wait for that time. The simulation lets it pass at once, on all wall clocks.

use std::time::Duration;

use super::{Run, observe};
use crate::nemesis::{Fault, Plan, What};
use crate::world::EPOCH_MS;

/// Shorter waits are simulated.
const FAR: Duration = Duration::from_secs(60);

impl Run {
    /// Notes if a node has a clock that is far ahead while it has no other region to ask. A region that joins later must wait.
    pub(super) fn watch_lone_clocks(&mut self) {
        let now = self.cluster.elapsed();
        let jumps = far_jumps(self.nemesis.plan());
        let present = jumps.iter().filter(|jump| (jump.at..jump.until).contains(&now));
        let mut nodes = present.flat_map(|jump| jump.what.nodes());
        self.had_lone_clock |= self.cluster.shape().regions() > 1
            && nodes.any(|at| observe::knows_only_itself(&self.cluster, at));
    }

    /// Call it after the faults. Does nothing in a run whose nodes could tell the wrong clocks from the right ones.
    pub(super) fn await_future_stamps(&mut self) {
        // If a wrong clock has begun the count of the time, the runbook says to confirm the right one.
        let plan = self.nemesis.plan();
        let jumps = plan.active().filter(|(_, fault)| matches!(fault.what, What::Jump { .. }));
        if self.had_lone_clock || self.cluster.shape().regions() == 1 || jumps.count() > 1 {
            self.cluster.seats().for_each(|seat| seat.confirm_clock());
        }
        if self.has_waited || !(self.had_lone_clock || misleads(self.nemesis.plan())) {
            return;
        }
        let now_ms = EPOCH_MS + self.cluster.elapsed().as_millis() as u64;
        let wait = observe::last_stamp(&self.cluster).ahead_of(now_ms);
        if wait > FAR {
            self.cluster.journal().note(format!("{wait:?} pass, until the newest stamp"));
            self.cluster.seats().for_each(|seat| seat.clock.jump(wait.as_millis() as i64));
            self.has_waited = true;
        }
    }
}

fn far_jumps(plan: &Plan) -> Vec<&Fault> {
    let is_far = |fault: &&Fault| match fault.what {
        What::Jump { by_ms, .. } => by_ms > FAR.as_millis() as i64,
        _ => false,
    };
    plan.active().map(|(_, fault)| fault).filter(is_far).collect()
}

/// Returns true if clocks of two regions are far ahead at the same time.
fn misleads(plan: &Plan) -> bool {
    let jumps = far_jumps(plan);
    let region = |fault: &Fault| fault.what.nodes().first().map(|node| node.0);
    jumps.iter().any(|one| {
        let meets = |other: &&Fault| (one.at..one.until).contains(&other.at);
        jumps.iter().any(|other| meets(other) && region(one) != region(other))
    })
}
