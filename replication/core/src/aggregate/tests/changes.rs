//! Changes of definitions, and the forms that a definition can choose.

use super::*;

/// Regions that write to one stream. Each holds its own events, and after [`heal`](Self::heal) all others.
pub(super) struct Regions {
    pub(super) definition: Definition,
    events: Vec<Sent>,
    healed: usize,
    /// Identity of the next request. Tests set it back for a retry.
    pub(super) identity: u128,
}

#[derive(Clone)]
pub(super) struct Sent {
    pub(super) dot: Dot,
    pub(super) stamp: Stamp,
    pub(super) held: Context,
    pub(super) identity: u128,
    pub(super) kind: &'static str,
    pub(super) payload: String,
}

impl Sent {
    pub(super) fn input(&self) -> Input<'_> {
        let plain = event(&self.dot, &self.held, self.kind, self.payload.as_bytes());
        Input { stamp: self.stamp, identity: self.identity, ..plain }
    }
}

pub(super) fn defined(fields: Json, on: Json) -> Definition {
    let json = json!({ "category": "c", "version": 1, "fields": fields, "on": on });
    Definition::from_json(&json).unwrap()
}

impl Regions {
    pub(super) fn new(fields: Json) -> Self {
        Self { definition: defined(fields, json!({})), events: Vec::new(), healed: 0, identity: 1 }
    }

    pub(super) fn heal(&mut self) {
        self.healed = self.events.len();
    }

    /// Returns all events in the global order.
    pub(super) fn by_stamp(&self) -> &[Sent] {
        &self.events
    }

    /// Returns the events that a region holds, and then those that it lacks.
    pub(super) fn log(&self, region: &str) -> (Vec<&Sent>, Vec<&Sent>) {
        let (shared, apart) = self.events.split_at(self.healed);
        let (own, others): (Vec<_>, _) =
            apart.iter().partition(|one| one.dot.origin == origin(region));
        (shared.iter().chain(own).collect(), others)
    }

    pub(super) fn append(&mut self, region: &str, kind: &'static str, payload: Json) {
        let mut held = Context::new();
        self.log(region).0.iter().for_each(|one| held.advance(&one.dot.origin, one.dot.seq));
        let dot = dot(region, held.seq(&origin(region)).next().0);
        let stamp = at(self.events.len() as u64 + 1);
        let (identity, payload) = (self.identity, payload.to_string());
        self.events.push(Sent { dot, stamp, held, identity, kind, payload });
        self.identity += 1;
    }

    /// Sends operations, placed against the lists that the region holds.
    pub(super) fn send(&mut self, region: &str, operations: Json) {
        let state = self.fold(self.log(region).0);
        let place = |operation: &Json| {
            let mut json = crate::json::Json::from(operation.clone());
            state.place(&self.definition, &mut json).unwrap();
            json.rounded()
        };
        let operations: Vec<_> = operations.as_array().unwrap().iter().map(place).collect();
        self.append(region, EVENT_TYPE, json!({ "do": operations }));
    }

    pub(super) fn fold<'a>(&self, events: impl IntoIterator<Item = &'a Sent>) -> State {
        let mut state = State::new(&self.definition);
        for one in events {
            if crate::retention::is_marker(one.kind) {
                state.apply_deleted(&self.definition, &one.input(), &Context::new());
            } else {
                let _ = state.apply(
                    &self.definition,
                    &one.input(),
                    &Context::new(),
                    &mut Origins::default(),
                );
            }
        }
        state
    }

    /// Returns the state that all regions reach once they hold all events.
    pub(super) fn state(&self) -> State {
        let states = ["asia", "eu", "us"].map(|region| {
            let (held, others) = self.log(region);
            self.fold(held.into_iter().chain(others))
        });
        let [first, others @ ..] = states;
        for other in others {
            assert_eq!(other.value(&self.definition), first.value(&self.definition));
        }
        first
    }

    pub(super) fn value(&self, field: &str) -> Json {
        self.state().field(&self.definition, field).unwrap()
    }

    /// Returns what a new definition would drop.
    fn dropped_by(&self, new: &Definition) -> Option<String> {
        let mut trial = Trial::of(&self.definition, new)?;
        self.events.iter().for_each(|one| trial.take(&one.input()));
        Some(trial.dropped().to_string())
    }
}

