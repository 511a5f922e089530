//! Laws 2 and 7 for a user who sets no option: a payment counts once, however it was retried, and a seat is sold once.
//!
//! Source: docs/understand/guarantees.md. Each payment has a payload of its own, so this check needs no ids.
//!
//! It cannot see: a payment that the group skips at the very end of its stream.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;

use super::Verdict;
use super::deletion::Stored;
use crate::evidence::Expectations;

/// Category of the payments.
pub const PAID: &str = "paid";
/// Category in which a group writes an invoice for each payment, with the same payload.
pub const BILLED: &str = "billed";
/// Category with a stream for each seat. A sale expects that stream to be empty. No one declares a policy.
pub const SEATS: &str = "stool";

/// Category with a stream for each name. A claim expects that stream to be empty, under the policy `first-writer-wins`.
pub const CLAIMS: &str = "nickname";

/// The payments that one reader has got.
#[derive(Debug, Default)]
pub struct Received {
    /// Their payloads.
    pub payments: Vec<String>,
    /// True if it reads in global order.
    pub is_global: bool,
    /// True if it has read to the end after the regions had agreed.
    pub is_complete: bool,
}

/// Experiences of the clients.
#[derive(Debug, Default)]
pub struct Payments {
    /// Clients that still write.
    pub busy: BTreeSet<String>,
    /// Payloads of the acknowledged payments.
    pub acknowledged: BTreeSet<String>,
    /// Readers by name.
    pub readers: BTreeMap<String, Received>,
    /// Number of sales that were refused for lack of a home or a policy.
    pub refused_sales: u64,
    /// Names and owners that each projection has got.
    pub tables: BTreeMap<String, Vec<(String, String)>>,
}

/// Compares the experiences with a log that was never purged.
pub fn check(expectations: &Expectations, log: &[Stored], payments: &Payments) -> Verdict {
    let mut verdict =
        Verdict::new("defaults", "by default, a payment counts once, and a seat is sold once");
    let of = |name: &'static str| log.iter().filter(move |one| category(&one.event.stream) == name);
    let text = |one: &Stored| String::from_utf8_lossy(&one.event.payload).into_owned();
    let nothing_is_lost = expectations.forgetful().is_empty();
    let stored = counted(of(PAID).map(text));
    verdict.reach(
        "a payment that two regions have stored",
        stored.values().filter(|n| **n > 1).count() as u64,
    );
    verdict.reach("a sale without a home or a policy", payments.refused_sales);
    for payment in payments.acknowledged.iter().filter(|_| nothing_is_lost) {
        verdict.check(stored.contains_key(payment), || {
            format!("{payment} was acknowledged, but is not stored")
        });
    }
    for (name, reader) in &payments.readers {
        let got = counted(reader.payments.iter().cloned());
        for (payment, times) in &got {
            verdict.check(*times == 1, || format!("{name} got {payment} {times} times"));
        }
        let waits = reader.is_global && !expectations.hold_back().is_empty();
        for payment in stored.keys().filter(|_| reader.is_complete && nothing_is_lost && !waits) {
            verdict.check(got.contains_key(payment), || format!("{name} never got {payment}"));
        }
    }
    let invoices = counted(of(BILLED).map(text));
    verdict.reach(
        "an invoice for a payment that two regions have stored",
        invoices.keys().filter(|it| stored.get(*it) > Some(&1)).count() as u64,
    );
    for (payment, times) in &invoices {
        verdict.check(*times == 1, || format!("{payment} was invoiced {times} times"));
    }
    // The group keeps the order in which a region has written to a stream.
    let mut skipped = BTreeMap::new();
    for one in of(PAID).filter(|_| nothing_is_lost) {
        let (payment, line) = (text(one), (&one.event.stream, &one.dot.origin));
        if !invoices.contains_key(&payment) {
            skipped.entry(line).or_insert(payment);
        } else if stored[&payment] == 1 {
            let earlier = skipped.remove(&line);
            verdict.check(earlier.is_none(), || {
                format!("{payment} was invoiced, but the earlier {earlier:?} never")
            });
        }
    }
    for (seat, times) in counted(of(SEATS).map(|one| one.event.stream.to_string())) {
        verdict.check(times == 1, || format!("{seat} was sold {times} times"));
    }
    let claims = counted(of(CLAIMS).map(|one| one.event.stream.to_string()));
    let mut owners = BTreeMap::new();
    for (projection, rows) in payments.tables.iter().filter(|_| nothing_is_lost) {
        for (name, owner) in rows {
            let (first, other) = *owners.entry(name).or_insert((projection, owner));
            verdict.check(other == owner, || {
                format!("{name} belongs to {other} in {first}, and to {owner} in {projection}")
            });
        }
    }
    let contested = owners.keys().filter(|name| claims.get(**name) > Some(&1)).count();
    verdict.reach("a projected name that two regions have claimed", contested as u64);
    verdict
}

fn counted(all: impl Iterator<Item = String>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    all.for_each(|one| *counts.entry(one).or_default() += 1);
    counts
}
