//! This node's logs and keys, as the source of a backup. Keys are saved before the entries that need them.

use std::sync::Arc;
use std::time::Duration;

use anabranch_backup::{Error, Offered, Owner, Part, Piece, Place, Source, Writer};
use anabranch_core::atlas::members::{Change, Decided};
use anabranch_core::{Incarnation, Region};
use anabranch_gossip::LiveTls;
use anabranch_log::Record;
use anabranch_log::archive::{Claim, DiskKeys};
use anabranch_proto::internal::BeginRequest;
use anabranch_proto::internal::backup_client::BackupClient;
use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::env::{Net, Storage, blocking, dial_node, pinging_endpoint};
use crate::keys::{FILE, Saved, SavedObject};
use crate::node::{Environment, Node};
use crate::shard::Shard;
use crate::shard::snapshot::ArchivedPart;

/// Time in which this node has to catch up with the leader of a shard.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(30);
/// Longest silence of that leader, while a connection is opened and after a ping.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Sources {
    pub owner: Owner,
    pub shards: Vec<Shard>,
    claim: Claim,
    net: Arc<dyn Net>,
    storage: Arc<dyn Storage>,
    tls: LiveTls,
    keys_to: Option<String>,
    saved: Mutex<Saved>,
    keyring: Option<Arc<dyn DiskKeys>>,
}

/// The log of one shard, as far as its keys are saved.
pub(super) struct LocalLog<'a> {
    of: &'a Sources,
    shard: Shard,
    life: Incarnation,
    first: u64,
    end: u64,
}

impl Sources {
    pub fn of(
        node: &Node,
        environment: &Environment,
        keys_to: Option<String>,
        keyring: Option<Arc<dyn DiskKeys>>,
    ) -> Self {
        let config = node.config();
        Self {
            owner: Owner { cluster: config.cluster.clone(), region: config.region.clone() },
            shards: node.shards().values().cloned().collect(),
            claim: config.claim.clone(),
            net: Arc::clone(&environment.net),
            storage: Arc::clone(&environment.storage),
            tls: node.inner.tls.clone(),
            keys_to,
            saved: Mutex::default(),
            keyring,
        }
    }

    /// Returns this region's place within an address.
    pub fn place(&self, address: &str) -> Result<Place, Error> {
        Ok(self
            .storage
            .backups(address)?
            .child(self.owner.region.as_str())
            .with_keys(self.keyring.clone()))
    }

    /// Returns the incarnation of the first shard.
    pub fn life(&self) -> Result<Incarnation> {
        life_of(&self.shards[0])
    }

    /// Returns the installation that this log belongs to. All its regions know the same last restore.
    pub fn installation(&self) -> Writer {
        let restorer = |vote: &Decided| match &vote.what {
            Change::Restore { life } => Some(life.incarnation),
            _ => None,
        };
        let state = self.shards[0].state();
        let last = state.region(|it| it.membership().decided().iter().rev().find_map(restorer));
        last.map_or(Writer::Original, Writer::Restored)
    }

    /// Returns true if an operator has chosen this log for a place. Fails if the place is another installation's.
    pub async fn check_writer(&self, address: &str) -> Result<bool> {
        let region = self.owner.region.as_str();
        let writer = self.place(address)?.writer().await?;
        let is_chosen = writer == Some(Writer::Chosen(self.life()?));
        ensure!(
            is_chosen || writer.is_none_or(|writer| writer == self.installation()),
            "{address}/{region} belongs to another installation. If this one replaces it, run \
             `anabranch backup take-over` in this region; a trial needs other places"
        );
        Ok(is_chosen)
    }

    /// Names these nodes in the claim of a place. Names this installation as its writer, if it has the writer `before`.
    /// Fails if other nodes have claimed it.
    pub async fn claim(&self, address: &str, before: Option<Writer>) -> Result<()> {
        // The folder of the address itself is never created: it may be an absent share.
        let place = self.storage.backups(address)?.create_child(self.owner.region.as_str())?;
        let life = self.life()?;
        let not_ours = || format!("nothing is written to {address}/{}", self.owner.region);
        if place.check_claim(life, &self.claim).await.with_context(not_ours)? {
            place.set_claim(life, &self.claim).await?;
        }
        if place.writer().await? == before {
            place.set_writer(self.installation()).await?;
        }
        Ok(())
    }

    /// Waits until this node has applied every append that the region has acknowledged.
    pub async fn catch_up(&self) -> Result<()> {
        try_join_all(self.shards.iter().map(|shard| self.catch_up_in(shard))).await.map(drop)
    }

    /// Does as [`catch_up`](Self::catch_up), in one shard.
    pub async fn catch_up_in(&self, shard: &Shard) -> Result<()> {
        let caught_up = async { timeout(CATCH_UP_WITHIN, self.apply_committed(shard)).await? };
        caught_up.await.with_context(|| format!("failed to catch up in shard {}", shard.id()))
    }