fn shelf() -> Regions {
    let mut regions = Regions::new(json!({ "on_hand": "pn-counter", "note": "lww-register" }));
    let note = json!({ "field": "note", "do": "set", "value": "x" });
    let count = |by: i64| json!({ "field": "on_hand", "do": "increment", "by": by });
    for operations in [json!([count(40), note]), json!([count(25), note]), json!([count(-3)])] {
        regions.send("eu", operations);
    }
    regions
}

#[test]
fn operations_on_a_retired_field_are_skipped_and_the_rest_of_their_events_counts() {
    let mut regions = shelf();
    regions.definition = defined(json!({ "on_hand": "pn-counter" }), json!({}));
    assert_eq!((regions.value("on_hand"), regions.state().bad()), (json!(62), 0));
    regions.definition = defined(json!({ "on_hand": "pn-counter", "note": "flag" }), json!({}));
    assert_eq!((regions.value("on_hand"), regions.state().bad()), (json!(62), 2));
}

#[test]
fn a_trial_counts_what_a_new_version_would_drop() {
    let mut regions = shelf();
    regions.append("eu", "Counted", json!({ "by": 1 }));
    regions.append("eu", "Counted", json!({ "by": 1, "who": "x" }));
    let with = |on_hand: &str, more: Json, statement: &[&str]| {
        let mut fields = json!({ "on_hand": on_hand, "note": "lww-register" });
        fields.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        regions.dropped_by(&defined(fields, json!({ "Counted": statement })))
    };
    assert_eq!(with("pn-counter", json!({ "more": "flag" }), &[]), None);
    assert_eq!(with("pn-counter", json!({}), &["on_hand += $.by"]).unwrap(), "");
    assert_eq!(with("g-counter", json!({}), &[]).unwrap(), "1 operation on on_hand");
    assert_eq!(with("bounded-counter", json!({}), &[]).unwrap(), "3 operations on on_hand");
    for kind in ["lww-register", "ordered"] {
        let dropped = with("pn-counter", json!({ "who": kind }), &["who = $.who"]);
        assert_eq!(dropped.unwrap(), r#"1 event on which "who = $.who" fails"#, "{kind}");
    }
    let without = defined(json!({ "on_hand": "pn-counter" }), json!({}));
    assert_eq!(regions.dropped_by(&without).unwrap(), "2 operations on note");
}

#[test]
fn declarations_of_one_version_keep_each_others_fields_in_any_order() {
    let declare = |region: &str, stamp: u64, version: u32, fields: Json, on: Json| {
        let json = json!({ "category": "c", "version": version, "fields": fields, "on": on });
        (dot(region, 1), at(stamp), json.to_string())
    };
    let all = [
        declare("asia", 9, 1, json!({ "old": "flag" }), json!({})),
        declare(
            "eu",
            1,
            2,
            json!({ "n": "max", "a": "pn-counter" }),
            json!({ "E": ["n offer 1", "a += 1"] }),
        ),
        declare("us", 2, 2, json!({ "n": "min", "b": "flag" }), json!({ "E": ["n offer 2"] })),
    ];
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
        let mut catalog = Catalog::default();
        for (dot, stamp, json) in order.map(|at| all[at].clone()) {
            catalog
                .take(dot, stamp, "$definition-c", "DefinitionDeclared", json.as_bytes())
                .unwrap();
        }
        let merged = catalog.of("c").unwrap().to_json();
        assert_eq!(merged["fields"], json!({ "n": "min", "a": "pn-counter", "b": "flag" }));
        assert_eq!(merged["on"], json!({ "E": ["n offer 2", "a += 1"] }));
        let mut bytes = Vec::new();
        catalog.encode(&mut bytes);
        assert_eq!(Catalog::decode(&mut Reader::new(bytes.into())), Ok(catalog));
    }
}

