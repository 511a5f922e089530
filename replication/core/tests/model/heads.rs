//! Stored heads, kept in the plainest way.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::region::{Listing, Region, Select, SortedHeads, StoredHead, StoredHeads};

#[derive(Debug, Clone, Default)]
pub struct Heads {
    end: u64,
    heads: BTreeMap<String, StoredHead>,
}

impl Heads {
    /// Adds the changes in `listing`, which may be older than the region.
    pub fn store(&mut self, listing: &Listing, region: &mut Region) {
        self.heads.extend(listing.changes_since(self.end));
        self.end = listing.position();
        region.use_stored_heads(Arc::new(self.clone()));
    }
}

impl StoredHeads for Heads {
    fn end(&self) -> u64 {
        self.end
    }
    fn find(&self, stream: &str) -> Option<StoredHead> {
        self.heads.get(stream).copied()
    }
    fn scan(&self, select: &Select) -> SortedHeads<'_> {
        let mut heads = self.heads.clone();
        heads.retain(|name, head| select.has_name(name.as_bytes()) && select.has_head(head));
        Box::new(heads.into_iter())
    }
}

/// Checks that a region with stored heads lists the same as one that has all in memory. Positions of listings are
/// not kept beyond a restart, which was at `restarted`.
pub fn assert_listed_alike(one: &Region, other: &Region, restarted: u64) {
    let (one, other) = (one.listing(), other.listing());
    for since in [0, restarted, restarted.midpoint(one.position())] {
        assert!(one.grown_since("", since).eq(other.grown_since("", since)), "grown since {since}");
        assert!(one.begun_since("", since).eq(other.begun_since("", since)), "begun since {since}");
    }
}
