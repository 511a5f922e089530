//! Chooses the walk for a read, and finds its beginning.

use std::ops::Range;

use anabranch_core::{Context, ReadOrder, Stamp};
use anabranch_log::index;
use anabranch_log::store::StoreError;

use super::cuts::Cuts;
use super::deleted::first_kept;
use super::filter::Selection;
use super::global::{Begin, Ordered};
use super::global_back::OrderedBack;
use super::interleave::{Alone, Interleaved};
use super::place::{
    Snapshot, cut_at, first_at_time, first_revision_from, first_uncovered, order_prefix,
};
use super::regional::{Scan, ScanBack};
use super::runs::{Lane, RunOrder, RunScan};
use super::sifted::Sifted;
use super::span::Span;
use super::spec::{Direction, From, Spec, Target};
use super::stream::{First, StreamBack, StreamEnd, StreamWalk, revisions};
use super::stretch::Stretch;
use super::view::View;
use super::walk::{Coverage, Walk};

type Opened<V> = Result<Box<dyn Walk<V>>, StoreError>;

pub(super) fn open<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    match (spec.order, spec.direction, span.one()) {
        (ReadOrder::Global, Direction::Forwards, _) => open_ordered(span, spec),
        (ReadOrder::Global, Direction::Backwards, _) => open_ordered_back(span, spec),
        (ReadOrder::Regional, ..) if spec.sends_runs() => open_runs(span, spec),
        (ReadOrder::Regional, _, Some(view)) => Ok(Box::new(Alone(open_regional(view, spec)?))),
        // The walk through one shard carries the other shards' parts of a cursor along, and never changes them.
        (ReadOrder::Regional, direction, None) => {
            let walks = span.iter().map(|view| open_regional(view, spec));
            Ok(Box::new(Interleaved::new(walks.collect::<Result<_, _>>()?, direction)))
        }
    }
}

pub(super) fn selection(spec: &Spec) -> Selection {
    Selection::new(spec.target.clone(), spec.filter.clone())
}

pub(super) fn open_regional<V: View>(view: &V, spec: &Spec) -> Opened<V> {
    let selection = selection(spec);
    // Only a walk by position skips by the index.
    let by_revision = !selection.is_by_query();
    match (spec.direction, &spec.target) {
        (Direction::Forwards, Target::Stream(stream)) if by_revision => {
            open_stream(view, spec, stream, selection)
        }
        (Direction::Forwards, _) => open_scan(view, spec, selection),
        (Direction::Backwards, Target::Stream(stream)) if by_revision => {
            open_stream_back(view, spec, stream, selection)
        }
        (Direction::Backwards, _) => {
            let end = match (&spec.from, &spec.target) {
                (From::Revision(newest), Target::Stream(stream)) => {
                    let (snapshot, end) = stream_end(view, stream);
                    position_of(view, &snapshot, stream, newest.saturating_add(1)..end.revision)?
                }
                (from, _) => position_end(view, from)?,
            };
            Ok(Box::new(ScanBack::new(view, end, selection)))
        }
    }
}

/// Position where a walk begins, events that are covered there, and the first position that is wanted.
struct Beginning {
    position: u64,
    covered: Context,
    first_wanted: u64,
}

fn beginning(view: &impl View, snapshot: &Snapshot, from: &From) -> Result<Beginning, StoreError> {
    let store = view.store();
    let at = |position: u64| -> Result<Beginning, StoreError> {
        let first_wanted = position;
        let position = position.min(snapshot.position);
        Ok(Beginning { position, covered: cut_at(store, snapshot, position)?, first_wanted })
    };
    match from {
        From::Start => at(0),
        From::End => at(snapshot.position),
        From::Position(position) => at(*position),
        From::UnixMs(time) => at(first_at_time(store, snapshot, *time)?),
        From::Cursor(cursor) => {
            let position = first_uncovered(store, snapshot, &cursor.context)?;
            Ok(Beginning { position, covered: cursor.context.clone(), first_wanted: 0 })
        }
        // Not reached: `Spec::check` allows a revision only for streams, and those look it up themselves.
        From::Revision(_) => at(0),
    }
}

fn open_scan<V: View>(view: &V, spec: &Spec, selection: Selection) -> Opened<V> {
    let (snapshot, from, revision) = match (&spec.from, &spec.target) {
        (From::Revision(revision), Target::Stream(stream)) => {
            let (snapshot, end) = stream_end(view, stream);
            let position = position_of(view, &snapshot, stream, *revision..end.revision)?;
            (snapshot, From::Position(position), *revision)
        }
        (from, _) => (Snapshot::of(view), from.clone(), 0),
    };
    let Beginning { position, covered, first_wanted } = beginning(view, &snapshot, &from)?;
    let first = First { revision, position: first_wanted };
    let end = (!spec.follow).then_some(snapshot.position);
    Ok(Box::new(Scan::new(position, first, end, covered, selection)))
}

/// Returns the log and the end of a stream at one moment.
fn stream_end(view: &impl View, stream: &str) -> (Snapshot, StreamEnd) {
    view.region(|region| {
        let frontier = region.frontier().clone();
        let end = StreamEnd { revision: revisions(region, stream), frontier: frontier.clone() };
        (Snapshot { position: region.position(), frontier }, end)
    })
}

