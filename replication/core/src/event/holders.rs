//! Holders: the regions that may hold a payload.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::codec::{DecodeError, Put, Reader};
use crate::id::{InvalidRegionName, RegionName};

/// Regions that may hold a payload. There is at least one.
///
/// Shape: as text, their names in order with commas between them, such as `ch,eu`.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Holders(pub(super) Arc<str>);

/// Reason why regions cannot be holders.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidHolders {
    /// No region is named.
    #[error("at least one region must hold the payloads")]
    Empty,
    /// The names take this many bytes, which is over [`Holders::BYTES_MAX`].
    #[error("the names of the holders take {0} bytes with commas, at most {limit} are allowed", limit = Holders::BYTES_MAX)]
    Long(usize),
    /// A name is not that of a region.
    #[error(transparent)]
    Name(#[from] InvalidRegionName),
}

impl Holders {
    /// Bytes of the text, which every resident event carries.
    pub const BYTES_MAX: usize = 127;

    /// Sorts the regions, and drops repeated ones.
    ///
    /// # Errors
    /// There are none, or too many.
    pub fn new(regions: impl IntoIterator<Item = RegionName>) -> Result<Self, InvalidHolders> {
        let regions: BTreeSet<_> = regions.into_iter().collect();
        let text = regions.iter().map(RegionName::as_str).collect::<Vec<_>>().join(",");
        match text.len() {
            0 => Err(InvalidHolders::Empty),
            1..=Self::BYTES_MAX => Ok(Self(text.into())),
            bytes => Err(InvalidHolders::Long(bytes)),
        }
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
    /// Returns the names in order.
    pub fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.split(',')
    }
    /// Returns the regions in order.
    pub fn regions(&self) -> impl Iterator<Item = RegionName> + Clone {
        self.names().filter_map(|name| name.parse().ok())
    }
    /// Returns the number of regions.
    pub fn count(&self) -> usize {
        self.names().count()
    }
    /// Returns true if `region` is a holder.
    pub fn contains(&self, region: &RegionName) -> bool {
        lists(self.0.as_bytes(), region)
    }
    /// Returns true if each of these regions is one of `other`.
    pub fn is_within(&self, other: &Self) -> bool {
        self.regions().all(|name| other.contains(&name))
    }

    /// Returns the regions that are in both, if there are any.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        if self == other {
            return Some(self.clone());
        }
        Self::new(self.regions().filter(|region| other.contains(region))).ok()
    }

    /// Appends the text with its length.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.0.as_bytes());
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::read(&reader.slice("holders")?)
    }

    /// Reads the text, which must be in order.
    pub(super) fn read(text: &[u8]) -> Result<Self, DecodeError> {
        let short = std::str::from_utf8(text).ok().filter(|text| text.len() <= Self::BYTES_MAX);
        let holders = short.and_then(|text| text.parse::<Self>().ok());
        holders
            .filter(|holders| holders.0.as_bytes() == text)
            .ok_or(DecodeError::Text { what: "holders" })
    }
}

/// Returns true if the text of holders names `region`.
pub(super) fn lists(text: &[u8], region: &RegionName) -> bool {
    text.split(|byte| *byte == b',').any(|name| name == region.as_str().as_bytes())
}

impl From<RegionName> for Holders {
    fn from(region: RegionName) -> Self {
        Self(region.as_str().into())
    }
}
impl FromStr for Holders {
    type Err = InvalidHolders;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text.split_terminator(',').map(RegionName::new).collect::<Result<Vec<_>, _>>()?)
    }
}
impl fmt::Display for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
impl fmt::Debug for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_have_one_text() {
        let parse = str::parse::<Holders>;
        let holders = parse("eu-west,ch,ch").unwrap();
        assert_eq!(holders.as_str(), "ch,eu-west");
        assert!(!holders.contains(&"eu".parse().unwrap()));
        assert_eq!(holders.intersection(&parse("ch,us").unwrap()), parse("ch").ok());
        assert_eq!(holders.intersection(&parse("eu").unwrap()), None);
        assert_eq!(parse(""), Err(InvalidHolders::Empty));
        let longest = format!("{},{}", "a".repeat(63), "b".repeat(63));
        assert_eq!(parse(&longest).unwrap().count(), 2);
        assert_eq!(parse(&format!("{longest},c")), Err(InvalidHolders::Long(129)));
        for text in ["", "eu,ch", "ch,ch", "ch,", ",ch", "CH"] {
            assert!(Holders::read(text.as_bytes()).is_err(), "{text}");
        }
    }
}
