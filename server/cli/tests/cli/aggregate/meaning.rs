//! Values that users mean, after new definitions, retries, deletions and partitions.

mod expectations;

use std::panic::{AssertUnwindSafe, catch_unwind};

use anabranch_client::{Client, EventId, Operation};

use super::*;
use crate::done;
use crate::http::{self, Http};
use crate::link::Link;
use crate::region::{Region, eventually, regions_down, two_linked_regions_down};

/// Runs all cases at one cluster, also after one has failed.
fn run_all<T>(cluster: &T, cases: &[impl Fn(&T)]) {
    let failed =
        cases.iter().filter(|case| catch_unwind(AssertUnwindSafe(|| case(cluster))).is_err());
    assert_eq!(failed.count(), 0, "cases have failed; see above");
}

fn definition(category: &str, version: u32, fields: Value) -> Value {
    json!({ "category": category, "version": version, "fields": fields })
}

/// Region with its commands and its HTTP API.
struct Side<'a> {
    commands: Aggregates<'a>,
    http: Http,
}

impl<'a> Side<'a> {
    fn new(region: &'a Region, http: Http) -> Self {
        Self { commands: Aggregates { at: &region.endpoint }, http }
    }
    /// Runs any command. Its arguments have no spaces.
    fn run(&self, command: &str) -> Output {
        let output = run(command.split(' ').chain(["--endpoint", self.commands.at]));
        assert!(output.status.success(), "{command}: {}", text(&output.stderr));
        output
    }
    /// Declares a definition, and returns the warnings.
    fn define(&self, definition: &Value) -> String {
        let output = self.commands.define(definition);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stderr)
    }
    /// Checks that a definition is refused with these words, and then forces it.
    fn force(&self, definition: &Value, words: &str) {
        let refused = self.commands.define(definition);
        let said = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{definition} was declared");
        assert!(said.contains("nothing was declared") && said.contains(words), "{said}");
        let forced = self.commands.define_with(definition, &["--force"]);
        assert!(forced.status.success(), "{}", text(&forced.stderr));
    }
    fn operate(&self, stream: &str, operations: &[&str]) {
        self.commands.done(&[&["do", stream], operations].concat());
    }
    fn post(&self, key: &str, stream: &str, body: Value) -> Value {
        let http = self.http.with(&format!("Idempotency-Key: {key}"));
        http.post(&format!("aggregates/{stream}"), &body.to_string()).json(200)
    }
    /// Returns the aggregate, once this version is served.
    fn get(&self, stream: &str, version: u32) -> Value {
        let get = || self.commands.json(&["get", stream]);
        eventually("the version is served", || get()["version"] == version);
        get()
    }
    /// Returns the texts of the list `l`, joined by `between`.
    fn list(&self, stream: &str, between: &str) -> String {
        let list = self.get(stream, 1)["value"]["l"].take();
        let texts = list.as_array().unwrap().iter().map(|one| one["value"].as_str().unwrap());
        Vec::from_iter(texts).join(between)
    }
}

#[test]
fn values_stay_right_in_one_region() {
    let (_dir, mut regions) = regions_down(["eu"]);
    let [http] = http::start(&mut regions, 1);
    let cases: &[fn(&Side)] = &[
        a_retired_field_leaves_the_others_alone,
        a_counter_keeps_its_value_or_its_type,
        a_statement_that_old_events_fail_needs_force,
        an_index_means_the_list_that_was_seen,
        a_retry_of_a_list_operation_gets_its_first_result,
        a_retry_by_the_rust_client_gets_its_first_result,
        a_deletion_ends_a_bounded_counter,
    ];
    run_all(&Side::new(&regions[0], http), cases);
}

