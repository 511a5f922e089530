//! Notices when a region takes over the order of another one, by beginning a new incarnation from its snapshot.

use anabranch_core::Incarnation;

use super::error::ReadError;
use super::span::Span;
use super::view::View;

/// The log in which a reader's positions and revisions count.
#[derive(Default)]
pub(super) struct Life {
    incarnation: Option<Incarnation>,
    generation: u64,
}

impl Life {
    /// Looks at a span. One of several shards never begins from a snapshot.
    pub(super) fn of(span: &Span<impl View>) -> Self {
        let Some(view) = span.one() else { return Self::default() };
        view.region(|region| Self {
            incarnation: region.origin().map(|own| own.incarnation),
            generation: view.store().generation(),
        })
    }

    /// Fails if the order may have changed since the last look. A purge alone keeps it, and so does a renewal alone.
    pub(super) fn check(&mut self, span: &Span<impl View>) -> Result<(), ReadError> {
        let before = std::mem::replace(self, Self::of(span));
        let is_renewed = before.incarnation.is_some() && before.incarnation != self.incarnation;
        if is_renewed && before.generation != self.generation {
            return Err(ReadError::Replaced);
        }
        Ok(())
    }
}
