//! Laws of aggregates as their users see them. A copy that follows the feed ends equal to the aggregates, in whichever regions
//! it has read. And a budget has the sums of its requests: retries add nothing, and no definition takes anything away.
//!
//! Source: docs/develop/sql.md; docs/model/aggregates.md.
//!
//! The sums are computed here, and not by the product's statements.
//!
//! It cannot see: a copy that was wrong for a while, and was repaired by a later change or a new start.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::Verdict;
use super::deletion::Stored;
use crate::evidence::Expectations;

/// Category of the budgets.
pub const BUDGET: &str = "budget";
/// Type of their events.
pub const SPENT: &str = "Spent";

/// Payload of an event. Old programs leave some members out.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Spent {
    /// Amount, above 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amount: Option<i64>,
    /// Name of the spender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
    /// Prices.
    pub lines: Vec<i64>,
    /// Time by RFC 3339.
    pub at: String,
    /// A number above 0, as text.
    pub tip: String,
    /// Keys for a document. A key that is false may be corrected to true by a later request, but never back.
    pub labels: BTreeMap<String, bool>,
}

/// A field with its statement, and the value that a user expects after some requests.
pub struct Form {
    /// Name of the field.
    pub field: &'static str,
    /// Its type.
    pub kind: &'static str,
    /// Its statement.
    pub statement: &'static str,
    expected: fn(&[Spent]) -> Json,
}

/// Number of the [`FORMS`] that the first version has. Regions add the others, each in its own order.
pub const FIRST: usize = 4;

/// One field for each form of statement.
pub const FORMS: [Form; 12] = [
    form("count", "g-counter", "count += 1", |all| all.len().into()),
    form("total", "pn-counter", "total += $.amount", |all| amounts(all).sum::<i64>().into()),
    form("by", "map of pn-counter", "by[$.who] += $.amount", |all| {
        sums(all.iter().filter_map(|one| one.who.clone().zip(one.amount)))
    }),
    form("left", "ordered from 0", "left -= $.amount", |all| (-amounts(all).sum::<i64>()).into()),
    form("high", "max", "high offer $.amount * 2 when exists $.amount", |all| {
        amounts(all).max().map(|high| high * 2).into()
    }),
    form("low", "min", "low offer min($.amount, 5) when exists $.amount", |all| {
        amounts(all).min().map(|low| low.min(5)).into()
    }),
    form("people", "or-set", "people add $.who when exists $.who", |all| {
        json!(BTreeSet::from_iter(all.iter().filter_map(|one| one.who.as_ref())))
    }),
    form("days", "g-set", "days add day($.at)", |all| {
        json!(BTreeSet::from_iter(all.iter().map(|one| &one.at[..10])))
    }),
    form("dear", "pn-counter", "dear += @item - 2 for each $.lines when @item > 2", |all| {
        all.iter().flat_map(|one| &one.lines).map(|price| (price - 2).max(0)).sum::<i64>().into()
    }),
    form("tips", "map of g-counter", "tips[month($.at)] += number($.tip)", |all| {
        sums(all.iter().filter_map(|one| Some((one.at[..7].to_owned(), one.tip.parse().ok()?))))
    }),
    form("large", "flag", "large enable when exists $.amount and not $.amount <= 8", |all| {
        amounts(all).any(|amount| amount > 8).into()
    }),
    form("labels", "document", "labels merge $.labels", |all| {
        let labels = BTreeSet::from_iter(all.iter().flat_map(|one| &one.labels));
        json!(BTreeMap::from_iter(labels))
    }),
];

const fn form(
    field: &'static str,
    kind: &'static str,
    statement: &'static str,
    expected: fn(&[Spent]) -> Json,
) -> Form {
    Form { field, kind, statement, expected }
}

fn amounts(all: &[Spent]) -> impl Iterator<Item = i64> {
    all.iter().filter_map(|one| one.amount)
}

