//! Generations: the backups that a schedule keeps of one region. A backup only grows, so pruning removes whole ones.
//!
//! ```text
//! <number>-<incarnation>/         a backup
//! <number>-<incarnation>/whole    two times in Unix milliseconds; absent until the first copy is complete
//! parts/                          files that the generations share, see [`parts`](crate::parts)
//! ```

use anabranch_core::{Incarnation, Stamp};

use crate::{Error, Place, manifest};

const WHOLE: &str = "whole";
const WHOLE_BYTES_MAX: u64 = 64;

/// One backup of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation {
    /// Rank among the generations, from 1.
    pub number: u32,
    /// Incarnation of the region's first shard.
    pub life: Incarnation,
    /// Times of its runs, once it can be restored.
    pub whole: Option<Whole>,
}

/// Times of a generation, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Whole {
    /// Start of the first run that completed it.
    pub since_ms: u64,
    /// Start of the last one. It holds every append that was acknowledged before.
    pub until_ms: u64,
}

impl Generation {
    /// Returns the name of its folder.
    pub fn name(&self) -> String {
        format!("{:06}-{}", self.number, self.life)
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        let (number, life) = name.split_once('-')?;
        let life = Incarnation(u128::from_str_radix(life, 16).ok()?);
        Some(Self { number: number.parse().ok()?, life, whole: None })
            .filter(|it| it.name() == name)
    }

    fn marker(&self) -> String {
        format!("{}/{WHOLE}", self.name())
    }
}

impl Whole {
    fn decode(file: &[u8]) -> Option<Self> {
        let (since, until) = str::from_utf8(file).ok()?.strip_suffix('\n')?.split_once(' ')?;
        Some(Self { since_ms: since.parse().ok()?, until_ms: until.parse().ok()? })
    }
}

impl Place {
    /// Returns the generations in this place, oldest first.
    pub async fn generations(&self) -> Result<Vec<Generation>, Error> {
        let mut all: Vec<_> =
            self.folders().await?.iter().filter_map(|name| Generation::named(name)).collect();
        all.sort_by_key(|generation| (generation.number, generation.life.0));
        for generation in &mut all {
            let file = generation.marker();
            generation.whole = match self.get(&file, WHOLE_BYTES_MAX).await {
                Err(Error::Missing { .. }) => None,
                found => Some(Whole::decode(&found?).ok_or(Error::Damaged { file })?),
            };
        }
        Ok(all)
    }

    /// Returns true if this place is itself a backup.
    pub async fn has_manifest(&self) -> Result<bool, Error> {
        self.has(manifest::FILE).await
    }

    /// Returns the generations that can be restored; none if this place is itself a backup.
    pub async fn restorable(&self) -> Result<Vec<Generation>, Error> {
        let all = if self.has_manifest().await? { Vec::new() } else { self.generations().await? };
        Ok(all.into_iter().filter(|generation| generation.whole.is_some()).collect())
    }

    /// Notes that a generation holds every append that was acknowledged before `until_ms`. `newest` is the stamp of
    /// the log's newest event.
    ///
    /// A start in the future was noted with a clock that was ahead, and is corrected. A start never gets earlier than
    /// `newest`, so a clock that is behind cannot have the previous generation pruned early.
    pub async fn mark_whole(
        &self,
        generation: &Generation,
        until_ms: u64,
        newest: Stamp,
    ) -> Result<(), Error> {
        let now_ms = until_ms.max(newest.unix_ms());
        let since_ms = generation.whole.map_or(now_ms, |whole| whole.since_ms.min(now_ms));
        self.put(&generation.marker(), format!("{since_ms} {until_ms}\n").into()).await
    }

    /// Removes those of `all` generations that no time from `from_ms` on needs. The newest whole one always stays.
    pub async fn prune(&self, all: &[Generation], from_ms: u64) -> Result<(), Error> {
        let (mut doomed, mut kept) = (Vec::new(), Vec::new());
        for (nth, generation) in all.iter().enumerate() {
            let mut later = all[nth + 1..].iter().filter_map(|later| later.whole);
            let goes = later.any(|later| generation.whole.is_none() || later.since_ms <= from_ms);
            if goes { &mut doomed } else { &mut kept }.push(*generation);
        }
        if doomed.is_empty() {
            return Ok(());
        }
        // The folders go last, so that a run which is interrupted is repeated.
        for generation in &doomed {
            self.remove(&generation.marker()).await?;
        }
        self.prune_parts(&kept).await?;
        for generation in &doomed {
            self.discard(generation).await?;
        }
        Ok(())
    }

    /// Removes a generation. If that is interrupted, the rest does not look whole.
    pub async fn discard(&self, generation: &Generation) -> Result<(), Error> {
        self.remove(&generation.marker()).await?;
        self.remove_folder(&generation.name()).await
    }
}
