//! Names for the elements of a list, and for places in it.

use super::field::Element;

/// Element that an operation changes. A number converts to an index, and a text to an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ElementRef {
    /// Index before the request, from 0. With [`observed`](super::Operate::observed), it refers to the
    /// list that was seen.
    Index(u64),
    /// [`Element::id`], which names the element wherever it is by then.
    Id(String),
}

/// Place that an element moves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// Index that the element has after the move, from 0.
    Index(u64),
    /// Place directly after the element with this id.
    After(String),
    /// Place directly before the element with this id.
    Before(String),
}

impl From<u64> for ElementRef {
    fn from(index: u64) -> Self {
        Self::Index(index)
    }
}

impl From<&str> for ElementRef {
    fn from(id: &str) -> Self {
        Self::Id(id.to_owned())
    }
}

impl From<&Element> for ElementRef {
    fn from(element: &Element) -> Self {
        Self::Id(element.id.clone())
    }
}
