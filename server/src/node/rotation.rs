//! Lets a new disk key open the backups and the archive, before the operator is told that the old one can go (ADR 0029).

use std::io;
use std::sync::Arc;

use anabranch_log::archive::{Claim, DiskKeys, write_links};
use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::{Environment, Node};
use crate::config::ValidConfig;
use crate::env::{Storage, blocking};

/// The places that a node writes to with its disk keys.
#[derive(Clone)]
pub(super) struct Places {
    config: Arc<ValidConfig>,
    storage: Arc<dyn Storage>,
    keys: Arc<dyn DiskKeys>,
}

impl Places {
    pub fn of(node: &Node, environment: &Environment, keys: Arc<dyn DiskKeys>) -> Self {
        Self {
            config: node.config().clone().into(),
            storage: Arc::clone(&environment.storage),
            keys,
        }
    }

    /// Writes the links to all known keys into each place.
    pub async fn link(self) -> io::Result<()> {
        self.link_all().await.map_err(|error| io::Error::other(format!("{error:#}")))
    }

    async fn link_all(self) -> Result<()> {
        if let Some(to) = self.config.backup.as_ref().map(|backup| &backup.to) {
            self.link_backups(to).await.with_context(|| format!("backup.to = {to}"))?;
        }
        if let Some(to) = self.config.archive.as_ref().map(|archive| archive.to.clone()) {
            blocking(move || self.link_archive(&to).with_context(|| format!("archive.to = {to}")))
                .await?;
        }
        Ok(())
    }

    async fn link_backups(&self, address: &str) -> Result<()> {
        let (storage, address) = (Arc::clone(&self.storage), address.to_owned());
        // Opening a share that hangs blocks the thread.
        let place = blocking(move || storage.backups(&address)).await?;
        let place =
            place.child(self.config.region.as_str()).with_keys(Some(Arc::clone(&self.keys)));
        self.check_own(&place.claims().await?)?;
        Ok(place.write_links().await?)
    }

    fn link_archive(&self, address: &str) -> Result<()> {
        let (store, region) = (self.storage.archive(address)?, &self.config.region);
        let mut claims = Vec::new();
        for file in
            store.list(region.as_str())?.iter().filter(|file| Claim::life_of(file).is_some())
        {
            claims.extend(store.get(&format!("{region}/{file}"))?);
        }
        self.check_own(&claims)?;
        Ok(write_links(&*store, region, &*self.keys)?)
    }

    /// Checks that this region has claimed a place. Links in an empty mount point would open nothing.
    fn check_own(&self, claims: &[Bytes]) -> Result<()> {
        let refusals: Option<Vec<_>> =
            claims.iter().map(|file| self.config.claim.check(Some(file)).err()).collect();
        match refusals.map(|mut all| all.pop()) {
            None => Ok(()),
            Some(Some(claimed)) => Err(claimed.into()),
            Some(None) => bail!("this region has written nothing there yet; is it mounted?"),
        }
    }
}
