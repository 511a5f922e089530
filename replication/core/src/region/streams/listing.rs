//! Lists of streams and categories, in name order.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Head, Rows, Select, SortedHeads, StoredHeads, merge_heads};
use crate::event::category;

/// Copy of the names and heads of all streams of a region. Reading it may wait for the disk.
#[derive(Debug, Clone)]
pub struct Listing {
    /// Tables in memory, the newest first.
    pub(super) tables: Vec<Rows>,
    pub(super) stored: Option<Arc<dyn StoredHeads>>,
    pub(super) dropped_until: u64,
    pub(super) position: u64,
}

/// Stream or category that has events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Name of the stream or category.
    pub name: String,
    /// Number of its events.
    pub events: u64,
    /// Regional position of its last event.
    pub last_position: u64,
    /// Number of streams; 1 for a stream.
    pub streams: u64,
}

/// Part of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListedPage {
    /// Streams or categories, in the order of the bytes of their names.
    pub listed: Vec<Listed>,
    /// True if there are more names after these.
    pub more: bool,
}

impl Listing {
    /// Returns the next position of the region when the copy was made.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the table that has all streams, if there is one.
    pub(in crate::region) fn whole_table(&self) -> Option<&Rows> {
        self.tables.first().filter(|_| self.tables.len() == 1 && self.dropped_until == 0)
    }