fn a_retired_field_leaves_the_others_alone(eu: &Side) {
    eu.define(&definition("shelf", 1, json!({ "on_hand": "pn-counter", "note": "lww-register" })));
    eu.operate("shelf-1", &["on_hand += 40", r#"note = "x""#]);
    eu.operate("shelf-1", &["on_hand += 25", r#"note = "x""#]);
    eu.operate("shelf-1", &["on_hand -= 3"]);
    let without = definition("shelf", 2, json!({ "on_hand": "pn-counter" }));
    eu.force(&without, "note");
    let shown = eu.get("shelf-1", 2);
    assert_eq!((&shown["value"], &shown["bad_events"]), (&json!({ "on_hand": 62 }), &json!(0)));
    let listed = eu.commands.done(&["list", "shelf"]);
    assert!(listed.contains("skipped operations on fields that this version lacks: 2"), "{listed}");

    let empty = definition("shelf", 3, json!({ "other": "flag" })).to_string();
    eu.http.post("definitions", &empty).refuses(409, "on_hand");
    eu.http.post("definitions?force=true", &empty).json(200);
}

fn a_counter_keeps_its_value_or_its_type(eu: &Side) {
    eu.define(&definition("free", 1, json!({ "amount": "pn-counter" })));
    eu.operate("free-1", &["amount += 7"]);
    eu.force(&definition("free", 2, json!({ "amount": "bounded-counter" })), "amount");

    eu.define(&definition("bound", 1, json!({ "amount": "bounded-counter" })));
    eu.operate("bound-1", &["amount += 7"]);
    eu.operate("bound-1", &["amount -= 2"]);
    eu.define(&definition("bound", 2, json!({ "amount": "pn-counter" })));
    assert_eq!(eu.get("bound-1", 2)["value"]["amount"], 5);
}

fn a_statement_that_old_events_fail_needs_force(eu: &Side) {
    let version = |version, statement: &str| {
        let mut till = definition("till", version, json!({ "n": "pn-counter", "by": "or-set" }));
        till["on"] = json!({ "Sold": ["n += $.n", statement] });
        till
    };
    eu.define(&version(1, "by add @region"));
    eu.run(r#"append till-1 Sold --data {"n":4}"#);
    eu.define(&version(2, "by add $.clerk when exists $.clerk"));
    assert_eq!(eu.get("till-1", 2)["value"]["n"], 4);
    eu.force(&version(3, "by add $.clerk"), "$.clerk");
}

fn an_index_means_the_list_that_was_seen(eu: &Side) {
    eu.define(&definition("shop", 1, json!({ "l": "list" })));
    for item in ["milk", "eggs", "tea"] {
        eu.operate("shop-1", &[&format!("l insert {item:?}")]);
    }
    let seen = eu.http.get("aggregates/shop-1").json(200)["session_token"].take();
    eu.operate("shop-1", &[r#"l insert "jam" at 0"#]);
    let delete = json!([{ "field": "l", "do": "delete", "at": 2 }]);
    eu.post("tea", "shop-1", json!({ "operations": delete, "observed": seen }));
    assert_eq!(eu.list("shop-1", " "), "jam milk eggs");

    let dir = tempfile::tempdir().unwrap();
    let session = dir.path().join("session").display().to_string();
    let delete = ["do", "shop-1", "l delete at 0", "--observed", "--session", &session];
    assert!(eu.commands.refused(&delete).contains("the session has seen nothing"));
    eu.commands.done(&["get", "shop-1", "--session", &session]);
    eu.operate("shop-1", &["l move at 2 to 0"]);
    eu.commands.done(&delete);
    assert_eq!(eu.list("shop-1", " "), "eggs milk");
}

fn a_retry_of_a_list_operation_gets_its_first_result(eu: &Side) {
    eu.define(&definition("bag", 1, json!({ "l": "list" })));
    for (key, operation, list) in [
        ("insert", json!({ "field": "l", "do": "insert", "value": "x" }), "x"),
        ("delete", json!({ "field": "l", "do": "delete", "at": 0 }), ""),
    ] {
        let post = || eu.post(key, "bag-1", json!({ "operations": [operation] }));
        let first = post();
        let retry = post();
        assert_eq!((&retry["dot"], &retry["repeated"]), (&first["dot"], &json!(true)));
        assert_eq!(eu.list("bag-1", " "), list);
    }
    let other = json!({ "operations": [{ "field": "l", "do": "insert", "value": "y" }] });
    let reused = eu.http.with("Idempotency-Key: insert");
    reused.post("aggregates/bag-1", &other.to_string()).refuses(422, "key_reused");
}

#[tokio::main(flavor = "current_thread")]
async fn a_retry_by_the_rust_client_gets_its_first_result(eu: &Side) {
    eu.define(&definition("box", 1, json!({ "l": "list" })));
    let client = Client::builder().region("eu", [eu.commands.at]).build().unwrap();
    let steps = [(Operation::push("l", "x"), "x"), (Operation::delete("l", 0), "")];
    for (nth, (operation, list)) in (1..).zip(steps) {
        let operate = |stream| client.aggregate(stream).operate([operation.clone()]);
        let first = operate("box-1").await.unwrap();
        let retry = operate("box-1").retry_of(first.retry_key).await.unwrap();
        assert_eq!((retry.first, retry.repeated), (first.first, true));
        let first = operate("box-2").id(EventId([nth; 16])).await.unwrap();
        let retry = operate("box-2").id(EventId([nth; 16])).await.unwrap();
        assert_eq!((retry.first, retry.repeated), (first.first, true));
        assert_eq!([eu.list("box-1", " "), eu.list("box-2", " ")], [list; 2]);
    }
    let other = client.list("box-2", "l").push("y").id(EventId([1; 16])).await;
    assert!(other.unwrap_err().is_refused());
}

fn a_deletion_ends_a_bounded_counter(eu: &Side) {
    eu.define(&definition("gone", 1, json!({ "left": "bounded-counter" })));
    eu.operate("gone-1", &["left += 5"]);
    eu.run("delete gone-1");
    assert_eq!(eu.get("gone-1", 1)["value"]["left"]["value"], 0);
    assert!(eu.commands.refused(&["do", "gone-1", "left -= 1"]).contains("may take 0"));
    eu.operate("gone-1", &["left += 2"]);
    assert_eq!(eu.get("gone-1", 1)["value"]["left"]["value"], 2);
}

struct Two<'a> {
    sides: [Side<'a>; 2],
    link: Link,
}

impl Two<'_> {
    fn agree(&self) {
        self.link.heal();
        let both = format!("{},{}", self.sides[0].commands.at, self.sides[1].commands.at);
        done(["verify", "--wait", "60", "--endpoint", &both]);
    }
    /// Does the work while the link is cut. Before and afterwards, the regions hold the same events.
    fn apart(&self, work: impl FnOnce()) {
        self.agree();
        self.link.cut();
        work();
        self.agree();
    }
}

#[test]
fn values_stay_right_across_a_partition() {
    let (_dir, mut regions, link) = two_linked_regions_down();
    let [eu, us] = http::start(&mut regions, 1);
    let sides = [Side::new(&regions[0], eu), Side::new(&regions[1], us)];
    let cases: &[fn(&Two)] = &[
        concurrent_versions_keep_all_operations,
        a_retry_in_another_region_earns_once,
        runs_of_insertions_stay_together,
        a_definition_chooses_whether_losers_count,
    ];
    run_all(&Two { sides, link }, cases);
}

fn concurrent_versions_keep_all_operations(two: &Two) {
    two.sides[0].define(&definition("shelf", 1, json!({ "n": "pn-counter" })));
    two.apart(|| {
        for (side, own) in two.sides.iter().zip(["a", "b"]) {
            side.define(&definition("shelf", 2, json!({ "n": "pn-counter", own: "flag" })));
            side.operate("shelf-1", &["n += 1", &format!("{own} enable")]);
        }
    });
    for side in &two.sides {
        eventually("the merged version is served", || {
            side.get("shelf-1", 2)["value"] == json!({ "n": 2, "a": true, "b": true })
        });
    }
}

fn a_retry_in_another_region_earns_once(two: &Two) {
    two.sides[0].define(&definition("item", 1, json!({ "left": "bounded-counter" })));
    let earn = json!({ "operations": [{ "field": "left", "do": "increment", "by": 20 }] });
    two.apart(|| {
        for side in &two.sides {
            side.post("earn", "item-1", earn.clone());
            side.post("earn", "item-2", earn.clone());
            side.operate("item-2", &["left -= 15"]);
        }
    });
    for side in &two.sides {
        assert_eq!(side.get("item-1", 1)["value"]["left"]["value"], 20);
        assert!(side.commands.refused(&["do", "item-1", "left -= 21"]).contains("may take"));
        let left = side.get("item-2", 1)["value"]["left"].take();
        assert_eq!((&left["value"], &left["oversold"]), (&json!(0), &json!(10)));
        let oversold = side.commands.done(&["query", "item", "--where", "left.oversold > 0"]);
        assert!(oversold.starts_with("item-2 ") && oversold.lines().count() == 1, "{oversold}");
    }
}

fn runs_of_insertions_stay_together(two: &Two) {
    let insert = |side: &Side, stream: &str, letter: char, at: usize| {
        let insert = json!([{ "field": "l", "do": "insert", "value": letter, "at": at }]);
        let body = json!({ "operations": insert }).to_string();
        side.http.post(&format!("aggregates/{stream}"), &body).json(200);
    };
    let eu = &two.sides[0];
    eu.define(&definition("text", 1, json!({ "l": "list" })));
    for stream in ["text-forwards", "text-backwards"] {
        eu.get(stream, 1);
        "Hi !".chars().enumerate().for_each(|(at, letter)| insert(eu, stream, letter, at));
    }
    two.apart(|| {
        for (side, name) in two.sides.iter().zip(["Alice", "Charlie"]) {
            side.get("text-forwards", 1);
            for (letter, at) in name.chars().zip(3..) {
                insert(side, "text-forwards", letter, at);
            }
            name.chars().rev().for_each(|letter| insert(side, "text-backwards", letter, 3));
        }
    });
    for stream in ["text-forwards", "text-backwards"] {
        let [in_eu, in_us] = two.sides.each_ref().map(|side| side.list(stream, ""));
        assert!(["Hi AliceCharlie!", "Hi CharlieAlice!"].contains(&in_eu.as_str()), "{in_eu}");
        assert_eq!(in_eu, in_us);
    }
}

fn a_definition_chooses_whether_losers_count(two: &Two) {
    const WARNING: &str = "warning: the aggregates of seat also count events that lose";
    let [eu, us] = &two.sides;
    let seat = |version, losers: Option<&str>| {
        let mut seat = definition("seat", version, json!({ "holder": "lww-register" }));
        seat["on"] = json!({ "Taken": ["holder = $.by"] });
        losers.into_iter().for_each(|losers| seat["losers"] = losers.into());
        seat
    };
    let warns = |command: &str| text(&eu.run(command).stderr).contains(WARNING);
    two.apart(|| {
        // One region would refuse the second of these.
        assert_eq!(eu.define(&seat(1, None)), "");
        us.run("conflicts policy seat first-writer-wins");
        eu.run(r#"append seat-1 Taken --data {"by":"ada"}"#);
        us.run(r#"append seat-1 Taken --data {"by":"eve"}"#);
    });
    assert_eq!(eu.get("seat-1", 1)["value"]["holder"], "eve");
    assert!(warns("aggregate get seat-1") && warns("aggregate list"));
    assert_eq!(eu.define(&seat(1, None)), "");
    assert_eq!(eu.define(&seat(2, Some("count"))), "");
    assert!(!warns("aggregate get seat-1"));

    let forced = eu.commands.define_with(&seat(3, Some("ignore")), &["--force"]);
    assert_eq!((forced.status.code(), text(&forced.stderr)), (Some(0), String::new()));
    let becomes = |holder: &str| {
        for side in &two.sides {
            eventually(holder, || side.get("seat-1", 3)["value"]["holder"] == holder);
        }
    };
    becomes("ada");
    assert!(!warns("conflicts policy seat resolver"));
    becomes("eve");
    let listed = eu.run("conflicts list --stream seat-1 --json");
    let conflict: Value = serde_json::from_slice(&listed.stdout).unwrap();
    eu.run(&format!("conflicts resolve seat-1 eu:{}", conflict["against"][0]["first"]));
    becomes("ada");
}
