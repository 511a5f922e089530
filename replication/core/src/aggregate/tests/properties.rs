//! Properties that users expect of every definition, over generated statements of every form.

use std::ops::RangeInclusive;

use super::changes::{Regions, defined};
use super::*;
use crate::event::Event;

/// Each type with the verbs of its statements. `N` stands for a number, `V` for any value, and `K` for a key.
const FORMS: [(&str, &[&str]); 14] = [
    ("g-counter", &[" += 2", " += max(N, 0)"]),
    ("pn-counter", &[" += N", " -= N", " = N", " clear"]),
    ("max", &[" offer N", " clear"]),
    ("min", &[" offer N", " clear"]),
    ("lww-register", &[" = V", " clear"]),
    ("mv-register", &[" = V", " clear"]),
    ("g-set", &[" add V"]),
    ("or-set", &[" add V", " remove V", " clear"]),
    ("flag", &[" enable", " disable", " clear"]),
    ("document", &[" merge $.patch", " clear"]),
    ("map of pn-counter", &["[K] += N", "[K] = N", "[K] remove-key", " clear"]),
    ("map of pn-counter, remove-wins", &["[K] += N", "[K] remove-key", " clear"]),
    ("map of or-set", &["[K] add V", "[K] remove V", "[K] remove-key"]),
    ("ordered from 0", &[" += N", " -= N", " = N"]),
];
const NUMBERS: [&str; 6] = ["$.n", "$.n * 2 - 1", "min($.n, 2)", "number($.text)", "3", "@item"];
const KEYS: [&str; 5] = ["$.who", "month($.at)", "day($.at)", "@type", "$.n"];
const CONDITIONS: [&str; 5] = [
    "",
    "",
    " when exists $.n",
    " when $.n > 1 or $.who == \"a\"",
    " when not exists $.who and $.n != 2",
];
const TYPES: [&str; 2] = ["A", "B"];

/// A field with its statements, by event type.
#[derive(Debug, Clone)]
struct Drawn {
    name: String,
    kind: &'static str,
    statements: Vec<(&'static str, String)>,
}

fn draw_field(rng: &mut SmallRng, name: String) -> Drawn {
    let (kind, verbs) = *FORMS.choose(rng).unwrap();
    let statement = |rng: &mut SmallRng| {
        let (number, key) = (*NUMBERS.choose(rng).unwrap(), *KEYS.choose(rng).unwrap());
        let value = *[number, key].choose(rng).unwrap();
        let verb =
            verbs.choose(rng).unwrap().replace('N', number).replace('K', key).replace('V', value);
        let each = if verb.contains("@item") { " for each $.items" } else { "" };
        let event = *["A", "B", "*"].choose(rng).unwrap();
        (event, format!("{name}{verb}{each}{}", CONDITIONS.choose(rng).unwrap()))
    };
    let statements = (0..rng.random_range(1..4)).map(|_| statement(rng)).collect();
    Drawn { name, kind, statements }
}

fn draw_fields(rng: &mut SmallRng, numbers: RangeInclusive<u32>) -> Vec<Drawn> {
    numbers.map(|nth| draw_field(rng, format!("f{nth}"))).collect()
}

fn definition_of<'a>(version: u32, fields: impl IntoIterator<Item = &'a Drawn>) -> Definition {
    let (mut kinds, mut on) = (json!({}), BTreeMap::<_, Vec<_>>::new());
    for field in fields {
        kinds[&field.name] = field.kind.into();
        field.statements.iter().for_each(|(event, text)| on.entry(event).or_default().push(text));
    }
    Definition { version, ..defined(kinds, json!(on)) }
}

/// Returns a payload of which some members may be missing, or of the wrong kind.
fn draw_payload(rng: &mut SmallRng) -> Json {
    let who = *["a", "b"].choose(rng).unwrap();
    let mut payload = json!({
        "n": rng.random_range(0..4), "who": who, "text": format!("{}.5", rng.random_range(0..3)),
        "at": format!("2027-0{}-01T00:00:00Z", rng.random_range(1..3)),
        "items": [rng.random_range(0..4), rng.random_range(0..4)],
        "patch": { who: { "k": rng.random_bool(0.7).then(|| rng.random_range(0..3)) } },
    });
    let members = payload.as_object_mut().unwrap();
    members.retain(|_, _| rng.random_bool(0.9));
    members.values_mut().filter(|_| rng.random_bool(0.03)).for_each(|value| *value = json!([[]]));
    payload
}

/// Returns 30 requests of three regions, which are connected now and then.
fn draw_history(rng: &mut SmallRng) -> Regions {
    let mut regions = Regions::new(json!({ "f": "flag" }));
    for _ in 0..30 {
        let region = ["asia", "eu", "us"].choose(rng).unwrap();
        regions.append(region, TYPES.choose(rng).unwrap(), draw_payload(rng));
        if rng.random_bool(0.2) {
            regions.heal();
        }
    }
    regions
}

