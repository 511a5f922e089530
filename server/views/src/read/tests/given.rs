//! Cursors and tokens of a region whose last events reach no other one.

use super::*;

/// Returns `eu` and `us`. In `eu`, an event of `us` lies between two that only `eu` has.
fn cut_off(first_lost: &str) -> (Arc<Site>, Arc<Site>) {
    let [eu, us] = ["eu", "us"].map(|name| Site::new(name, &["eu", "us"], 4));
    let add = |site: &Site, ms, stream, kind| site.append(ms, vec![vec![event(stream, kind, 1)]]);
    add(&eu, 1, "order-1", "Placed");
    us.import(&eu, 9);
    add(&eu, 2, first_lost, "Seen");
    add(&us, 3, "order-1", "Paid");
    eu.import(&us, 9);
    add(&eu, 4, "visit-2", "Seen");
    (eu, us)
}

fn reads_of_orders() -> Vec<Spec> {
    let stream = Spec::of(Target::Stream("order-1".into()));
    let paid = Filter { types: vec!["Paid".into()], ..Filter::default() };
    vec![
        Spec::of(Target::Category("order".into())),
        Spec { filter: paid, ..Spec::of(Target::All) },
        Spec {
            direction: Direction::Backwards,
            from: From::End,
            max_events: Some(1),
            ..stream.clone()
        },
        stream,
    ]
}

#[tokio::test]
async fn a_reader_that_was_given_no_lost_event_continues_in_another_region() {
    let (eu, us) = cut_off("visit-1");
    us.append(5, vec![vec![event("order-1", "Paid", 1)]]);
    let at_the_end = Spec { from: From::End, ..Spec::of(Target::Category("order".into())) };
    for spec in reads_of_orders().into_iter().chain([at_the_end]) {
        let last = frames(&eu, &spec, &Tuning::DEFAULT).await.pop().unwrap();
        assert!(us.frontier().covers(&last.token.context), "{spec:?}");
        let Some(cursor) = last.cursor else { continue };
        let from = From::Cursor(Cursor::decode(cursor.encode()).unwrap());
        let rest = frames(&us, &Spec { from, ..spec.clone() }, &Tuning::DEFAULT).await;
        let rest = Vec::from_iter(rest.iter().flat_map(delivered).map(|one| one.event.revision));
        assert_eq!(rest, [2], "{spec:?}");
    }
}

#[tokio::test]
async fn a_token_holds_a_lost_event_that_a_revision_counts_and_no_later_one() {
    let (eu, _) = cut_off("order-1");
    for spec in reads_of_orders() {
        let last = frames(&eu, &spec, &Tuning::DEFAULT).await.pop().unwrap();
        assert_eq!(last.token.context.seq(&origin("eu")), Seq(2), "{spec:?}");
    }
}

#[tokio::test]
async fn a_cursor_of_a_guest_needs_the_deletion_that_has_hidden_an_event() {
    let members = ["eu", "us"];
    let eu = Site::new("eu", &members, 4);
    for (ms, kind) in [(1, "Placed"), (2, anabranch_core::retention::DELETED)] {
        eu.append(ms, vec![vec![event("order-1", kind, 0)]]);
    }
    let incarnation = anabranch_core::Incarnation::of_guest(1);
    let guest = Site::of(anabranch_core::Origin { incarnation, ..origin("us") }, &members, 4);
    guest.import(&eu, 9);
    assert_eq!(guest.frontier(), eu.frontier());
    let filter = Filter { types: vec!["Placed".into()], ..Filter::default() };
    let read = frames(&guest, &Spec { filter, ..Spec::of(Target::All) }, &Tuning::DEFAULT).await;
    assert_eq!(read.iter().flat_map(delivered).count(), 0);
    let cursor = read.last().unwrap().cursor.as_ref().unwrap();
    assert_eq!(cursor.context.given().seq(&origin("eu")), Seq(2));
}

#[tokio::test]
async fn a_cursor_within_a_batch_needs_a_deletion_that_comes_later_in_that_batch() {
    let eu = Site::new("eu", &["eu", "us"], 4);
    let deleted = anabranch_core::retention::DELETED;
    let events =
        [("order-1", "Placed"), ("visit-1", "Seen"), ("visit-1", "Seen"), ("order-1", deleted)];
    for (ms, (stream, kind)) in (1..).zip(events) {
        eu.append(ms, vec![vec![event(stream, kind, 0)]]);
    }
    let spec = Spec { runs: true, ..Spec::of(Target::All) };
    // With small batches, an earlier one has passed the deleted event.
    for batch_bytes in [1, 200, 400, Tuning::DEFAULT.batch_bytes] {
        let mut start = Context::new();
        for frame in frames(&eu, &spec, &Tuning { batch_bytes, ..Tuning::DEFAULT }).await {
            let end = Cursor::decode(frame.cursor.unwrap().encode()).unwrap();
            let given = end.before_batch(start).context.given();
            assert_eq!(given.seq(&origin("eu")), Seq(4), "batches of {batch_bytes} bytes");
            start = end.context;
        }
    }
}
