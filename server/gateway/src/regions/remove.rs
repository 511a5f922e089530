//! Gives up a region that is lost, and takes over its homes and rights.

use anabranch_core::RegionName;
use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::class::is_pattern;
use anabranch_core::event::{Event, category};
use anabranch_core::kafka::Shape;
use anabranch_core::region::Region;
use futures_util::future::join_all;

use super::{ASK_EVERY, ChangeError, Links, Procedure, Terms, listed};

/// Number of homes and counters that are taken over at the same time.
const AT_ONCE: usize = 1_000;
const LEAVE_INSTEAD: &str = "and force-removing it could lose events; `anabranch regions leave` loses \
                             nothing. If it is broken, stop its nodes first";

impl Procedure<'_> {
    pub(super) async fn remove(&self, terms: &Terms) -> Result<(), ChangeError> {
        let before = self.look(|state, _| self.status(state))?;
        if matches!(before, Status::Member | Status::Parked) {
            self.unless_alive(|| async {
                // Before the other refusals, whose remedy would skip this one.
                self.check_prepares(terms).await?;
                self.decide_seal(terms).await
            })
            .await?;
        } else {
            self.decide_seal(terms).await?;
        }
        if before == Status::Guest
            && self.look(|state, _| !state.membership().was_admitted(self.region))
        {
            return Ok(());
        }
        self.inherit(terms).await
    }

    async fn decide_seal(&self, terms: &Terms) -> Result<(), ChangeError> {
        let wish = |state: &Region, links: &Links| match state.membership().status(self.region) {
            None | Some(Status::Sealed) => Ok(None),
            Some(Status::Member | Status::Parked) if links.is_alive(state, self.region) => {
                Err(self.answers(LEAVE_INSTEAD))
            }
            Some(_) => {
                self.check_active(state)?;
                self.check_holders(state, terms)?;
                Ok(Some(self.sealing(&terms.why)))
            }
        };
        if self.look(wish)?.is_some() {
            self.check_copies(terms).await?;
            self.check_branches().await?;
            self.check_timers(terms).await?;
        }
        self.decide(&terms.deciders, wish).await
    }

    pub(super) fn sealing(&self, why: &str) -> Change {
        Change::Seal { region: self.region.clone(), heir: self.own.clone(), why: why.to_owned() }
    }

    /// Waits until all events of the sealed region are here that will ever come. Then takes over what it had.
    pub(super) async fn inherit(&self, terms: &Terms) -> Result<(), ChangeError> {
        let region = self.region;
        self.await_known().await?;
        if let Some(parked) = self.look(|state, _| {
            (!state.is_settled(region)).then(|| listed(state.membership().with(Status::Parked)))
        }) {
            let problem = format!(
                "{region} is removed, and the global order continues. But suspended regions may hold more of \
                 its events ({parked}): resume them, or remove them too"
            );
            return Err(ChangeError::Unfinished { waited: self.waited(), problem });
        }
        // Other members may have brought more timers since the seal.
        self.check_timers(terms).await?;
        let last =
            self.look(|state, _| state.life_of(region).map_or(0, |life| state.head(life).seq.0));
        tracing::warn!(%region, last,
            "a region is removed; if it has acknowledged events after this number, they are lost"
        );
        loop {
            let events = self.look(|state, _| self.to_take(state, terms.take_rights))?;
            if events.is_empty() {
                return Ok(());
            }
            let taking = events
                .into_iter()
                .map(|event| self.shard.append_here(Some(self.deadline), event.into()));
            if let Some(error) = join_all(taking).await.into_iter().find_map(Result::err) {
                self.pause(
                    ASK_EVERY,
                    format!("{region} is removed, but not all is taken over: {error}"),
                )
                .await?;
            }
        }
    }

    /// Refuses if the region has rights to a counter that its heir cannot append to.
    pub(super) fn check_counters(
        &self,
        state: &Region,
        heir: &RegionName,
    ) -> Result<(), ChangeError> {
        for (counter, _) in state.rights().all(self.region) {
            let home = state.homes().of(&counter.stream).map(|home| &home.region);
            if let Some(home) = home.filter(|home| ![heir, self.region].contains(home)) {
                let ruling = state.homes().ruling(category(&counter.stream));
                let pattern = ruling.map(|(name, _)| name).filter(|name| is_pattern(name));
                return Err(ChangeError::HomedElsewhere {
                    stream: counter.stream.to_string(),
                    home: home.clone(),
                    homed: pattern.unwrap_or(&counter.stream).to_owned(),
                    heir: heir.clone(),
                });
            }
        }
        Ok(())
    }

    /// Returns the next events that take something over. The offsets of a topic jump before it gets a record, and
    /// homes come before rights, because only the home of a counter can append to it.
    fn to_take(&self, state: &Region, take_rights: bool) -> Result<Vec<Event>, ChangeError> {
        let members = state.membership();
        let Some(heir) = members.heir(self.region) else { return Ok(Vec::new()) };
        let estate = members.estate(self.region);
        let releases = estate.iter().flat_map(|sealed| state.releases(sealed, self.own));
        let categories = state.homes().categories();
        let losses = categories.filter_map(|(name, _)| Shape::loss(state, name, &estate));
        let mut events = Vec::from_iter(losses.take(AT_ONCE));
        if events.is_empty() {
            events.extend(releases.take(AT_ONCE).map(|release| release.event()));
        }
        events.extend(
            estate
                .iter()
                .flat_map(|sealed| state.groups().hand_over(sealed, self.own, true))
                .take(AT_ONCE),
        );
        if events.is_empty() && take_rights {
            self.check_counters(state, heir)?;
            events.extend(
                estate.iter().flat_map(|sealed| state.rights().inheritance(sealed)).take(AT_ONCE),
            );
        }
        if events.is_empty() || heir == self.own {
            return Ok(events);
        }
        let problem =
            "is the successor, and has not taken everything over yet; run the command there";
        Err(ChangeError::Unfit { region: heir.clone(), problem })
    }
}
