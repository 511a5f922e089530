//! Fractions and large numbers in every kind of field.

use rand::seq::SliceRandom;

use super::*;

/// Returns the field `f` and the number of bad events, after one event for each value. The state is
/// written and read again after each event.
fn fold(kind: &str, statements: &[&str], values: &[&str]) -> (String, u64) {
    let json = json!({ "category": "c", "version": 1, "fields": { "f": kind }, "on": { "E": statements } });
    let definition = &Definition::from_json(&json).unwrap();
    let mut state = State::new(definition);
    let mut ordered = Ordered::new(definition);
    let origins = &mut Origins::default();
    for (seq, value) in (1..).zip(values) {
        let payload = format!(r#"{{"v":{value},"unused":["\ud83d",1e400],"\ud83d":1}}"#);
        let dot = dot("eu", seq + 1);
        let held = cut(&[("eu", seq)]);
        let input = event(&dot, &held, "E", payload.as_bytes());
        let _ = state.apply(definition, &input, &held, origins);
        let _ = ordered.apply(definition, &input, &held, origins);
        state.settle(definition, &held);
        let mut bytes = Vec::new();
        state.encode(&mut bytes);
        state = State::decode(definition, Reader::new(bytes.into()), origins).unwrap();
    }
    let mut value = state.value(definition);
    value.extend(ordered.value(definition));
    (value["f"].to_string(), state.bad() + ordered.bad())
}

#[test]
fn numbers_compare_by_value_and_sum_exactly_in_any_order() {
    let mut rng = SmallRng::seed_from_u64(1);
    for (kind, statement, values, wanted, bad) in [
        ("max", "f offer $.v", "9.99 100 19.99", "100", 0),
        ("min", "f offer $.v", "-9.99 -10.5 1e999999999", "-10.5", 0),
        ("max", "f offer $.v", "[9.99,1] [10,2]", "[10,2]", 0),
        ("pn-counter", "f += $.v", "5 10.0 4.99", "19.99", 0),
        ("pn-counter", "f -= $.v - 1", "0.1 0.2 1e300 -1e300", "3.7", 0),
        ("pn-counter", "f += $.v", "9e399 9e399 -9e399 -9e399 1e999999999 1e-401", "0", 2),
        ("pn-counter", "f += $.v", "1e22 0.5 -0.5", r#""10000000000000000000000""#, 0),
        ("g-counter", "f += $.v when $.v < 10", "0.5 -0.5 10.5", "0.5", 1),
        ("g-set", "f add $.v", r#"5 5.0 10.5 {"a":1} {"a":1e0}"#, r#"[5,10.5,{"a":1}]"#, 0),
        ("g-set", "f add $.v", r#"1 {"\ud83d":1}"#, "[1]", 1),
        ("or-set", "f add $.v", "1 1.00000000000000001", "[1,1.00000000000000001]", 0),
        (
            "lww-register",
            "f = $.v",
            r#"123456789012345678901 "\ud83d""#,
            "123456789012345678901",
            1,
        ),
        ("map of pn-counter", "f[$.v] += $.v", "5 5.0 0.10 0.1", r#"{"0.1":0.2,"5":10}"#, 0),
        ("ordered from 0.1", "f += $.v", "0.2 1", "1.3", 0),
        ("ordered", "f = max(f, $.v)", "9.99 100 19.99", "100", 0),
    ] {
        let mut values: Vec<_> = values.split(' ').collect();
        for _ in 0..10 {
            values.shuffle(&mut rng);
            assert_eq!(fold(kind, &[statement], &values), (wanted.into(), bad), "{values:?}");
        }
    }
    assert_eq!(fold("or-set", &["f add $.v", "f remove 5"], &["5.0"]), ("[]".into(), 0));
}

#[test]
fn the_same_events_change_rights_as_in_earlier_versions() {
    let long = |number| format!(r#""do":"add","value":[{}]"#, [number; 600].join(","));
    for (operation, counts) in [
        (r#""do":"earn","by":5"#, true),
        (r#""do":"earn","by":5.0"#, false),
        (r#""do":"spend","by":-0"#, false),
        (r#""do":"increment","by":1.5"#, false),
        (r#""do":"clear","by":1.5"#, true),
        (r#""do":"set","value":1e400"#, false),
        (r#""do":"clear","value":"\ud83d""#, false),
        (&long("1e20"), true),
        (&long("10000.0"), false),
    ] {
        let payload = format!(r#"{{"do":[{{"field":"f",{operation}}}]}}"#);
        let event = crate::rights::Written {
            stream: "c-1",
            kind: RIGHTS_TYPE,
            payload: payload.as_bytes(),
            is_marked: false,
        };
        let steps = crate::rights::steps(&origin("eu").region, event);
        assert_eq!(steps.is_ok(), counts, "{operation}");
    }
}
