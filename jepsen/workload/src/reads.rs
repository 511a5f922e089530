//! Reads whose results are recorded.

use anabranch_client::{Client, Cursor, Event, Expect, From, Order, Place, Read};
use anabranch_history::note::{Note, Walked};
use anabranch_history::op::SessionRead;

use crate::home::Home;
use crate::scribe::Scribe;

/// Reads a whole stream in the region of the scribe's client, with its session.
pub(crate) async fn whole(scribe: &Scribe, stream: &str) {
    with_session(scribe, stream, true).await;
}

/// Returns the expectation that matches the end of a stream, in the region of the scribe's client. The read
/// uses the session. Returns `None` if the read gave up.
pub(crate) async fn end(scribe: &Scribe, stream: &str) -> Option<Expect> {
    let events = with_session(scribe, stream, false).await?;
    Some(events.last().map_or(Expect::NoStream, |event| Expect::Revision(event.revision)))
}

/// Reads a whole stream, or only its last event.
async fn with_session(scribe: &Scribe, stream: &str, whole: bool) -> Option<Vec<Event>> {
    let home = &scribe.home;
    let called = scribe.home.ledger.now();
    let what = || format!("a read of {stream} in {}", scribe.region);
    let read = scribe.client.read_stream(stream).with_copies();
    let read = if whole { read } else { read.backwards().limit(1) };
    let events = collect(home, scribe.number, what, read).await;
    home.ledger.session_read(events.as_ref().map(|events| SessionRead {
        writer: scribe.number,
        region: scribe.region.clone(),
        stream: stream.to_owned(),
        whole,
        shown: events.iter().map(|event| event.dot.clone()).collect(),
        called,
        returned: home.ledger.now(),
    }));
    events
}

/// Returns all events of a read, or `None` if the read gave up or got no answer. The deadline applies to each
/// event, so a read that makes progress may take longer.
pub(crate) async fn collect(
    home: &Home,
    writer: u32,
    what: impl Fn() -> String,
    read: Read,
) -> Option<Vec<Event>> {
    let mut events = read.timeout(home.plan.deadline).events();
    let mut all = Vec::new();
    while let Some(event) = home.answer(writer, home.plan.deadline, &what, events.next()).await? {
        all.push(event.ok()?);
    }
    Some(all)
}

/// Walk: one long read of a category in small parts. Each part may be read in a different region.
pub(crate) struct Walk {
    writer: u32,
    number: u32,
    category: &'static str,
    order: Order,
    /// Cursor as bytes, as it would travel between processes.
    cursor: Vec<u8>,
}

impl Walk {
    /// Creates a walk that begins at the start.
    pub(crate) fn new(writer: u32, number: u32, category: &'static str, order: Order) -> Self {
        let cursor = Cursor::start(order).encode().to_vec();
        Self { writer, number, category, order, cursor }
    }

    /// Continues the walk in the region of `client`, with its session. Reads to the end, or up to `limit`
    /// events. A `limit` of 0 means no limit.
    pub(crate) async fn go_on(&mut self, home: &Home, client: &Client, region: &str, limit: u64) {
        let from = From::saved(&self.cursor).expect("a cursor that was kept is one");
        let read = client
            .read_category(self.category)
            .with_copies()
            .order(self.order)
            .from(from)
            .limit(limit);
        let mut events = read.timeout(home.plan.deadline).events();
        let called = home.ledger.now();
        let mut shown = Vec::new();
        let what = || format!("a read of category {} in {region}", self.category);
        let ended = loop {
            match home.answer(self.writer, home.plan.deadline, what, events.next()).await {
                Some(Some(Ok(event))) => {
                    let (Place::Regional(place) | Place::Global(place)) = event.place;
                    shown.push((place, event.dot));
                }
                Some(None) => break true,
                Some(Some(Err(_))) | None => break false,
            }
        };
        if let Some(cursor) = events.cursor() {
            self.cursor = cursor.encode().to_vec();
        }
        // A read that ended at its limit proves nothing about the events that it did not show.
        let complete = ended && (limit == 0 || (shown.len() as u64) < limit);
        home.ledger.note(Note::Walked(Walked {
            writer: self.writer,
            walk: self.number,
            region: region.to_owned(),
            category: self.category.to_owned(),
            order: self.order,
            called,
            returned: home.ledger.now(),
            shown,
            complete,
        }));
    }
}
