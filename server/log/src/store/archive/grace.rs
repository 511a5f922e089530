//! The time for which replaced objects stay. A copy of the disks may have a shorter one than the original, which needs
//! that time to notice the copy. So the branch records the longest one.

use super::{ArchiveError, Archiver, Published};

/// Content of the object `grace`: one or two numbers of milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Grace {
    ms: u64,
    /// Unix time since which all writers have had a shorter one.
    shorter_since: Option<u64>,
}

impl Grace {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut numbers = str::from_utf8(bytes).ok()?.split(' ').map(|it| it.parse().ok());
        Some(Self { ms: numbers.next()??, shorter_since: numbers.next().flatten() })
    }

    fn encode(self) -> String {
        self.shorter_since.map_or(self.ms.to_string(), |since| format!("{} {since}", self.ms))
    }

    /// Returns the record after a round of a writer. A shorter time counts once the longer one has passed.
    fn after(self, own_ms: u64, now_ms: u64) -> Self {
        let since = self.shorter_since.unwrap_or(now_ms);
        if self.ms <= own_ms || since.saturating_add(self.ms) <= now_ms {
            Self { ms: own_ms, shorter_since: None }
        } else {
            Self { shorter_since: Some(since), ..self }
        }
    }
}

impl Archiver {
    /// Records this leader's grace period in the branch of a manifest. Returns the one that counts.
    ///
    /// # Errors
    /// [`ArchiveError::Unreachable`].
    pub fn grace(&self, newest: &Published, own_ms: u64, now_ms: u64) -> Result<u64, ArchiveError> {
        let store = &self.archive.store;
        let name = format!("{}/grace", newest.id().folder());
        let found = store.get(&name)?.and_then(|bytes| Grace::decode(&bytes));
        let grace = found.unwrap_or(Grace { ms: 0, shorter_since: None }).after(own_ms, now_ms);
        if found != Some(grace) {
            store.replace(&name, grace.encode().into())?;
        }
        Ok(grace.ms)
    }
}
