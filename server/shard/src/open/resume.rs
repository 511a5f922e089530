//! Finds the state that a start begins with: a checkpoint, or else the base, or else the empty state.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::region::Region;
use anabranch_log::derived::heads::{HeadFiles, HeadOptions, Pin};
use anabranch_log::store::{Snapshot, Store, StoreError, StoreOptions};
use anabranch_log::{Log, ReadError};
use anabranch_raft::Resume;
use tokio::time::{Instant, sleep};

use crate::apply::base::{Base, HEADS};
use crate::apply::invariants::store_covers;
use crate::apply::machine::{Loaded, load, renew_states};
use crate::apply::state::ShardState;
use crate::{ShardConfig, ShardParts};

/// Longest time that a start waits for the archive, and the pause between its attempts.
const ARCHIVE_WITHIN: Duration = Duration::from_secs(60);
const ARCHIVE_PAUSE: Duration = Duration::from_secs(1);

/// Applied state at a start.
pub(super) struct Resumed {
    pub state: ShardState,
    pub head_files: Arc<HeadFiles>,
    pub resume: Option<Resume>,
}

/// Opens the store and the state. Waits for the archive, if an index file must be rebuilt from it.
pub(super) async fn await_state(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
) -> Result<Resumed, StoreError> {
    let deadline = Instant::now() + ARCHIVE_WITHIN;
    loop {
        match (Start { config, parts, log }).open_state() {
            Err(StoreError::Log(error @ ReadError::Archive { .. }))
                if Instant::now() < deadline =>
            {
                tracing::warn!(%error, "the start waits for the archive");
            }
            result => return result,
        }
        sleep(ARCHIVE_PAUSE).await;
    }
}

fn damaged(what: impl ToString) -> StoreError {
    StoreError::SnapshotDamaged { what: what.to_string() }
}

struct Start<'a> {
    config: &'a ShardConfig,
    parts: &'a ShardParts,
    log: &'a Log,
}

impl Start<'_> {
    fn open_state(&self) -> Result<Resumed, StoreError> {
        let Some((base, pin)) = self.base()? else {
            if let Some(resumed) = self.at_checkpoint(0, Pin::default())? {
                return Ok(resumed);
            }
            let store = self.open_store(None)?;
            return Ok(self
                .resume(None, store, Pin::default())
                .expect("an empty state needs no file"));
        };
        let resumed = match self.at_checkpoint(base.entry + 1, pin)? {
            Some(resumed) => resumed,
            None => self.at_base(&base, pin)?,
        };
        renew_states(self.config.shard, self.parts, pin, resumed.state.store());
        Ok(Resumed { state: resumed.state.with_base(&base), ..resumed })
    }

    fn base(&self) -> Result<Option<(Base, Pin)>, StoreError> {
        let disk = &*self.parts.disk;
        let Some(snapshot) = Snapshot::find(disk, &self.config.dir, self.config.log.log_id)? else {
            return Ok(None);
        };
        let (base, pin) = Base::decode_pinned(snapshot.base(disk)?).map_err(damaged)?;
        if base.entry >= snapshot.first_live().max(self.log.range().end) {
            return Err(damaged(format!("the log lacks entry {}, which the base has", base.entry)));
        }
        Ok(Some((base, pin)))
    }

    fn at_checkpoint(&self, earliest: u64, pin: Pin) -> Result<Option<Resumed>, StoreError> {
        let usable = earliest..self.log.range().end;
        let Some(loaded) = load(self.config.shard, &*self.parts.checkpoints, usable) else {
            return Ok(None);
        };
        let store = self.open_store(Some(loaded.resume.index))?;
        let resumed = self.resume(Some(loaded), store, pin).inspect_err(|error| {
            tracing::warn!(%error, "cannot use the checkpoint; applying the log from its beginning");
        });
        Ok(resumed.ok())
    }

    fn at_base(&self, base: &Base, pin: Pin) -> Result<Resumed, StoreError> {
        let loaded = Loaded {
            region: Region::decode_checkpoint(base.region.clone()).map_err(damaged)?,
            resume: Resume { index: base.entry, bytes: base.resume.clone() },
            marks: base.marks.clone(),
        };
        let store = self.open_store(Some(base.entry))?;
        self.resume(Some(loaded), store, pin).map_err(|source| match source.kind() {
            io::ErrorKind::InvalidData => damaged(format!("the base cannot be used: {source}")),
            _ => StoreError::SnapshotIo { source },
        })
    }

    fn open_store(&self, applied: Option<u64>) -> Result<Store, StoreError> {
        let config = self.config;
        let mut options = StoreOptions::new(config.log.log_id);
        // A decoded command keeps its record in memory.
        options.command_cache_bytes = config.memory.commands.min(config.log.cache_bytes);
        options.index_cache_bytes = config.memory.index;
        let disk = Arc::clone(&self.parts.disk);
        let (store, recovery) =
            Store::open(disk, &config.dir.join("index"), self.log.clone(), &options, applied)?;
        tracing::debug!(?recovery, "opened the events");
        Ok(store)
    }

    fn resume(&self, loaded: Option<Loaded>, store: Store, pin: Pin) -> io::Result<Resumed> {
        let config = self.config;
        let (mut region, marks, resume) = match loaded {
            Some(Loaded { region, marks, resume }) => (region, marks, Some(resume)),
            None => (Region::new(), Vec::new(), None),
        };
        // Index files may reach beyond the checkpoint, but the checkpoint must not reach beyond them.
        store_covers(&store.frontier(), &region)?;
        let options = HeadOptions {
            dir: config.dir.join(HEADS),
            log_id: config.log.log_id,
            cache_bytes: config.memory.heads - 2 * config.memory.head_table(),
        };
        let head_files =
            Arc::new(HeadFiles::new(Arc::clone(&self.parts.disk), store.clone(), options));
        head_files.based(pin);
        head_files.resume(region.heads_dropped_until())?;
        config.limit(&mut region);
        let index = resume.as_ref().map_or(0, |resume| resume.index);
        let state = ShardState::new(region, index, store, marks).with_head_files(&head_files);
        Ok(Resumed { state, head_files, resume })
    }
}
