//! The part of a filter that the index can answer. It lets through at least the events that pass the filter.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::retention::TOMBSTONED;
use fancy_regex::{Assertion, Expr};
use parking_lot::Mutex;

use super::Filter;
use crate::read::{self, NameTest};

/// Memory for the types that one read has tested. Further types are let through untested.
const TESTED_BYTES_MAX: usize = 256 * 1024;
/// Memory for one type, without its name.
const TYPE_BYTES: usize = 48;
/// Largest number of beginnings that are taken from a pattern.
const BEGINNINGS_MAX: usize = 64;

impl Filter {
    /// Returns the filter for our own read of `$all`.
    pub fn coarse(self: &Arc<Self>) -> read::Filter {
        let mut coarse = read::Filter::default();
        match (self.wanted.by_stream, &self.regex) {
            (true, None) => coarse.stream_prefixes.clone_from(&self.wanted.prefixes),
            (true, Some(_)) => coarse.stream_prefixes = prefixes(&self.wanted.regex),
            (false, None) if self.wanted.prefixes.is_empty() => {}
            (false, _) => coarse.type_test = Some(Arc::clone(self).type_test()),
        }
        coarse
    }

    fn type_test(self: Arc<Self>) -> NameTest {
        let tested = Mutex::new((BTreeMap::<String, bool>::new(), 0));
        NameTest::new(move |kind| {
            let (known, bytes) = &mut *tested.lock();
            if let Some(passes) = known.get(kind) {
                return *passes;
            }
            if *bytes >= TESTED_BYTES_MAX {
                return true;
            }
            // A pattern that fails must meet the event, and end the read there.
            let may_pass = |name: &str| self.passes_name(name).unwrap_or(true);
            // Clients see other types for tombstones, and in system streams.
            let passes = kind == TOMBSTONED || may_pass(kind) || may_pass(&format!("${kind}"));
            *bytes += TYPE_BYTES + kind.len();
            known.insert(kind.to_owned(), passes);
            passes
        })
    }
}

/// The text that one way through a pattern begins with.
#[derive(Clone, Default)]
struct Beginning {
    /// `None` until the way has passed `^`.
    text: Option<String>,
    has_ended: bool,
}

/// Returns texts of which one begins each name that a pattern matches. Returns none if they are not known.
fn prefixes(pattern: &str) -> Vec<String> {
    let Ok(tree) = Expr::parse_tree(pattern) else { return Vec::new() };
    let ways = follow(&tree.expr, vec![Beginning::default()]).into_iter();
    let texts = ways.map(|way| way.text.filter(|text| !text.is_empty()));
    texts.collect::<Option<_>>().unwrap_or_default()
}

fn follow(part: &Expr, mut ways: Vec<Beginning>) -> Vec<Beginning> {
    match part {
        Expr::Concat(parts) => return parts.iter().fold(ways, |ways, part| follow(part, ways)),
        Expr::Group(inner) => return follow(inner, ways),
        Expr::Alt(choices) => {
            let (mut all, open): (Vec<_>, Vec<_>) =
                ways.iter().cloned().partition(|way| way.has_ended);
            all.extend(choices.iter().flat_map(|choice| follow(choice, open.clone())));
            if all.len() <= BEGINNINGS_MAX {
                return all;
            }
        }
        _ => {}
    }
    for way in ways.iter_mut().filter(|way| !way.has_ended) {
        match (part, &mut way.text) {
            (Expr::Assertion(Assertion::StartText), text) => {
                text.get_or_insert_default();
            }
            (Expr::Literal { val, casei: false }, Some(text)) => text.push_str(val),
            _ => way.has_ended = true,
        }
    }
    ways
}

#[cfg(test)]
mod tests {
    use super::super::Wanted;
    use super::*;

    #[test]
    fn only_what_every_match_begins_with_is_a_prefix() {
        for (pattern, wanted) in [
            (r"^cart-\d+$", "cart-"),
            (r"^(cart|order)-(1|2).*", "cart-1 order-1 cart-2 order-2"),
            (r"^cart.*$|^\$et", "cart $et"),
            (r"^carts?-", "cart"),
            (r"^ca(rt|.)x", "cartx ca"),
            (r"^cart|order", ""),
            (r"^(cart|.)x", ""),
            (r"^(cart)?", ""),
            (r"cart-", ""),
            (r"(?i)^cart", ""),
            (r"(?m)^cart", ""),
            (r"^(?!cart)", ""),
        ] {
            assert_eq!(prefixes(pattern).join(" "), wanted, "{pattern}");
        }
    }

    #[test]
    fn a_stored_type_is_let_through_if_a_client_may_see_it_as_one_that_passes() {
        let wanted = Wanted { regex: r"^(\$Voted|Paid)$".to_owned(), ..Wanted::default() };
        let test = Arc::new(Filter::new(wanted).unwrap()).coarse().type_test.unwrap();
        let passes = ["Paid", "Voted", TOMBSTONED, "Added", "Added"].map(|kind| test.passes(kind));
        assert_eq!(passes, [true, true, true, false, false]);
    }
}