/// Returns all fields of the history under a definition.
fn value(regions: &mut Regions, definition: &Definition) -> Map {
    regions.definition = definition.clone();
    let mut value = regions.state().value(definition);
    let mut ordered = Ordered::new(definition);
    for one in regions.by_stamp() {
        let _ = ordered.apply(definition, &one.input(), &Context::new(), &mut Origins::default());
    }
    value.extend(ordered.value(definition));
    value
}

#[test]
fn a_field_has_the_same_value_whatever_other_fields_there_are() {
    for seed in 0..300 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (fields, mut history) = (draw_fields(rng, 1..=5), draw_history(rng));
        let together = value(&mut history, &definition_of(1, &fields));
        for field in &fields {
            let alone = value(&mut history, &definition_of(1, [field]));
            assert_eq!(alone[&field.name], together[&field.name], "seed {seed}: {field:?}");
        }
    }
}

#[test]
fn versions_that_regions_declare_apart_take_nothing_from_each_other() {
    for seed in 0..300 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (mut fields, mut history) = (draw_fields(rng, 1..=4), draw_history(rng));
        let first = definition_of(1, &fields[..2]);
        let unchanged = definition_of(2, &fields[..3]);
        // The other region adds a field, and a statement for an old one.
        let added = std::iter::repeat_with(|| draw_field(rng, "f1".into()));
        let added = added.into_iter().find(|one| one.kind == fields[0].kind).unwrap();
        fields[0].statements.extend(added.statements);
        let changed = definition_of(2, [&fields[0], &fields[1], &fields[3]]);
        let mut declared = [&first, &unchanged, &changed];
        declared.swap(1, 1 + seed as usize % 2);
        let mut catalog = Catalog::default();
        for (nth, one) in (1..).zip(declared) {
            let (stream, json) = ("$definition-c", one.to_json().to_string());
            catalog
                .take(dot("eu", nth), at(nth), stream, "DefinitionDeclared", json.as_bytes())
                .unwrap();
        }
        let mut expected = value(&mut history, &unchanged);
        expected.extend(value(&mut history, &changed));
        assert_eq!(
            value(&mut history, catalog.of("c").unwrap()),
            expected,
            "seed {seed}: {fields:?}"
        );
    }
}

/// A client that fails over sends its last request to the next region too, and goes on there.
#[test]
fn a_history_with_retries_has_the_value_of_the_same_history_without_them() {
    for seed in 0..1_000 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let fields = draw_fields(rng, 1..=5);
        let [mut plain, mut retried] = [(); 2].map(|()| Regions::new(json!({ "f": "flag" })));
        for _ in 0..6 {
            let (first, second) =
                *[("eu", "us"), ("us", "eu"), ("asia", "us")].choose(rng).unwrap();
            for nth in 0..rng.random_range(1..4) {
                let (kind, payload) = (*TYPES.choose(rng).unwrap(), draw_payload(rng));
                if nth == 0 {
                    retried.append(first, kind, payload.clone());
                    retried.identity -= 1;
                }
                plain.append(second, kind, payload.clone());
                retried.append(second, kind, payload);
            }
            plain.heal();
            retried.heal();
        }
        let definition = definition_of(1, &fields);
        let values = [&mut retried, &mut plain].map(|history| value(history, &definition));
        assert_eq!(values[0], values[1], "seed {seed}: {fields:?}");
    }
}

#[test]
fn the_writer_is_refused_exactly_the_events_that_would_be_bad() {
    let mut refused = 0;
    for seed in 0..100 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let definition = definition_of(1, &draw_fields(rng, 1..=3));
        let (mut state, mut ordered) = (State::new(&definition), Ordered::new(&definition));
        for one in draw_history(rng).by_stamp() {
            let (input, none, origins) = (one.input(), Context::new(), &mut Origins::default());
            let is_bad = state.apply(&definition, &input, &none, origins).is_err()
                | ordered.apply(&definition, &input, &none, origins).is_err();
            let event = Event::bare("c-1".into(), one.kind, one.payload.clone().into());
            let misfit = definition.misfit(&event, &one.dot.origin, one.stamp);
            assert_eq!(misfit.is_some(), is_bad, "seed {seed}: {}", one.payload);
            refused += u32::from(is_bad);
        }
    }
    assert!((300..2_700).contains(&refused), "{refused} of 3,000");
}

#[test]
fn a_statement_that_reads_a_field_refuses_only_an_incomplete_payload() {
    let fields = json!({ "last": "ordered", "sum": "ordered from 0" });
    let on = json!({ "A": ["sum -= $.n when sum >= $.n", "sum += last"] });
    let misfit = |payload: &'static str| {
        let event = Event::bare("c-1".into(), "A", payload.into());
        defined(fields.clone(), on.clone())
            .misfit(&event, &origin("eu"), at(1))
            .map(|bad| bad.to_string())
    };
    assert_eq!(misfit(r#"{"n": 3}"#), None);
    assert!(misfit("{}").unwrap().ends_with("there is no $.n in the payload"));
}