    /// Returns the selected heads.
    pub fn scan(&self, select: &Select) -> SortedHeads<'_> {
        let chunks = self.tables.iter().flat_map(|rows| rows.sorted(select));
        let in_memory = merge_heads(chunks.collect());
        if select.grown_since >= self.dropped_until {
            return in_memory;
        }
        let stored = self.stored.as_ref().expect("a decoded region is given its stored heads");
        merge_heads(vec![in_memory, stored.scan(select)])
    }

    fn heads(&self, select: Select) -> impl Iterator<Item = (String, Head)> {
        self.scan(&select).map(|(name, stored)| (name, stored.head))
    }

    /// Returns the heads that have to be added to those that were stored at `position`.
    pub fn changes_since(&self, position: u64) -> SortedHeads<'_> {
        self.scan(&Select { grown_since: position, ..Select::within("") })
    }

    /// Returns the streams whose names start with `prefix`.
    pub fn within(&self, prefix: &str) -> impl Iterator<Item = (String, Head)> + use<'_> {
        self.grown_since(prefix, 0)
    }

    /// Returns those of them that have an event at or after `position`.
    pub fn grown_since(
        &self,
        prefix: &str,
        position: u64,
    ) -> impl Iterator<Item = (String, Head)> + use<'_> {
        self.heads(Select { grown_since: position, ..Select::within(prefix) })
    }

    /// Returns those of them that an earlier listing lacks. `position` is that listing's, or 0 for none.
    pub fn begun_since(
        &self,
        prefix: &str,
        position: u64,
    ) -> impl Iterator<Item = String> + use<'_> {
        let select =
            Select { grown_since: position, begun_since: position, ..Select::within(prefix) };
        self.heads(select).map(|(name, _)| name)
    }

    /// Returns the streams of a category that have an event at or after `position`.
    pub fn of_category(
        &self,
        name: &str,
        position: u64,
    ) -> impl Iterator<Item = (String, Head)> + use<'_> {
        let end = [name.as_bytes(), &[0]].concat();
        let bare = self.heads(Select { end, grown_since: position, ..Select::within(name) });
        let bytes = name.len();
        let all = bare.chain(self.grown_since(&format!("{name}-"), position));
        all.take_while(move |(stream, _)| category(stream).len() == bytes)
    }

    /// Shows the selected streams to `see`, in any order. For most of the streams, that is faster than name order.
    pub fn visit(&self, select: &Select, see: &mut dyn FnMut(&str, Head)) {
        let Some(rows) = self.whole_table() else {
            return self.scan(select).for_each(|(name, stored)| see(&name, stored.head));
        };
        rows.iter()
            .filter(|(name, stored)| select.has_name(name.as_bytes()) && select.has_head(stored))
            .for_each(|(name, stored)| see(name, stored.head));
    }

    /// Returns up to `limit` streams whose names start with `prefix` and come after `after`.
    pub fn streams(&self, prefix: &str, after: &str, limit: usize) -> ListedPage {
        self.shown_streams(&|_| true, prefix, after, limit)
    }

    /// Does the same, but only with the streams that `is_shown` accepts.
    pub fn shown_streams(
        &self,
        is_shown: &dyn Fn(&str) -> bool,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> ListedPage {
        let mut select = Select::within(prefix);
        select.skip_through(after);
        let mut shown = self.heads(select).filter(|(name, _)| is_shown(name));
        let listed = shown.by_ref().take(limit).map(|(name, head)| Listed {
            name,
            events: head.next_revision,
            last_position: head.last_position,
            streams: 1,
        });
        ListedPage { listed: listed.collect(), more: shown.next().is_some() }
    }

    /// Lists the categories of the streams that `is_shown` accepts. Counting them takes a pass over all streams after `after`.
    pub fn categories(
        &self,
        is_shown: &dyn Fn(&str) -> bool,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> ListedPage {
        let mut select = Select::within(prefix);
        select.skip_through(after);
        // One more than the page holds tells if there are more.
        let most = limit.saturating_add(1);
        let mut smallest: BTreeMap<String, Listed> = BTreeMap::new();
        self.visit(&select, &mut |stream, head| {
            let name = category(stream);
            // A name that was dropped once never comes back: the largest name kept only gets smaller.
            let is_beyond = smallest.len() == most
                && smallest.last_key_value().is_some_and(|(largest, _)| name > largest.as_str());
            if is_beyond || name <= after || !name.starts_with(prefix) || !is_shown(stream) {
                return;
            }
            let Head { next_revision: events, last_position, .. } = head;
            if let Some(listed) = smallest.get_mut(name) {
                listed.events += events;
                listed.last_position = listed.last_position.max(last_position);
                listed.streams += 1;
            } else {
                let listed = Listed { name: name.to_owned(), events, last_position, streams: 1 };
                smallest.insert(name.to_owned(), listed);
            }
            if smallest.len() > most {
                smallest.pop_last();
            }
        });
        let more = smallest.len() > limit;
        ListedPage { listed: smallest.into_values().take(limit).collect(), more }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{StoredHead, Streams};
    use super::*;

    fn listing<'a>(streams: impl IntoIterator<Item = (&'a str, u64)>) -> Listing {
        let mut table = Streams::default();
        for (nth, (stream, events)) in streams.into_iter().enumerate() {
            let last_position = nth as u64;
            let head = Head { next_revision: events, last_position, ..Head::default() };
            table.restore(stream, StoredHead { head, first_position: 0 });
        }
        table.listing(0)
    }

    fn names(page: &ListedPage) -> Vec<&str> {
        page.listed.iter().map(|listed| &*listed.name).collect()
    }

    #[test]
    fn pages_follow_each_other_in_name_order_and_leave_nothing_out() {
        let all = listing([("b-2", 1), ("a-1", 2), ("c", 3), ("b-10", 4), ("b-1", 5), ("é-1", 6)]);
        let mut after = String::new();
        let mut found = Vec::new();
        loop {
            let page = all.streams("", &after, 2);
            found.extend(page.listed.iter().map(|listed| (listed.name.clone(), listed.events)));
            let Some(last) = page.listed.last().filter(|_| page.more) else { break };
            after.clone_from(&last.name);
        }
        let expected = [("a-1", 2), ("b-1", 5), ("b-10", 4), ("b-2", 1), ("c", 3), ("é-1", 6)];
        assert_eq!(found, expected.map(|(name, events)| (name.to_owned(), events)));
        assert_eq!(names(&all.streams("b-1", "b-1", 9)), ["b-10"]);
        assert_eq!(all.streams("x", "", 9), ListedPage::default());
    }

    #[test]
    fn a_category_counts_all_its_streams_also_if_other_names_come_between() {
        let all = listing([("z-1", 1), ("b-1", 2), ("c-1", 1), ("b-2", 3), ("a", 1), ("b", 4)]);
        let page = all.categories(&|_| true, "", "", 2);
        assert_eq!((names(&page), page.more), (vec!["a", "b"], true));
        let b = Listed { name: "b".to_owned(), events: 9, last_position: 5, streams: 3 };
        assert_eq!(page.listed[1], b);
        let rest = all.categories(&|_| true, "", "b", 2);
        assert_eq!((names(&rest), rest.more), (vec!["c", "z"], false));
    }

    #[test]
    fn a_category_has_its_bare_name_and_no_longer_one() {
        let all = listing(["b-1", "b", "b!", "bb-1", "b-2-x", "b."].map(|name| (name, 1)));
        let of = |name, since| Vec::from_iter(all.of_category(name, since).map(|(name, _)| name));
        assert_eq!(of("b", 0), ["b", "b-1", "b-2-x"]);
        assert_eq!(of("b", 2), ["b-2-x"]);
        assert!(of("b-2", 0).is_empty());
    }

    #[test]
    fn a_page_of_very_many_streams_looks_at_its_own_names() {
        let name = |nth: u32| format!("account-{nth:07}");
        let mixed = Vec::from_iter((0..200_000).map(|nth| name(nth * 7919 % 200_000)));
        let all = listing(mixed.iter().map(|name| (&**name, 1)));
        let looked = std::cell::Cell::new(0);
        let is_shown = |_: &str| {
            looked.set(looked.get() + 1);
            true
        };
        let page = all.shown_streams(&is_shown, "", &name(99), 3);
        assert_eq!((names(&page), page.more), (vec![&*name(100), &*name(101), &*name(102)], true));
        assert_eq!(looked.get(), 4);
        let recent = Select { grown_since: 199_990, ..Select::within("") };
        assert_eq!((all.tables[0].sorted(&recent).count(), all.scan(&recent).count()), (1, 10));
    }
}
