//! Declarations of one version, merged with the help of the version before.

use super::*;

const PAID: &str = "balance += $.amount";
const REFUNDED: &str = "balance -= $.amount";

fn till(version: u32, more: Json, on: Json) -> Json {
    let mut json = json!({ "category": "c", "version": version, "fields": more, "on": on });
    json["fields"].as_object_mut().unwrap().entry("balance").or_insert("pn-counter".into());
    json
}

/// Returns the catalog of declarations with rising stamps. Their order of arrival must not matter.
fn catalog(declarations: [Json; 3]) -> Catalog {
    let of = |order: [usize; 3]| {
        let mut catalog = Catalog::default();
        for nth in order {
            let (json, number) = (declarations[nth].to_string(), nth as u64 + 1);
            let (stream, kind) = ("$definition-c", "DefinitionDeclared");
            catalog.take(dot("eu", number), at(number), stream, kind, json.as_bytes()).unwrap();
        }
        catalog
    };
    let [first, others @ ..] = [[0, 1, 2], [0, 2, 1], [2, 1, 0]].map(of);
    assert!(others.iter().all(|other| *other == first));
    first
}

#[test]
fn a_region_that_leaves_a_part_alone_takes_nothing_from_one_that_changes_it() {
    let first = till(1, json!({}), json!({ "Paid": [PAID] }));
    let noting = till(2, json!({ "note": "lww-register" }), json!({ "Paid": [PAID] }));
    for changing in [
        till(2, json!({}), json!({ "Paid": [PAID], "Refunded": [REFUNDED] })),
        till(2, json!({}), json!({ "Paid": ["balance += $.net"] })),
        till(2, json!({ "balance": "ordered from 0" }), json!({ "Paid": [PAID] })),
        till(2, json!({}), json!({ "Paid": [] })),
    ] {
        let catalog = catalog([first.clone(), changing.clone(), noting.clone()]);
        let mut wanted = changing.clone();
        wanted["fields"]["note"] = "lww-register".into();
        let merged = catalog.of("c").unwrap();
        assert_eq!(merged.to_json(), wanted);
        assert_eq!(catalog.dropped("c"), [""; 0]);
        assert_eq!(merged.lacks_of(&Definition::from_json(&changing).unwrap()), [""; 0]);
    }
}

#[test]
fn a_change_that_loses_to_another_is_named() {
    let with = |version, paid: &str| till(version, json!({}), json!({ "Paid": [paid] }));
    let earlier = with(2, "balance += $.net");
    let catalog = catalog([with(1, PAID), earlier.clone(), with(2, "balance += $.gross")]);
    assert_eq!(catalog.dropped("c"), ["Paid: balance += $.net"]);
    let earlier = Definition::from_json(&earlier).unwrap();
    assert_eq!(catalog.of("c").unwrap().lacks_of(&earlier), ["Paid: balance += $.net"]);
    assert_eq!(*catalog.after(&earlier), earlier);
}

#[test]
fn a_region_that_has_not_seen_a_statement_does_not_remove_it() {
    let refunding = json!({ "Paid": [PAID], "Refunded": [REFUNDED] });
    let unaware = till(1, json!({}), json!({ "Paid": [PAID] }));
    let catalog = catalog([till(1, json!({}), refunding.clone()), unaware.clone(), unaware]);
    assert_eq!(catalog.of("c").unwrap().to_json()["on"], refunding);
}
