//! Writes the old events of another region's snapshot into this region's archive, so that they pass no node's disk (ADR 0052).
//!
//! They go into the folder of the incarnation that the log takes with the snapshot. No log reads it until then.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{blocking, in_background};
use anabranch_core::errors::causes;
use anabranch_core::{Command, Incarnation, Origin, Region};
use anabranch_log::store::{ArchiveError, Archiver, FirstParts, SnapshotWriter};
use anyhow::{Context, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Taker;
use crate::apply::base::Base;
use crate::apply::missing_payloads::Missing;
use crate::apply::snapshot::Archived;
use crate::exchange::fellows::{Fellows, IfEmpty};

/// Time for which the archive may fail before the transfer begins again, and the pause between two attempts.
const PATIENCE: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The first commands of a snapshot, as far as they are old enough. Dropping it removes their objects.
pub(super) struct OldEvents<'a> {
    taker: &'a Taker,
    life: Origin,
    /// Time up to which events are old.
    until_ms: u64,
    /// The encoded base, as far as it has come.
    base: Vec<u8>,
    /// Present from the first command on.
    upload: Option<Arc<Mutex<Upload>>>,
}

struct Upload {
    parts: FirstParts,
    writer: SnapshotWriter,
    missing: Missing,
}

impl<'a> OldEvents<'a> {
    /// Returns `None` if this node cannot write parts into an archive.
    pub(super) fn new(taker: &'a Taker, incarnation: Incarnation) -> Option<Self> {
        let after_ms = taker.machine.config.archive?.after.as_millis() as u64;
        let own = taker.state.region(|region| region.origin().cloned())?;
        Some(Self {
            taker,
            life: Origin { incarnation, ..own },
            until_ms: taker.machine.parts.clock.unix_ms().saturating_sub(after_ms),
            base: Vec::new(),
            upload: None,
        })
    }

    pub(super) fn push_base(&mut self, bytes: &[u8]) {
        self.base.extend_from_slice(bytes);
    }

    pub(super) fn is_old(&self, command: &Command) -> bool {
        command.bundles().iter().all(|placed| placed.bundle.stamp().unix_ms() <= self.until_ms)
    }

    pub(super) async fn push(&mut self, commands: Vec<Command>) -> Result<()> {
        let upload = match &self.upload {
            Some(upload) => Arc::clone(upload),
            None => Arc::new(Mutex::new(self.begin().await?)),
        };
        self.upload = Some(Arc::clone(&upload));
        let mut commands = Some(commands);
        self.insist(|| {
            let (upload, own) = (Arc::clone(&upload), self.life.region.clone());
            let commands = commands.take().unwrap_or_default();
            blocking(move || {
                let Upload { parts, writer, missing } = &mut *upload.lock();
                commands.iter().for_each(|command| missing.note(command, &own));
                parts.push(writer, &commands)
            })
        })
        .await
    }

    /// Creates the first manifest. Returns the content that stands for the events, unless there were none.
    pub(super) async fn finish(&mut self) -> Result<Option<Archived>> {
        let Some(upload) = self.upload.clone() else { return Ok(None) };
        let horizon = Base::decode(std::mem::take(&mut self.base).into())?.horizon;
        self.insist(|| {
            let (upload, horizon) = (Arc::clone(&upload), horizon.clone());
            blocking(move || {
                let Upload { parts, writer, missing } = &mut *upload.lock();
                Ok(parts.finish_for_all(writer, horizon)?.map(|parts| Archived {
                    parts,
                    lacking: Bytes::new(),
                    compaction: Bytes::new(),
                    missing: Some(missing.clone()),
                }))
            })
        })
        .await
    }

    /// Leaves the objects in the archive. Call it before the log may take the snapshot.
    pub(super) fn keep(mut self) {
        self.upload = None;
    }

    async fn begin(&self) -> Result<Upload> {
        let store = self.taker.state.store().clone();
        if self.taker.state.region(Region::has_safe_defaults) {
            store.encrypt_archive();
        }
        let archiver = Arc::new(store.archiver().context("the log has no archive")?);
        self.insist(|| self.check_place(Arc::clone(&archiver))).await?;
        let archiver = Arc::into_inner(archiver).context("the archive is still being checked")?;
        let random = self.taker.machine.parts.seeds.next_u128();
        Ok(Upload {
            parts: FirstParts::new(archiver, self.life.clone(), random),
            writer: blocking(move || store.begin_snapshot()).await?,
            missing: Missing::default(),
        })
    }

    async fn check_place(&self, archiver: Arc<Archiver>) -> Result<(), ArchiveError> {
        let (asked, life) = (Arc::clone(&archiver), self.life.clone());
        if blocking(move || asked.would_begin(&life)).await? {
            let Taker { raft, machine, .. } = self.taker;
            if let IfEmpty::Refuse(node) = (Fellows { raft, parts: &machine.parts }).decide().await
            {
                return Err(ArchiveError::Unmarked { node });
            }
        }
        let life = self.life.clone();
        blocking(move || archiver.check(&life)).await
    }

    /// Repeats a step while the archive fails, and shows the operator why.
    async fn insist<T, F>(&self, mut step: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T, ArchiveError>>,
    {
        let deadline = Instant::now() + PATIENCE;
        let mut outcome = step().await;
        while let Err(error) = &outcome
            && !matches!(error, ArchiveError::Store(_))
            && Instant::now() < deadline
        {
            let problem = format!("its snapshot waits for the archive: {}", causes(error));
            self.taker.inlet.set_behind(Some(problem));
            sleep(RETRY_AFTER).await;
            outcome = step().await;
            if outcome.is_ok() {
                self.taker.inlet.set_behind(None);
            }
        }
        Ok(outcome?)
    }
}

impl Drop for OldEvents<'_> {
    fn drop(&mut self) {
        let Some(upload) = self.upload.take().filter(|_| Handle::try_current().is_ok()) else {
            return;
        };
        let life = self.life.clone();
        in_background(move || {
            // The lock waits for an upload that is under way.
            if let Err(error) = upload.lock().parts.discard() {
                tracing::warn!(%life, %error, "an unused directory stays in the archive; remove it");
            }
        });
    }
}
