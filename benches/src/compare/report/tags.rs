//! Tables of reads by tag and of conditional appends.

use std::fmt::Write as _;

use super::{cell, head, is_own, middle, row};
use crate::compare::tags::{CLIENTS, Call, Costs, PER_COURSE};
use crate::spread::Spread;

/// Returns one table for each kind of call.
pub fn tables(all: &[Costs]) -> String {
    let mut text = String::new();
    if all.is_empty() {
        return text;
    }
    for call in Call::ALL {
        let title = match call {
            Call::Read => &format!("Read of {PER_COURSE} events by tag"),
            Call::Append => "Conditional append with a cursor",
            Call::Claim => "Conditional append without a cursor",
        };
        let _ = write!(text, "\n### {title}, {CLIENTS} clients\n\n");
        let ratios = ["Anabranch's CPU ÷ its", "CPU ÷ that with the short history"];
        head(&mut text, &[&["store", "events", "calls/s", "CPU µs/call"][..], &ratios].concat());
        for costs in all {
            row(&mut text, &cells(all, costs, call));
        }
    }
    text
}

fn cells(all: &[Costs], costs: &Costs, call: Call) -> [String; 6] {
    let ratio = |of: &Costs, to: &Costs| {
        let rounds = of.calls[call as usize].iter().zip(&to.calls[call as usize]);
        Spread::of(rounds.map(|(of, to)| of.server_us / to.server_us))
    };
    let own = all.iter().find(|own| is_own(own.name) && own.events == costs.events);
    let short = all.iter().find(|short| short.name == costs.name && short.events < costs.events);
    let rounds = &costs.calls[call as usize];
    [
        costs.name.to_owned(),
        costs.events.to_string(),
        middle(Spread::by(rounds, |cost| cost.rate)),
        cell(Spread::by(rounds, |cost| cost.server_us)),
        middle(own.filter(|_| !is_own(costs.name)).and_then(|own| ratio(own, costs))),
        middle(short.and_then(|short| ratio(costs, short))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::tags::Cost;

    #[test]
    fn ratios_compare_stores_of_one_size_and_sizes_of_one_store() {
        let measured = [
            ("Anabranch", 1, 10.0),
            ("UmaDB", 1, 40.0),
            ("Anabranch", 10, 12.0),
            ("UmaDB", 10, 60.0),
        ];
        let all = measured.map(|(name, events, server_us)| {
            let calls = Call::ALL.map(|_| vec![Cost { rate: 1.0, server_us }]);
            Costs { name, events, calls }
        });
        let ratios = all.each_ref().map(|costs| cells(&all, costs, Call::Read)[4..].join("|"));
        assert_eq!(ratios, ["|", "0.25|", "|1.20", "0.20|1.50"]);
    }
}