/// Returns the position of the first of a stream's last `revisions`, or the end of the log if there is none.
fn position_of(
    view: &impl View,
    snapshot: &Snapshot,
    stream: &str,
    revisions: Range<u64>,
) -> Result<u64, StoreError> {
    if revisions.is_empty() {
        return Ok(snapshot.position);
    }
    let found =
        view.store().read_applied(stream, revisions.start, index::Direction::Forward, 1, 1)?;
    Ok(found.first().map_or(snapshot.position, |one| one.position))
}

fn open_runs<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let mut lanes = Vec::new();
    let mut all = Context::new();
    for view in span.iter() {
        let snapshot = Snapshot::of(view);
        let Beginning { position, covered, first_wanted } = beginning(view, &snapshot, &spec.from)?;
        lanes.push(Lane {
            next: position,
            first_wanted,
            end: (!spec.follow).then_some(snapshot.position),
        });
        all.merge(&covered);
    }
    Ok(Box::new(RunScan::new(lanes, all)))
}

fn open_stream<V: View>(view: &V, spec: &Spec, stream: &str, selection: Selection) -> Opened<V> {
    let store = view.store();
    let (snapshot, end) = stream_end(view, stream);
    let (next, first, covered) = match spec.from {
        From::Start => (0, First::default(), Context::new()),
        From::Revision(revision) => {
            let next = revision.min(end.revision);
            let position = position_of(view, &snapshot, stream, next..end.revision)?;
            let first = First { revision, position: 0 };
            (next, first, cut_at(store, &snapshot, position)?)
        }
        _ => {
            let begin = beginning(view, &snapshot, &spec.from)?;
            let next = first_revision_from(store, stream, end.revision, begin.position)?;
            let first = First { revision: 0, position: begin.first_wanted };
            (next, first, begin.covered)
        }
    };
    let next = next.max(first_kept(view, stream, end.revision));
    let end = (!spec.follow).then_some(end);
    let stream = stream.to_owned();
    Ok(Box::new(StreamWalk::new(stream, next, first, end, covered, selection)))
}

fn open_stream_back<V: View>(
    view: &V,
    spec: &Spec,
    stream: &str,
    selection: Selection,
) -> Opened<V> {
    let end = view.region(|region| revisions(region, stream));
    let end = match spec.from {
        From::End => end,
        From::Revision(newest) => newest.saturating_add(1).min(end),
        _ => {
            let position = position_end(view, &spec.from)?;
            first_revision_from(view.store(), stream, end, position)?
        }
    };
    Ok(Box::new(StreamBack::new(stream.to_owned(), first_kept(view, stream, end)..end, selection)))
}

/// Returns the position before which a backward walk begins.
fn position_end(view: &impl View, from: &From) -> Result<u64, StoreError> {
    let snapshot = Snapshot::of(view);
    match from {
        From::Start => Ok(0),
        From::Position(newest) => Ok(newest.saturating_add(1).min(snapshot.position)),
        From::UnixMs(time) => first_at_time(view.store(), &snapshot, time.saturating_add(1)),
        From::End | From::Revision(_) | From::Cursor(_) => Ok(snapshot.position),
    }
}

fn open_ordered<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let finality = span.finality();
    let cuts = Cuts { span, finality: &finality };
    let start = Context::new();
    let begin = match spec.from {
        From::Position(first) => Begin::Position(first),
        From::UnixMs(time) => Begin::Stamp(Stamp::from_unix_ms(time)),
        From::Start | From::End | From::Revision(_) | From::Cursor(_) => Begin::Here,
    };
    let cut = match &spec.from {
        From::Cursor(cursor) => order_prefix(span, &finality, &cursor.context)?,
        From::Start | From::Revision(_) => start,
        From::End => cuts.final_end(&start)?,
        From::Position(_) | From::UnixMs(_) => {
            begin.cut(&cuts, &start, &cuts.final_end(&start)?)?
        }
    };
    let covered = match &spec.from {
        From::Cursor(cursor) => cursor.context.clone(),
        _ => cut.clone(),
    };
    let bound = (!spec.follow).then_some(finality);
    if spec.sends_runs() {
        return Ok(Box::new(RunOrder::new(cut, begin, bound, covered)));
    }
    let coverage = Coverage::new(covered, selection(spec));
    if coverage.selection.conditions().is_empty() {
        return Ok(Box::new(Ordered::new(cut, begin, bound, coverage)));
    }
    Ok(Box::new(Sifted::new(cut, begin, bound, coverage)))
}

fn open_ordered_back<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let finality = span.finality();
    let cuts = Cuts { span, finality: &finality };
    let start = Context::new();
    let end = cuts.final_end(&start)?;
    let end = match spec.from {
        From::Start => Context::new(),
        From::Position(newest) => cuts.at_position(&start, &end, newest.saturating_add(1))?,
        From::UnixMs(time) => {
            cuts.at_stamp(&start, &end, Stamp::from_unix_ms(time.saturating_add(1)))?
        }
        From::End | From::Revision(_) | From::Cursor(_) => end,
    };
    let selection = selection(spec);
    let stretch =
        Stretch::between(span, finality, &start..&end, index::Direction::Backward, &selection)?;
    Ok(Box::new(OrderedBack { stretch, selection }))
}
