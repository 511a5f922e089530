//! The HTTP API at real nodes. `server/http/check` has the checks with curl, schemathesis and a browser.

mod caller;

pub use caller::Http;

use anabranch_server::config::Config;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::lifecycle::{agree, try_at};
use crate::ports::free_address;
use crate::region::{Region, eventually, two_regions_down};
use crate::{anabranch, certificates};

pub const ONE: &str = r#"{"events":[{"type":"T"}]}"#;

pub fn start<const N: usize>(nodes: &mut [Region; N], shards: u16) -> [Http; N] {
    let callers = nodes.each_mut().map(|node| {
        let mut config = Config::read(node.config().as_ref()).unwrap();
        let address = free_address().to_string();
        config.listen.http = Some(address.clone());
        config.http_origins = vec!["https://shop.example".into()];
        config.shards = shards;
        std::fs::write(node.config(), config.to_toml()).unwrap();
        node.spawn(anabranch::<&str>([]));
        Http::at(&address)
    });
    for node in nodes {
        eventually("it takes appends", || try_at(node, "append probe Probed").is_ok());
    }
    callers
}

fn alone() -> (([Region; 1], TempDir), Http) {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut nodes = [Region::new(dir.path(), "eu", &[])];
    let [http] = start(&mut nodes, 1);
    ((nodes, dir), http)
}

/// Appends as docs/develop/http-api.md advises: with a key, and again while the outcome is open.
fn insist(http: &Http, key: &str, stream: &str, body: &str) -> Value {
    let post =
        || http.with(&format!("Idempotency-Key: {key}")).post(&format!("streams/{stream}"), body);
    let mut answer = String::new();
    eventually("it is decided", || {
        let reply = post();
        let is_decided = reply.status < 500;
        answer = reply.text();
        is_decided
    });
    serde_json::from_str(&answer).unwrap()
}

