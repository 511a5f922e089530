//! The place at which a walk begins again after a start.

use std::collections::VecDeque;

use anabranch_core::Context;

/// Number of bundles in a stage, at first.
const STAGE_BUNDLES: u64 = 64;
/// Largest number of stages. Beyond it, two become one, and each is twice as long.
const STAGES_MAX: usize = 1024;

/// Remembers where the oldest event lies that a later event may not have seen. It does so roughly, in stages
/// of many bundles.
///
/// After a start, the walk begins again at that place, so single events need not be written down.
pub(super) struct Rewind {
    stages: VecDeque<Stage>,
    stage_bundles: u64,
}

struct Stage {
    start: Context,
    end: Context,
    bundles: u64,
}

impl Rewind {
    pub(super) fn new() -> Self {
        Self { stages: VecDeque::new(), stage_bundles: STAGE_BUNDLES }
    }

    /// Notes that the walk has passed a bundle: from `before` to `after`. Returns true at the end of a stage.
    pub(super) fn pass(&mut self, before: &Context, after: &Context) -> bool {
        let full = |stage: &Stage| stage.bundles >= self.stage_bundles;
        if self.stages.back().is_none_or(full) {
            self.stages.push_back(Stage { start: before.clone(), end: before.clone(), bundles: 0 });
        }
        let ended = self.stages.back_mut().is_some_and(|stage| {
            stage.bundles += 1;
            stage.end.clone_from(after);
            stage.bundles >= self.stage_bundles
        });
        if self.stages.len() > STAGES_MAX {
            self.lengthen();
        }
        ended
    }

    fn lengthen(&mut self) {
        self.stage_bundles *= 2;
        let mut stages = std::mem::take(&mut self.stages).into_iter();
        while let Some(mut stage) = stages.next() {
            if let Some(next) = stages.next() {
                (stage.end, stage.bundles) = (next.end, stage.bundles + next.bundles);
            }
            self.stages.push_back(stage);
        }
    }

    /// Returns the place to begin again: every event before it is stable. `walked` is every event so far.
    pub(super) fn from(&mut self, stable: &Context, walked: &Context) -> Context {
        while self.stages.front().is_some_and(|stage| stable.covers(&stage.end)) {
            self.stages.pop_front();
        }
        self.stages.front().map_or_else(|| walked.clone(), |stage| stage.start.clone())
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::Seq;

    use super::*;
    use crate::read::testing::origin;

    fn cut(seq: u64) -> Context {
        [(origin("eu"), Seq(seq))].into_iter().collect()
    }

    #[test]
    fn a_walk_begins_again_before_the_oldest_event_that_is_not_stable() {
        let mut rewind = Rewind::new();
        let bundles = STAGE_BUNDLES * STAGES_MAX as u64 * 5;
        for seq in 0..bundles {
            rewind.pass(&cut(seq), &cut(seq + 1));
        }
        assert!(rewind.stages.len() <= STAGES_MAX, "{} stages", rewind.stages.len());
        for stable in [0, 1, 1000, bundles - 1] {
            let from = rewind.from(&cut(stable), &cut(bundles)).events();
            assert!(from <= stable, "{stable} is stable, and {from} is where it begins");
            assert!(stable - from <= rewind.stage_bundles, "{stable} is stable, and not {from}");
        }
        assert_eq!(rewind.from(&cut(bundles), &cut(bundles)), cut(bundles));
    }
}
