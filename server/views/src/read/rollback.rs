//! Finds the events of a cursor that a rollback has lost, and whose numbers now belong to other events
//! (docs/adr/0047-given-events.md).

use anabranch_core::context::{LastStamp, TermStart};
use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, Dot, Origin, ReadOrder, Seq};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::error::ReadError;
use super::place::{held_bundle, last_near};
use super::span::Span;
use super::view::View;

/// Returns the stamps that a shard notes in a cursor. Call it after the cursor has got its place.
///
/// Among several members, another region holds each final event. Cursors in global order then need no stamp, and
/// are the same in every region.
pub fn last_stamps(view: &impl View, order: ReadOrder) -> Vec<LastStamp> {
    view.region(|region| {
        if order == ReadOrder::Global && region.members().len() > 1 {
            return Vec::new();
        }
        // A region that learns of its rollback begins a new incarnation, even if the former one has forked.
        let former = view.last_writer().filter(|writer| Some(writer) != region.origin());
        let stamp_of = |origin: Origin| {
            let head = region.head(&origin);
            let term_starts = view.term_starts(&origin);
            LastStamp { origin, seq: head.seq, stamp: head.stamp, term_starts }
        };
        region.origin().cloned().into_iter().chain(former).map(stamp_of).collect()
    })
}

/// Returns true if [`replaced`] would find nothing. It does not use the disk, so false proves nothing.
pub fn is_surely_intact(view: &impl View, cursor: &Context) -> bool {
    cursor.last_stamps().all(|last| is_stamp_surely_intact(view, &last))
}

/// Does the same as [`is_surely_intact`] for one of the [stamps](Context::last_stamps).
pub fn is_stamp_surely_intact(view: &impl View, last: &LastStamp) -> bool {
    let stamp_of = |seq: Seq| view.store().stamp_at_hand(&last.origin, seq);
    let is_same = |start: TermStart| stamp_of(start.seq) == Some(start.stamp);
    in_doubt(view, last).is_none_or(|held| stamp_of(held).is_some_and(|it| it <= last.stamp))
        && starts_in_doubt(view, last).all(is_same)
}

/// Returns the events of a cursor in whose place the shard holds others. May wait for the disk.
///
/// # Errors
/// [`StoreError`] if the index or the log cannot be read.
pub fn replaced(view: &impl View, cursor: &Context) -> Result<Vec<WriteLost>, StoreError> {
    cursor.last_stamps().filter_map(|last| replaced_before(view, &last).transpose()).collect()
}

/// Returns the number of the last held event that `last` speaks for, if any held event has a later stamp.
fn in_doubt(view: &impl View, last: &LastStamp) -> Option<Seq> {
    let head = view.region(|region| region.head(&last.origin));
    (head.stamp > last.stamp && !planted::is(Bug::CursorStampIgnored))
        .then(|| head.seq.min(last.seq))
}

/// Returns the starts of terms in `last` whose numbers the shard holds, without those that it knows as its own.
fn starts_in_doubt(view: &impl View, last: &LastStamp) -> impl Iterator<Item = TermStart> {
    let held = Seq(1)..=view.region(|region| region.frontier().seq(&last.origin));
    let own = view.term_starts(&last.origin);
    last.term_starts.iter().copied().filter(move |start| {
        held.contains(&start.seq) && !own.contains(start) && !planted::is(Bug::CursorStampIgnored)
    })
}

fn replaced_before(view: &impl View, last: &LastStamp) -> Result<Option<WriteLost>, StoreError> {
    let first = first_older(view, last)?.into_iter().chain(first_newer(view, last)?).min();
    Ok(first
        .map(|seq| WriteLost { first: Dot { origin: last.origin.clone(), seq }, last: last.seq }))
}

/// Returns the number from which the shard holds the branch that was there before the cursor's branch.
fn first_older(view: &impl View, last: &LastStamp) -> Result<Option<Seq>, StoreError> {
    for start in starts_in_doubt(view, last) {
        if held_bundle(view.store(), &last.origin, start.seq)?.stamp < start.stamp {
            return Ok(Some(start.seq));
        }
    }
    Ok(None)
}

