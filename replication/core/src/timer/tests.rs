use super::*;
use crate::sample::NOW;

fn request(kind: &str, metadata: &[(&str, &str)]) -> Event {
    let metadata = metadata.iter().map(|(key, value)| (key.to_string(), value.to_string()));
    Event { metadata: metadata.collect(), ..Event::bare("seat-a/1".into(), kind, "{}".into()) }
}

#[test]
fn the_fired_event_is_the_scheduled_one_and_the_record_shows_no_tags() {
    let own = [("$tag:show", ""), ("$subject", "ada"), ("event.x", "1"), ("$timer", "h1")];
    let asked = [&own[..], &[("$type", "Expired"), ("$after", "500")]].concat();
    let mut record = request("", &asked).into_timer_record().unwrap();
    assert_eq!((&*record.stream, &*record.kind), ("$timer-seat-a/1/h1", SCHEDULED));
    assert_eq!((record.tags().count(), record.subject()), (0, Some("ada")));
    assert_eq!(record.due_ms(Stamp::from_unix_ms(NOW)), Some(NOW + 500));
    record.metadata.insert("traceparent".into(), "of the append".into());
    let fired = record.scheduled().unwrap();
    assert_eq!(fired, request("Expired", &own));
    assert_eq!(fired.clone().into_timer_record(), Ok(fired), "a copy is an ordinary event");
}

/// A timer that fires again after an upgrade must give its event the same id.
#[test]
fn the_id_of_a_fired_event_never_changes() {
    assert_eq!(
        event_id("$timer-seat-1/h1", Stamp(7)).to_string(),
        "be3e7c42-1794-872f-84e5-e9c1e8a4fb26"
    );
}

#[test]
fn an_unclear_request_is_refused() {
    for (kind, metadata) in [
        ("Expired", &[("$timer", "h1"), ("$after", "5")][..]),
        ("", &[("$timer", "h1")]),
        ("", &[("$timer", "h1"), ("$after", "5"), ("$at", "5")]),
        ("", &[("$timer", "h1"), ("$after", "5"), ("$cancel", "")]),
        ("", &[("$timer", "a/b"), ("$cancel", "")]),
    ] {
        assert!(request(kind, metadata).into_timer_record().is_err(), "{metadata:?}");
    }
}

#[test]
fn a_due_time_is_a_whole_number_before_the_year_10000() {
    let due = |key, value| due_ms([(key, value)].into_iter(), Stamp::from_unix_ms(NOW));
    assert_eq!([due("$at", "0"), due("$after", "0")], [Some(0), Some(NOW)]);
    assert_eq!(due("$after", "253402300799999"), Some(DUE_MS_MAX));
    for wrong in ["", "-1", "1.5", "253402300800000"] {
        assert_eq!(due("$at", wrong), None, "{wrong}");
    }
}
