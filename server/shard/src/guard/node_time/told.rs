//! Formats of a node's time: its answer to other nodes and regions, and its file.

use anabranch_core::codec::{Put, Reader};
use bytes::Bytes;

/// Clocks that a count of the time has begun with, or was compared with later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Support {
    /// Only the wall clock of a node that has just started.
    Node,
    /// A majority of the voters of a region.
    Region,
    /// Another region too.
    Regions,
}

/// Reading of a time that is counted on with monotonic clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Count {
    pub unix_ms: u64,
    /// Time at which the count began. It also tells one count from another.
    pub since_ms: u64,
    pub support: Support,
}

/// Answer of a node that is asked for the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Told {
    pub wall_ms: u64,
    /// True if the wall clock agrees with the count.
    pub is_steady: bool,
    /// `None` if the node has no plausible time.
    pub count: Option<Count>,
}

impl Told {
    /// Returns the answer. Release 0.5.0 reads and writes only its first ten bytes.
    pub(super) fn encode(self) -> Bytes {
        let is_agreed = self.count.is_some_and(|count| count.support > Support::Node);
        let mut out = self.wall_ms.to_be_bytes().to_vec();
        out.extend([self.is_steady, self.is_steady && is_agreed].map(u8::from));
        if let Some(Count { unix_ms, since_ms, support }) = self.count {
            out.put_u64(unix_ms);
            out.put_u64(since_ms);
            out.put_byte(support as u8);
        }
        out.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let (wall, &[steady, _, ..]) = bytes.split_first_chunk()? else { return None };
        let mut rest = Reader::new(bytes.slice(10..));
        let mut count = || {
            let unix_ms = rest.u64("time").ok()?;
            let since_ms = rest.u64("start of the count").ok()?;
            let supports = [Support::Node, Support::Region, Support::Regions];
            let support = *supports.get(usize::from(rest.byte("support").ok()?))?;
            Some(Count { unix_ms, since_ms, support })
        };
        Some(Self { wall_ms: u64::from_be_bytes(*wall), is_steady: steady != 0, count: count() })
    }
}

/// Times that a node remembers across its starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Past {
    /// Last time of the count.
    pub steady_ms: u64,
    /// Time that the wall clock has leapt to, if it is still ahead of the count.
    pub leapt_to_ms: Option<u64>,
}

impl Past {
    /// Returns both times, and a checksum.
    pub(super) fn encode(self) -> Vec<u8> {
        let times = [self.steady_ms, self.leapt_to_ms.unwrap_or(0)].map(u64::to_be_bytes).concat();
        [&times[..], &blake3::hash(&times).as_bytes()[..8]].concat()
    }

    /// Returns `None` if the bytes are damaged.
    pub(super) fn decode(bytes: [u8; 24]) -> Option<Self> {
        let number = |at: usize| bytes[at..].first_chunk().copied().map(u64::from_be_bytes);
        let past = Self { steady_ms: number(0)?, leapt_to_ms: number(8).filter(|to| *to > 0) };
        (past.encode() == bytes).then_some(past)
    }
}