/// Returns the number from which the shard holds events that were written after the cursor was made.
fn first_newer(view: &impl View, last: &LastStamp) -> Result<Option<Seq>, StoreError> {
    let Some(held) = in_doubt(view, last) else { return Ok(None) };
    let LastStamp { origin, seq, stamp, .. } = last;
    let store = view.store();
    let same = last_near(store, origin, Seq(0)..=held, Direction::Backward, &|bundle| {
        bundle.stamp <= *stamp
    })?;
    if same == held {
        return Ok(None);
    }
    // A gap has the stamp of its last event. If that lies beyond the cursor, the gap proves nothing, and hides nothing.
    let next = store.read_origin(origin, same.next(), 1)?;
    if next.first().is_some_and(|slice| slice.bundle().is_gap() && slice.bundle().last() > *seq) {
        return Ok(None);
    }
    Ok(Some(same.next()))
}

/// Checks the stamps of a reader's first cursor after a step. Keeps those whose events may still arrive.
pub(super) fn recheck(
    span: &Span<impl View>,
    unchecked: &mut Vec<LastStamp>,
) -> Result<(), ReadError> {
    for last in std::mem::take(unchecked) {
        let view = span.of(&last.origin);
        let is_complete = view.region(|region| {
            last.seq <= region.frontier().seq(&last.origin) || region.has_ended(&last.origin)
        });
        if replaced_before(view, &last)?.is_some() {
            return Err(ReadError::RolledBack);
        }
        if !is_complete {
            unchecked.push(last);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anabranch_core::Cursor;

    use super::super::testing::{Site, deleting_world, event, origin};
    use super::super::{Filter, From, Reader, Spec, Target, Tuning};
    use super::*;

    /// Returns the region eu after appends of two events at these times.
    fn eu(times: &[u64]) -> Arc<Site> {
        let site = Site::new("eu", &["eu", "us"], 10);
        times.iter().for_each(|ms| site.append(*ms, vec![vec![event("a-1", "A", 200); 2]]));
        site
    }

    async fn open(site: &Arc<Site>, spec: Spec) -> Reader<Site> {
        Reader::open(Arc::clone(site), spec, Tuning::DEFAULT).await.unwrap()
    }

    async fn last_cursor(mut reader: Reader<Site>) -> Cursor {
        let mut cursor = None;
        while let Some(frame) = reader.next().await.unwrap() {
            cursor = frame.cursor;
        }
        Cursor::decode(cursor.unwrap().encode()).unwrap()
    }

    fn lost(first: u64, last: u64) -> WriteLost {
        WriteLost { first: Dot { origin: origin("eu"), seq: Seq(first) }, last: Seq(last) }
    }

    #[tokio::test]
    async fn the_lost_events_are_named_however_far_the_new_log_has_grown() {
        let old = Vec::from_iter(1..=40);
        let cursor = last_cursor(open(&eu(&old), Spec::of(Target::All)).await).await.context;
        for (kept, new) in [(0, 1), (7, 1), (7, 33), (39, 60), (7, 0), (40, 0), (40, 60)] {
            let site = eu(&Vec::from_iter((1..=kept).chain(100..100 + new)));
            let wanted = Vec::from_iter((kept < 40 && new > 0).then(|| lost(2 * kept + 1, 80)));
            assert_eq!(replaced(&*site, &cursor).unwrap(), wanted, "{kept} and {new}");
            assert!(wanted.is_empty() || !is_surely_intact(&*site, &cursor));
        }
    }

    /// Returns eu after a rollback to its first append, and three more. Each of its appends has begun a term.
    fn forked() -> Arc<Site> {
        let site = eu(&[1, 100, 101, 102]);
        let known = site.known().into_iter().step_by(2);
        site.term_starts
            .lock()
            .extend(known.map(|it| TermStart { seq: it.dot.seq, stamp: it.stamp }));
        site
    }

    #[tokio::test]
    async fn a_cursor_of_a_forked_region_is_told_where_the_older_branch_begins() {
        let forked = forked();
        let cursor = last_cursor(open(&forked, Spec::of(Target::All)).await).await.context;
        assert!(is_surely_intact(&*forked, &cursor));
        for (times, is_replaced) in [
            (&[1][..], false),
            (&[1, 100], false),
            (&[1, 2], true),
            (&[1, 2, 3, 4, 5], true),
            (&[1, 2, 200, 201], true),
        ] {
            let wanted = Vec::from_iter(is_replaced.then(|| lost(3, 8)));
            assert_eq!(replaced(&*eu(times), &cursor).unwrap(), wanted, "{times:?}");
            assert!(!(is_replaced && is_surely_intact(&*eu(times), &cursor)), "{times:?}");
        }
    }

    #[tokio::test]
    async fn a_reader_does_not_skip_an_older_branch_that_arrives_under_passed_numbers() {
        let filter = Filter { types: vec!["Wanted".into()], ..Filter::default() };
        let wanted = Spec { filter, ..Spec::of(Target::All) };
        let cursor = last_cursor(open(&forked(), wanted.clone()).await).await;
        let us = Site::new("us", &["eu", "us"], 10);
        let mut reader =
            open(&us, Spec { from: From::Cursor(cursor), follow: true, ..wanted }).await;
        let moved = reader.next().await.unwrap().unwrap().cursor.unwrap();
        let kept = eu(&[1]);
        kept.append(2, vec![vec![event("a-1", "Wanted", 1)]]);
        us.import(&kept, 9);
        assert!(matches!(reader.next().await, Err(ReadError::RolledBack)));
        let moved = Cursor::decode(moved.encode()).unwrap();
        assert_eq!(replaced(&*us, &moved.context).unwrap(), [lost(3, 8)]);
    }

    #[tokio::test]
    async fn a_cursor_before_the_lost_events_is_intact() {
        let spec = Spec { max_events: Some(3), ..Spec::of(Target::All) };
        let cursor = last_cursor(open(&eu(&[1, 2, 3]), spec).await).await.context;
        assert!(is_surely_intact(&*eu(&[1, 2, 100]), &cursor));
        assert_eq!(replaced(&*eu(&[1, 2, 100]), &cursor).unwrap(), []);
        assert_eq!(replaced(&*eu(&[1, 100]), &cursor).unwrap(), [lost(3, 3)]);
    }

    #[tokio::test]
    async fn a_reader_does_not_skip_events_that_arrive_under_passed_numbers() {
        let filter = Filter { types: vec!["Wanted".into()], ..Filter::default() };
        let wanted = Spec { filter, ..Spec::of(Target::All) };
        let cursor = last_cursor(open(&eu(&[1, 2]), wanted.clone()).await).await;
        let rolled_back = eu(&[1]);
        let us = Site::new("us", &["eu", "us"], 10);
        us.import(&rolled_back, 9);
        let mut reader =
            open(&us, Spec { from: From::Cursor(cursor), follow: true, ..wanted }).await;
        let moved = reader.next().await.unwrap().unwrap().cursor.unwrap();
        rolled_back.append(100, vec![vec![event("a-1", "Wanted", 1); 3]]);
        us.import(&rolled_back, 9);
        assert!(matches!(reader.next().await, Err(ReadError::RolledBack)));
        let moved = Cursor::decode(moved.encode()).unwrap();
        assert_eq!(replaced(&*us, &moved.context).unwrap(), [lost(3, 4)]);
    }

    #[test]
    fn a_purge_replaces_no_event() {
        let site = &deleting_world(1, 200)[0];
        let known = site.known();
        site.purge_keeping(&site.frontier(), |_, _| false);
        let mut within_gaps = 0;
        for one in known {
            let Dot { origin, seq } = one.dot;
            let slices = site.store().read_origin(&origin, seq, 1).unwrap();
            within_gaps += usize::from(slices[0].bundle().stamp() > one.stamp);
            let term_starts = vec![TermStart { seq, stamp: one.stamp }];
            let last = LastStamp { origin, seq, stamp: one.stamp, term_starts };
            assert_eq!(replaced_before(&**site, &last).unwrap(), None);
        }
        assert!(within_gaps > 0);
    }
}
