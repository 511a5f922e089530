//! Gives the places of a region's scheduled backups to its log, unless their owner may be alive (ADR 0057).
//!
//! A schedule dates its generation in every run, also while its region is idle. That is the owner's sign of life.

use std::time::Duration;

use anabranch_backup::{Error, Place, Source, Writer};
use anabranch_core::Incarnation;
use anabranch_log::archive::Claim;
use anabranch_server::config::Backup;
use anabranch_server::env::Storage;
use anabranch_server::utc::utc;
use anyhow::{Result, bail};
use tokio::time::sleep;

use crate::region::{ASK_AGAIN, Region, RemoteLog};

/// Time beyond two intervals for which an owner must be silent.
const MARGIN: Duration = Duration::from_secs(10);
/// Longest wait of [`take_over`] for the end of that silence.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Reason why the places stay with their owner.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{place} belongs to other nodes")]
    OtherNodes { place: String },
    #[error("another installation is alive, and still backs up to {place}")]
    Alive { place: String },
    /// This one passes by itself, unless the owner is alive.
    #[error(
        "another installation has backed up to {place} at {}, so it may be alive; it counts as gone at {}",
        utc(*.last_ms), utc(*.gone_ms)
    )]
    Recent { place: String, last_ms: u64, gone_ms: u64, left: Duration },
}

/// The places of a running region.
pub(super) struct Places<'a> {
    region: &'a Region,
    storage: &'a dyn Storage,
    backup: &'a Backup,
    claim: &'a Claim,
    name: String,
    life: Incarnation,
    /// The other owner's last sign of life, as it was first seen.
    first_seen_ms: Option<u64>,
}

impl<'a> Places<'a> {
    pub async fn of(
        region: &'a Region,
        storage: &'a dyn Storage,
        backup: &'a Backup,
        claim: &'a Claim,
    ) -> Result<Self> {
        let log = RemoteLog::open(region, 0, None).await?;
        let (name, life) = (log.owner().region.to_string(), log.life());
        Ok(Self { region, storage, backup, claim, name, life, first_seen_ms: None })
    }

    fn addresses(&self) -> impl Iterator<Item = &'a String> + use<'a> {
        self.backup.keys_to.iter().chain([&self.backup.to])
    }

    fn open(&self, address: &str) -> Result<Place, Error> {
        self.storage.backups(address)?.create_child(&self.name)
    }

    fn named(&self, address: &str) -> String {
        format!("{address}/{}", self.name)
    }

    /// Returns true if a place has the claim of `life`, and that names one of these nodes.
    async fn has_claim(&self, place: &Place, life: Incarnation) -> Result<bool, Error> {
        match place.check_claim(life, self.claim).await {
            Err(Error::Claimed(_)) => Ok(false),
            Err(error) => Err(error),
            Ok(_) => Ok(place.version(&Claim::file(life)).await?.is_some()),
        }
    }

    /// Returns true if the backups are those of an earlier installation too.
    pub async fn had_other_owner(&self) -> Result<bool> {
        let all = self.open(&self.backup.to)?.generations().await?;
        Ok(all.iter().any(|generation| generation.life != self.life))
    }

    /// Checks that each place is empty, or was last used by these very nodes. Saved keys have no sign of life, so they
    /// must have the owner of the backups.
    pub async fn check_nodes(&self) -> Result<Option<Obstacle>> {
        let all = self.open(&self.backup.to)?.generations().await?;
        let owner = all.last().map_or(self.life, |last| last.life);
        for address in self.addresses() {
            let place = self.open(address)?;
            let is_empty = place.files().await?.is_empty() && place.generations().await?.is_empty();
            if !(is_empty
                || self.has_claim(&place, owner).await?
                || self.has_claim(&place, self.life).await?)
            {
                return Ok(Some(Obstacle::OtherNodes { place: self.named(address) }));
            }
        }
        Ok(None)
    }

    /// Checks that no other installation, and no other copy of this log, has made a backup lately.
    pub async fn check_silence(&mut self) -> Result<Option<Obstacle>> {
        let backups = self.open(&self.backup.to)?;
        let is_own = self.has_claim(&backups, self.life).await?;
        let mut all = backups.generations().await?;
        all.retain(|generation| !is_own || generation.life != self.life);
        let Some(last_ms) = all.iter().filter_map(|it| Some(it.whole?.until_ms)).max() else {
            return Ok(None);
        };
        let place = self.named(&self.backup.to);
        if *self.first_seen_ms.get_or_insert(last_ms) < last_ms {
            return Ok(Some(Obstacle::Alive { place }));
        }
        let now_ms = self.region.leader(0).await?.1.unix_ms;
        let silence = self.backup.every.0.saturating_mul(2).saturating_add(MARGIN);
        let gone_ms = last_ms.saturating_add(silence.as_millis().try_into().unwrap_or(u64::MAX));
        let left = Duration::from_millis(gone_ms.saturating_sub(now_ms));
        Ok((!left.is_zero()).then_some(Obstacle::Recent { place, last_ms, gone_ms, left }))
    }

    /// Names this log as the writer. Returns the places.
    pub async fn take(&self) -> Result<Vec<String>> {
        for address in self.addresses() {
            let place = self.open(address)?;
            place.set_claim(self.life, self.claim).await?;
            place.set_writer(Writer::Chosen(self.life)).await?;
        }
        Ok(self.addresses().map(|address| self.named(address)).collect())
    }
}

/// Lets a running region write to the destinations of its scheduled backups. Returns these places.
///
/// The operator vouches that this region replaces their owner, at whatever addresses. But that owner must be silent.
pub async fn take_over(
    region: &Region,
    storage: &dyn Storage,
    backup: &Backup,
    claim: &Claim,
) -> Result<Vec<String>> {
    let mut places = Places::of(region, storage, backup, claim).await?;
    loop {
        match places.check_silence().await? {
            None => return places.take().await,
            Some(Obstacle::Recent { left, .. }) if left <= WAIT_MAX => sleep(ASK_AGAIN).await,
            Some(obstacle) => bail!(
                "nothing was taken over: {obstacle}. If this region replaces it, keep it stopped, and run this again. \
                 Otherwise set backup.to and backup.keys-to to new places"
            ),
        }
    }
}

/// Lets a running region write to its archive, after all its nodes have got other addresses. Returns that place.
pub async fn take_over_archive(region: &Region, address: &str, claim: &Claim) -> Result<String> {
    let name = region.leader(0).await?.1.region;
    Place::open(address)?.child(&name).replace_claims(claim).await?;
    Ok(format!("{address}/{name}"))
}
