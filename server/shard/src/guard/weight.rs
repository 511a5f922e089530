//! The room that an append needs.

use anabranch_core::event::Event;
use anabranch_core::query::Condition;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Limits, timer};

/// Returns an upper bound of the bytes that a submission takes in the log. It limits bundles and queues.
pub(crate) fn weight(submission: &Submission) -> usize {
    let entry = |(key, value): (&String, &String)| key.len() + value.len() + 16;
    let event = |event: &Event| {
        let texts = event.stream.len() + event.kind.len();
        64 + texts + event.payload.len() + event.metadata.iter().map(entry).sum::<usize>()
    };
    let events = &submission.request.events;
    let cancelled = events.iter().map(Event::may_cancel).sum::<usize>().min(timer::CANCELLED_MAX);
    // JSON takes up to six bytes for one.
    let condition = |Condition { query, within, .. }: &Condition| {
        let names = query.names().chain([within.name()]).map(|name| 6 * name.len() + 3);
        64 + 24 * query.items.len() + names.sum::<usize>()
    };
    64 + submission.condition.as_deref().map_or(0, condition)
        + events.iter().map(event).sum::<usize>()
        + cancelled * (128 + Limits::DEFAULT.name_bytes)
}

#[cfg(test)]
mod tests {
    use anabranch_core::{EventId, Request};

    use super::*;

    #[test]
    fn a_submission_never_takes_more_of_the_log_than_it_weighs() {
        let event = |texts: usize, entries: usize| Event {
            stream: "s".repeat(texts),
            id: Some(EventId([1; 16])),
            kind: "k".repeat(texts),
            metadata: (0..entries).map(|nth| (format!("{nth:04}"), "v".repeat(texts))).collect(),
            payload: vec![0; texts].into(),
        };
        for (texts, entries) in [(0, 0), (1, 64), (200, 64), (20_000, 1)] {
            let request = Request { producer: None, events: vec![event(texts, entries); 3] };
            let mut encoded = Vec::new();
            request.encode(&mut encoded);
            let weight = weight(&Submission::from(request));
            let bytes = encoded.len();
            assert!(
                bytes <= weight && weight < bytes + 64 * (4 + 3 * entries),
                "{bytes}, {weight}"
            );
        }
    }
}
