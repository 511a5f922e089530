//! Suspends a region, and resumes it.

use anabranch_core::Origin;
use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::region::Region;

use super::{ChangeError, Deciders, Links, Procedure, Terms, obstacle};

impl Procedure<'_> {
    pub(super) async fn suspend(&self, terms: &Terms) -> Result<(), ChangeError> {
        let Terms { deciders, why, .. } = terms;
        let wish = |state: &Region, _: &Links| match self.status(state)? {
            Status::Parked => Ok(None),
            Status::Member => Ok(Some(Change::Park { life: self.life(state)?, why: why.clone() })),
            other => Err(self.unfit(obstacle(other))),
        };
        let decide = || self.decide(deciders, wish);
        match deciders {
            Deciders::Majority => decide().await?,
            Deciders::Alone(_) => self.unless_alive(decide).await?,
        }
        // A holder that the majority did not need would still hold up the global order.
        self.wait(|state, links| {
            let problem = self.awaited_payloads(state, links)?;
            Some(format!("{} is suspended, but {problem}", self.region))
        })
        .await
    }

    pub(super) async fn resume(&self) -> Result<(), ChangeError> {
        let wish = |state: &Region, links: &Links| match self.status(state)? {
            Status::Member => Ok(None),
            Status::Parked => self.readmission(state, links).map(Some),
            other => Err(self.unfit(obstacle(other))),
        };
        self.decide(&Deciders::Majority, wish).await
    }

    fn readmission(&self, state: &Region, links: &Links) -> Result<Change, ChangeError> {
        let life = self.life(state)?;
        let region = self.region.clone();
        let Some(word) = links.direct(&region).and_then(|link| link.digest.as_ref()) else {
            return Err(ChangeError::Silent { region });
        };
        if word.origin != life {
            return Err(ChangeError::Reborn { region });
        }
        // If both regions have decided alone, neither takes the events of the other.
        let alone = state.membership().last_change_of(&region).filter(|last| last.alone.is_some());
        if alone.is_some_and(|last| !word.frontier.covers_dot(&last.by)) {
            return Err(self.unfit(
                "does not know yet that it is suspended; ask again once it has caught up. If it has suspended \
                 this region too, it never will: see docs/operate/adding-and-removing-regions.md",
            ));
        }
        Ok(Change::admit(life))
    }

    /// Returns the log of the region, as a change has named it, or as this region knows it.
    fn life(&self, state: &Region) -> Result<Origin, ChangeError> {
        state
            .life_of(self.region)
            .cloned()
            .ok_or_else(|| ChangeError::Unborn { region: self.region.clone() })
    }
}
