//! A region continues under its name after its log was set back, or lost.
//!
//! The old life never writes again: it has given out numbers that the log no longer knows. So the log
//! takes a new incarnation, and is a guest. The members seal the old life, invite the name again, and
//! admit the new life (docs/adr/0019-a-region-keeps-its-name.md).

use std::sync::Arc;

use super::finality::Final;
use super::{Refused, Region};
use crate::atlas::members::Status;
use crate::bundle::Bundle;
use crate::digest::Digest;
use crate::id::{Incarnation, Origin, RegionName};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

impl Region {
    /// Returns the incarnation that the log was born with. It stays when the log is renewed.
    pub fn born(&self) -> Option<Incarnation> {
        self.identity.as_ref().map(|identity| identity.born)
    }

    /// Returns true if this log may be renewed, after another region has shown that it lacks events of
    /// `forgotten`. It must be an older copy of that log, or empty.
    pub fn may_renew(&self, forgotten: &Origin) -> bool {
        self.origin() == Some(forgotten) || (self.position == 0 && self.watermark == Stamp::ZERO)
    }

    pub(super) fn renew(&mut self, incarnation: Incarnation) -> Result<(), Refused> {
        let mut identity = self.identity()?.clone();
        if self.members.is_present(&identity.origin) {
            let before = Final::of(self);
            Arc::make_mut(&mut self.final_earlier).push(before);
            self.left_off = Some(Digest {
                origin: identity.origin.clone(),
                stamp: self.watermark.min(self.last_stamp),
                frontier: self.frontier.without(&identity.origin),
                proof: None,
            });
        }
        self.signatures.end_life(&identity.origin);
        identity.origin.incarnation = incarnation;
        self.identity = Some(identity);
        Ok(())
    }

    /// Returns true if this log may have delivered a part of the global order in an earlier life.
    pub(crate) fn has_delivered_before(&self) -> bool {
        self.left_off.as_ref().is_some_and(|end| end.stamp > Stamp::ZERO)
    }

    /// Returns true if the bundle is of this log's earlier life, and the log has gone another way since
    /// it was set back. It may have delivered past the bundle, or forgotten what the bundle needs.
    pub(crate) fn has_passed(&self, bundle: &Bundle) -> bool {
        let left_off = self.left_off.as_ref().filter(|end| end.origin == *bundle.origin());
        left_off.is_some_and(|end| {
            bundle.stamp() <= end.stamp || !bundle.header().context.covers(&end.frontier)
        })
    }

    /// Returns true if a region may be invited as far as its old life is concerned. That life must be
    /// over, and nothing may be left that an heir could take from the new one.
    pub fn is_name_free(&self, region: &RegionName) -> bool {
        if self.members.status(region) != Some(Status::Sealed) {
            return true;
        }
        let is_over = |sealed: &RegionName| {
            (self.is_settled(sealed) || planted::is(Bug::NameReusedEarly))
                && self.homes.count_in(sealed) == 0
                && self.rights.count_in(sealed) == 0
        };
        self.members.estate(region).into_iter().all(is_over)
    }
}
