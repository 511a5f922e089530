//! Erasers: they append, delete, truncate and close streams that all regions share, and read them again and again.
//!
//! They keep no ledger. The logs are checked at the end, and an eraser panics if a deleted event comes back to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{Client, Dot, Rule, Scope, event};
use anabranch_history::checks::deletion::{AGE_MS, BRIEF, FEW, MOST, TRUNCATED};
use anabranch_history::note::Note;
use rand::Rng;

use crate::home::Home;

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(mut home: Home, nth: u32, forgets: bool) {
    let client = home.client("eraser", nth, true);
    let mut rng = home.rng("eraser", nth);
    let mut rules =
        vec![(FEW, Rule::new(Some(MOST), None)), (BRIEF, Rule::new(None, Some(AGE_MS)))];
    let mut replays: BTreeMap<String, Replay> = BTreeMap::new();
    // Large payloads make compaction pay, but large survivors prevent purges.
    let bytes_max = if home.plan.mix.churners == 0 { 4_000 } else { 100 };
    while !home.stopped() {
        if let Some((category, Ok(rule))) = rules.last()
            && crate::unless_unconfirmed(
                client.set_retention(Scope::Category((*category).to_owned()), *rule).await,
            )
            .is_ok()
        {
            rules.pop();
        }
        let category = [FEW, FEW, BRIEF, TRUNCATED][rng.random_range(0..4)];
        // New streams take the place of those that are closed.
        let stream =
            format!("{category}-{}", home.ledger.now().as_secs() / 8 + rng.random_range(0..2));
        let mut filler = event("Filled").payload(vec![b'x'; rng.random_range(0..bytes_max)]);
        let mut second = filler.clone();
        if forgets {
            // All regions share the subjects, and new ones keep coming.
            let subject = format!("p{}", home.ledger.now().as_secs() / 2);
            if rng.random_ratio(1, 30) {
                drop(client.forget(&subject).await);
            }
            filler = filler.subject(subject);
            second = second.subject("kept");
        }
        let append = client.append(&stream, [filler, second]);
        match rng.random_range(0..40) {
            0 => drop(tokio::join!(biased; client.tombstone(&stream), append)),
            1..3 => drop(client.delete(&stream).await),
            // These streams have aggregates.
            3 => {
                let stream = format!("set-{}", rng.random_range(0..3));
                home.ledger.note(Note::Deleting { stream: stream.clone(), at: home.ledger.now() });
                drop(client.delete(stream).await);
            }
            4..10 if category == TRUNCATED => {
                drop(client.truncate(&stream, rng.random_range(0..20)).await)
            }
            10..16 => replays.entry(stream.clone()).or_default().read(&client, &stream).await,
            _ => drop(append.await),
        }
        home.pause(Duration::from_millis(rng.random_range(0..300))).await;
    }
}

/// Events that the reads of one session have shown of a stream.
#[derive(Default)]
struct Replay {
    shown: BTreeSet<Dot>,
    gone: BTreeSet<Dot>,
}

impl Replay {
    async fn read(&mut self, client: &Client, stream: &str) {
        let Ok(events) = client.read_stream(stream).collect().await else { return };
        assert!(events.iter().all(|event| !event.kind.is_empty()), "{stream} shows a stub");
        for event in events.iter().filter(|event| event.kind == "Filled") {
            assert!(
                event.payload.iter().all(|byte| *byte == b'x'),
                "{stream} shows encrypted bytes"
            );
        }
        let shown: BTreeSet<Dot> = events.into_iter().map(|event| event.dot).collect();
        assert_eq!(
            shown.intersection(&self.gone).next(),
            None,
            "a deleted event of {stream} came back"
        );
        self.gone.extend(self.shown.difference(&shown).cloned());
        self.shown = shown;
    }
}
