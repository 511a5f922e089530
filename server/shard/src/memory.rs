//! One shard's part of the node's memory. No outcome depends on it, so the nodes of a region may differ.

/// Largest table of stream heads, however much memory there is. A start loads up to one table.
const HEAD_TABLE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes that the caches and queues of a shard may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardMemory {
    /// Cache of stream heads, with all that finds them on the disk.
    pub heads: usize,
    /// Cache of index blocks.
    pub index: usize,
    /// Cache of decoded commands.
    pub commands: usize,
    /// Bundles of one origin that wait for import.
    pub imports: usize,
}

impl ShardMemory {
    /// Returns the bytes of a table of heads. One table fills while another is written.
    pub(crate) fn head_table(&self) -> usize {
        (self.heads / 8 * 3).min(HEAD_TABLE_BYTES_MAX)
    }
}

impl Default for ShardMemory {
    /// Returns the sizes on a node with plenty of memory.
    fn default() -> Self {
        Self { heads: 256 << 20, index: 64 << 20, commands: 32 << 20, imports: 16 << 20 }
    }
}
