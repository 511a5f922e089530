//! The events of a file, in the order and with the ids that they get here.
//!
//! An export is in the order of one region. But the *global* order decided ordered fields and last writers, so
//! the import appends in that order. Each origin is sorted within the file. So the file is opened once for each
//! origin, and the origins are merged.
//!
//! On the way, the replay finds concurrent events of a stream, and retries that reached two regions. For this it
//! remembers an event until the next event of every origin holds it.

use std::collections::{BTreeMap, HashMap};

use anabranch_core::{Context, Dot, EventId, Origin, Seq, rights};

use super::counters::is_marked;
use super::identity::Ids;
use super::own;
use crate::history::{Entry, HistoryError, HistoryFile};
use crate::input::Input;

/// Most origins in a file. Each needs an open file.
const ORIGINS_MAX: usize = 256;
/// Least number of remembered events before the replay looks for some to forget.
const RECENT_MIN: usize = if cfg!(test) { 1 } else { 4_096 };

/// History file whose lines are all valid.
pub struct Checked {
    input: Input,
    /// Region of the import.
    region: String,
    /// Last number and last line of each origin. `None` stands for lines without a source.
    ends: BTreeMap<Option<Origin>, (Option<Seq>, u64)>,
    /// Number of entries.
    pub entries: u64,
}

impl Checked {
    /// Reads the whole file, and shows each entry to `look`, which may name a problem with it.
    pub fn read(
        input: Input,
        region: &str,
        mut look: impl FnMut(&Entry) -> Result<(), String>,
    ) -> Result<Self, HistoryError> {
        let mut checked =
            Self { input, region: region.to_owned(), ends: BTreeMap::new(), entries: 0 };
        let mut file = checked.open();
        while let Some(entry) = file.next().transpose()? {
            let bad = |problem| file.bad_line(problem);
            let seq = entry.source.as_ref().map(|source| source.dot.seq);
            let before = checked.ends.insert(entry.origin().cloned(), (seq, entry.line));
            if let Some((Some(earlier), line)) = before
                && seq <= Some(earlier)
            {
                return Err(bad(format!(
                    "does not follow line {line} in its origin; exports cannot be sorted or joined"
                )));
            }
            if checked.ends.len() > ORIGINS_MAX {
                return Err(bad(format!("the file has more than {ORIGINS_MAX} origins")));
            }
            checked.entries += 1;
            look(&entry).map_err(bad)?;
        }
        Ok(checked)
    }

    /// Opens the file again, to read it in its own order.
    pub fn open(&self) -> HistoryFile {
        HistoryFile::open(&self.input, &self.region)
    }

    /// Returns true for an export in which no origin has a gap.
    pub fn is_whole(&self) -> bool {
        self.ends.values().try_fold(0, |sum: u64, (last, _)| sum.checked_add((*last)?.0))
            == Some(self.entries)
    }

    /// Returns true if the file has events of this origin.
    pub fn has_origin(&self, origin: &Origin) -> bool {
        self.ends.contains_key(&Some(origin.clone()))
    }

    /// Returns each origin, with the number of its last event.
    pub fn origins(&self) -> impl Iterator<Item = (&Origin, Seq)> {
        self.ends.iter().filter_map(|(origin, (last, _))| Some((origin.as_ref()?, (*last)?)))
    }

    /// Begins a replay from the first event.
    pub fn replay(&self) -> Result<Replay, HistoryError> {
        let mut replay = Replay::default();
        for (origin, &(_, last_line)) in &self.ends {
            let mut file = self.open();
            let head = next_of(&mut file, origin.as_ref())?;
            replay.lanes.extend(head.map(|head| Lane { file, head, last_line }));
            replay.last_line = replay.last_line.max(last_line);
        }
        Ok(replay)
    }
}

/// Remaining events of one origin.
struct Lane {
    file: HistoryFile,
    head: Entry,
    last_line: u64,
}

fn next_of(file: &mut HistoryFile, origin: Option<&Origin>) -> Result<Option<Entry>, HistoryError> {
    file.find(|entry| !entry.as_ref().is_ok_and(|entry| entry.origin() != origin)).transpose()
}

/// Event of a replay.
pub struct Step {
    pub entry: Entry,
    /// Id that the event gets here.
    pub id: EventId,
    /// True if an earlier import is known to have brought it.
    pub is_stored: bool,
    /// True if it was deleted or forgotten since, or repeats a line with its id. It must not be appended.
    pub is_gone: bool,
    /// True if its region did not hold the event before it in its stream.
    pub is_concurrent: bool,
    /// True if another region has written the same request. The two counted once, so this one is left out.
    pub is_retry: bool,
    /// True if another region has written an event with its identity, so that it gets another id.
    pub has_twin: bool,
}

impl Step {
    /// Returns the step of an event that no other event matters to.
    pub fn alone(entry: Entry) -> Self {
        let given = own::id_for_lists(&entry).or(entry.id);
        let id = given.unwrap_or_else(|| Ids::of(&entry).at(entry.line));
        Self {
            entry,
            id,
            is_stored: false,
            is_gone: false,
            is_concurrent: false,
            is_retry: false,
            has_twin: false,
        }
    }
}

/// Walk through a file in the global order. Lines without a source come last, in their own order.
#[derive(Default)]
pub struct Replay {
    lanes: Vec<Lane>,
    last_line: u64,
    stable: Context,
    /// Newest event of each stream, until it is stable.
    newest: HashMap<String, Dot>,
    /// Event and content hash for each stream and identity, until the event is stable.
    recent: HashMap<(String, EventId), (Dot, blake3::Hash)>,
    forget_at: usize,
}

