//! Numbers and texts that doubles and Rust's strings cannot hold.

use super::*;

fn shape(text: &str) -> Result<Schema, Broken> {
    Schema::parse(format!(r#"{{"types":{{"A":{text}}}}}"#).as_bytes())
}

#[test]
fn every_price_is_a_multiple_of_a_cent() {
    let schema = shape(r#"{"multipleOf":0.01}"#).unwrap();
    for cents in 0..10_000 {
        let price = format!("{}.{:02}", cents / 100, cents % 100);
        assert_eq!(schema.check("A", price.as_bytes()), Ok(()));
        assert_eq!(verdict(schema.check("A", (price + "1").as_bytes())), "multipleOf ");
    }
    assert_eq!(verdict(shape(r#"{"multipleOf":0}"#)), "JSON Schema /types/A");
}

#[test]
fn numbers_are_checked_exactly_wherever_the_keyword_stands() {
    let draft_7 = r#"{"$schema":"http://json-schema.org/draft-07/schema#","multipleOf":0.01}"#;
    for (text, good, bad) in [
        (draft_7, "4.35", "4.351"),
        (r#"{"$id":"https://shop.example/a","multipleOf":0.01}"#, "1e308", "1e-999999999"),
        (r#"{"multipleOf":0.01,"format":"email"}"#, r#""text""#, "0.0100000000000000000001"),
        (r#"{"multipleOf":2}"#, "9007199254740994", "9007199254740993"),
        (r#"{"not":{"multipleOf":0.01}}"#, "0.071", "0.07"),
        (r#"{"oneOf":[{"multipleOf":0.01},{"multipleOf":0.07}]}"#, "19.99", "0.07"),
        (r#"{"if":{"multipleOf":0.01},"then":{"minimum":20}}"#, "19.991", "19.99"),
        (r##"{"items":{"$ref":"#/a/b"},"a":{"b":{"multipleOf":0.1}}}"##, "[0.3]", "[0.3,0.31]"),
        (r#"{"properties":{"const":{"multipleOf":0.1}}}"#, r#"{"const":0.3}"#, r#"{"const":0.31}"#),
        (r#"{"const":{"minimum":1}}"#, r#"{"minimum":1}"#, "{}"),
        (r#"{"maximum":9223372036854775807}"#, "9223372036854775807", "9223372036854775808"),
        (r#"{"exclusiveMinimum":0,"exclusiveMaximum":1}"#, "1e-400", "1.0"),
        (r#"{"const":0.1}"#, "0.10", "0.10000000000000000001"),
        (r#"{"const":{"a":[1e-400]}}"#, r#"{"a":[10e-401]}"#, r#"{"a":[0]}"#),
        (r#"{"enum":["a",18446744073709551617]}"#, r#""a""#, "18446744073709551616"),
        (r#"{"not":{"enum":[0.5,1]}}"#, "1.00000000000000000001", "1.0"),
        (r#"{"propertyNames":{"enum":["a",1]}}"#, r#"{"a":1}"#, r#"{"b":1}"#),
        (r#"{"uniqueItems":true}"#, "[1e-400,2e-400,0]", r#"[{"a":1,"b":2},{"b":2.0,"a":1}]"#),
        (r#"{"type":"integer"}"#, "1.0", "1.00000000000000000001"),
        (r#"{"items":{"type":["integer"]}}"#, "[1e30]", "[9007199254740992.5]"),
    ] {
        let schema = shape(text).unwrap();
        assert_eq!(schema.check("A", good.as_bytes()), Ok(()), "{text}");
        assert!(schema.check("A", bad.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn each_of_many_bounds_applies_to_its_own_value() {
    let all: Value = (0..40).map(|n| (n.to_string(), json!({ "minimum": n }))).collect();
    let schema = shape(&json!({ "properties": all }).to_string()).unwrap();
    for n in 0..40 {
        let check = |value| verdict(schema.check("A", format!(r#"{{"{n}":{value}}}"#).as_bytes()));
        assert_eq!([check(n), check(n - 1)], [String::new(), format!("minimum /{n}")]);
    }
}

#[test]
fn an_upcaster_changes_no_number_and_no_text() {
    let schema = br#"{"upcasters":{"A":{"to":"B","patch":[
        {"op":"test","path":"/v","value":1},
        {"op":"move","from":"/a","path":"/b"},
        {"op":"replace","path":"/v","value":2.000000000000000000010}]}}}"#;
    let schema = Schema::parse(schema).unwrap();
    let all = r#"[94.95886283158103,123456789012345678901,1.10,1e400,"\ud83d","\u00e9",{"\ud83d":[1],"\ud83e":2},null]"#;
    let upcast = |v| schema.upcast("A", format!(r#"{{"a":{all},"v":{v}}}"#).as_bytes());
    let wanted = format!(r#"{{"b":{all},"v":2.000000000000000000010}}"#);
    assert_eq!(upcast("1.0"), Some(("B", wanted.into_bytes())));
    assert_eq!(upcast(r#""1""#), None);
}

#[test]
fn a_change_in_the_last_digit_can_be_incompatible() {
    for (keyword, old, same, narrower) in [
        ("maximum", "9007199254740993", "9007199254740993.0", "9007199254740992"),
        ("minimum", "0.1", "0.10", "0.10000000000000000001"),
        ("enum", "[1,1e-400]", "[1.0,10e-401]", "[1,0.0]"),
    ] {
        let with = |value| shape(&format!(r#"{{"{keyword}":{value}}}"#)).unwrap();
        assert!(with(narrower).follows(&with(old)).is_err(), "{keyword}");
        assert_eq!(with(same).follows(&with(old)), Ok(()));
    }
}
