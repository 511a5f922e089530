//! Residency rules together with the members: confirmations, and the next homes.

use super::Region;
use crate::class::Change;
use crate::event::category;
use crate::id::RegionName;
use crate::residency::{Holders, Rules};

impl Region {
    /// Returns the residency rules.
    #[inline]
    pub fn residency(&self) -> &Rules {
        &self.residency
    }

    /// Returns the regions that may still append without the present rule of this name.
    pub fn residency_waits_for(&self, name: &str) -> Vec<RegionName> {
        self.residency.changed_by(name).map_or_else(Vec::new, |dot| self.writers_without(dot))
    }

    /// Returns the holders to ask for a payload that this region lacks. It names itself only if it is the sole holder.
    pub fn holders_to_ask(&self, holders: &Holders) -> Holders {
        let own = self.origin().map(|own| &own.region);
        let others = holders.regions().filter(|name| Some(name) != own);
        Holders::new(others).unwrap_or_else(|_| holders.clone())
    }

    /// Returns the holders of a rule that keeps this region from taking the home of a stream over.
    pub fn home_needs<'a>(&'a self, stream: &'a str) -> Option<&'a Holders> {
        let own = &self.origin()?.region;
        self.homes.of(stream).filter(|home| home.region != *own)?;
        let (name, _) = self.homes.ruling(category(stream))?;
        self.residency.against_home(&self.homes, name, own).map(|(_, holders)| holders)
    }

    /// Returns the changes by which this region moves every home of `from` to `to`. A home whose payloads `to` may
    /// not hold goes to a holder instead, if one accepts appends.
    pub fn releases(&self, from: &RegionName, to: &RegionName) -> Vec<Change> {
        let Some(own) = self.origin() else { return Vec::new() };
        let mut releases = self.homes.releases(from, to, &own.region);
        for release in &mut releases {
            let Change::Released { category, to: next, .. } = release else { continue };
            let others = self.members().iter();
            let others = others.filter(|name| *name != from && !self.members.is_standby(name));
            let holder = std::iter::once(to)
                .chain(others)
                .find(|name| self.residency.against_home(&self.homes, category, name).is_none());
            *next = holder.unwrap_or(to).clone();
        }
        releases
    }
}
