use super::*;
use crate::Event;
use crate::kafka::transaction::{Answer, Producer, Request, Sequences, Transaction};
use crate::prepared::PREPARED;
use crate::retention::{Deleted, Retention};
use crate::sample::{Author, at, event, origin};
use crate::sequencer::Submission;

/// Log in which each event knows all before it.
#[derive(Default)]
struct Log {
    format: Format,
    retention: Retention,
    authors: BTreeMap<Origin, Author>,
    bundles: Vec<Bundle>,
}

impl Log {
    fn finalized() -> Self {
        Self { format: Format::NEWEST, ..Self::default() }
    }

    fn write(&mut self, region: &str, stream: &str, kind: &str, payload: &str) {
        let own = origin(region);
        let held = self.bundles.iter().map(|one| (one.origin().clone(), one.last()));
        let held = Context::from_iter(held).without(&own);
        let metadata = [("user".into(), "ann".into())].into();
        let event = Event { kind: kind.into(), metadata, ..event(stream, payload) };
        let author = self.authors.entry(own.clone()).or_insert_with(|| Author::new(own));
        let stamp = at(self.bundles.len() as u64 + 1);
        let bundle = author.write(stamp, held, &[Submission::from(event).request]);
        self.retention.take_of_transaction(&bundle, &bundle.look()[0].events[0], self.format);
        self.bundles.push(bundle);
    }

    /// Returns the places of the events that compaction frees.
    fn spent(&self) -> Vec<usize> {
        self.spent_in(self.retention.deleted())
    }

    fn spent_in(&self, deleted: &Deleted) -> Vec<usize> {
        let places = 0..self.bundles.len();
        places
            .filter(|nth| self.bundles[*nth].compacted(&deleted.clone().into(), &|| ()).is_some())
            .collect()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.retention.encode(&mut out);
        out
    }
}

#[test]
fn decided_prepares_take_no_memory_and_one_in_doubt_holds_up_nothing() {
    let mut log = Log::finalized();
    log.write("eu", "$prepared-slow/eu", PREPARED, "copy");
    let bytes = log.encode().len();
    for nth in 0..20 {
        let stream = format!("$prepared-{nth}/eu");
        log.write("eu", &stream, PREPARED, "copy");
        log.write("eu", &stream, [COMMITTED, ABORTED][nth % 2], "");
    }
    assert_eq!(log.encode().len(), bytes);
    let earlier = log.retention.deleted().clone();
    log.write("eu", "$prepared-0/eu", PREPARED, "copy");
    let decided = Vec::from_iter((1..41).step_by(2));
    assert_eq!((&log.spent(), &log.spent_in(&earlier)), (&decided, &decided));
    log.write("us", "$prepared-slow/eu", COMMITTED, "");
    assert_eq!(log.spent()[0], 0);
    assert!(log.retention.deleted().since(&earlier).any(|one| one.overlaps(|_| Seq(1)..Seq(2))));
    assert_eq!(Retention::decode(&mut Reader::new(log.encode().into())).unwrap(), log.retention);
}

#[test]
fn old_copies_are_spent_when_the_log_is_finalized_and_their_stubs_keep_type_and_author() {
    let mut log = Log::default();
    log.write("eu", "$prepared-a/eu", PREPARED, "secret");
    log.write("eu", "$prepared-a/eu", COMMITTED, "");
    let earlier = log.retention.deleted().clone();
    assert!(log.spent().is_empty() && earlier.frees_nothing());
    log.retention.finalize(Format::NEWEST);
    let deleted = log.retention.deleted();
    assert!(deleted.since(&earlier).any(|one| one.overlaps(|_| Seq(1)..Seq(2))));
    assert_eq!(deleted.since(deleted).count(), 0);
    let (compacted, _) = log.bundles[0].compacted(&deleted.clone().into(), &|| ()).unwrap();
    assert!(!String::from_utf8_lossy(compacted.encoded()).contains("secret"));
    let stub = compacted.look()[0].events[0];
    assert_eq!((stub.kind, stub.metadata().next()), (PREPARED, Some(("user", "ann"))));
}

#[test]
fn staged_batches_are_spent_once_they_are_copied_aborted_or_fenced() {
    let init = |nonce| Request::Init { user: String::new(), nonce, timeout_ms: 9, known: None };
    let by = Producer { id: 1, epoch: 0 };
    for end in [Request::Commit(by), Request::Abort(by), init(2), Request::Expire("1.1".into())] {
        let mut log = Log::finalized();
        let store = |log: &mut Log, state: &Transaction| {
            let state = serde_json::to_string(state).unwrap();
            log.write("eu", "$kafka.transaction-a/eu", "State", &state);
        };
        let mut state = Transaction::default();
        state.born_in = "eu".into();
        assert_eq!(state.handle(0, init(1)), Ok(Answer::Producer(by)));
        state.handle(0, Request::Add(by, None)).unwrap();
        state.handle(0, Request::Stage(by, vec![("t-0".into(), Sequences::of(0, 1))])).unwrap();
        log.write("eu", "$kafka.staged-a/eu", "BatchStaged", "copy");
        store(&mut log, &state);
        let at_ms = if matches!(end, Request::Expire(_)) { 9 } else { 8 };
        state.handle(at_ms, end).unwrap();
        if state.commit().is_some() {
            store(&mut log, &state);
            state.copied(1);
            state.finish();
        }
        assert!(log.spent().is_empty());
        store(&mut log, &state);
        assert_eq!(log.spent(), [0]);
    }
}

#[test]
fn only_the_ledger_that_has_the_batches_ends_their_transaction() {
    let mut log = Log::finalized();
    for (region, name) in [("eu", "a/eu"), ("us", "a/us"), ("eu", "a/b/eu")] {
        log.write(region, &format!("{STAGED_PREFIX}{name}"), "BatchStaged", "copy");
    }
    log.write("eu", "$kafka.transaction-a/eu", "Change", r#"{"status":"Aborted"}"#);
    let heir = "$kafka.transaction-a/asia";
    log.write("asia", heir, "State", r#"{"born_in":"us","status":"Committing"}"#);
    assert_eq!(log.spent(), [0]);
    log.write("asia", heir, "Change", r#"{"status":"Committed"}"#);
    assert_eq!(log.spent(), [0, 1]);
}
