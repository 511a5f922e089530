use num_rational::BigRational;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

fn number(text: &str) -> Number {
    text.parse().unwrap()
}

/// Reads a number a second time, as a fraction.
fn fraction(text: &str) -> BigRational {
    let (units, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let places = units.split_once('.').map_or(0, |(_, after)| after.len() as i32);
    let scale = BigRational::from_integer(10.into()).pow(exponent.parse::<i32>().unwrap() - places);
    units.replace('.', "").parse::<BigRational>().unwrap() * scale
}

#[test]
fn numbers_compare_add_and_divide_as_fractions_do() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut draw = || match rng.random_range(0..4) {
        0 => format!("{}e{}", rng.random_range(-32..33), rng.random_range(-30..30)),
        1 => format!("{}.{:02}", rng.random_range(-3..3), 5 * rng.random_range(0..20)),
        2 => format!(
            "{}922337203685477580{}",
            &"-"[rng.random_range(0..2)..],
            rng.random_range(6..10)
        ),
        _ => rng.random_range(-3..4).to_string(),
    };
    for _ in 0..3_000 {
        let texts = [draw(), draw()];
        let [a, b] = texts.each_ref().map(|text| number(text));
        let [x, y] = texts.each_ref().map(|text| fraction(text));
        assert_eq!((a.cmp(&b), a == b), (x.cmp(&y), x == y), "{texts:?}");
        let difference = a.checked_add(&-b.clone()).unwrap();
        assert_eq!(fraction(&difference.to_string()), &x - &y, "{texts:?}");
        assert_eq!(number(&difference.to_string()), difference);
        assert!(b == Number::ZERO || a.is_multiple_of(&b) == (x / y).is_integer(), "{texts:?}");
    }
}

#[test]
fn a_huge_exponent_is_never_written_out() {
    let huge = number("1e999999999999999999");
    assert!(huge > number("9.9e400") && number("1e-999999999999") > Number::ZERO);
    assert!(huge.is_multiple_of(&number("0.08")) && !huge.is_multiple_of(&number("0.03")));
    assert_eq!(huge.checked_add(&1.into()), None);
    assert_eq!(huge.to_string(), "1e+999999999999999999");
    assert_eq!(number("-0.0e999999999"), Number::ZERO);
    for text in ["", "-", "1.", "--1", "1e", "é", "10e999999999999999999", &"7".repeat(1001)] {
        assert_eq!(text.parse::<Number>(), Err(BadNumber), "{text}");
    }
}

#[test]
fn values_are_written_as_they_were_read() {
    let text = r#"{"a":[1.10,-0,1E400,[],{}],"b\"":["\ud83d","\u00e9\\","é ]"],"c":[true,null]}"#;
    let spaced = text.replace(',', " ,\r\n").replace(['['], "[ ").replace(':', "\t: ");
    assert_eq!(spaced.parse::<Json>().unwrap().to_string(), text);
    let raw = serde_json::from_str(&spaced).unwrap();
    assert_eq!((compact(raw), is_unicode(raw)), (text.to_owned(), false));
    assert!(is_unicode(serde_json::from_str(r#""\ud83d\ude00 \\ud83d""#).unwrap()));
    for text in ["", "[1,]", "\"a", "01", &("[".repeat(99_999) + &"]".repeat(99_999))] {
        assert!(text.parse::<Json>().is_err());
    }
}

#[test]
fn serde_json_reads_the_nearest_double() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..1_000 {
        let double = rng.random::<f64>() * 100.0;
        assert_eq!(double.to_string().parse::<Json>().unwrap().rounded(), double);
    }
}

#[test]
fn a_text_is_vetted_without_a_tree() {
    let vetted =
        |text: &str, levels| vet(text.as_bytes(), 20, levels).map_err(|unfit| unfit.to_string());
    assert_eq!(vetted(&format!(r#"{{"a": {}"{}"}}"#, " ".repeat(99), "x".repeat(99)), 1), Ok(()));
    assert_eq!(
        vetted(&format!("[{}0]", "0, ".repeat(20)), 0).unwrap_err(),
        "has 43 bytes, at most 20 are allowed"
    );
    assert_eq!(
        vetted(r#"{"a": 1, "\u0061": 2}"#, 1).unwrap_err(),
        r#"has the member "\u0061" twice"#
    );
    let nested = r#"{"a": {"a": 1, "a": 2}}"#;
    assert_eq!((vetted(nested, 1).is_ok(), vetted(nested, 2).is_ok()), (true, false));
    assert!(vetted("{", 1).unwrap_err().starts_with("is not valid JSON"));
}