#[test]
fn a_loop_applies_a_statement_to_each_line_of_an_order() {
    let mut regions = Regions::new(json!({ "n": "flag" }));
    let fields =
        json!({ "qty": "map of pn-counter", "total": "pn-counter", "sum": "ordered from 0" });
    let on = json!({ "Ordered": [
        "qty[@item.sku] += @item.qty for each $.lines when exists @item.sku",
        "total += 1 + @item.price * @item.qty for each $.lines",
        "sum += @item.qty for each $.lines",
    ] });
    regions.definition = defined(fields, on);
    assert_eq!(regions.definition.to_json()["format"], 4);
    let tea = json!({ "sku": "tea", "price": 0.1, "qty": 3 });
    regions.append("eu", "Ordered", json!({ "lines": [tea, tea, { "price": 2, "qty": 1 }] }));
    regions.append("eu", "Ordered", json!({ "lines": 5 }));
    regions.append("eu", "Ordered", json!({ "lines": vec![tea; 1001] }));
    assert_eq!([regions.value("qty"), regions.value("total")], [json!({ "tea": 6 }), json!(5.6)]);
    assert_eq!(regions.state().bad(), 2);
    let mut ordered = Ordered::new(&regions.definition);
    let first = regions.events[0].input();
    ordered.apply(&regions.definition, &first, &Context::new(), &mut Origins::default()).unwrap();
    assert_eq!(ordered.value(&regions.definition)["sum"], json!(7));
    let alone = Statement::parse("total += @item.qty", &regions.definition.fields).unwrap_err();
    assert_eq!(alone.to_string(), "at byte 9: @item needs a loop, such as: for each $.lines");
}

#[test]
fn a_removal_wins_over_concurrent_writes_if_the_map_says_so() {
    for removal in [
        json!({ "field": "qty", "key": "tea", "do": "remove-key" }),
        json!({ "field": "qty", "do": "clear" }),
    ] {
        let mut regions = Regions::new(json!({ "qty": "map of pn-counter, remove-wins" }));
        let add = |by: i64| json!([{ "field": "qty", "key": "tea", "do": "increment", "by": by }]);
        regions.send("eu", add(3));
        regions.heal();
        regions.send("eu", json!([removal]));
        regions.send("us", add(-1));
        assert_eq!(regions.value("qty"), json!({}));
        regions.send("eu", add(2));
        assert_eq!(regions.value("qty"), json!({ "tea": 2 }));
    }
}

#[test]
fn losers_cannot_be_ignored_by_fields_that_take_nothing_back() {
    let read = |kind: &str, losers: &str| {
        let json =
            json!({ "category": "c", "version": 1, "fields": { "n": kind }, "losers": losers });
        Definition::from_json(&json).map(|read| read.to_json()).map_err(|bad| bad.to_string())
    };
    assert_eq!(read("flag", "ignore").unwrap()["losers"], "ignore");
    assert_eq!(read("bounded-counter", "count").unwrap()["format"], 4);
    assert!(read("flag", "drop").unwrap_err().starts_with("losers: is neither"));
    for kind in ["bounded-counter", "ordered"] {
        assert!(read(kind, "ignore").unwrap_err().starts_with("losers: cannot be ignored"));
    }
}

