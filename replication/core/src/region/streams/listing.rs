//! Lists of streams and categories, in name order.
//!
//! The table of streams has no order. One pass keeps the smallest names after the cursor, so a page costs
//! little memory however many streams there are.

use std::collections::BTreeMap;

use super::{Head, Rows};

/// Copy of the names and heads of all streams of a region.
#[derive(Debug, Clone)]
pub struct Listing(pub(super) Rows);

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
    /// Returns all streams with their heads, in the order in which they began.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Head)> {
        self.0.iter()
    }

    /// Returns the names of the streams that began after the first `skipped` ones.
    pub fn names_after(&self, skipped: usize) -> impl Iterator<Item = &str> {
        self.0.iter_after(skipped).map(|(name, _)| name)
    }

    /// Returns up to `limit` streams whose names start with `prefix` and come after `after`.
    pub fn streams(&self, prefix: &str, after: &str, limit: usize) -> ListedPage {
        self.page(|stream| Some(stream), prefix, after, limit)
    }

    /// Lists each stream under the name that `name_of` gives it. A stream without one is left out.
    pub fn page(
        &self,
        name_of: impl Fn(&str) -> Option<&str>,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> ListedPage {
        // One more than the page holds tells if there are more.
        let most = limit.saturating_add(1);
        let mut smallest: BTreeMap<&str, Listed> = BTreeMap::new();
        let mut largest = None;
        for (stream, head) in self.0.iter() {
            let Some(name) = name_of(stream) else { continue };
            // A name that was dropped once never comes back: the largest name kept only gets smaller.
            let is_wanted = name > after
                && name.starts_with(prefix)
                && largest.is_none_or(|largest| name <= largest);
            if !is_wanted {
                continue;
            }
            let listed = smallest.entry(name).or_insert_with(|| Listed {
                name: name.to_owned(),
                events: 0,
                last_position: 0,
                streams: 0,
            });
            listed.events += head.next_revision;
            listed.last_position = listed.last_position.max(head.last_position);
            listed.streams += 1;
            if smallest.len() > most {
                smallest.pop_last();
            }
            if smallest.len() == most {
                largest = smallest.last_key_value().map(|(name, _)| *name);
            }
        }
        let more = smallest.len() > limit;
        ListedPage { listed: smallest.into_values().take(limit).collect(), more }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Head, Streams};
    use super::*;

    fn listing<'a>(streams: impl IntoIterator<Item = (&'a str, u64)>) -> Listing {
        let mut table = Streams::default();
        for (nth, (stream, events)) in streams.into_iter().enumerate() {
            let last_position = nth as u64;
            table.restore(stream, Head { next_revision: events, last_position, ..Head::default() });
        }
        table.listing()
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
        let page = all.page(|stream| Some(crate::event::category(stream)), "", "", 2);
        assert_eq!((names(&page), page.more), (vec!["a", "b"], true));
        let b = Listed { name: "b".to_owned(), events: 9, last_position: 5, streams: 3 };
        assert_eq!(page.listed[1], b);
        let rest = all.page(|stream| Some(crate::event::category(stream)), "", "b", 2);
        assert_eq!((names(&rest), rest.more), (vec!["c", "z"], false));
    }

    #[test]
    fn a_page_of_very_many_streams_is_found_in_one_pass() {
        let name = |nth: u32| format!("account-{nth:07}");
        let mut table = Streams::default();
        // Falling names are the worst case: each one is kept for a moment.
        for nth in (0..200_000).rev() {
            table.restore(&name(nth), Head { next_revision: 1, ..Head::default() });
        }
        let page = table.listing().streams("", &name(99), 3);
        assert_eq!((names(&page), page.more), (vec![&*name(100), &*name(101), &*name(102)], true));
    }
}
