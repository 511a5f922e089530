//! Results that users expect of losers, merged definitions, bad events, sessions and deleted aggregates.

use super::*;

fn with_statements(category: &str, version: u32, fields: Value, on: Value) -> Value {
    let mut definition = definition(category, version, fields);
    definition["on"] = on;
    definition
}

#[test]
fn one_region_does_what_users_expect() {
    let (_dir, mut regions) = regions_down(["eu"]);
    let [http] = http::start(&mut regions, 1);
    let cases: &[fn(&Side)] = &[
        a_session_edits_the_list_that_it_has_read,
        a_deleted_aggregate_is_gone,
        unfit_requests_are_refused,
        an_operation_can_expect_a_revision,
        an_insertion_returns_its_id,
        a_strict_definition_refuses_bad_events,
        a_renamed_field_serves_old_programs,
        the_feed_waits_for_a_change,
    ];
    run_all(&Side::new(&regions[0], http), cases);
}

fn a_session_edits_the_list_that_it_has_read(eu: &Side) {
    eu.define(&definition("shop", 1, json!({ "l": "list" })));
    for item in ["milk", "eggs", "tea"] {
        eu.operate("shop-1", &[&format!("l insert {item:?}")]);
    }
    let dir = tempfile::tempdir().unwrap();
    let session = dir.path().join("session").display().to_string();
    let edit = |edit| ["do", "shop-1", edit, "--observed", "--session", &session];
    eu.run(&format!("read --stream shop-1 --session {session}"));
    assert!(eu.commands.refused(&edit("l delete at 0")).contains("has not read the aggregate"));
    eu.commands.done(&["get", "shop-1", "--session", &session]);
    eu.commands.done(&edit(r#"l insert "rice" at 0"#));
    eu.operate("shop-1", &[r#"l insert "jam" at 0"#]);
    eu.run(&format!("append other-1 Noted --session {session}"));
    eu.commands.done(&edit("l delete at 3"));
    assert_eq!(eu.list("shop-1", " "), "jam rice milk eggs");
    assert!(eu.commands.refused(&edit("l delete at 0")).contains("run `aggregate get`"));
    eu.commands.done(&["get", "shop-1", "--session", &session]);
    eu.commands.done(&edit("l delete at 0"));
    assert_eq!(eu.list("shop-1", " "), "rice milk eggs");
}

fn a_deleted_aggregate_is_gone(eu: &Side) {
    let fields = json!({ "left": "bounded-counter", "status": "ordered from \"new\"" });
    eu.define(&definition("article", 1, fields));
    eu.operate("article-gone", &["left += 5"]);
    eu.operate("article-low", &["left += 2"]);
    eu.run("delete article-gone");
    for condition in ["left < 3", r#"status.tentative == "new""#] {
        let found = eu.commands.done(&["query", "article", "--where", condition]);
        assert!(found.starts_with("article-low ") && found.lines().count() == 1, "{found}");
    }
    assert!(text(&eu.run("aggregate get article-gone").stderr).contains("does not exist"));
    for (stream, exists) in [("gone", false), ("never", false), ("low", true)] {
        assert_eq!(
            eu.http.get(&format!("aggregates/article-{stream}")).json(200)["exists"],
            exists
        );
    }
    let listed =
        |condition: &str| eu.http.get(&format!("categories/article/aggregates?where={condition}"));
    assert_eq!(listed("left%3C3").json(200)["aggregates"][0]["stream"], "article-low");
    assert_eq!(listed("left%3C3&where=left%3E2").json(200)["aggregates"], json!([]));
    listed("left").refuses(400, "one of ==");
}

fn unfit_requests_are_refused(eu: &Side) {
    let fields = json!({ "r": "lww-register", "m": "map of flag" });
    let hopeless = with_statements("doc", 1, fields, json!({ "E": [r#"r = $.nick or "none""#] }));
    eu.force(&hopeless, "a boolean is needed");
    eu.define(&hopeless);
    let twice =
        r#"{"category": "x", "version": 1, "fields": {"f": "flag"}, "on": {"E": [], "E": []}}"#;
    eu.http.post("definitions", twice).refuses(400, "twice");
    let operate =
        |one: &str| eu.http.post("aggregates/doc-1", &format!(r#"{{"operations": [{one}]}}"#));
    operate(r#"{"field": "m", "key": "a", "key": "b", "do": "enable"}"#).refuses(400, "twice");
    let large = json!({ "field": "r", "do": "set", "value": vec![json!({ "a": 0 }); 2_000] });
    operate(&large.to_string()).refuses(400, "its value may have at most 4096");
}

fn an_operation_can_expect_a_revision(eu: &Side) {
    eu.define(&definition("month", 1, json!({ "n": "pn-counter" })));
    let open = ["do", "month-1", "n += 100", "--expect", "none"];
    eu.commands.done(&open);
    eu.commands.refused(&open);
    let set = json!({ "operations": [{ "field": "n", "do": "set", "value": 7 }], "expected_revision": 0 });
    eu.post("set", "month-1", set.clone());
    assert_eq!(eu.post("set", "month-1", set.clone())["repeated"], true);
    eu.http.post("aggregates/month-1", &set.to_string()).refuses(409, "month-1");
    assert_eq!(eu.get("month-1", 1)["value"]["n"], 7);
}

fn an_insertion_returns_its_id(eu: &Side) {
    eu.define(&definition("text", 1, json!({ "l": "list" })));
    let printed = eu.commands.done(&["do", "text-1", r#"l insert "a""#, r#"l insert "d""#]);
    let ids = Vec::from_iter(printed.split_once(", inserted ").unwrap().1.split_whitespace());
    let insert = |value, after| json!({ "operations": [{ "field": "l", "do": "insert", "value": value, "after": after }] });
    let keyed = eu.post("b", "text-1", insert("b", ids[0]))["inserted"][0].take();
    assert_eq!(eu.post("b", "text-1", insert("b", ids[0]))["inserted"][0], keyed);
    let plain =
        eu.http.post("aggregates/text-1", &insert("c", keyed.as_str().unwrap()).to_string());
    let ids = [json!(ids[0]), keyed, plain.json(200)["inserted"][0].take(), json!(ids[1])];
    let all = Vec::from_iter(
        ids.iter().zip(["a", "b", "c", "d"]).map(|(id, value)| json!({ "id": id, "value": value })),
    );
    let range = |range| {
        eu.http.get(&format!("aggregates/text-1?select=l%5B{range}%5D")).json(200)["value"]["l"]
            .take()
    };
    assert_eq!([range(".."), range("-2..")], [json!(all), json!(all[2..])]);
}

fn a_strict_definition_refuses_bad_events(eu: &Side) {
    let on = json!({ "Sold": ["total += $.amount"] });
    let mut strict = with_statements("strict", 1, json!({ "total": "pn-counter" }), on);
    strict["bad_events"] = "refuse".into();
    eu.define(&strict);
    let append = |data: Value| {
        eu.http.post(
            "streams/strict-1",
            &json!({ "events": [{ "type": "Sold", "data": data }] }).to_string(),
        )
    };
    append(json!({ "sum": 4 })).refuses(400, "there is no $.amount in the payload");
    append(json!({ "amount": 5 })).json(200);
    eu.operate("strict-1", &["total += 1"]);
    eu.run("append strict-2 Sold --meta recovered-from=us/1:7");
    let shown = eu.get("strict-1", 1);
    assert_eq!([&shown["value"]["total"], &shown["events"]], [6, 2]);
}

fn a_renamed_field_serves_old_programs(eu: &Side) {
    eu.define(&definition("moved", 1, json!({ "old": "list", "n": "pn-counter" })));
    let count = json!({ "operations": [{ "field": "n", "do": "increment", "by": 2 }] });
    eu.post("count", "moved-1", count.clone());
    eu.operate("moved-1", &[r#"old insert "a""#]);
    let mut next = definition("moved", 2, json!({ "l": "list", "sum": "pn-counter" }));
    eu.http.post("definitions", &next.to_string()).refuses(409, "would drop 1 operation on n");
    next["formerly"] = json!({ "l": ["old"], "sum": ["n"] });
    eu.define(&next);
    assert_eq!(eu.post("count", "moved-1", count)["repeated"], true);
    eu.operate("moved-1", &[r#"old insert "b" at 0"#, "n += 1"]);
    let value = eu.get("moved-1", 2)["value"].take();
    assert_eq!(
        json!([value["sum"], value["l"][0]["value"], value["l"][1]["value"]]),
        json!([3, "b", "a"])
    );
}

fn the_feed_waits_for_a_change(eu: &Side) {
    eu.define(&definition("fed", 1, json!({ "n": "pn-counter" })));
    eu.operate("fed-1", &["n += 1"]);
    let after = |of: &str, page: &Value| {
        let cursor = page["cursor"].as_str().unwrap_or_default();
        eu.http.get(&format!("categories/{of}/aggregates/changes?poll_ms=30000&cursor={cursor}"))
    };
    let first = eu.http.get("categories/fed/aggregates/changes").json(200);
    assert_eq!(
        [&first["reset"], &first["caught_up"], &first["aggregates"][0]["exists"]],
        [true; 3]
    );
    let second = std::thread::scope(|threads| {
        threads.spawn(|| eu.run("delete fed-1"));
        after("fed", &first).json(200)
    });
    assert_eq!([&second["reset"], &second["aggregates"][0]["exists"]], [false; 2]);
    after("other", &second).refuses(400, "belongs to the category fed");
    after("fed", &json!({ "cursor": "0161" })).refuses(400, "cursor");
}

#[test]
fn two_regions_do_what_users_expect() {
    let (_dir, mut regions, link) = two_linked_regions_down();
    let [eu, us] = http::start(&mut regions, 1);
    let sides = [Side::new(&regions[0], eu), Side::new(&regions[1], us)];
    let cases: &[fn(&Two)] = &[
        the_winner_of_a_seat_keeps_her_payment,
        a_retried_removal_leaves_later_additions,
        merged_definitions_keep_or_name_each_change,
        a_new_statement_takes_nothing_from_an_old_field,
        a_second_version_waits_for_the_other_region,
    ];
    run_all(&Two { sides, link }, cases);
}

fn the_winner_of_a_seat_keeps_her_payment(two: &Two) {
    let [eu, us] = &two.sides;
    let fields = json!({ "holder": "lww-register", "paid": "pn-counter" });
    let on = json!({ "Taken": ["holder = $.by"], "Paid": ["paid += $.amount"] });
    let mut seat = with_statements("seat", 1, fields, on);
    seat["losers"] = "ignore".into();
    eu.define(&seat);
    two.apart(|| {
        eu.run(r#"append seat-1 Taken --data {"by":"ada"}"#);
        us.run(r#"append seat-1 Taken --data {"by":"eve"}"#);
        eu.run(r#"append seat-1 Paid --data {"amount":50}"#);
        us.run(r#"append seat-1 Paid --data {"amount":70}"#);
    });
    for (policy, holder, paid) in [("first", "ada", 50), ("last", "eve", 70)] {
        eu.run(&format!("conflicts policy seat {policy}-writer-wins"));
        two.agree();
        for side in &two.sides {
            assert_eq!(side.get("seat-1", 1)["value"], json!({ "holder": holder, "paid": paid }));
            let read = text(&side.run("read --stream seat-1 --conflicts").stdout);
            let won = Vec::from_iter(read.lines().filter(|line| line.contains(" won, ")));
            assert!(won.len() == 2 && won[0].contains(holder), "{read}");
            assert!(won[1].contains(&format!(":{paid}}}")), "{read}");
        }
    }
}

fn a_retried_removal_leaves_later_additions(two: &Two) {
    let [eu, us] = &two.sides;
    eu.define(&definition("cart", 1, json!({ "n": "map of pn-counter, remove-wins" })));
    eu.operate("cart-1", &["n[tea] += 3"]);
    let remove = json!({ "operations": [{ "field": "n", "key": "tea", "do": "remove-key" }] });
    two.apart(|| {
        eu.post("remove", "cart-1", remove.clone());
        us.post("remove", "cart-1", remove.clone());
        us.operate("cart-1", &["n[tea] += 2"]);
    });
    for side in &two.sides {
        assert_eq!(side.get("cart-1", 1)["value"]["n"], json!({ "tea": 2 }));
    }
}

fn merged_definitions_keep_or_name_each_change(two: &Two) {
    let [eu, us] = &two.sides;
    let till =
        |version, on: Value| with_statements("till", version, json!({ "n": "pn-counter" }), on);
    let (paid, refunded) = (["n += $.n"], ["n -= $.n"]);
    eu.define(&till(1, json!({ "Paid": paid })));
    eu.run(r#"append till-1 Paid --data {"n":100}"#);
    let refunding = till(2, json!({ "Paid": paid, "Refunded": refunded }));
    two.apart(|| {
        eu.define(&refunding);
        eu.run(r#"append till-1 Refunded --data {"n":30}"#);
        let mut noting = till(2, json!({ "Paid": paid }));
        noting["fields"]["note"] = "flag".into();
        us.define(&noting);
    });
    for side in &two.sides {
        let merged = json!({ "n": 70, "note": false });
        eventually("both changes count", || side.get("till-1", 2)["value"] == merged);
        side.define(&refunding);
    }
    let tipping = |tip: &str| {
        let mut tipping = till(3, json!({ "Paid": paid, "Refunded": refunded, "Tipped": [tip] }));
        tipping["fields"]["note"] = "flag".into();
        tipping
    };
    two.apart(|| {
        eu.define(&tipping("n += 1"));
        us.define(&tipping("n += 2"));
    });
    let listed = eu.commands.done(&["list", "till"]);
    assert!(listed.contains("not in force") && listed.contains("Tipped: n += 1"), "{listed}");
    let refused = text(&eu.commands.define(&tipping("n += 1")).stderr);
    assert!(refused.contains("Not in force: Tipped: n += 1"), "{refused}");
    eu.define(&tipping("n += 2"));
}

fn a_new_statement_takes_nothing_from_an_old_field(two: &Two) {
    let [eu, us] = &two.sides;
    let fields = json!({ "total": "pn-counter", "by": "map of pn-counter" });
    eu.define(&with_statements("sale", 1, fields.clone(), json!({ "Sold": ["total += $.n"] })));
    two.apart(|| {
        us.run(r#"append sale-1 Sold --data {"n":40}"#);
        let on = json!({ "Sold": ["total += $.n", "by[$.channel] += $.n"] });
        eu.define(&with_statements("sale", 2, fields.clone(), on));
        eu.run(r#"append sale-1 Sold --data {"n":5,"channel":"web"}"#);
    });
    for side in &two.sides {
        assert_eq!(side.get("sale-1", 2)["value"], json!({ "total": 45, "by": { "web": 5 } }));
        assert!(side.commands.done(&["query", "sale"]).contains("has bad events"));
    }
}

fn a_second_version_waits_for_the_other_region(two: &Two) {
    let [eu, us] = &two.sides;
    let with = |version, names: &[&str]| {
        let fields = Value::from_iter(names.iter().map(|name| (*name, "pn-counter")));
        definition("twice", version, fields)
    };
    eu.define(&with(1, &["a"]));
    two.apart(|| {
        us.define(&with(2, &["a", "of_us"]));
        us.operate("twice-1", &["of_us += 4"]);
        eu.define(&with(2, &["a", "b"]));
        let third = with(3, &["a", "b", "c"]).to_string();
        eu.http
            .post("definitions", &third)
            .refuses(503, "not all regions have confirmed version 2");
    });
    assert_eq!(eu.get("twice-1", 2)["value"], json!({ "a": 0, "b": 0, "of_us": 4 }));
    let unaware = text(&us.commands.define(&with(3, &["a", "of_us", "c"])).stderr);
    assert!(unaware.contains(r#"has added to version 2: b = "pn-counter""#), "{unaware}");
    eu.define(&with(3, &["a", "b", "c", "of_us"]));
    eu.define(&with(4, &["a", "c", "of_us"]));
}
