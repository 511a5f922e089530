//! Gives up a region that is lost, and takes over its homes.

use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::region::Region;
use futures_util::future::join_all;

use super::{ASK_EVERY, ChangeError, Deciders, Links, Procedure, listed};

/// Number of homes that are taken over at the same time.
const AT_ONCE: usize = 1_000;
const ANSWERS: &str = "answers, and sealing it could lose events; `anabranch regions leave` loses nothing. \
                       If it is broken, stop its nodes first";

impl Procedure<'_> {
    pub(super) async fn seal(&self, deciders: &Deciders) -> Result<(), ChangeError> {
        let before = self.look(|state, _| self.status(state))?;
        if matches!(before, Status::Member | Status::Parked) {
            self.listen().await?;
        }
        let wish = |state: &Region, links: &Links| match state.membership().status(self.region) {
            None | Some(Status::Sealed) => Ok(None),
            Some(Status::Member | Status::Parked) if links.is_alive(self.region) => {
                Err(self.unfit(ANSWERS))
            }
            Some(_) => self.check_active(state).map(|()| Some(self.sealing())),
        };
        self.decide(deciders, wish).await?;
        if before == Status::Guest
            && self.look(|state, _| !state.membership().was_admitted(self.region))
        {
            return Ok(());
        }
        self.inherit().await
    }

    pub(super) fn sealing(&self) -> Change {
        Change::Seal { region: self.region.clone(), heir: self.own.clone() }
    }

    /// Waits until all events of the sealed region are here that will ever come. Then takes over its homes.
    pub(super) async fn inherit(&self) -> Result<(), ChangeError> {
        let region = self.region;
        self.await_known().await?;
        if let Some(parked) = self.look(|state, _| {
            (!state.is_settled(region)).then(|| listed(state.membership().with(Status::Parked)))
        }) {
            let problem = format!(
                "{region} is sealed, and the global order continues. But parked regions may \
                 hold more of its events ({parked}): let them return, or seal them too"
            );
            return Err(ChangeError::Unfinished { waited: self.waited(), problem });
        }
        let last = self.look(|state, _| {
            state
                .heads()
                .find(|(origin, _)| origin.region == *region)
                .map_or(0, |(_, head)| head.seq.0)
        });
        tracing::warn!(%region, last,
            "a region is sealed; if it has acknowledged events after this number, they are \
             lost"
        );
        loop {
            let releases = self.look(|state, _| {
                let sealed = state
                    .membership()
                    .with(Status::Sealed)
                    .filter(|sealed| state.inherits_from(sealed));
                let releases =
                    sealed.flat_map(|sealed| state.homes().releases(sealed, self.own, self.own));
                releases.take(AT_ONCE).collect::<Vec<_>>()
            });
            if releases.is_empty() {
                return self.look(|state, _| self.check_no_homes(state));
            }
            let taking = releases
                .iter()
                .map(|release| self.shard.append_here(Some(self.deadline), release.event().into()));
            if let Some(error) = join_all(taking).await.into_iter().find_map(Result::err) {
                self.pause(ASK_EVERY, format!("{region} is sealed, but still has homes: {error}"))
                    .await?;
            }
        }
    }

    /// Fails if the sealed region has homes that only another region may take over.
    fn check_no_homes(&self, state: &Region) -> Result<(), ChangeError> {
        let has_homes = state.homes().count_in(self.region) > 0;
        match state.membership().heir(self.region).filter(|_| has_homes) {
            Some(heir) => Err(ChangeError::Unfit {
                region: heir.clone(),
                problem: "is the heir, and has not taken over all homes yet; run the command there",
            }),
            None => Ok(()),
        }
    }
}