#[test]
fn payloads_and_names_come_back_as_they_were_sent() {
    let (_node, http) = alone();
    let path = "streams/a%2Fb%20%C3%A9+%25";
    let payloads = [
        r#""data":{"b":9007199254740993, "a":[1.10,-0,1e400],"a":"\u00e9\ud83d é\n\nid: 00"}"#,
        "\"data\":[1,\r\n\n2]",
        r#""data":null"#,
        r#""data_hex":"00ff0a0a""#,
        r#""data_hex":"""#,
        &format!(r#""data_hex":"{}{}""#, "5b".repeat(200), "5d".repeat(200)),
    ];
    let events = payloads
        .map(|data| format!(r#"{{"type":"failure",{data},"metadata":{{"k":"\n\ndata: x"}}}}"#));
    http.post(path, &format!("\u{feff}{{\"events\":[{}]}}", events.join(","))).json(200);
    let page = http.get(path).text();
    let followed = http.get(&format!("{path}/follow")).events();
    assert_eq!(followed.len(), payloads.len());
    for (sent, (_, data)) in payloads.iter().zip(followed) {
        assert!(page.contains(sent) && data.contains(&sent.replace(['\r', '\n'], " ")), "{data}");
        assert!(data.contains(r#""stream":"a/b é+%""#) && !data.contains(['\r', '\n']), "{data}");
    }
}

#[test]
fn a_time_in_nanoseconds_stays_in_the_metadata_and_is_no_date() {
    let (_node, http) = alone();
    let body =
        r#"{"events":[{"type":"Left","data":1,"metadata":{"$time":"1767225600000000000"}}]}"#;
    http.post("streams/ship-1", body).json(200);
    let event = &http.get("streams/ship-1").json(200)["events"][0];
    assert_eq!(event["time"], anabranch_server::utc::utc(event["unix_ms"].as_u64().unwrap()));
    assert_eq!(event["metadata"]["$time"], "1767225600000000000");
}

#[test]
fn the_cursor_of_a_query_serves_one_append() {
    let (_node, http) = alone();
    let query = json!([{ "types": ["T"], "tags": ["x"] }]);
    let path = format!("categories/a?query={}", query.to_string().replace('"', "%22"));
    let append = |condition: &Value| {
        let events = json!([{ "type": "T", "tags": ["y", "x"] }]);
        http.post("streams/a-1", &json!({ "events": events, "condition": condition }).to_string())
    };
    for found in 0..2 {
        let page = http.get(&path).json(200);
        assert_eq!(page["events"].as_array().unwrap().len(), found);
        http.post("streams/a-1", ONE).json(200);
        append(&json!({ "query": query, "after": page["cursor"] })).refuses(400, "condition.after");
        let condition = json!({ "query": query, "category": "a", "after": page["cursor"] });
        let first = append(&condition).json(200);
        let second = append(&condition).json(409);
        assert_eq!(second["error"], "condition_failed");
        assert_eq!(second["dot"], first["dot"]);
    }
    assert_eq!(http.get("events?tag=x&tag=y").json(200)["events"][0]["tags"], json!(["x", "y"]));
    assert_eq!(http.get(&format!("{path}&tag=z")).json(200)["events"], json!([]));
    append(&json!({ "query": [{ "tag": "x" }] })).refuses(400, "condition.query[0].tag: is not");
    http.get("events?query=x").refuses(400, "query: is not JSON");
}

#[test]
fn a_wrong_request_names_its_cause_and_writes_nothing() {
    let (_node, http) = alone();
    let with = |more: &str| format!(r#"{{"events":[{{"type":"T"}}],{more}}}"#);
    let event = |more: &str| format!(r#"{{"events":[{{"type":"T",{more}}}]}}"#);
    for (body, status, words) in [
        (with(r#""expectedRevision":3"#), 400, "expectedRevision: is not a field"),
        (with(r#""expected_revision":null"#), 400, "expected_revision: must be"),
        (with(r#""expected_revision":3,"expected_revision":"any""#), 400, "given twice"),
        (with(r#""expected_revision":3"#), 409, "wrong_revision"),
        (event(r#""payload":1"#), 400, "events[0].payload: is not a field"),
        (event(r#""data":1,"data_hex":"31""#), 400, "together"),
        (event(r#""metadata":{"n":1}"#), 400, "events[0].metadata.n: must be a string"),
        (event(r#""id":"7""#), 400, "UUID"),
        (
            event(&format!(r#""data":"{}""#, "x".repeat(1 << 20))),
            400,
            "events[0].data: has 1048578",
        ),
        (format!(r#"{{"events":[{}1]}}"#, "1,".repeat(10_000)), 400, "at most 10000"),
        ("[".repeat(100_000), 400, "at most 128"),
        (" ".repeat(11 << 20), 413, "at most 10485760"),
        (format!("{ONE}{ONE}"), 400, "not JSON"),
    ] {
        http.post("streams/a-1", &body).refuses(status, words);
    }
    let eager = http.with("Expect: 100-continue");
    eager.post("streams/a-1", &" ".repeat(11 << 20)).refuses(413, "too_large");
    let announced = http.with("Content-Length: 99999999999").with("Expect: 100-continue");
    announced.post("streams/a-1", "").refuses(413, "too_large");
    http.post("streams/a-1?expected_revision=3", ONE).refuses(400, "is not a parameter");
    http.post("streams/a-1%0Aid:", ONE).refuses(400, "control character");
    http.post("streams/a-%FF", ONE).refuses(400, "UTF-8");
    http.post("streams/a-1/2", ONE).refuses(404, "%2F");
    for (header, status) in [
        ("If-Match: 3", 400),
        ("Origin: https://other.example", 403),
        ("Origin: null", 403),
        ("Sec-Fetch-Site: same-site", 403),
        ("Host: other.example", 403),
    ] {
        let reply = http.with(header).post("streams/a-1", ONE);
        assert!(reply.status == status && !reply.head.contains("access-control"), "{header}");
    }
    for query in
        ["limt=1", "limit=0", "limit=1&limit=2", "from=end&position=1", "cursor=00", "since=3"]
    {
        http.get(&format!("events?{query}")).refuses(400, "invalid");
    }
    let listed = http.with("Origin: https://shop.example").get("categories/a");
    assert!(listed.head.contains("access-control-allow-origin: https://shop.example"));
    assert_eq!(listed.json(200)["events"], json!([]));
}

#[test]
fn proxies_containers_and_links_reach_the_api() {
    let (_node, http) = alone();
    assert!(http.get("streams/a-1/follow").head.contains("no-transform"));
    http.with("Host: host.docker.internal:7106").post("streams/a-1", ONE).json(200);
    http.with("Host: internal.example").get("streams/a-1").refuses(403, "does not answer");
    let link = http.with("Sec-Fetch-Site: cross-site").with("Sec-Fetch-Mode: navigate");
    assert_eq!(link.get("openapi.yaml").status, 200);
    link.get("streams/a-1").refuses(403, "another site");
}

#[test]
fn a_key_that_is_reused_for_another_payload_of_a_subject_is_named() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut nodes = [Region::new(dir.path(), "eu", &[])];
    nodes[0].configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    let [http] = start(&mut nodes, 1);
    let body = r#"{"events":[{"type":"T","data":1,"metadata":{"$subject":"p1"}}]}"#;
    assert_eq!(insist(&http, "k", "a-1", body)["repeated"], false);
    assert_eq!(insist(&http, "k", "a-1", body)["repeated"], true);
    let other = body.replace(":1", ":2");
    http.with("Idempotency-Key: k").post("streams/a-1", &other).refuses(422, "key_reused");
}

#[test]
fn a_poll_waits_for_events_and_then_returns_a_page() {
    let (_node, http) = alone();
    let revisions = |page: &Value| {
        Vec::from_iter(page["events"].as_array().unwrap().iter().map(|one| one["revision"].clone()))
    };
    let empty = http.get("categories/a?poll_ms=50").json(200);
    assert!(revisions(&empty).is_empty() && empty["more"] == false);
    let after = |page: &Value| {
        format!("categories/a?poll_ms=30000&cursor={}", page["cursor"].as_str().unwrap())
    };
    let first = std::thread::scope(|scope| {
        let polling = scope.spawn(|| http.get(&after(&empty)).json(200));
        http.post("streams/b-1", ONE).json(200);
        std::thread::sleep(std::time::Duration::from_millis(300));
        assert!(!polling.is_finished());
        http.post("streams/a-1", ONE).json(200);
        polling.join().unwrap()
    });
    assert_eq!(revisions(&first), [0]);
    (0..3).for_each(|_| drop(http.post("streams/a-1", ONE).json(200)));
    let second = http.get(&format!("{}&limit=2", after(&first))).json(200);
    assert_eq!((revisions(&second), &second["more"]), (vec![json!(1), json!(2)], &json!(true)));
    assert_eq!(revisions(&http.get(&after(&second)).json(200)), [3]);
    http.get("streams/a-1?poll_ms=1&direction=backwards").refuses(400, "poll_ms: is only");
}

#[test]
fn a_backward_page_has_a_cursor_for_a_condition_on_request() {
    let (_node, http) = alone();
    (0..2).for_each(|_| drop(http.post("streams/a-1", ONE).json(200)));
    let last = "streams/a-1?direction=backwards&limit=1";
    assert_eq!(http.get(last).json(200).get("cursor"), None);
    let page = http.get(&format!("{last}&with_cursor=true")).json(200);
    assert_eq!(page["events"][0]["revision"], 1);
    let condition = json!({ "query": [], "stream": "a-1", "after": page["cursor"] });
    let body = json!({ "condition": condition, "events": [{ "type": "T" }] }).to_string();
    http.post("streams/a-1", &body).json(200);
    http.post("streams/a-1", &body).refuses(409, "condition_failed");
}

#[test]
fn an_idempotency_key_outlives_every_leader() {
    let dir = tempdir().unwrap();
    let mut nodes = Region::nodes::<3>(dir.path());
    let callers = start(&mut nodes, 1);
    let body = r#"{"expected_revision":"no_stream","events":[{"type":"T","data":1,"metadata":{"k":"v"}}]}"#;
    let first = insist(&callers[0], "k", "a-1", body);
    for (nth, node) in nodes.iter_mut().enumerate() {
        node.kill();
        let again = insist(&callers[(nth + 1) % 3], "k", "a-1", body);
        assert!(again["repeated"] == true && again["dot"] == first["dot"], "{again}");
        node.start();
    }
    for (old, new) in [(":1", ":2"), ("\"v\"", "\"w\""), ("}]", r#"},{"type":"T"}]"#)] {
        assert_eq!(insist(&callers[0], "k", "a-1", &body.replace(old, new))["error"], "key_reused");
    }
    let other = insist(&callers[0], "other", "a-1", body);
    assert!(other["error"] == "wrong_revision" && other["revision"] == 0, "{other}");
}

#[test]
fn the_id_of_each_event_continues_in_another_region_without_a_gap_or_a_repeat() {
    let (_dir, mut regions) = two_regions_down();
    let [eu, us] = start(&mut regions, 2);
    let body = r#"{"events":[{"type":"T"},{"type":"Other"},{"type":"T"}]}"#;
    for (nth, (here, there)) in [(&eu, &us), (&us, &eu)].repeat(3).into_iter().enumerate() {
        let appended = insist(here, "k", &format!("a-{nth}"), body);
        let token = appended["session_token"].as_str().unwrap();
        let page =
            there.get(&format!("streams/a-{nth}?session_token={token}&wait_ms=60000")).json(200);
        assert_eq!(page["events"].as_array().unwrap().len(), 3);
    }
    agree(&regions[0]);
    let dots = |events: &[(String, String)]| {
        let dot = |(_, data): &(_, String)| {
            serde_json::from_str::<Value>(data).unwrap()["dot"].to_string()
        };
        let mut dots: Vec<_> = events.iter().map(dot).collect();
        dots.sort();
        dots
    };
    for order in ["regional", "global"] {
        let path = format!("categories/a/follow?type=T&from=start&order={order}&wait_ms=60000");
        eventually("all are final", || {
            [&eu, &us].iter().all(|at| at.get(&path).events().len() == 12)
        });
        let all = eu.get(&path).events();
        for (nth, (id, _)) in all.iter().enumerate() {
            let rest = us.with(&format!("Last-Event-ID: {id}")).get(&path).events();
            assert_eq!(dots(&rest), dots(&all[nth + 1..]), "{order}, after {nth}");
        }
        let mut from = "from=start".to_owned();
        for (http, events) in [(&eu, 7), (&us, 7), (&eu, 4), (&us, 0), (&eu, 0)] {
            let page = http
                .get(&format!("categories/a?limit=7&order={order}&wait_ms=60000&{from}"))
                .json(200);
            assert!(
                page["events"].as_array().unwrap().len() == events && page["more"] == (events == 7)
            );
            from = format!("cursor={}", page["cursor"].as_str().unwrap());
        }
    }
}

#[test]
fn a_member_retries_an_event_and_acknowledges_it_with_an_append() {
    let (_node, http) = alone();
    http.post("groups/g/fetch", r#"{"member":"m"}"#).refuses(404, "not_found");
    http.send("PUT", "groups/g", r#"{"category":"a"}"#).json(200);
    http.post("streams/a-1", ONE).json(200);
    let next = |attempt: u64| {
        let fetch = |_| {
            http.post("groups/g/fetch", r#"{"member":"m"}"#).json(200)["deliveries"].get(0).cloned()
        };
        let delivery = (0..60).find_map(fetch).unwrap();
        assert!(delivery["attempt"] == attempt && delivery["event"]["stream"] == "a-1");
        json!([delivery["receipt"]])
    };
    http.post("groups/g/ack", &json!({ "receipts": next(1), "outcome": "retry" }).to_string())
        .json(200);
    let append =
        json!({ "events": [{ "type": "T" }], "ack": { "group": "g", "receipts": next(2) } })
            .to_string();
    for is_repeat in [false, true] {
        let appended = insist(&http, "k", "b-1", &append);
        assert!(appended["revision"] == 0 && appended["repeated"] == is_repeat, "{appended}");
    }
    http.post("streams/b-1", &append).refuses(409, "settled");
    assert_eq!(http.get("groups/g").json(200)["lag_events"], 0);
}

#[test]
fn only_a_retry_takes_a_delay_of_up_to_a_week() {
    let (_node, http) = alone();
    http.send("PUT", "groups/g", r#"{"category":"a"}"#).json(200);
    http.post("streams/a-1", ONE).json(200);
    let fetch = |_| {
        http.post("groups/g/fetch", r#"{"member":"m"}"#).json(200)["deliveries"].get(0).cloned()
    };
    let receipts = json!([(0..60).find_map(fetch).unwrap()["receipt"]]);
    let ack = |outcome: &str, delay_ms: u64| {
        let body = json!({ "receipts": receipts, "outcome": outcome, "delay_ms": delay_ms });
        http.post("groups/g/ack", &body.to_string())
    };
    ack("done", 1).refuses(400, "invalid");
    ack("retry", 604_800_001).json(400);
    assert_eq!(ack("retry", 604_800_000).json(200)["refused"], json!([]));
    assert_eq!((0..2).find_map(fetch), None);
}

#[test]
fn a_fetch_passes_over_events_that_were_deleted_while_they_waited() {
    let (_node, http) = alone();
    http.send("PUT", "groups/g", r#"{"category":"a"}"#).json(200);
    http.post("streams/a-1", &json!({ "events": vec![json!({ "type": "T" }); 40] }).to_string())
        .json(200);
    let fetch = |_| {
        http.post("groups/g/fetch", r#"{"member":"m"}"#).json(200)["deliveries"].get(0).cloned()
    };
    let first = (0..60).find_map(fetch).unwrap();
    http.post("streams/a-1", r#"{"events":[{"type":"$stream-deleted"}]}"#).json(200);
    http.post("groups/g/ack", &json!({ "receipts": [first["receipt"]] }).to_string()).json(200);
    assert_eq!((0..30).find_map(fetch).unwrap()["event"]["type"], "$stream-deleted");
}

#[test]
fn a_page_ends_before_a_withheld_payload_and_the_next_one_names_the_holders() {
    let (_dir, mut regions) = two_regions_down();
    let [eu, us] = start(&mut regions, 2);
    insist(&eu, "k", "patient-1", ONE);
    let rule = r#"{"regions":["eu"],"keep_existing":true}"#;
    eventually("the rule is set", || eu.send("PUT", "residency/patient", rule).status == 200);
    let confirmed = json!([{ "category": "patient", "regions": ["eu"], "waits_for": [] }]);
    eventually("it is confirmed", || us.get("residency").json(200)["rules"] == confirmed);
    let named = r#"{"events":[{"type":"Named","data":"Ada"}]}"#;
    insist(&eu, "k2", "patient-1", named);
    agree(&regions[0]);

    let placeholder = &us.get("categories/patient?payloads_required=false").json(200)["events"][1];
    assert_eq!(placeholder["type"], "$withheld");
    assert_eq!(placeholder["data"], json!({ "type": "Named", "regions": ["eu"] }));
    let path = "categories/patient?wait_ms=60000";
    let page = us.get(path).json(200);
    assert_eq!((page["events"].as_array().unwrap().len(), &page["more"]), (1, &json!(true)));
    let next = format!("{path}&cursor={}", page["cursor"].as_str().unwrap());
    for refused in [us.get(&next).json(409), insist(&us, "k3", "patient-1", named)] {
        assert_eq!((&refused["error"], &refused["regions"]), (&json!("withheld"), &json!(["eu"])));
    }
    assert_eq!(eu.get(&next).json(200)["events"][0]["data"], "Ada");

    eventually("it is removed", || us.send("DELETE", "residency/patient", "").status == 200);
    assert_eq!(insist(&us, "k3", "patient-1", named)["revision"], 2);
}