#[test]
fn a_retry_does_not_bring_back_a_write_that_was_taken_back() {
    let with = |does: &str, value: i64| json!({ "field": "f", "do": does, "value": value });
    let under_key = |does: &str| json!({ "field": "f", "key": "k", "do": does, "value": 1 });
    for (kind, write, undo, wanted) in [
        ("lww-register", with("set", 1), with("set", 2), json!(2)),
        ("mv-register", with("set", 1), with("set", 2), json!([2])),
        ("mv-register", with("set", 1), with("clear", 0), json!([])),
        ("max", with("offer", 1), with("clear", 0), json!(null)),
        ("or-set", with("add", 1), with("remove", 1), json!([])),
        ("flag", with("enable", 0), with("disable", 0), json!(false)),
        ("map of pn-counter", under_key("increment"), under_key("remove-key"), json!({})),
        ("map of lww-register", under_key("set"), under_key("remove-key"), json!({})),
    ] {
        // The write is taken back where it was tried first, or where it was tried again.
        for steps in [[("eu", 1), ("eu", 2), ("us", 1)], [("eu", 1), ("us", 1), ("us", 2)]] {
            let mut regions = Regions::new(json!({ "f": kind }));
            for (region, identity) in steps {
                regions.identity = identity;
                regions.send(region, json!([if identity == 1 { &write } else { &undo }]));
            }
            assert_eq!(regions.value("f"), wanted, "{kind} {steps:?}");
        }
    }
}

#[test]
fn retries_in_opposite_orders_leave_a_value() {
    for (kind, wanted) in [("lww-register", json!(1)), ("mv-register", json!([1, 2]))] {
        let mut regions = Regions::new(json!({ "f": kind }));
        for (region, identity) in [("eu", 1_u8), ("eu", 2), ("us", 2), ("us", 1)] {
            regions.identity = identity.into();
            regions.send(region, json!([{ "field": "f", "do": "set", "value": identity }]));
        }
        assert_eq!(regions.value("f"), wanted);
    }
}

#[test]
fn a_write_that_has_seen_one_copy_of_a_removal_has_seen_the_removal() {
    let add = |by: i64| json!({ "field": "qty", "key": "tea", "do": "increment", "by": by });
    let remove = json!({ "field": "qty", "key": "tea", "do": "remove-key" });
    let clear = json!({ "field": "qty", "do": "clear" });
    for (retried, tea) in [(json!([remove]), 2), (json!([clear]), 2), (json!([remove, add(5)]), 7)]
    {
        let mut regions = Regions::new(json!({ "qty": "map of pn-counter, remove-wins" }));
        regions.send("eu", json!([add(3)]));
        regions.heal();
        regions.send("eu", retried.clone());
        regions.identity -= 1;
        regions.send("us", retried.clone());
        regions.send("us", json!([add(2)]));
        regions.send("asia", json!([add(100)]));
        assert_eq!(regions.value("qty"), json!({ "tea": tea }), "{retried}");
    }
}

#[test]
fn a_statement_that_fails_takes_nothing_from_the_others() {
    let mut regions = Regions::new(json!({ "n": "flag" }));
    let fields = json!({
        "paid": "ordered from 0", "card": "ordered", "sum": "pn-counter", "cards": "or-set", "lines": "pn-counter",
    });
    let statements = [
        "card = $.card",
        "paid += $.amount",
        "cards add $.card",
        "sum += $.amount",
        "sum += $.tip",
        "lines += @item for each $.lines",
        "paid += @item for each $.lines",
    ];
    regions.definition = defined(fields, json!({ "Paid": statements }));
    regions.append("eu", "Paid", json!({ "amount": 5, "lines": [1, "two"] }));
    assert_eq!([regions.value("sum"), regions.value("lines")], [5, 0]);
    let mut ordered = Ordered::new(&regions.definition);
    let paid = regions.events[0].input();
    let bad = ordered.apply(&regions.definition, &paid, &Context::new(), &mut Origins::default());
    assert_eq!(
        bad.unwrap_err().to_string(),
        r#""card = $.card": there is no $.card in the payload"#
    );
    assert_eq!(ordered.value(&regions.definition)["paid"], json!(5));
    assert_eq!((regions.state().bad(), ordered.bad()), (1, 1));
}

