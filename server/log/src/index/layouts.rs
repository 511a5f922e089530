//! The layouts of large bundles in which tags are searched. They are not stored, and share the cache of blocks.

use std::sync::Arc;

use anabranch_core::Command;
use anabranch_core::bundle::Layout;

use super::EventIndex;
use super::file::Cached;

/// Bytes that are read for one event.
const SECTION_BYTES: usize = if cfg!(test) { 200 } else { 2048 };
/// Smallest bundle that gets a layout.
const BUNDLE_BYTES_MIN: usize = if cfg!(test) { 8 * SECTION_BYTES } else { 32 * 1024 };
/// Second half of a key whose first half is an entry. No block begins at this offset.
const OF_ENTRY: u32 = u32::MAX;

/// The layouts of one entry, each with the position of its first event.
pub(crate) type Layouts = Arc<[(u64, Layout)]>;

impl EventIndex {
    /// Returns the layouts of an entry, if they are in the cache.
    pub(crate) fn layouts(&self, entry: u64) -> Option<Layouts> {
        match self.shared.files.blocks.find(&(entry, OF_ENTRY))? {
            Cached::Layouts(layouts) => Some(layouts),
            Cached::Block(_) | Cached::Entries(_) => None,
        }
    }

    /// Removes the layouts of the entries from `first` on.
    pub(crate) fn forget_layouts(&self, first: u64) {
        self.shared.files.blocks.forget(|(entry, at)| *at == OF_ENTRY && *entry >= first);
    }

    /// Makes the layouts of an entry, in place of any earlier ones.
    pub(crate) fn lay_out(&self, entry: u64, command: &Command) {
        let mut position = command.position().unwrap_or_default();
        let mut layouts = Vec::new();
        for (placed, end) in command.bundles().iter().zip(command.bundle_ends()) {
            if placed.bundle.encoded().len() >= BUNDLE_BYTES_MIN {
                let layout = Layout::new(&placed.bundle, &placed.revisions, end, SECTION_BYTES);
                layouts.extend(layout.map(|layout| (position, layout)));
            }
            position += placed.events();
        }
        if !layouts.is_empty() {
            let bytes = layouts.iter().map(|(_, layout)| layout.bytes()).sum();
            self.shared.files.blocks.keep(
                (entry, OF_ENTRY),
                Cached::Layouts(layouts.into()),
                bytes,
            );
        }
    }
}
