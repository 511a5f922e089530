//! The ways to read through the HTTP API.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Mode, Target};
use crate::http::Http;

pub fn read(http: &Http, name: &str, target: Target, order: &str, mode: Mode) -> Result<String> {
    let (path, filter) = match target {
        Target::Streams => (format!("streams/{name}"), String::new()),
        Target::Category => (format!("categories/{name}"), String::new()),
        Target::Type => ("events".into(), format!("&type={name}")),
        Target::Tag => ("events".into(), format!("&tag={name}")),
        Target::All => ("events".into(), String::new()),
    };
    let how = match mode {
        Mode::Forwards => "?limit=1000&",
        Mode::Backwards => "?limit=1000&direction=backwards&",
        Mode::Subscription => "/follow?",
    };
    let mut all = String::new();
    let mut rest = String::new();
    loop {
        let mut reply = http.get(&format!("{path}{how}order={order}{filter}{rest}"));
        ensure!(reply.status == 200, reply.text());
        if mode == Mode::Subscription {
            while !all.ends_with("event: caught_up\n") {
                all += &reply.until("\n");
                ensure!(!all.ends_with("event: failure\n"), reply.until("\n"));
            }
            return Ok(all);
        }
        let page = reply.json(200);
        all += &page.to_string();
        if page["more"] != true {
            return Ok(all);
        }
        rest = match (page["cursor"].as_str(), page["events"].as_array().and_then(|it| it.last())) {
            (_, Some(last)) if mode == Mode::Backwards => {
                let field = match (target, order) {
                    (_, "global") => "global_position",
                    (Target::Streams, _) => "revision",
                    _ => "position",
                };
                let start = field.trim_start_matches("global_");
                format!("&{start}={}", last[field].as_u64().unwrap() - 1)
            }
            (cursor, _) => format!("&cursor={}", cursor.unwrap()),
        };
    }
}

pub fn group(http: &Http, category: &str) -> Result<String> {
    let call = |method, path: &str, body: &str| -> Result<Value> {
        let reply = http.send(method, &format!("groups/by-http{path}"), body);
        ensure!(reply.status == 200, reply.text());
        Ok(reply.json(200))
    };
    call("PUT", "", &json!({ "category": category }).to_string())?;
    let mut all = String::new();
    while call("GET", "", "")?["lag_events"] != 0 {
        let fetched = call("POST", "/fetch", r#"{"member":"m"}"#)?;
        all += &fetched.to_string();
        let deliveries = fetched["deliveries"].as_array().into_iter().flatten();
        let receipts: Vec<_> = deliveries.map(|one| &one["receipt"]).collect();
        call("POST", "/ack", &json!({ "receipts": receipts }).to_string())?;
    }
    call("DELETE", "", "")?;
    Ok(all)
}