    async fn apply_committed(&self, shard: &Shard) -> Result<()> {
        let leadership =
            shard.raft().leadership().wait_for(|now| now.leader.is_some()).await?.clone();
        let end = match leadership.leader.filter(|_| !leadership.mine) {
            None => shard.raft().read_index(CATCH_UP_WITHIN).await? + 1,
            Some((id, leader)) => {
                let at = &leader.raft_address;
                let endpoint = pinging_endpoint(at, SILENCE_MAX, SILENCE_MAX)?;
                let channel = dial_node(&endpoint, &self.net, at, Some(self.tls.clone()));
                let request = BeginRequest { shard: shard.id().0.into(), confirmed: true };
                let begun = BackupClient::new(channel).begin(request).await;
                begun.map_err(|status| anyhow!("node {id}: {}", status.message()))?.into_inner().end
            }
        };
        let mut applied = shard.state().applied();
        while applied.borrow_and_update().index + 1 < end
            || shard.state().region(|region| region.origin().is_none())
        {
            applied.changed().await?;
        }
        Ok(())
    }

    /// Returns the logs of all shards, with every append that was acknowledged before the call.
    pub async fn logs(&self) -> Result<Vec<LocalLog<'_>>> {
        self.catch_up().await?;
        let mut logs = Vec::new();
        for shard in &self.shards {
            logs.push(self.log(shard, life_of(shard)?));
        }
        self.save_keys().await?;
        Ok(logs)
    }

    /// Returns the applied part of a shard's log.
    pub fn log(&self, shard: &Shard, life: Incarnation) -> LocalLog<'_> {
        let end = shard.state().applied().borrow().index + 1;
        LocalLog { of: self, shard: shard.clone(), life, first: shard.first_index(), end }
    }

    /// Fails if a restore with the saved keys would forget subjects that this log has not forgotten.
    pub async fn check_graves(&self) -> Result<()> {
        let Some(keys) = self.shards[0].state().keys() else { return Ok(()) };
        let subjects = self.saved.lock().await.foreign_graves(keys);
        ensure!(
            subjects == 0,
            "another writer has destroyed the saved keys of subjects that this region has not forgotten ({subjects}); \
             give this region a new backup.keys-to"
        );
        Ok(())
    }

    async fn save_keys(&self) -> Result<()> {
        let Some((to, keys)) = self.keys_to.as_ref().zip(self.shards[0].state().keys()) else {
            return Ok(());
        };
        let mut saved = self.saved.lock().await;
        let save = async {
            let place = self.place(to)?;
            ensure!(
                !saved.has_succeeded() || place.version(FILE).await?.is_some(),
                "their file is gone; is it mounted? To begin a new one, restart the nodes"
            );
            let is_chosen = self.check_writer(to).await?;
            ensure!(
                is_chosen || place.is_open_to(self.life()?, &self.claim).await?,
                "it has the keys of another installation. If this one replaces it, run `anabranch backup take-over`; \
                 otherwise it needs a place of its own"
            );
            self.claim(to, is_chosen.then_some(Writer::Chosen(self.life()?))).await?;
            Ok(SavedObject { place, name: FILE.into() }.save(keys, &mut saved).await?)
        };
        save.await.with_context(|| format!("failed to save the keys to {to}"))?;
        Ok(())
    }
}

/// Returns the incarnation of a log that is admitted. Until then, it may hold less than the last backup.
fn life_of(shard: &Shard) -> Result<Incarnation> {
    let life = shard.state().region(|region| {
        let own = region.origin().filter(|own| region.membership().is_present(own));
        own.map(|own| own.incarnation)
    });
    life.context("the region is not a member yet")
}

fn unreadable(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Source(error.into())
}

fn lazy(part: ArchivedPart) -> Part {
    let id = part.id;
    let read = async move { blocking(move || part.read()).await.map_err(unreadable) };
    Part { id, read: Box::pin(read) }
}

impl Source for LocalLog<'_> {
    fn owner(&self) -> &Owner {
        &self.of.owner
    }
    fn life(&self) -> Incarnation {
        self.life
    }
    fn may_encrypt(&self) -> bool {
        self.shard.state().region(Region::has_safe_defaults)
    }
    fn first(&self) -> u64 {
        self.first
    }
    fn end(&self) -> u64 {
        self.end
    }

    fn parts(&self) -> Vec<Part> {
        self.shard.archived_parts().into_iter().map(lazy).collect()
    }

    async fn snapshot(&self) -> Result<Offered, Error> {
        let shard = self.shard.clone();
        let source = blocking(move || shard.snapshot_with_parts()).await.map_err(unreadable)?;
        // The snapshot may reach beyond `end`.
        self.of.save_keys().await.map_err(unreadable)?;
        let entry = source.index();
        let newest = source.newest_stamp();
        let chunks = stream::try_unfold(source, |mut source| {
            blocking(move || {
                let parts = source.take_parts();
                if !parts.is_empty() {
                    return Ok(Some((Piece::Parts(parts.into_iter().map(lazy).collect()), source)));
                }
                let chunk = source.next().transpose().map_err(unreadable)?;
                Ok(chunk.map(|chunk| (Piece::Chunk(chunk), source)))
            })
        });
        Ok(Offered { entry, newest, chunks: chunks.boxed() })
    }

    async fn read(&self, first: u64, max_bytes: usize) -> Result<Vec<Record>, Error> {
        let shard = self.shard.clone();
        let mut records =
            blocking(move || shard.read_applied(first, max_bytes)).await.map_err(unreadable)?;
        records.retain(|record| record.index < self.end);
        Ok(records)
    }
}