impl Replay {
    /// Returns the next event, or `None` at the end.
    pub fn step(&mut self) -> Result<Option<Step>, HistoryError> {
        if self.recent.len() >= self.forget_at {
            self.forget();
        }
        let first = (0..self.lanes.len()).min_by_key(|&nth| {
            let source = self.lanes[nth].head.source.as_ref();
            (source.is_none(), source.map(|source| (source.place, source.stamp, &source.dot)))
        });
        let Some(first) = first else { return Ok(None) };
        let Lane { file, head, last_line } = &mut self.lanes[first];
        let next = if head.line < *last_line { next_of(file, head.origin())? } else { None };
        let mut step = Step::alone(match next {
            Some(next) => std::mem::replace(head, next),
            None => self.lanes.remove(first).head,
        });
        self.compare(&mut step);
        Ok(Some(step))
    }

    /// Returns the line up to which all events were returned.
    pub fn line_done(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.head.line - 1).min().unwrap_or(self.last_line)
    }

    /// Returns events that were held by the last event that was returned, and by all later ones.
    pub fn stable(&self) -> &Context {
        &self.stable
    }

    fn compare(&mut self, step: &mut Step) {
        let Entry { source: Some(source), stream, kind, .. } = &step.entry else { return };
        let held = source.held();
        let before = self.newest.insert(stream.clone(), source.dot.clone());
        step.is_concurrent = before.is_some_and(|before| {
            before.origin.shard == source.dot.origin.shard && !held.covers_dot(&before)
        });
        let content = own::request(&step.entry);
        let twin =
            self.recent.insert((stream.clone(), source.identity), (source.dot.clone(), content));
        if let Some((dot, other)) = twin
            && !held.covers_dot(&dot)
        {
            // Before format 4, both copies have changed rights.
            step.is_retry =
                other == content && (kind != rights::EVENT_TYPE || is_marked(&step.entry));
            // One region accepts an id only once in a stream.
            step.id = EventId::of_dot(&source.dot);
            step.has_twin = true;
        }
    }

    /// Notes that the last step is not appended. Another copy of its request then takes its place.
    pub fn leave_out(&mut self, Step { entry, is_retry, .. }: &Step) {
        if let Some(source) = entry.source.as_ref().filter(|_| !is_retry) {
            self.recent.remove(&(entry.stream.clone(), source.identity));
        }
    }

    fn forget(&mut self) {
        // A source holds only events of its own shard.
        let mut of_shard = BTreeMap::<_, Context>::new();
        for source in self.lanes.iter().filter_map(|lane| lane.head.source.as_ref()) {
            let held = source.held();
            of_shard
                .entry(source.dot.origin.shard)
                .and_modify(|all| *all = all.meet(&held))
                .or_insert(held);
        }
        self.stable = Context::new();
        of_shard.values().for_each(|held| self.stable.merge(held));
        self.newest.retain(|_, dot| !self.stable.covers_dot(dot));
        self.recent.retain(|_, (dot, _)| !self.stable.covers_dot(dot));
        self.forget_at = RECENT_MIN.max(2 * self.recent.len());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn line(dot: &str, stamp: u64, context: &[&str], identity: u64) -> Value {
        let id = format!("{identity:032x}");
        let source =
            json!({ "dot": dot, "stamp": stamp.to_string(), "context": context, "identity": id });
        json!({ "region": "eu", "time": 1, "stream": "s", "type": "T", "data": 1, "id": id, "source": source })
    }

    fn replay(lines: &[Value]) -> Result<Replay, HistoryError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines.iter().map(Value::to_string).collect::<Vec<_>>().join("\n"))
            .unwrap();
        Checked::read(Input::open(file.path()).unwrap(), "eu", |_| Ok(()))?.replay()
    }

    #[test]
    fn origins_are_merged_by_place_and_only_equal_requests_are_retries() {
        let mut lines = [
            line("eu/1/0:1", 20, &[], 1),
            line("eu/1/0:2", 40, &["us/1/0:1"], 2),
            line("us/1/0:1", 10, &[], 1),
            line("us/1/0:2", 30, &[], 2),
        ];
        lines[3]["source"]["place"] = "50".into();
        lines[3]["data"] = 2.into();
        let mut replay = replay(&lines).unwrap();
        // Line, is concurrent, is a retry, keeps its id, line up to which all is done.
        for expected in [
            (3, false, false, true, 0),
            (1, true, true, false, 1),
            (2, false, false, true, 3),
            (4, true, false, false, 4),
        ] {
            let Step { entry, id, is_concurrent, is_retry, .. } = replay.step().unwrap().unwrap();
            assert_eq!(
                (entry.line, is_concurrent, is_retry, entry.id == Some(id), replay.line_done()),
                expected
            );
        }
        assert!(replay.step().unwrap().is_none());
    }

    #[test]
    fn stable_events_are_forgotten() {
        let lines: Vec<_> =
            (1..100).map(|seq| line(&format!("eu/1/0:{seq}"), seq, &[], seq)).collect();
        let mut replay = replay(&lines).unwrap();
        while replay.step().unwrap().is_some() {
            assert_eq!(replay.recent.len(), 1);
        }
    }

    #[test]
    fn a_source_that_is_malformed_or_out_of_order_is_refused() {
        for (dot, says) in
            [("eu/1/0:1", "line 2: does not follow line 1"), ("eu:2", "line 2: source.dot")]
        {
            let error = replay(&[line("eu/1/0:1", 1, &[], 1), line(dot, 2, &[], 2)]).err().unwrap();
            assert!(error.to_string().contains(says), "{error}");
        }
    }
}