#[test]
fn a_trial_finds_what_a_bad_event_would_lose() {
    let with = |statements: Json| {
        defined(json!({ "n": "pn-counter", "who": "or-set" }), json!({ "E": statements }))
    };
    let mut regions = Regions::new(json!({ "n": "flag" }));
    regions.definition = with(json!(["n += $.n", "who add $.who"]));
    regions.append("eu", "E", json!({ "n": 1 }));
    assert_eq!(regions.dropped_by(&with(json!(["n += $.n", "who add $.name"]))).unwrap(), "");
    let dropped = regions.dropped_by(&with(json!(["who add $.who", "n += $.m"])));
    assert_eq!(dropped.unwrap(), r#"1 event on which "n += $.m" fails"#);
}

#[test]
fn an_aggregate_exists_while_it_has_an_event_that_is_not_deleted() {
    let mut regions = Regions::new(json!({ "n": "pn-counter" }));
    assert!(!regions.state().exists());
    regions.append("eu", "$stream-deleted", Json::Null);
    assert!(!regions.state().exists());
    regions.append("eu", "Noted", Json::Null);
    assert!(regions.state().exists());
}

#[test]
fn a_new_definition_has_no_statement_that_can_never_succeed() {
    let check = |statement: &str| {
        let fields = json!({ "r": "lww-register", "n": "pn-counter" });
        defined(fields, json!({ "E": [statement] })).check_new().map_err(|bad| bad.to_string())
    };
    for (statement, problem) in [
        (r#"r = $.first + " " + $.last"#, r#"" " is text, but a number is needed there"#),
        (r#"r = $.nick or "none""#, r#""none" is text, but a boolean is needed there"#),
        ("n += @region", "@region is text, but a number is needed there"),
        ("n += 1 when $.n + 1", "$.n + 1 is a number, but a boolean is needed there"),
        (r#"n += 1 when @time > "noon""#, "a number cannot be compared with text"),
    ] {
        assert!(check(statement).unwrap_err().ends_with(problem), "{:?}", check(statement));
    }
    assert_eq!(
        check(r#"r = max($.a, "x") when @region > $.b and not exists $.c or @type != 1"#),
        Ok(())
    );
    let dotted = json!({ "category": "c", "version": 1, "fields": { "n": "flag" }, "on": { "order": { "placed": [] } } });
    assert!(
        Definition::from_json(&dotted)
            .unwrap_err()
            .to_string()
            .ends_with(r#"needs quotes: "order.placed""#)
    );
}

fn renamed(version: u32, fields: Json, formerly: Json) -> Result<Definition, BadDefinition> {
    Definition::from_json(
        &json!({ "category": "c", "version": version, "fields": fields, "formerly": formerly }),
    )
}

#[test]
fn a_renamed_field_keeps_its_operations() {
    let mut regions = shelf();
    let fields = json!({ "stock": "pn-counter", "note": "lww-register" });
    let next = renamed(2, fields.clone(), json!({ "stock": ["on_hand"] })).unwrap();
    assert_eq!(Definition::from_json(&next.to_json()).as_ref(), Ok(&next));
    assert_eq!(regions.dropped_by(&next).unwrap(), "");
    regions.definition = next;
    regions.send("us", json!([{ "field": "stock", "do": "increment", "by": 8 }]));
    assert_eq!((regions.value("stock"), regions.state().bad()), (json!(70), 0));
    let forgetful = renamed(3, fields, json!({})).unwrap();
    assert_eq!(regions.dropped_by(&forgetful).unwrap(), "3 operations on stock");
}

#[test]
fn a_rename_and_another_change_of_the_same_version_both_count() {
    let mut regions = shelf();
    let renaming =
        renamed(2, json!({ "stock": "pn-counter" }), json!({ "stock": ["on_hand"] })).unwrap();
    let other = renamed(2, json!({ "on_hand": "pn-counter", "up": "flag" }), json!({})).unwrap();
    let mut catalog = Catalog::default();
    for (nth, one) in (1..).zip([&regions.definition, &renaming, &other]) {
        let (stream, json) = ("$definition-c", one.to_json().to_string());
        catalog
            .take(dot("eu", nth), at(nth), stream, "DefinitionDeclared", json.as_bytes())
            .unwrap();
    }
    regions.definition = Definition::clone(catalog.of("c").unwrap());
    assert_eq!([regions.value("stock"), regions.value("on_hand")], [62, 62]);
    assert_eq!(regions.dropped_by(&other).unwrap(), "", "the old field still has them all");
    let both =
        renamed(3, json!({ "stock": "pn-counter", "on_hand": "pn-counter" }), json!({})).unwrap();
    assert_eq!(regions.dropped_by(&both).unwrap(), "3 operations on stock");
}

#[test]
fn a_wrong_former_name_is_refused() {
    let fields = json!({ "a": "max", "b": "max", "left": "bounded-counter", "o": "ordered" });
    for (formerly, wanted) in [
        (json!(["a"]), "formerly: is not a table"),
        (json!({ "old": ["a"] }), "formerly.old: is not a field"),
        (json!({ "a": "old" }), "is not an array of field names"),
        (json!({ "a": ["a b"] }), "is not an array of field names"),
        (json!({ "a": ["a"] }), "has the present name"),
        (json!({ "a": ["b"] }), "has b, which is also a field"),
        (json!({ "left": ["old"] }), "is a bounded-counter"),
        (json!({ "o": ["old"] }), "only change its statements"),
    ] {
        let error =
            renamed(1, fields.clone(), formerly).and_then(|new| new.check_new()).unwrap_err();
        assert!(error.to_string().contains(wanted), "{error}");
    }
}

#[test]
fn insertions_know_their_ids_and_a_read_takes_a_range() {
    let mut regions = Regions::new(json!({ "l": "list" }));
    let insert = |value: u32| json!({ "field": "l", "do": "insert", "value": value });
    let mut ids = Vec::new();
    for operations in [json!([insert(0)]), json!([insert(1), insert(2)]), json!([insert(3)])] {
        regions.send("eu", operations);
        let sent = regions.by_stamp().last().unwrap();
        ids.extend(Operations::from_json(sent.payload.as_bytes()).unwrap().inserted(sent.identity));
    }
    let all = Vec::from_iter((0..).zip(ids).map(|(value, id)| json!({ "id": id, "value": value })));
    let ranges = [
        ("..", 0..4),
        ("1..3", 1..3),
        ("-1..", 3..4),
        ("..-3", 0..1),
        ("2..99", 2..4),
        ("3..1", 0..0),
        ("-99..1", 0..1),
    ];
    for (text, range) in ranges {
        let mut selection = Selection::default();
        selection.add(&regions.definition, "l", &[text.to_owned()]).unwrap();
        let selected = regions.state().select(&regions.definition, &selection);
        assert_eq!(selected["l"].rounded(), json!(all[range]), "{text}");
        assert!(selection.add(&regions.definition, "l", &["0..0".to_owned()]).is_err());
    }
    let error = Selection::default().add(&regions.definition, "l", &["3".to_owned()]).unwrap_err();
    assert!(error.contains("name a range"), "{error}");
}

#[test]
fn a_clear_that_has_seen_two_retried_writes_ends_both() {
    for (kind, verb, nothing) in [
        ("max", "offer", json!(null)),
        ("lww-register", "set", json!(null)),
        ("mv-register", "set", json!([])),
    ] {
        let mut regions = Regions::new(json!({ "f": kind }));
        for (first, value) in [("eu", 5), ("asia", 3)] {
            let write = json!([{ "field": "f", "do": verb, "value": value }]);
            regions.send(first, write.clone());
            regions.identity -= 1;
            regions.send("us", write);
        }
        regions.send("us", json!([{ "field": "f", "do": "clear" }]));
        assert_eq!(regions.value("f"), nothing, "{kind}");
    }
}
