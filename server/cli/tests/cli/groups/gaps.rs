//! Readers that retention overtakes, deletions as events, and subscribers that save their cursor.

use anabranch_client::{Filter, From, Message};
use serde_json::{Value, json};

use super::*;
use crate::lifecycle::{at, refused};

#[tokio::test]
async fn only_the_readers_that_retention_has_overtaken_have_a_gap() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    for group in ["absent", "current", "other --type Alarm"] {
        at(&eu, &format!("groups create {group} --category sensor"));
    }
    client.append("sensor-1", event("Measured")).await.unwrap();
    at(&eu, "groups consume current --limit 1");
    at(&eu, "groups savepoint current early");
    let alarms = || client.read_category("sensor").filter(Filter::new().types(["Alarm"]));
    let (_, of_alarms) = alarms().collect_with_cursor().await.unwrap();
    let (_, early) = client.read_category("sensor").collect_with_cursor().await.unwrap();
    client.append("sensor-1", vec![event("Measured"); 9]).await.unwrap();
    at(&eu, "groups consume current --limit 9");
    at(&eu, "groups savepoint current late");
    let (_, late) = client.read_category("sensor").collect_with_cursor().await.unwrap();
    at(&eu, "retention set --category sensor --max-events 2 --yes");
    eventually("the gap is shown", || at(&eu, "workers").contains("groups accept-gap absent"));
    assert_eq!(
        at(&eu, "groups list")
            .matches("retention has deleted unhandled events of sensor-1")
            .count(),
        1
    );
    let member = client.group("absent").member();
    assert_eq!((only(&member).await.event.revision, member.gap()), (8, Some("sensor-1".into())));
    at(&eu, "groups accept-gap absent");
    at(&eu, "groups create newcomer --category sensor");
    at(&eu, "groups consume newcomer --limit 2");
    assert!(!at(&eu, "workers").contains("retention"));

    for begin in ["reset current", "create copy --category sensor --from"] {
        refused(
            &eu,
            &format!("groups {begin} savepoint:early"),
            "what retention keeps of sensor-1",
        );
        at(&eu, &format!("groups {begin} savepoint:late"));
    }

    let (_, after) = client.read_category("sensor").limit(1).collect_with_cursor().await.unwrap();
    let all = || client.read_category("sensor");
    for (read, cursor, gap) in [
        (all(), early, Some("sensor-1")),
        (all(), late, None),
        (all(), after, None),
        (alarms(), of_alarms, None),
    ] {
        let mut events = read.from(From::Cursor(cursor)).events();
        while events.next().await.transpose().unwrap().is_some() {}
        assert_eq!(events.take_gap().as_deref(), gap);
    }
}

#[tokio::test]
async fn a_subscription_can_get_truncations_and_expiries_as_events() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    for stream in ["cart-1", "tab-1", "log-1"] {
        client.append(stream, vec![event("Added"); 5]).await.unwrap();
    }
    let follow = |category| {
        let filter = Filter::new().types(["Unused"]);
        client
            .subscribe_category(category)
            .filter(filter)
            .upcast(true)
            .with_truncations(true)
            .start()
    };
    let subscriptions = ["cart", "tab", "log"].map(follow);
    client.truncate("cart-1", 3).await.unwrap();
    at(&eu, "retention set --category tab --max-idle 1s --yes");
    at(&eu, "retention set --category log --max-age 1s --yes");
    let mut got = Vec::new();
    for mut subscription in subscriptions {
        let one = timeout(SOON, subscription.next_event()).await.unwrap().unwrap().unwrap();
        assert_eq!(one.kind, "$truncated");
        got.push((serde_json::from_slice::<Value>(&one.payload).unwrap(), one.stamp.unix_ms()));
    }
    assert_eq!(got[0].0["streams"], json!([{"stream": "cart-1", "before": 3, "empty": false}]));
    assert_eq!(got[1].0["streams"], json!([{"stream": "tab-1", "before": 5, "empty": true}]));
    let (aged, deleted_ms) = &got[2];
    assert!(
        (deleted_ms - 60_000..*deleted_ms).contains(&aged["before_ms"].as_u64().unwrap()),
        "{aged}"
    );
}

#[tokio::test]
async fn a_subscriber_of_all_streams_does_not_get_its_own_saves() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("order-1", event("Placed")).await.unwrap();
    let mut subscription = client.subscribe_all().start();
    while subscription.next_event().await.unwrap().unwrap().kind != "Placed" {}
    client.save("place", &subscription.cursor().unwrap()).await.unwrap();
    client.append("order-1", event("Paid")).await.unwrap();
    assert_eq!(subscription.next_event().await.unwrap().unwrap().kind, "Paid");
    let mut saves =
        client.subscribe_all().filter(Filter::new().stream_prefixes(["$savepoint-"])).start();
    assert!(matches!(saves.next().await, Some(Ok(Message::Event(_)))));
}
