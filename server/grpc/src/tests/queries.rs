//! Queries and conditions on the wire: limits, cursors, upcasters and the format.

use anabranch_core::context::LastStamp;
use anabranch_core::query::{CONDITION_KEY, Item, Query, StoredCondition, Within, tag_key};
use anabranch_core::retention::{DELETED, TOMBSTONED};
use anabranch_core::{Context, Cursor, Limits};
use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_request::{From, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::refusal::Reason;
use bytes::Bytes;
use tonic::Status;
use tonic::transport::Channel;

use super::cluster::{Cluster, SOON};
use super::{append_of, check, event, reason};

/// Reads an item such as `A B #x`.
fn item(text: &str) -> Item {
    let (tags, types) =
        text.split_whitespace().map(str::to_owned).partition(|word| word.starts_with('#'));
    Item { types, tags }
}

fn query(text: &str) -> v1::Query {
    (Query { items: text.split_terminator('|').map(item).collect() }, Within::All).into()
}

fn tagged(text: &str) -> v1::NewEvent {
    let Item { types, tags } = item(text);
    let metadata = tags.iter().map(|tag| (tag_key(tag), String::new())).collect();
    v1::NewEvent { r#type: types.concat(), metadata, payload: "{}".into(), ..event("course-1") }
}

fn unless(query: v1::Query, after: &Bytes) -> v1::AppendRequest {
    let condition = v1::AppendCondition { query: Some(query), after: after.clone(), strict: false };
    v1::AppendRequest { expectations: vec![condition.into()], ..append_of(vec![tagged("Decided")]) }
}

#[test]
fn bad_tags_and_conditions_are_refused_with_their_field_and_limit() {
    let tags = |count: usize, bytes: usize| {
        String::from_iter((0..count).map(|nth| format!(" #{nth:0width$}", width = bytes - 1)))
    };
    let with_tags = |count, bytes| append_of(vec![tagged(&format!("A{}", tags(count, bytes)))]);
    let with_pair = |key: &str, value: &str| {
        append_of(vec![v1::NewEvent {
            metadata: [(key.into(), value.into())].into(),
            ..event("a")
        }])
    };
    let asking =
        |text: &str, times| unless(query(&format!("{text}|").repeat(times)), &Bytes::new());
    let changed = |change: fn(&mut Vec<v1::Expectation>)| {
        let mut request = asking("A", 1);
        change(&mut request.expectations);
        request
    };
    let system = (Query::default(), Within::Stream("$access".into())).into();
    let dashed = (Query::default(), Within::Category("a-1".into())).into();
    for (request, field, limit, actual) in [
        (with_tags(33, 3), "events[0].metadata", 32, 33),
        (with_tags(1, 257), "events[0].metadata", 256, 257),
        (with_pair("$tag:", ""), "events[0].metadata", 0, 0),
        (
            v1::AppendRequest { events: with_pair(CONDITION_KEY, "own").events, ..asking("A", 1) },
            "events[0].metadata",
            0,
            0,
        ),
        (asking("A", 65), "condition.query.items", 64, 65),
        (asking(&"A ".repeat(33), 1), "condition.query.items[0].types", 32, 33),
        (asking(&tags(33, 3), 1), "condition.query.items[0].tags", 32, 33),
        (asking(&tags(27, 3), 19), "condition.query", 512, 513),
        (asking(&tags(29, 113), 5), "condition.query", 16_384, 16_385),
        (unless(system, &Bytes::new()), "condition.query", 0, 0),
        (unless(dashed, &Bytes::new()), "condition.query.category", 0, 0),
        (unless(query("A"), &"cut".into()), "condition.after", 0, 0),
        (changed(|all| all[0] = v1::AppendCondition::default().into()), "condition.query", 0, 0),
        (changed(|all| all.extend_from_within(..)), "expectations[1].condition", 0, 0),
        (changed(|all| all[0].stream = "a".into()), "expectations[0].stream", 0, 0),
    ] {
        let status = check(&request, &Limits::DEFAULT).expect_err(field);
        let Reason::Invalid(wrong) = reason(&status) else { panic!("{status:?}") };
        assert_eq!((&*wrong.field, wrong.limit, wrong.actual), (field, limit, actual));
    }
    for largest in [with_tags(32, 256), asking(&tags(8, 32), 64), asking(&tags(32, 256), 2)] {
        check(&largest, &Limits::DEFAULT).unwrap();
    }
}

/// A session at one node.
struct Caller {
    events: EventsClient<Channel>,
    token: Bytes,
    upcast: bool,
    /// True to read only the newest match.
    last_only: bool,
}

impl Caller {
    async fn of(cluster: &Cluster, node: usize) -> Self {
        Self {
            events: cluster.events(node).await,
            token: Bytes::new(),
            upcast: false,
            last_only: false,
        }
    }

    async fn append(&mut self, request: v1::AppendRequest) -> Result<(), Status> {
        self.token = self.events.append(request).await?.into_inner().session_token;
        Ok(())
    }

    async fn write(&mut self, events: &str) {
        self.append(append_of(events.split('|').map(tagged).collect())).await.unwrap();
    }

    async fn write_to(&mut self, stream: &str, text: &str) {
        let event = v1::NewEvent { stream: stream.into(), ..tagged(text) };
        self.append(append_of(vec![event])).await.unwrap();
    }

    /// Appends on a condition. Returns the type and stream of the event that fails it, or "written".
    async fn decide(&mut self, query: v1::Query, after: &Bytes) -> String {
        let request =
            v1::AppendRequest { events: vec![event("decision-1")], ..unless(query, after) };
        match self.append(request).await.map_err(|status| reason(&status)) {
            Ok(()) => "written".to_owned(),
            Err(Reason::ConditionFailed(failed)) => {
                format!("{} in {}", failed.r#type, failed.stream)
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    async fn read(
        &mut self,
        text: &str,
        after: Option<&Bytes>,
    ) -> Result<(Vec<v1::RecordedEvent>, Bytes), Status> {
        let mut request = v1::ReadRequest {
            target: Some(Target::Query(query(text))),
            from: after.cloned().map(From::Cursor),
            session_token: self.token.clone(),
            session_deadline_ms: SOON.as_millis() as u32,
            upcast: self.upcast,
            ..Default::default()
        };
        if self.last_only {
            request.set_direction(v1::Direction::Backwards);
            request.max_events = 1;
            request.with_cursor = true;
        }
        let mut frames = self.events.read(request).await?.into_inner();
        let (mut events, mut cursor) = (Vec::new(), Bytes::new());
        while let Some(response) = frames.message().await? {
            if !response.cursor.is_empty() {
                cursor = response.cursor;
            }
            if let Some(Frame::Batch(batch)) = response.frame {
                events.extend(batch.events);
            }
        }
        assert!(!cursor.is_empty(), "a read by query ends with a cursor");
        Ok((events, cursor))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_passes_a_condition_on_and_only_the_node_stores_one() {
    let cluster = Cluster::start(2).await;
    let mut caller = Caller::of(&cluster, 1 - cluster.leader()).await;
    caller.read("", None).await.unwrap();
    let (_, stale) = caller.read("#x", None).await.unwrap();
    let mut copy = tagged("A #x");
    copy.metadata.insert(CONDITION_KEY.into(), StoredCondition::default().text());
    let mut own = tagged("B #y");
    own.metadata.extend([CONDITION_KEY, "$tag:#x"].map(|key| (key.into(), "own".into())));
    caller.append(append_of(vec![copy, own.clone()])).await.unwrap();
    let (events, fresh) = caller.read("#x", None).await.unwrap();
    assert_eq!(caller.read("#y", None).await.unwrap().0[0].metadata, own.metadata);
    assert_eq!(events.len(), 1, "a key with a value is no tag");
    assert_eq!(events[0].metadata, tagged("A #x").metadata);

    let status = caller.append(unless(query("#x"), &stale)).await.unwrap_err();
    let Reason::ConditionFailed(failed) = reason(&status) else { panic!("{status:?}") };
    assert_eq!(failed.event, events[0].dot);
    let status = caller.append(unless(query("#x|#y"), &fresh)).await.unwrap_err();
    assert!(status.message().starts_with("condition.after:"), "{status:?}");
    caller.append(unless(query("A #x"), &fresh)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_of_a_query_resumes_only_reads_that_lose_nothing() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    caller.write("A #x #y|B #x|C #y").await;
    for (first, second, skipped) in [
        ("#x", "#x", None),
        ("#x", "A #y|#z", None),
        ("A B #x", "#x", None),
        ("#x", "#x|#y", Some("skip C")),
        ("#x", "", Some("skip C")),
        ("A #x", "A B #x", Some("skip B")),
        ("#x #y", "#x", Some("skip B")),
    ] {
        let (_, cursor) = caller.read(first, None).await.unwrap();
        match (caller.read(second, Some(&cursor)).await, skipped) {
            (Ok((events, _)), None) if events.is_empty() => {}
            (Err(status), Some(words)) if status.message().contains(words) => {}
            other => panic!("{second} after {first}: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upcasting_read_and_its_condition_match_the_same_old_types() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    let payload =
        r#"{"types":{"Old":{},"New":{},"Decided":{}},"upcasters":{"Old":{"to":"New"}}}"#.into();
    let schema = v1::NewEvent { r#type: "SchemaSet".into(), payload, ..event("$schema-course") };
    caller.append(append_of(vec![schema])).await.unwrap();
    caller.write("Old #x|Old #y|New #x").await;
    let (events, plain) = caller.read("New #x", None).await.unwrap();
    assert_eq!(events.len(), 1);

    caller.upcast = true;
    let status = caller.read("New #x", Some(&plain)).await.unwrap_err();
    assert!(status.message().contains("skip Old"), "{status:?}");
    let (events, by_type) = caller.read("New #x|Decided #y", None).await.unwrap();
    let found = Vec::from_iter(events.iter().map(|one| (&*one.r#type, one.revision)));
    assert_eq!(found, [("New", 0), ("New", 2)]);
    caller.read("New #x", Some(&by_type)).await.unwrap();
    let (_, by_tag) = caller.read("#x", None).await.unwrap();
    caller.append(unless(query("New #x"), &by_type)).await.unwrap();

    caller.write("Old #x").await;
    for cursor in [by_type, by_tag] {
        let status = caller.append(unless(query("New #x"), &cursor)).await.unwrap_err();
        assert!(matches!(reason(&status), Reason::ConditionFailed(_)), "{status:?}");
    }
    caller.append(unless(query("New #x"), &plain)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_type_that_begins_with_a_dollar_fails_a_condition() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    for kind in ["$operations", "$Custom"] {
        let tag = format!("#{kind}");
        caller.write_to("wallet-1", &format!("{kind} {tag}")).await;
        for asked in [kind, &tag] {
            assert_eq!(
                caller.decide(query(asked), &Bytes::new()).await,
                format!("{kind} in wallet-1")
            );
            let (_, cursor) = caller.read(asked, None).await.unwrap();
            assert_eq!(caller.decide(query(asked), &cursor).await, "written");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_fails_the_conditions_that_have_read_its_stream_or_name_it() {
    let cluster = Cluster::start(2).await;
    let mut caller = Caller::of(&cluster, 1 - cluster.leader()).await;
    for (marker, read, other) in [(DELETED, "a-1", "b-1"), (TOMBSTONED, "a-2", "b-2")] {
        let within = |text| v1::Query {
            within: Some(v1::query::Within::Stream(read.into())),
            ..query(text)
        };
        caller.write_to(other, "A #y").await;
        caller.write_to(read, "A #x").await;
        let (_, of_x) = caller.read("#x", None).await.unwrap();
        let (_, of_z) = caller.read("#z", None).await.unwrap();
        let (_, of_all) = caller.read("", None).await.unwrap();
        caller.write_to(other, marker).await;
        assert_eq!(caller.decide(query("#x"), &of_x).await, "written");
        caller.write_to(read, marker).await;
        for (asked, cursor) in [(query("#x"), &of_x), (within("#z"), &of_z), (within(""), &of_all)]
        {
            assert_eq!(caller.decide(asked, cursor).await, format!("{marker} in {read}"));
        }
        let (_, fresh) = caller.read("#x", None).await.unwrap();
        for (asked, cursor) in
            [(query("#x"), fresh), (query("#z"), of_z), (within("#x"), Bytes::new())]
        {
            assert_eq!(caller.decide(asked, &cursor).await, "written");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backward_read_and_joined_cursors_guard_a_decision() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    caller.write("A #x|B #x|C #y").await;
    let (_, of_y) = caller.read("#y", None).await.unwrap();
    caller.last_only = true;
    assert_eq!(caller.read("#none", None).await.unwrap().0, []);
    let (last, of_x) = caller.read("#x", None).await.unwrap();
    assert_eq!(Vec::from_iter(last.iter().map(|one| &*one.r#type)), ["B"]);
    let both = Bytes::from([&of_x[..], &of_y].concat());
    assert_eq!(caller.decide(query("#x"), &of_x).await, "written");
    assert_eq!(caller.decide(query("#x|#y"), &both).await, "written");
    for (asked, cursor) in [("#y", &of_x), ("#x|#z", &both)] {
        let status = caller.append(unless(query(asked), cursor)).await.unwrap_err();
        assert!(status.message().contains("narrower"), "{status:?}");
    }

    // The later cursor has passed this event, but its read has not returned it.
    caller.write("D #y").await;
    let (_, of_x) = caller.read("#x", None).await.unwrap();
    let both = Bytes::from([&of_x[..], &of_y].concat());
    assert_eq!(caller.decide(query("#x|#y"), &both).await, "D in course-1");
    caller.write("E #x").await;
    assert_eq!(caller.decide(query("#x"), &of_x).await, "E in course-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_from_before_a_rollback_does_not_hide_the_next_event_from_a_condition() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    caller.write("A #other").await;
    let cursor = Cursor::decode(caller.read("#x", None).await.unwrap().1).unwrap();
    // Its reader has passed ten events that the region no longer has.
    let passed = cursor.context.iter().map(|(origin, seq)| (origin.clone(), seq.plus(10)));
    let ahead = cursor.moved_to(passed.collect()).with_given(Context::new(), Context::new());
    let request = v1::AppendRequest {
        events: vec![tagged("Booked #x")],
        session_deadline_ms: 1,
        ..unless(query("#x"), &ahead.encode())
    };
    let status = caller.append(request).await.unwrap_err();
    assert!(matches!(reason(&status), Reason::NotCaughtUp(_)), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_condition_sees_the_events_that_have_got_the_numbers_of_lost_ones() {
    let cluster = Cluster::start(1).await;
    let mut caller = Caller::of(&cluster, 0).await;
    caller.write("A #other").await;
    let before = Cursor::decode(caller.read("#x", None).await.unwrap().1).unwrap();
    caller.write("B #x").await;
    let now = Cursor::decode(caller.read("#x", None).await.unwrap().1).unwrap();
    // This cursor has an older event with the number of B.
    let stamps = now.context.last_stamps().zip(before.context.last_stamps());
    let given = now.clone().with_stamps(stamps.map(|(now, old)| LastStamp { seq: now.seq, ..old }));
    let status = caller.append(unless(query("#x"), &given.encode())).await.unwrap_err();
    assert!(matches!(reason(&status), Reason::WriteLost(_)), "{status:?}");
    let passed = given.with_given(Context::new(), Context::new());
    assert_eq!(caller.decide(query("#x"), &passed.encode()).await, "B in course-1");
    // The answers do not wait until the log has grown as long as the cursor.
    let far = passed.context.last_stamps().map(|last| LastStamp { seq: last.seq.plus(10), ..last });
    let far = Vec::from_iter(far);
    let cut = far.iter().map(|last| (last.origin.clone(), last.seq)).collect();
    let given = passed.moved_to(cut).with_stamps(far);
    let status = caller.append(unless(query("#x"), &given.encode())).await.unwrap_err();
    assert!(matches!(reason(&status), Reason::WriteLost(_)), "{status:?}");
    let passed = given.with_given(Context::new(), Context::new());
    assert_eq!(caller.decide(query("#x"), &passed.encode()).await, "B in course-1");
}
