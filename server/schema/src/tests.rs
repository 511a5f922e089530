mod changes;
mod exact;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
};
use serde_json::{Value, json};

use super::*;

fn parse(document: Value) -> Result<Schema, Broken> {
    Schema::parse(document.to_string().as_bytes())
}

/// Returns the rule and the path of a refusal, or an empty text.
fn verdict<T>(result: Result<T, Broken>) -> String {
    result.err().map(|broken| format!("{} {}", broken.rule, broken.path)).unwrap_or_default()
}

/// Returns a schema whose type `A` is a message with these fields. A field that is a message is again an `A`.
fn message(fields: &[(&str, i32, Type, Label)]) -> Schema {
    let field = fields.iter().map(|&(name, number, kind, label)| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        r#type: Some(kind.into()),
        label: Some(label.into()),
        type_name: (kind == Type::Message).then(|| ".A".to_owned()),
        ..Default::default()
    });
    let message_type = vec![DescriptorProto {
        name: Some("A".to_owned()),
        field: field.collect(),
        ..Default::default()
    }];
    let file = vec![FileDescriptorProto {
        name: Some("a.proto".to_owned()),
        message_type,
        ..Default::default()
    }];
    let descriptors = BASE64_STANDARD.encode(FileDescriptorSet { file }.encode_to_vec());
    parse(json!({ "descriptors": descriptors, "types": { "A": "A" } })).unwrap()
}

