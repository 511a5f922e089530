//! Knowledge of a session's puller. Reports between two heartbeats leave it out.

use std::collections::BTreeMap;

use anabranch_core::{Digest, Origin, Seq};

use crate::frame::Report;

/// The digests and the heads that a session has sent last, by origin.
#[derive(Debug, Default)]
pub(super) struct Told {
    digests: BTreeMap<Origin, Digest>,
    heads: BTreeMap<Origin, Seq>,
}

impl Told {
    /// Notes a report that is sent.
    pub(super) fn note(&mut self, report: &Report) {
        self.digests.extend(report.digests.iter().map(|it| (it.origin.clone(), it.clone())));
        self.heads.extend(report.heads.iter().map(|head| (head.origin.clone(), head.last)));
    }

    /// Returns the news in a report, unless its digests have none. The digest of another region counts only if the puller
    /// `wants` its origin from this session: otherwise it hears that region itself.
    pub(super) fn news(
        &self,
        mut report: Report,
        wants: impl Fn(&Origin) -> bool,
    ) -> Option<Report> {
        let own = report.digests.first()?.origin.clone();
        report.digests.retain(|it| it.origin == own || (wants(&it.origin) && !self.has(it)));
        report.heads.retain(|head| self.heads.get(&head.origin) != Some(&head.last));
        report.digests.iter().any(|digest| !self.has(digest)).then_some(report)
    }

    fn has(&self, digest: &Digest) -> bool {
        self.digests.get(&digest.origin).is_some_and(|told| told.covers(digest))
    }
}
