//! Names of regions, nodes, incarnations, shards, origins and events.

use std::fmt;
use std::sync::Arc;

use crate::codec::{DecodeError, Put, Reader};
use crate::format::Format;

/// Name of a region, such as `eu`. It must be a DNS label, because certificates contain it.
///
/// Shape: 1 to 63 of `a-z`, `0-9` and `-`, not starting or ending with `-`.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RegionName(Arc<str>);

/// Region name that breaks the rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("region name {name:?} must be 1 to 63 of a-z, 0-9 and -, not starting or ending with -")]
pub struct InvalidRegionName {
    /// Name that was given.
    pub name: String,
}

impl RegionName {
    /// Checks and wraps a name.
    ///
    /// # Errors
    /// [`InvalidRegionName`] unless `name` is a DNS label.
    pub fn new(name: &str) -> Result<Self, InvalidRegionName> {
        let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let edges = !name.starts_with('-') && !name.ends_with('-');
        if (1..=63).contains(&name.len()) && edges && name.bytes().all(allowed) {
            Ok(Self(name.into()))
        } else {
            Err(InvalidRegionName { name: name.to_owned() })
        }
    }
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
    /// Appends the name: one length byte, then the text.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.0.as_bytes());
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::of_bytes(&reader.slice("region name")?)
    }
    /// Checks and wraps a name that was read from encoded bytes.
    pub(crate) fn of_bytes(name: &[u8]) -> Result<Self, DecodeError> {
        let name = str::from_utf8(name).ok().and_then(|name| Self::new(name).ok());
        name.ok_or(DecodeError::Text { what: "region name" })
    }
}

impl fmt::Debug for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
impl fmt::Display for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
impl std::str::FromStr for RegionName {
    type Err = InvalidRegionName;
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::new(name)
    }
}

/// Random id that a region's log gets when it is created. A region that is rebuilt or restored
/// always gets a new one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Incarnation(pub u128);

impl Incarnation {
    /// Last bytes of the incarnation of a guest.
    const GUEST: u64 = u64::from_be_bytes(*b"\0\0\0guest");
    /// Last bytes of the incarnation of a log that restores an installation.
    const RESTORER: u64 = u64::from_be_bytes(*b"restorer");
    /// Last bytes of the incarnation of a founder. A format takes the place of the zero.
    const FOUNDER: u64 = u64::from_be_bytes(*b"founder\0");
    /// Tag of a life with rising positions, and its place: the last bytes of the random part.
    const RISING: u128 = (u32::from_be_bytes(*b"\0pos") as u128) << 64;
    const RISING_MASK: u128 = 0xff_ffff << 64;

    /// Returns the incarnation for the log of a founder whose first nodes all read `format`.
    pub fn of_founder(random: u64, format: Format) -> Self {
        Self(u128::from(random) << 64 | u128::from(Self::FOUNDER | u64::from(format.0)))
    }
    /// Returns the format that [`of_founder`](Self::of_founder) has made it with, or else the base format.
    pub fn founded_with(self) -> Format {
        u8::try_from(self.0 as u64 ^ Self::FOUNDER).map_or(Format::BASE, Format)
    }
    /// Returns true if it is of a founder that had a node of release 0.2.0 or older at its birth.
    pub fn is_of_early_founder(self) -> bool {
        !self.is_of_guest() && !self.is_of_restorer() && self.founded_with() <= Format::BASE
    }

    /// Returns the incarnation for a log that counts only once the members have admitted it. Such a log
    /// is never taken for a founder's, even if it has a founder's name.
    pub fn of_guest(random: u64) -> Self {
        Self(u128::from(random) << 64 | u128::from(Self::GUEST))
    }
    /// Returns true if [`of_guest`](Self::of_guest) has made it.
    pub fn is_of_guest(self) -> bool {
        self.0 as u64 == Self::GUEST
    }
    /// Returns the incarnation for a log that was made from a backup after all regions were lost. Such a
    /// log admits itself.
    pub fn of_restorer(random: u64) -> Self {
        Self(u128::from(random) << 64 | u128::from(Self::RESTORER))
    }
    /// Returns true if [`of_restorer`](Self::of_restorer) has made it.
    pub fn is_of_restorer(self) -> bool {
        self.0 as u64 == Self::RESTORER
    }

    /// Tags a guest or a restorer, so that the long and global positions of KurrentDB's protocol jump up with it. Those of a
    /// life that 0.2.0 has begun must not: clients hold them.
    pub fn with_rising_positions(self) -> Self {
        Self(self.0 & !Self::RISING_MASK | Self::RISING)
    }
    /// Returns true if [`with_rising_positions`](Self::with_rising_positions) has made it.
    pub fn has_rising_positions(self) -> bool {
        self == self.with_rising_positions()
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Number of a Raft group within a region. Streams are hashed to shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub u16);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Number of a server process within a region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One append-only sequence of events. Only the leader of its shard extends it.
///
/// Origins are ordered by region name, then incarnation, then shard. This order breaks ties in the
/// global order.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Origin {
    /// Region that writes the sequence.
    pub region: RegionName,
    /// Incarnation of that region.
    pub incarnation: Incarnation,
    /// Shard of the region.
    pub shard: ShardId,
}

impl Origin {
    /// Least number of bytes that an encoded origin takes.
    pub const ENCODED_MIN: usize = 2 + 16 + 2;

    /// Appends name, incarnation and shard.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.region.encode(out);
        out.put_u128(self.incarnation.0);
        out.put_u16(self.shard.0);
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let region = RegionName::decode(reader)?;
        let incarnation = Incarnation(reader.u128("incarnation")?);
        let shard = ShardId(reader.u16("shard")?);
        Ok(Self { region, incarnation, shard })
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:08x}/{}", self.region, self.incarnation.0 >> 96, self.shard)
    }
}

/// Number of an event within its origin. Numbers start at 1 and have no gaps; 0 stands for "before
/// the first event".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl Seq {
    /// Returns the next number.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
    /// Returns the number that is `count` higher.
    pub fn plus(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}
impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identity of an event.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dot {
    /// Origin that wrote the event.
    pub origin: Origin,
    /// Number of the event within that origin.
    pub seq: Seq,
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.origin, self.seq)
    }
}

/// Random id that a producer keeps for its whole life, so that its retries are recognised.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProducerId(pub [u8; 16]);

impl fmt::Debug for ProducerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_names_are_dns_labels() {
        for good in ["a", "us-east", "eu2", &"x".repeat(63)] {
            assert!(RegionName::new(good).is_ok(), "{good} is a label");
        }
        for bad in ["", "-a", "a-", "US", "a.b", "ü", &"x".repeat(64)] {
            assert!(RegionName::new(bad).is_err(), "{bad} is not a label");
        }
    }

    #[test]
    fn origins_come_back_and_sort_by_region_first() {
        let origin = |name, life| Origin {
            region: RegionName::new(name).unwrap(),
            incarnation: Incarnation(life),
            shard: ShardId(3),
        };
        let mut bytes = Vec::new();
        origin("eu", 7).encode(&mut bytes);
        let back = Origin::decode(&mut Reader::new(bytes.into()));
        assert_eq!(back, Ok(origin("eu", 7)));
        assert!(origin("asia", 9) < origin("eu", 1));
    }
}
