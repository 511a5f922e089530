//! The work for an event or a read does not grow with the events that wait for another region.

use super::changes::defined;
use super::*;

/// One field whose events never become stable.
struct Waiting {
    definition: Definition,
    state: State,
    written: Context,
}

impl Waiting {
    fn new(kind: &str, statement: &str) -> Self {
        let definition = defined(json!({ "f": kind }), json!({ "E": [statement] }));
        Self { state: State::new(&definition), definition, written: Context::new() }
    }

    /// Applies the next event of a region that holds only its own. Each region has its own clock, which counts its events.
    fn append(&mut self, region: &str) {
        let nth = self.written.seq(&origin(region)).0;
        let (dot, held) = (dot(region, nth + 1), cut(&[(region, nth)]));
        let key = format!("k{}", nth % 20);
        let payload =
            json!({ "n": nth, "less": -(nth as i64), "key": key, "patch": { &key: nth } });
        let payload = payload.to_string();
        let identity = u128::from(self.written.events());
        let plain = event(&dot, &held, "E", payload.as_bytes());
        let input = Input { stamp: at(nth + 1), identity, ..plain };
        let none = Context::new();
        self.state.apply(&self.definition, &input, &none, &mut Origins::default()).unwrap();
        self.written.advance(&dot.origin, dot.seq);
    }

    fn read(&mut self) {
        self.state.select(&self.definition, &Selection::default());
    }
}

#[test]
fn a_read_looks_only_at_what_has_changed() {
    for (kind, statement) in [
        ("pn-counter", "f += 1"),
        ("map of pn-counter", "f[$.key] += 1"),
        ("document", "f merge $.patch"),
    ] {
        let [few, many] = [100, 1_000].map(|events| {
            let mut waiting = Waiting::new(kind, statement);
            (0..events).for_each(|_| waiting.append("eu"));
            waiting.read();
            // This event is stamped before nearly all others.
            waiting.append("us");
            steps::of(|| waiting.read())
        });
        assert!(many <= few, "{kind}: {few}, then {many}");
    }
}

#[test]
fn healing_takes_about_the_same_work_for_each_event() {
    for (kind, statement) in [("min", "f offer $.n"), ("max", "f offer $.less")] {
        let [few, many] = [100, 1_000].map(|events| {
            let mut waiting = Waiting::new(kind, statement);
            (0..events).for_each(|_| waiting.append("eu"));
            steps::of(|| (0..events).for_each(|_| waiting.append("us"))) / events
        });
        assert!(many <= 2 * few.max(1), "{kind}: {few}, then {many}");
    }
}
