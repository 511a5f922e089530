use super::*;

fn claimed(streams: &mut Streams, events: &[(&str, u64)]) -> Result<Vec<u32>, Refused> {
    Ok(streams.claim(events.iter().copied())?.into_iter().map(|place| place.0).collect())
}

fn state(streams: &Streams) -> Vec<(String, Head)> {
    streams.listing(0).within("").collect()
}

#[test]
fn a_claim_that_fails_part_way_is_undone() {
    let mut streams = Streams::default();
    assert_eq!(claimed(&mut streams, &[("a", 0), ("b", 0), ("a", 1)]).unwrap(), [0, 1, 0]);
    let before = state(&streams);
    // Each list fails at its end. Before that, it has streams that continue, streams that begin, or
    // both.
    for refused in [
        vec![("a", 2), ("c", 0), ("c", 1), ("d", 0), ("b", 2)],
        vec![("c", 0), ("a", 2), ("c", 1), ("d", 1)],
        vec![("a", 2), ("a", 3), ("a", 3)],
        vec![("c", 1)],
    ] {
        let error = claimed(&mut streams, &refused).unwrap_err();
        assert!(matches!(error, Refused::Numbers { what: "revision", .. }), "{error}");
        assert_eq!(state(&streams), before, "after {refused:?}");
        assert_eq!((streams.len(), streams.head("c")), (2, None));
        assert_eq!(
            streams.table.numbers.len(),
            2,
            "no entries are left of streams that did not begin"
        );
    }
    assert_eq!(claimed(&mut streams, &[("c", 0), ("d", 0), ("a", 2)]).unwrap(), [2, 3, 0]);
}

#[test]
fn a_failed_claim_leaves_no_copy_of_a_cold_head() {
    let mut streams = Streams { table_bytes_max: Some(0), ..Streams::default() };
    claimed(&mut streams, &[("a", 0), ("b", 0)]).unwrap();
    streams.set_aside_if_full(2);
    let before = streams.clone();
    claimed(&mut streams, &[("c", 0), ("a", 1), ("b", 0)]).unwrap_err();
    assert_eq!((&streams, streams.table.rows.len()), (&before, 0));
    claimed(&mut streams, &[("a", 1), ("c", 0), ("a", 2)]).unwrap();
    assert_eq!((streams.len(), streams.next_revisions(&["a", "b", "c"])), (3, vec![3, 1, 1]));
}

#[test]
fn a_claim_of_more_streams_than_are_fetched_together_is_one_claim() {
    let names: Vec<_> = (0..2 * FETCHED_TOGETHER + 3).map(|nth| format!("s-{nth}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let each = |revision| names.iter().map(move |name| (*name, revision));
    let mut streams = Streams::default();
    assert!(streams.claim(each(0).chain(each(1)).chain([("s-0", 1)])).is_err());
    assert_eq!((streams.len(), streams.next_revisions(&names)), (0, vec![0; names.len()]));
    streams.claim(each(0).chain(each(1)).chain(each(2).skip(40))).unwrap();
    let next: Vec<_> = (0..names.len()).map(|nth| if nth < 40 { 2 } else { 3 }).collect();
    assert_eq!(streams.next_revisions(&names), next);
}

#[test]
fn streams_are_found_among_very_many() {
    let name = |nth: u32| format!("account-{nth}");
    let mut streams = Streams::default();
    for nth in 0..50_000 {
        let head = Head { next_revision: u64::from(nth) + 1, ..Head::default() };
        streams.restore(&name(nth), StoredHead { head, first_position: 0 });
    }
    let head = Head { next_revision: 70, ..Head::default() };
    streams.restore(&name(7), StoredHead { head, first_position: 0 });
    assert_eq!(streams.len(), 50_000, "a stream is restored once");
    let found = |nth| streams.head(&name(nth)).map(|head| head.next_revision);
    assert_eq!((found(7), found(49_999), found(50_000)), (Some(70), Some(50_000), None));
}

#[test]
fn streams_are_equal_whatever_the_order_in_which_they_began() {
    let mut one = Streams::default();
    let mut other = Streams::default();
    claimed(&mut one, &[("a", 0), ("b", 0)]).unwrap();
    claimed(&mut other, &[("b", 0), ("a", 0)]).unwrap();
    assert_eq!(one, other);
    claimed(&mut other, &[("b", 1)]).unwrap();
    assert_ne!(one, other);
    claimed(&mut one, &[("c", 0)]).unwrap();
    assert_ne!(one, other);
}
