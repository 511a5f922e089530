//! Searches by stream, category, type and tag, in regional order and in the order of an origin.

use std::ops::Range;
use std::sync::atomic::Ordering;

use anabranch_core::{Origin, Seq};

use super::look_up::Step;
use super::place::{Candidates, Direction, EntryPlace, Wanted};
use super::runs::{Union, common};
use super::tail::Tail;
use super::terms::{ACCEPTED_MAX, Probe};
use super::{EventIndex, IndexError};

/// Most steps without a result after which a search returns how far it got.
const STEPS_MAX: usize = 32;

impl EventIndex {
    /// Returns the first runs of `positions` whose events may match one name in each list of `all_of`. An empty
    /// list is no condition. **Runs may hold other events too**: compare the names when reading.
    ///
    /// Shape: at most `limit` runs, in `direction`, and maybe none although there is a rest. Positions beyond
    /// the end of the index are left out.
    pub fn candidates(
        &self,
        all_of: &[&[Wanted<'_>]],
        positions: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, IndexError> {
        let limit = limit.max(1);
        let end = positions.end.min(self.end_position());
        let rest = direction.mirror(positions.start..end.max(positions.start));
        let mut found = Candidates { runs: Vec::new(), rest };
        for _ in 0..STEPS_MAX {
            if !found.runs.is_empty() || found.rest.is_empty() {
                break;
            }
            let lists = all_of.iter().filter(|any_of| !any_of.is_empty());
            found = intersect(lists, found.rest, |any_of, open| {
                self.next_of_any(any_of, open, direction, limit)
            })?;
        }
        let rest = found.runs.get(limit).unwrap_or(&found.rest).start..found.rest.end;
        let runs = found.runs.into_iter().take(limit).map(|run| direction.mirror(run));
        Ok(Candidates { runs: runs.collect(), rest: direction.mirror(rest) })
    }

    /// Returns the first position from `from` on that may hold one of `wanted`.
    ///
    /// Shape: at most the end of the index, unless `from` is beyond it.
    pub fn next_candidate(&self, from: u64, wanted: &[Wanted<'_>]) -> Result<u64, IndexError> {
        let mut found = Candidates { runs: Vec::new(), rest: from..u64::MAX };
        while found.runs.is_empty() && !found.rest.is_empty() {
            found = self.candidates(&[wanted], found.rest, Direction::Forward, 1)?;
        }
        Ok(found.open().start)
    }

    /// Returns `seqs` without the first bundles in `direction` that certainly do not match `all_of`, see
    /// [`candidates`](Self::candidates). Sequence numbers beyond the index count as matches.
    pub fn origin_candidates(
        &self,
        all_of: &[&[Wanted<'_>]],
        origin: &Origin,
        mut seqs: Range<Seq>,
        direction: Direction,
    ) -> Result<Range<Seq>, IndexError> {
        let end = seqs.end.min(self.shared.state.read().tail.frontier.head(origin).next);
        if seqs.start >= end || direction == Direction::Backward && end < seqs.end {
            return Ok(seqs);
        }
        // A match may belong to another origin. The search then goes on at this origin's next bundle.
        for _ in 0..STEPS_MAX {
            let held = seqs.start..seqs.end.min(end);
            let Some(positions) = self.positions_of(origin, &held)? else { break };
            let found = self.candidates(all_of, positions, direction, 1)?;
            let next = direction.first(found.runs.first().unwrap_or(&found.rest));
            let place = next.map_or(Ok(None), |position| self.entry_of(position))?;
            let seq_at = |entry| Ok(self.seq_at(origin, entry)?.clamp(held.start, held.end));
            let left = match (direction, place) {
                (Direction::Forward, Some(place)) => seq_at(place.entry)?..seqs.end,
                (Direction::Forward, None) => held.end..seqs.end,
                (Direction::Backward, Some(place)) => seqs.start..seq_at(place.entry + 1)?,
                (Direction::Backward, None) => seqs.start..seqs.start,
            };
            if left == seqs {
                break;
            }
            seqs = left;
        }
        Ok(seqs)
    }

    /// Searches a first stretch of `mirrored`. The result is mirrored too.
    fn next_of_any(
        &self,
        any_of: &[Wanted<'_>],
        mirrored: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, IndexError> {
        let hash = self.shared.hash;
        let search = |probes: Vec<Probe<'_>>, open| self.next_part(&probes, open, direction, limit);
        let names: Vec<_> = any_of.iter().filter_map(|wanted| Probe::new(*wanted, hash)).collect();
        if names.len() == any_of.len() {
            return search(names, mirrored);
        }
        let mut union = Union::new(mirrored.clone(), Direction::Forward, limit);
        if !names.is_empty() {
            union.add_found(search(names, union.window())?);
        }
        for wanted in any_of {
            if let Wanted::Item(item) = wanted {
                union.add_found(intersect(Probe::of_item(item, hash), union.window(), search)?);
            }
        }
        Ok(union.finish(mirrored.end))
    }

    /// Searches the first part in `mirrored` that no summary rules out. The result is mirrored too.
    fn next_part(
        &self,
        probes: &[Probe<'_>],
        mirrored: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, IndexError> {
        let hash = self.shared.hash;
        let end = mirrored.end;
        let window = direction.mirror(mirrored);
        let next = self.skip(&window, direction, &|summary, from| {
            summary.next_with_any(probes, from, direction, hash)
        });
        let Some(at) = next else { return Ok(Candidates { runs: Vec::new(), rest: end..end }) };
        let union_in = |part| Union::new(common(&window, &part), direction, limit);
        // A predicate may be slow, so it runs outside the lock that apply needs.
        let accepted = probes.iter().map(|probe| {
            let Probe::Accepted(field, accepts) = *probe else { return Vec::new() };
            let names =
                |tail: &Tail| tail.rows.postings[field as usize].names(&union_in(window.clone()));
            let Step::Done(names) = self.at(at, direction, names) else { return Vec::new() };
            let accepted = names.iter().filter(|(name, _)| accepts(name));
            accepted.map(|(_, hash)| *hash).take(ACCEPTED_MAX).collect()
        });
        let accepted: Vec<Vec<u64>> = accepted.collect();
        let in_tail = |tail: &Tail| {
            let mut union = union_in(tail.rows.start.next_position..tail.rows.end_position());
            for (probe, accepted) in probes.iter().zip(&accepted) {
                tail.find(*probe, accepted, &mut union);
            }
            union
        };
        let union = match self.at(at, direction, in_tail) {
            Step::Done(union) => union,
            Step::Sealed(part) => {
                let mut union = union_in(part.span.positions());
                let part = part.open()?;
                if part.directory.terms.is_none() && matches!(probes, [Probe::Tag(_)]) {
                    self.shared.has_missed_tags.store(true, Ordering::Relaxed);
                }
                probes.iter().try_for_each(|probe| part.find(*probe, hash, &mut union))?;
                union
            }
        };
        Ok(union.finish(end))
    }

    /// Returns the positions from the entry with the first of `seqs` to the entry with the last.
    fn positions_of(
        &self,
        origin: &Origin,
        seqs: &Range<Seq>,
    ) -> Result<Option<Range<u64>>, IndexError> {
        if seqs.is_empty() {
            return Ok(None);
        }
        let first = self.entry_with(origin, seqs.start)?;
        let last = self.entry_with(origin, Seq(seqs.end.0 - 1))?;
        Ok(first.zip(last).map(|(first, last)| first.position..last.end_position()))
    }

    fn entry_with(&self, origin: &Origin, seq: Seq) -> Result<Option<EntryPlace>, IndexError> {
        let Some(bundle) = self.bundles_of(origin, seq, 1)?.pop() else { return Ok(None) };
        match self.at_entry(bundle.entry, |tail| EntryPlace::find(&tail.rows.entries, bundle.entry))
        {
            Step::Done(place) => Ok(place),
            Step::Sealed(part) => part.open()?.entry(bundle.entry),
        }
    }

    /// Returns the next sequence number of `origin` before `entry` was applied.
    fn seq_at(&self, origin: &Origin, entry: u64) -> Result<Seq, IndexError> {
        match self.at_entry(entry, |tail| tail.seq_at(origin, entry)) {
            Step::Done(seq) => Ok(seq),
            Step::Sealed(part) => part.open()?.seq_at(origin, entry),
        }
    }
}

/// Returns the first positions of `window` that `search` finds for each of `lists`. All positions are mirrored.
fn intersect<T>(
    lists: impl Iterator<Item = T>,
    window: Range<u64>,
    search: impl Fn(T, Range<u64>) -> Result<Candidates, IndexError>,
) -> Result<Candidates, IndexError> {
    let mut found = Candidates { rest: window.end..window.end, runs: vec![window] };
    for list in lists {
        let next = search(list, found.open())?;
        if next.runs.is_empty() {
            return Ok(next);
        }
        found = found.and(&next);
    }
    Ok(found)
}
