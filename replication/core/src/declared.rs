//! Declarations: what events declare for a category, such as its aggregates or the policy for its
//! conflicts.
//!
//! The declarations of a category are events of one stream. The highest version applies. If several
//! have the same version, the last one by (stamp, dot) applies. This depends only on the *set* of
//! events. So all regions that hold the same events apply the same declaration, whatever the order
//! in which the events arrived.
//!
//! Versions rise by one: a region refuses to append a declaration that skips a version.
//! Otherwise someone could declare the highest possible number, and nothing could
//! follow it.

use std::error::Error;
use std::sync::Arc;

use serde_json::Value as Json;

use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Dot, Origin, Seq};
use crate::lww::{LwwMap, Rank, Ranked};
use crate::stamp::Stamp;

/// Something that events declare.
pub trait Declare: Sized {
    /// Category of the streams that hold the declarations.
    const CATEGORY: &'static str;
    /// Type of the events in these streams.
    const EVENT_TYPE: &'static str;
    /// Name of the thing, for messages.
    const WHAT: &'static str;
    /// Reason why a JSON value is not a valid declaration.
    type Bad: Error + 'static;

    /// Reads the payload of an event.
    ///
    /// # Errors
    /// [`Bad`](Self::Bad) names the part that is wrong.
    fn from_json(json: &Json) -> Result<Self, Self::Bad>;
    /// Returns the payload of an event that declares this.
    fn to_json(&self) -> Json;
    /// Returns the category that the declaration is for.
    fn category(&self) -> &str;
    /// Returns the version. The highest version applies.
    fn version(&self) -> u32;
    /// Returns true if a stored payload names the format that its content needs.
    fn is_marked_in(&self, _payload: &Json) -> bool {
        true
    }

    /// Returns the stream that holds a category's declarations.
    fn stream_of(category: &str) -> String {
        [Self::CATEGORY, "-", category].concat()
    }

    /// Reads the declaration in an event of such a stream.
    ///
    /// # Errors
    /// [`NoDeclaration`] if the event declares nothing. That is so in every region.
    fn read(stream: &str, kind: &str, payload: &[u8]) -> Result<Self, NoDeclaration<Self::Bad>> {
        if kind != Self::EVENT_TYPE {
            let actual = kind.to_owned();
            let wanted = Self::EVENT_TYPE;
            return Err(NoDeclaration::Kind { actual, wanted });
        }
        let json: Json = serde_json::from_slice(payload).map_err(NoDeclaration::NoJson)?;
        let bad = |problem| NoDeclaration::Bad { what: Self::WHAT, problem };
        let declaration = Self::from_json(&json).map_err(bad)?;
        // An event that an earlier release has ignored must not begin to count.
        if !declaration.is_marked_in(&json) {
            return Err(NoDeclaration::Format);
        }
        if Self::stream_of(declaration.category()) == stream {
            Ok(declaration)
        } else {
            Err(NoDeclaration::Elsewhere(declaration.category().to_owned()))
        }
    }
}

/// Declaration, with the event that made it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declared<T> {
    /// Content of the declaration.
    pub declaration: Arc<T>,
    /// Stamp of the event.
    pub stamp: Stamp,
    /// Event that made the declaration.
    pub dot: Dot,
}

impl<T: Declare> Ranked for Declared<T> {
    fn rank(&self) -> Rank<'_> {
        Rank { version: self.declaration.version(), stamp: self.stamp, dot: &self.dot }
    }
}

/// Reason why an event declares nothing.
#[derive(Debug, thiserror::Error)]
pub enum NoDeclaration<B: Error + 'static> {
    /// The event has another type.
    #[error("its type is {actual}, not {wanted}")]
    Kind {
        /// Type of the event.
        actual: String,
        /// Type that it should have.
        wanted: &'static str,
    },
    /// The payload is not valid JSON.
    #[error("its payload is not valid JSON: {0}")]
    NoJson(serde_json::Error),
    /// The payload is JSON, but not a valid declaration.
    #[error("it is not a valid {what}: {problem}")]
    Bad {
        /// Thing that it should declare.
        what: &'static str,
        /// Problem with it.
        #[source]
        problem: B,
    },
    /// The payload does not name the format that its content needs.
    #[error("its `format` is missing, or is not the one that its content needs")]
    Format,
    /// The event is in the stream of another category.
    #[error("it is about {0}, which does not belong in this stream")]
    Elsewhere(String),
}

/// Declarations that apply, one for each category that has any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declarations<T> {
    current: LwwMap<String, Declared<T>>,
}

impl<T> Default for Declarations<T> {
    fn default() -> Self {
        Self { current: LwwMap::default() }
    }
}

impl<T: Declare> Declarations<T> {
    /// Takes in an event of a stream of declarations. Returns its declaration, if that applies now.
    ///
    /// # Errors
    /// [`NoDeclaration`] if the event declares nothing. Nothing has changed then.
    pub fn take(
        &mut self,
        dot: Dot,
        stamp: Stamp,
        stream: &str,
        kind: &str,
        payload: &[u8],
    ) -> Result<Option<Arc<T>>, NoDeclaration<T::Bad>> {
        let declaration = Arc::new(T::read(stream, kind, payload)?);
        let category = declaration.category().to_owned();
        let declared = Declared { declaration: Arc::clone(&declaration), stamp, dot };
        Ok(self.current.merge(category, declared).then_some(declaration))
    }

    /// Returns the declaration that applies to a category.
    pub fn of(&self, category: &str) -> Option<&Declared<T>> {
        self.current.get(category)
    }
    /// Returns all declarations that apply, by category.
    pub fn iter(&self) -> impl Iterator<Item = &Declared<T>> {
        self.current.values()
    }

    /// Appends all of them.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.current.len() as u64);
        for Declared { declaration, stamp, dot } in self.current.values() {
            write(declaration.as_ref(), out);
            out.put_u64(stamp.0);
            dot.origin.encode(out);
            out.put_varint(dot.seq.0);
        }
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut current = LwwMap::default();
        for _ in 0..reader.count("declarations", 30)? {
            let declaration: Arc<T> = read(reader)?;
            let stamp = Stamp(reader.u64("stamp of a declaration")?);
            let origin = Origin::decode(reader)?;
            let dot = Dot { origin, seq: Seq(reader.varint("seq of a declaration")?) };
            let category = declaration.category().to_owned();
            current.merge(category, Declared { declaration, stamp, dot });
        }
        Ok(Self { current })
    }
}

/// Appends a declaration, without its event.
pub fn write<T: Declare>(declaration: &T, out: &mut Vec<u8>) {
    out.put_slice_with_len(declaration.to_json().to_string().as_bytes());
}

/// Reads what [`write()`] wrote.
pub fn read<T: Declare>(reader: &mut Reader) -> Result<Arc<T>, DecodeError> {
    let text = reader.text(T::WHAT)?;
    let wrong = || DecodeError::Text { what: T::WHAT };
    let json: Json = serde_json::from_str(&text).map_err(|_| wrong())?;
    T::from_json(&json).map(Arc::new).map_err(|_| wrong())
}

/// Returns the names that can stand for a category: its own, and then its patterns, from the longest to `*`.
pub fn names_of(category: &str) -> impl Iterator<Item = String> {
    let ends = (0..=category.len()).rev().filter(|end| category.is_char_boundary(*end));
    // No pattern stands for the store's own categories.
    let ends = ends.filter(|_| !category.starts_with('$'));
    [category.to_owned()].into_iter().chain(ends.map(|end| [&category[..end], "*"].concat()))
}
