//! The right value of bounded counters.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::Operation;

pub(super) const KIND: &str = "bounded-counter";

/// Returns the value of the counter, and the rights of each region.
///
/// A repeated spend costs nothing. A repeated earn is a debt, because its rights may be spent already. The
/// regions pay the debt in the order of their names.
pub(super) fn value(all: &[&Operation<'_>]) -> Json {
    let mut gross: BTreeMap<&str, i64> = BTreeMap::new();
    let mut debt = 0;
    for one in all {
        let own = Some(one.event.region.as_str());
        let (from, to) = match one.verb {
            "earn" => (None, own),
            "spend" if one.is_marked_repeat() => continue,
            "spend" => (own, None),
            "pass" => (own, one.json["to"].as_str()),
            _ => (one.json["from"].as_str(), own),
        };
        from.inspect(|from| *gross.entry(from).or_default() -= one.by());
        to.inspect(|to| *gross.entry(to).or_default() += one.by());
        if one.verb == "earn" && one.is_marked_repeat() {
            debt += one.by();
        }
    }
    for rights in gross.values_mut() {
        let paid = debt.min(*rights).max(0);
        *rights -= paid;
        debt -= paid;
    }
    gross.retain(|_, rights| *rights != 0);
    let mut value = json!({ "rights": gross, "value": gross.values().sum::<i64>() });
    if debt > 0 {
        value["oversold"] = debt.into();
    }
    value
}
