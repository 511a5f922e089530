//! Prepares and staged batches hold *copies* of events. A copy is *spent* once its transaction is over.
//!
//! A spent copy keeps its place, type and metadata. Readers get no payload, and compaction frees it.
//! The table lists only the open transactions: every other copy that it has seen is spent.
//!
//! Source: docs/adr/0021-two-phases.md.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use super::Scope;
use crate::bundle::Bundle;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{EventRef, category};
use crate::format::Format;
use crate::id::{Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::prepared::{self, ABORTED, COMMITTED, STAGED_PREFIX, TRANSACTION_PREFIX, is_copy};

/// Copies in a log. Clones are cheap, and do not change with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copies {
    /// Last copy of each origin.
    last: Context,
    /// Open transactions, by the stream of their copies.
    open: Arc<BTreeMap<String, Open>>,
    /// True if there are copies, and the format of the log lets them be spent.
    may_be_spent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Open {
    /// First copy of each origin.
    first: Context,
    /// Region that coordinates the transaction. Two regions may have begun to use one of Kafka's ids at once.
    coordinator: RegionName,
}

/// Fields of an event in the ledger of a transactional id. A whole state has both, and a change those that changed.
#[derive(Deserialize)]
struct Ledger {
    born_in: Option<String>,
    status: Option<String>,
}

impl Copies {
    /// Returns true if the log has no copy.
    pub fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    /// Returns the streams with the copies of open transactions.
    pub fn open(&self) -> impl Iterator<Item = &str> {
        self.open.keys().map(String::as_str)
    }

    /// Returns false if surely no copy is spent.
    pub fn may_be_spent(&self) -> bool {
        self.may_be_spent
    }

    /// Returns true if this event is a spent copy.
    pub fn is_spent(&self, stream: &str, kind: &str, origin: &Origin, seq: Seq) -> bool {
        let has = |open: &Open| (Seq(1)..=seq).contains(&open.first.seq(origin));
        self.may_be_spent
            && is_copy(stream, kind)
            && seq <= self.last.seq(origin)
            && (!self.open.get(stream).is_some_and(has) || planted::is(Bug::OpenCopyIsSpent))
    }

    /// Takes in an event of a system stream. A stub has the same effect as its event.
    pub(super) fn take(&mut self, bundle: &Bundle, event: &EventRef<'_>) {
        let origin = bundle.origin();
        if is_copy(event.stream, event.kind) {
            self.last.advance(origin, event.seq);
            let new = || Open { first: Context::new(), coordinator: origin.region.clone() };
            let open = Arc::make_mut(&mut self.open).entry(event.stream.into()).or_insert_with(new);
            if open.first.seq(origin) == Seq(0) {
                open.first.advance(origin, event.seq);
            }
        } else if let Some(name) = event.stream.strip_prefix(TRANSACTION_PREFIX) {
            self.take_ledger(bundle, name, event.payload);
        } else if [COMMITTED, ABORTED].contains(&event.kind) {
            self.close(bundle, event.stream);
        }
    }

    fn take_ledger(&mut self, bundle: &Bundle, name: &str, payload: &[u8]) {
        let Some((id, _)) = name.rsplit_once('/') else { return };
        let prefix = format!("{STAGED_PREFIX}{id}/");
        let streams = self.open.range(prefix.clone()..);
        let births = streams.map_while(|(stream, _)| stream.strip_prefix(&prefix));
        let births: Vec<_> = births.filter(|rest| !rest.contains('/')).map(str::to_owned).collect();
        let writer = &bundle.origin().region;
        for birth in births {
            let Ok(Ledger { born_in, status }) = serde_json::from_slice(payload) else { return };
            let stream = [&*prefix, &birth].concat();
            let Some(open) = Arc::make_mut(&mut self.open).get_mut(&stream) else { continue };
            // A region that takes a ledger over first writes the whole state.
            if born_in == Some(birth) {
                open.coordinator = writer.clone();
            }
            let is_over = matches!(status.as_deref(), Some("Idle" | "Committed" | "Aborted"));
            if is_over && open.coordinator == *writer {
                self.close(bundle, &stream);
            }
        }
    }

    /// Ends the transaction of a stream, if the writer of `by` knew it.
    fn close(&mut self, by: &Bundle, stream: &str) {
        let is_known = |open: &Open| by.header().context.covers(&open.first.without(by.origin()));
        if self.open.get(stream).is_some_and(is_known) {
            Arc::make_mut(&mut self.open).remove(stream);
        }
    }

    pub(super) fn follow(&mut self, format: Format) {
        // Old logs are applied again, and their copies must last as long as they did then.
        self.may_be_spent = !self.is_empty() && format > Format::BASE;
    }

    /// Returns scopes that have all spent copies beyond `cut`, each with the two cuts between which they lie.
    pub(super) fn beyond(&self, cut: &Context) -> Vec<(Scope, Context, Context)> {
        if !self.may_be_spent || cut.covers(&self.last) {
            return Vec::new();
        }
        let scopes =
            [prepared::PREFIX, STAGED_PREFIX].map(|of| Scope::Category(category(of).into()));
        scopes.map(|scope| (scope, cut.clone(), self.last.clone())).into()
    }

    /// Does the same as [`beyond`](Self::beyond), for the copies that are not spent in an older clone.
    pub(super) fn since(&self, earlier: &Self) -> Vec<(Scope, Context, Context)> {
        if !earlier.may_be_spent {
            return self.beyond(&Context::new());
        }
        let ended = earlier.open.iter().filter(|(name, open)| self.open.get(*name) != Some(open));
        let ended = ended.map(|(stream, Open { first, .. })| {
            let from = first.iter().map(|(origin, seq)| (origin.clone(), Seq(seq.0 - 1)));
            let to = first.iter().map(|(origin, _)| (origin.clone(), earlier.last.seq(origin)));
            (Scope::Stream(stream.clone()), from.collect(), to.collect())
        });
        ended.chain(self.beyond(&earlier.last)).collect()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.last.encode(out);
        out.put_byte(self.may_be_spent.into());
        out.put_varint(self.open.len() as u64);
        for (stream, open) in &*self.open {
            out.put_slice_with_len(stream.as_bytes());
            open.first.encode(out);
            open.coordinator.encode(out);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let last = Context::decode(reader)?;
        let may_be_spent = reader.byte("spent copies")? != 0;
        let mut open = BTreeMap::new();
        for _ in 0..reader.count("open transactions", 3)? {
            let stream = reader.text("stream of a transaction")?.to_string();
            let first = Context::decode(reader)?;
            open.insert(stream, Open { first, coordinator: RegionName::decode(reader)? });
        }
        Ok(Self { last, open: open.into(), may_be_spent })
    }
}