fn sums(parts: impl Iterator<Item = (String, i64)>) -> Json {
    let mut sums = BTreeMap::<String, i64>::new();
    parts.for_each(|(key, amount)| *sums.entry(key).or_default() += amount);
    json!(sums)
}

/// Version and value of each stream.
pub type Table = BTreeMap<String, (u32, Json)>;

/// A copy at the end of a run.
#[derive(Debug)]
pub struct Compared {
    /// Name of its reader.
    pub reader: String,
    /// Its category.
    pub category: &'static str,
    /// Rows that the feed has given.
    pub copy: Table,
    /// Rows that a query has given.
    pub served: Table,
}

/// Experiences of the clients of budgets and feeds.
#[derive(Debug, Default)]
pub struct Followed {
    /// Clients that still write.
    pub busy: BTreeSet<String>,
    /// The copies.
    pub compared: Vec<Compared>,
    /// Number of pages that have continued a cursor of another region.
    pub moves: u64,
    /// Number of rows that the feed has removed.
    pub removals: u64,
    /// Errors that nothing explains.
    pub errors: Vec<String>,
}

/// Compares each copy with the aggregates, and the budgets with a log that was never purged.
pub fn check(expectations: &Expectations, log: &[Stored], followed: &Followed) -> Verdict {
    let law = "a copy equals the aggregates, which count each request once under every definition";
    let mut verdict = Verdict::new("feeds", law);
    followed.errors.iter().for_each(|error| verdict.check(false, || error.clone()));
    verdict.reach("a copy that has continued in another region", followed.moves);
    verdict.reach("a row that the feed has removed", followed.removals);
    for Compared { reader, category, copy, served } in &followed.compared {
        for stream in BTreeSet::from_iter(copy.keys().chain(served.keys())) {
            let (copied, served) = (copy.get(stream), served.get(stream));
            verdict.check(copied == served, || {
                format!("{reader} has {copied:?} for {stream}, but the store has {served:?}")
            });
        }
        if *category == BUDGET {
            check_budgets(&mut verdict, expectations, log, served);
        }
    }
    verdict
}

fn check_budgets(
    verdict: &mut Verdict,
    expectations: &Expectations,
    log: &[Stored],
    served: &Table,
) {
    let declarations = log.iter().filter(|one| *one.event.stream == *"$definition-budget");
    let declarations =
        declarations.filter_map(|one| serde_json::from_slice::<Json>(&one.event.payload).ok());
    let declared = Vec::from_iter(declarations.map(|mut json| json["fields"].take()));
    // A region that has lost its memory can declare a version again, and the repair of a shard may wait for a lost region.
    let keeps_all = expectations.forgetful().is_empty() && expectations.hold_back().is_empty();
    for (stream, requests) in requests(log) {
        let Some((_, value)) = served.get(stream) else {
            verdict.check(false, || format!("{stream} has events, but no aggregate"));
            continue;
        };
        for Form { field, statement, expected, .. } in &FORMS {
            let is_due = keeps_all && declared.iter().any(|fields| fields.get(field).is_some());
            let found = value.get(field).map(|found| found.get("tentative").unwrap_or(found));
            if is_due || found.is_some() {
                let expected = expected(&requests);
                verdict.check(found == Some(&expected), || {
                    format!("{statement:?} gives {found:?} in {stream}, and not {expected}")
                });
            }
        }
    }
}

/// Returns the requests of each budget, without the retries that a second region has written.
fn requests(log: &[Stored]) -> BTreeMap<&str, Vec<Spent>> {
    let mut firsts = BTreeMap::new();
    let mut requests = BTreeMap::<_, Vec<_>>::new();
    for one in log.iter().filter(|one| category(&one.event.stream) == BUDGET) {
        let first = *firsts.entry(one.event.id).or_insert(&one.dot);
        // A region that holds the first attempt takes the id again only if it has forgotten it.
        if *first == one.dot || one.held.covers_dot(first) {
            let spent = serde_json::from_slice::<Spent>(&one.event.payload);
            requests.entry(&*one.event.stream).or_default().extend(spent);
        }
    }
    requests
}
