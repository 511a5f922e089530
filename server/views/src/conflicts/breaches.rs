//! The rows of breaches. They lie apart from the other conflicts, because no policy and no standing of an event depends on them.

use std::collections::BTreeMap;

use anabranch_core::codec::{DecodeError, Reader};
use anabranch_core::conflict::{Breach, Party, Policy, Standing};
use anabranch_core::context::Scope;
use anabranch_core::{Context, Cursor, ReadOrder};
use anabranch_log::derived::states::{StateError, States};
use bytes::Bytes;

use super::rows::Keys;
use super::{Place, Shown, Side, standing};

/// A breach with its place in the order.
#[derive(Debug, Clone)]
pub(super) struct BreachRow {
    /// Every event before the later one of the breach.
    pub(super) before: Context,
    pub(super) breach: Breach,
}

impl BreachRow {
    pub(super) fn place(&self) -> Place {
        Place { position: self.before.events(), rank: self.breach.rank(&self.before) }
    }
    /// Returns its keys in the list of all streams, and in that of its own.
    pub(super) fn keys(&self, keys: &Keys) -> [Vec<u8>; 2] {
        [None, Some(&*self.breach.append.stream)].map(|stream| keys.breach(stream, self.place()))
    }
    /// Returns its rank and a part of its id, by which a cursor names it.
    fn name(&self) -> (u64, u64) {
        (self.place().rank, u128::from_be_bytes(self.breach.id().0) as u64)
    }
    /// Returns the cursor after it. More conflicts may follow at the same event, so the cut ends before that event.
    pub(super) fn cursor(&self, order: ReadOrder) -> Cursor {
        let scope = Scope::default().with_listed(self.breach.by.dot.origin.shard, self.name());
        Cursor { order, context: self.before.clone() }.with_scope(scope)
    }
    pub(super) fn show(&self, side: &Side) -> Result<Shown, StateError> {
        let Breach { append, by } = &self.breach;
        let stamp = append.stamp.max(by.stamp);
        let resolved = standing::first_resolution(side, &append.stream, stamp, |one| {
            self.breach.is_resolved_by(one)
        })?;
        Ok(Shown {
            conflict: self.breach.conflict(),
            breach: Some(self.breach.clone()),
            position: self.before.events(),
            policy: Policy::KeepAll,
            standing: if resolved.is_some() { Standing::Kept } else { Standing::Open },
            winner: None,
            resolved_by: resolved.map(|resolved| resolved.by),
            cursor: self.cursor(side.order),
        })
    }
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(256);
        self.before.encode(&mut out);
        self.breach.append.encode(&mut out);
        self.breach.by.encode(&mut out);
        out.into()
    }
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let before = Context::decode(&mut reader)?;
        let append = Party::decode(&mut reader)?;
        let by = Party::decode(&mut reader)?;
        reader.finish("breach")?;
        Ok(Self { before, breach: Breach { append, by } })
    }
}

/// Returns up to `limit` breaches on disk after a place, of one stream or of all.
pub(super) fn read(
    states: &dyn States,
    keys: &Keys,
    stream: Option<&str>,
    after: Place,
    limit: usize,
) -> Result<Vec<BreachRow>, StateError> {
    let found = states.scan(&keys.breaches(stream), Some(&keys.breach(stream, after)), limit)?;
    let row = |(key, bytes)| BreachRow::decode(bytes).map_err(|_| StateError::Damaged { key });
    found.into_iter().map(row).collect()
}

impl Side {
    /// Returns up to `limit` breaches after a place, of one stream or of all. Some may lie beyond the searched events.
    pub(super) fn breaches(
        &self,
        stream: Option<&str>,
        after: Place,
        limit: usize,
    ) -> Result<Vec<BreachRow>, StateError> {
        let is_wanted = |(place, row): &(&Place, &BreachRow)| {
            **place != after && stream.is_none_or(|stream| stream == row.breach.append.stream)
        };
        // Rows in memory come first: one that is written in the meantime is then seen twice, not missed.
        let mut rows: BTreeMap<_, _> = self.board.look(|found| {
            let fresh = found.breaches.range(after..).filter(is_wanted).take(limit);
            fresh.map(|(place, row)| (*place, row.clone())).collect()
        });
        let stored = read(&*self.states, &self.keys, stream, after, limit)?;
        rows.extend(stored.into_iter().map(|row| (row.place(), row)));
        Ok(rows.into_values().take(limit).collect())
    }

    /// Returns the place of the breach that a cursor names, if it has that place in this list too.
    pub(super) fn place_of(&self, cursor: Option<&Cursor>) -> Result<Option<Place>, StateError> {
        let Some(cursor) = cursor else { return Ok(None) };
        let Some(name @ (rank, _)) = cursor.scope().listed(self.keys.shard) else {
            return Ok(None);
        };
        let place = Place { position: cursor.context.events(), rank };
        if self.order == ReadOrder::Global {
            return Ok(Some(place));
        }
        let row = self.breaches(None, Place { rank: rank.saturating_sub(1), ..place }, 1)?.pop();
        Ok(row.filter(|row| row.before == cursor.context && row.name() == name).map(|_| place))
    }
}
