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
    let tipping =
        |tip: &str| till(3, json!({ "Paid": paid, "Refunded": refunded, "Tipped": [tip] }));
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
