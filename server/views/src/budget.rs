//! Memory that the caches of all views of a node share in equal parts.

use std::sync::Arc;

/// Bytes for all caches. Clones share them.
#[derive(Debug, Clone)]
pub struct Budget {
    bytes: usize,
    /// Token of which each part holds a clone.
    parts: Arc<Token>,
}

#[derive(Debug, Clone, Default)]
struct Token(Arc<()>);

impl Budget {
    /// Returns a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        Self { bytes, parts: Arc::default() }
    }

    /// Returns the part of one more cache, which has no use for more than `bytes_max`.
    pub(crate) fn part(&self, bytes_max: usize) -> Part {
        Part { bytes_of_all: self.bytes, bytes_max, token: Token::clone(&self.parts) }
    }
}

impl Default for Budget {
    /// Returns a budget without a limit.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

/// One cache's part. The others grow when it is dropped.
pub(crate) struct Part {
    bytes_of_all: usize,
    bytes_max: usize,
    token: Token,
}

impl Part {
    /// Returns the bytes that the cache may take now.
    pub(crate) fn bytes(&self) -> usize {
        // The budget holds a token, too.
        let parts = (Arc::strong_count(&self.token.0) - 1).max(1);
        (self.bytes_of_all / parts).min(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_share_the_budget_while_they_live() {
        let budget = Budget::new(90);
        let clone = budget.clone();
        let first = budget.part(64);
        let others = [clone.part(64), clone.part(64)];
        assert_eq!(first.bytes(), 30);
        drop(others);
        assert_eq!(first.bytes(), 64);
    }
}