#[test]
fn a_refused_payload_is_told_the_rule_and_the_path() {
    let shape = json!({
        "required": ["lines"],
        "properties": { "lines": { "items": { "$ref": "#/$defs/amount" } } },
        "$defs": { "amount": { "minimum": 1 } },
    });
    let schema = parse(json!({ "types": { "A": shape } })).unwrap();
    for (kind, payload, wanted) in [
        ("A", r#"{"lines":[1]}"#, ""),
        ("A", r#"{"lines":[1,0]}"#, "minimum /lines/1"),
        ("A", "{}", "required "),
        ("A", &format!("[{}1]", "1,".repeat(500_000)), "size "),
        ("A", "{", "JSON "),
        ("B", "{}", "types "),
    ] {
        assert_eq!(verdict(schema.check(kind, payload.as_bytes())), wanted, "{payload}");
    }
    assert_eq!(parse(json!({})).unwrap().check("B", b"{"), Ok(()));
}

#[test]
fn a_schema_reads_no_files_and_has_a_bounded_cost() {
    let doubling: Value = (0..14)
        .map(|nth| {
            (
                nth.to_string(),
                json!({ "allOf": vec![json!({ "$ref": format!("#/$defs/{}", nth + 1) }); 2] }),
            )
        })
        .chain([("14".to_owned(), json!(true))])
        .collect();
    let copy = json!([{ "op": "copy", "from": "", "path": "/a" }]);
    let long = json!([{ "op": "add", "path": "/a", "value": "a".repeat(1024) }]);
    for (document, wanted) in [
        (json!({ "types": { "A": { "$ref": "file:///etc/passwd" } } }), "$ref /types/A"),
        (json!({ "types": { "A": { "$ref": "#" } } }), "size /types/A"),
        (json!({ "types": { "A": { "$defs": doubling } } }), "size /types/A"),
        (json!({ "types": { "A": { "type": "text" } } }), "JSON Schema /types/A"),
        (json!({ "types": { "A": "shop.A" } }), "descriptors /types/A"),
        (json!({ "types": { "A": { "pattern": "a".repeat(513) } } }), "size /types/A"),
        // A file that imports itself publicly, and the entry of a map without fields.
        (json!({ "descriptors": "CggKAWEaAWFQAA==" }), "imports /descriptors/a"),
        (json!({ "descriptors": "CgwKAWEiBwoBQToCOAE=" }), "map /descriptors/A"),
        (json!({ "typos": {} }), "syntax "),
        (json!({ "upcasters": { "A": { "to": "A" } } }), "steps /upcasters/A"),
        (json!({ "upcasters": { "A": { "to": "B", "patch": copy } } }), "copy /upcasters/A"),
        (json!({ "upcasters": { "A": { "to": "B", "patch": long } } }), "size /upcasters/A"),
    ] {
        assert_eq!(verdict(parse(document)), wanted);
    }
}

#[test]
fn a_wider_type_is_backward_compatible_and_a_narrower_one_forward() {
    let by_reference = |most| json!({ "$ref": "#/$defs/a", "$defs": { "a": { "maximum": most } } });
    let closed = |properties| json!({ "additionalProperties": false, "properties": properties });
    for (narrow, wide, rule) in [
        (json!({ "type": "integer" }), json!({ "type": ["number", "null"] }), "type /types/A"),
        (json!({ "enum": [1] }), json!({ "enum": [1, 2] }), "enum /types/A"),
        (json!({ "required": ["a", "b"] }), json!({ "required": ["a"] }), "required /types/A"),
        (json!({ "pattern": "a" }), json!({ "title": "Any" }), "pattern /types/A"),
        (
            json!({ "items": { "minimum": 1 } }),
            json!({ "items": { "minimum": 0 } }),
            "minimum /types/A/items",
        ),
        (
            json!({ "allOf": [true], "properties": { "a": false } }),
            json!({ "allOf": [true] }),
            "schema /types/A/properties/a",
        ),
        (by_reference(1), by_reference(2), "maximum /types/A/$ref"),
        (closed(json!({})), closed(json!({ "a": true })), "schema /types/A/properties/a"),
    ] {
        let change = |rule: &str, old: &Value, new: &Value| {
            let [old, new] = [old, new].map(|shape| {
                parse(json!({ "compatibility": rule, "types": { "A": shape } })).unwrap()
            });
            verdict(new.follows(&old))
        };
        assert_eq!(change("backward", &narrow, &wide), "");
        assert_eq!(change("forward", &wide, &narrow), "");
        assert_eq!(change("none", &wide, &narrow), "");
        assert_eq!(change("backward", &wide, &narrow), format!("backward/{rule}"));
        assert_eq!(change("full", &narrow, &wide), format!("forward/{rule}"));
    }
}

#[test]
fn an_old_type_leaves_only_with_an_upcaster_which_then_stays() {
    let first = parse(json!({ "types": { "A": true } })).unwrap();
    let without = parse(json!({ "types": { "C": true } })).unwrap();
    let upcasters = json!({
        "A": { "to": "B", "patch": [{ "op": "move", "from": "/a", "path": "/b" }] },
        "B": { "to": "C" },
    });
    let with = parse(json!({ "types": { "C": true }, "upcasters": upcasters })).unwrap();
    assert_eq!(verdict(with.follows(&first)), "");
    assert_eq!(verdict(with.follows(&with)), "");
    assert_eq!(verdict(without.follows(&first)), "backward/types /types/A");
    assert_eq!(verdict(without.follows(&with)), "backward/types /types/A");
    assert_eq!(with.upcast("A", br#"{"a":1}"#), Some(("C", br#"{"b":1}"#.to_vec())));
    assert_eq!(with.upcast("B", b"any bytes"), Some(("C", b"any bytes".to_vec())));
    assert_eq!((with.upcast("A", b"{}"), with.upcast("C", b"{}")), (None, None));
}

#[test]
fn protobuf_is_checked_and_compared_by_field() {
    use Label::{Optional, Repeated, Required};
    let inner = ("inner", 2, Type::Message, Optional);
    let old = message(&[("count", 1, Type::Int32, Optional), inner]);
    assert_eq!(verdict(old.check("A", &[8, 5, 18, 2, 8, 5])), "");
    assert_eq!(verdict(old.check("A", &[18, 2, 24, 5])), "fields /inner");
    assert_eq!(verdict(old.check("A", &[10, 1, 5])), "protobuf ");
    for (field, wanted) in [
        (("total", 1, Type::Int64, Optional), ""),
        (("note", 3, Type::String, Optional), ""),
        (("count", 1, Type::String, Optional), "backward/type /types/A/A.count"),
        (("count", 3, Type::Int32, Optional), "backward/number /types/A/A.count"),
        (("count", 1, Type::Int32, Repeated), "backward/repeated /types/A/A.count"),
        (("count", 1, Type::Int32, Required), "backward/required /types/A/A.count"),
    ] {
        assert_eq!(verdict(message(&[field, inner]).follows(&old)), wanted);
    }
}

#[test]
fn declared_extensions_are_checked_and_editions_are_refused() {
    use prost_reflect::prost_types::descriptor_proto::ExtensionRange;
    let schema = |syntax: &str, kind: Type| {
        let message = DescriptorProto {
            name: Some("A".into()),
            extension_range: vec![ExtensionRange { start: Some(1), end: Some(9), options: None }],
            ..Default::default()
        };
        let extension = FieldDescriptorProto {
            name: Some("more".into()),
            number: Some(1),
            r#type: Some(kind.into()),
            extendee: Some(".A".into()),
            ..Default::default()
        };
        let file = vec![FileDescriptorProto {
            name: Some("a.proto".into()),
            syntax: Some(syntax.into()),
            message_type: vec![message],
            extension: vec![extension],
            ..Default::default()
        }];
        let descriptors = BASE64_STANDARD.encode(FileDescriptorSet { file }.encode_to_vec());
        parse(json!({ "descriptors": descriptors, "types": { "A": "A" } }))
    };
    let old = schema("proto2", Type::Int32).unwrap();
    assert_eq!(verdict(old.check("A", &[8, 5])), "");
    assert_eq!(verdict(old.check("A", &[16, 5])), "fields ");
    let new = schema("proto2", Type::String).unwrap();
    assert_eq!(verdict(new.follows(&old)), "backward/type /types/A/more");
    assert_eq!(verdict(schema("editions", Type::Int32)), "syntax /descriptors/a.proto");
}
