//! Keeps a carried append from being written while its retry could be written in another region.
//!
//! The answer to a carried append can be lost. The region that carried it then sends the retry to whichever home it
//! knows by then, or writes it itself. That recognises the first attempt only if the attempt precedes the change of the
//! home. So a region takes a carried append only if the sender knew of the last declaration or end, and if no
//! concurrent declaration can still replace that. After an end it takes none: the sender writes the retry itself.

use std::collections::BTreeSet;

use anabranch_core::event::category;
use anabranch_core::region::Region;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Refusal, class, timer};

use crate::{Append, AppendError};

/// Streams of homes on which the append has got an expectation.
#[derive(Debug, Default)]
pub(crate) struct Fence(BTreeSet<String>);

impl Fence {
    /// Checks a carried append against the applied homes. Makes it expect that they stay so until it is sequenced.
    pub(crate) fn raise(
        region: &Region,
        append: &mut Append,
        has_home: bool,
    ) -> Result<Self, Refusal> {
        let Submission { request, expectations, condition, .. } = &append.submission;
        // Without a producer or an id, no region recognises a retry.
        if request.producer.is_none() && request.events.iter().all(|event| event.id.is_none()) {
            return Ok(Self::default());
        }
        let written = request.events.iter().map(|event| timer::target_of(&event.stream));
        let expected = expectations.iter().map(|on| on.stream.as_str());
        let within = condition.iter().map(|condition| condition.within.name());
        let categories: BTreeSet<&str> =
            written.chain(expected).chain(within).map(category).collect();
        let mut streams = BTreeSet::new();
        for (name, declared) in categories.into_iter().flat_map(|it| region.homes().concerning(it))
        {
            // The sender may have learned of an end between its choice of the home and the sending.
            if !has_home || !append.seen.covers_dot(&declared.by) {
                return Err(has_changed());
            }
            let is_new = !declared.ended && declared.home.epoch == declared.since;
            let is_here = region.origin().is_some_and(|own| own.region == declared.home.region);
            let waits_for =
                if is_new && is_here { region.unconfirmed(declared) } else { Vec::new() };
            if !waits_for.is_empty() {
                return Err(Refusal::HomeUnconfirmed { category: name.to_owned(), waits_for });
            }
            streams.insert(class::stream_of(name));
        }
        for stream in &streams {
            let last = region.stream(stream).and_then(|head| head.next_revision.checked_sub(1));
            let expected = last.map_or(Expected::NoStream, Expected::Revision);
            append.submission.expectations.push(Expectation { stream: stream.clone(), expected });
        }
        Ok(Self(streams))
    }

    /// Replaces a failure of these expectations, which the client has not made.
    pub(crate) fn explain(&self, error: AppendError) -> AppendError {
        match &error {
            AppendError::Refused(Refusal::WrongRevision { found, .. })
                if found.iter().any(|wrong| self.0.contains(&wrong.expectation.stream)) =>
            {
                has_changed().into()
            }
            _ => error,
        }
    }
}

fn has_changed() -> Refusal {
    Refusal::no_leader("the home of the stream has changed since the append was forwarded")
}
