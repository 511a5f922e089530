use super::*;

fn shape(schema: &Value) -> JsonSchema {
    JsonSchema::parse(&Json::from_slice(schema.to_string().as_bytes()).unwrap(), &mut 0).unwrap()
}

fn change(old: &Value, new: &Value) -> String {
    verdict(shape(new).reads(&shape(old), &mut Comparison::default()))
}

#[test]
fn usual_changes_within_branches_patterns_and_tuples_are_compatible() {
    let text = json!({ "type": "string" });
    let optional = |one: Value| json!({ "anyOf": [one, { "type": "null" }] });
    let tagged = |tag| json!({ "type": "object", "required": ["kind"], "properties": { "kind": { "const": tag } } });
    let tuple = |items| json!({ "$schema": "http://json-schema.org/draft-07/schema#", "items": items, "additionalItems": false });
    for (narrow, wide) in [
        (text.clone(), optional(text.clone())),
        (optional(json!({ "type": "integer" })), json!({ "type": ["number", "null"] })),
        (json!({ "type": ["integer", "null"] }), optional(json!({ "type": "number" }))),
        (
            json!({ "oneOf": [tagged("a"), tagged("b")] }),
            json!({ "oneOf": [tagged("c"), tagged("b"), tagged("a")] }),
        ),
        (
            json!({ "allOf": [{ "maxLength": 1 }, text] }),
            json!({ "$ref": "#/$defs/a", "$defs": { "a": text } }),
        ),
        (
            json!({ "exclusiveMinimum": 0, "exclusiveMaximum": 9 }),
            json!({ "minimum": 0, "maximum": 9 }),
        ),
        (json!({ "prefixItems": [text], "maxItems": 1 }), json!({ "items": text })),
        (json!({ "multipleOf": 0.1 }), json!({ "multipleOf": 0.01 })),
        (json!({ "not": { "enum": [1, 2] } }), json!({ "not": { "const": 1 } })),
        (
            json!({ "dependentRequired": { "a": ["b", "c"] } }),
            json!({ "dependentRequired": { "a": ["c"] } }),
        ),
        (tuple(json!([text])), tuple(json!([text, text]))),
        (json!({ "properties": { "title": text } }), json!({ "properties": { "title": true } })),
        (
            json!({ "properties": { "ab": text }, "additionalProperties": false }),
            json!({ "patternProperties": { "^a": text }, "additionalProperties": false }),
        ),
    ] {
        assert_eq!(change(&narrow, &wide), "", "{wide}");
        assert_ne!(change(&wide, &narrow), "", "{wide}");
    }
    let plain = optional(json!({ "type": "object", "propertyNames": text }));
    let more = optional(
        json!({ "type": "object", "properties": { "a": text }, "propertyNames": { "type": "string", "description": "Name" } }),
    );
    assert_eq!([change(&plain, &more), change(&more, &plain)], ["", ""]);
}

#[test]
fn an_accepted_change_refuses_no_payload_that_was_valid() {
    let leaves = json!([true, false, { "type": "integer" }, { "type": ["number", "null"] }, { "const": 1.0 }, { "enum": [1, null] }, { "minimum": 2 }, { "required": ["a"] }]);
    let leaves = leaves.as_array().unwrap();
    let mut all = leaves.clone();
    for (nth, a) in leaves.iter().enumerate() {
        let b = &leaves[(nth + 1) % leaves.len()];
        all.extend(["anyOf", "oneOf", "allOf", "prefixItems"].map(|key| json!({ key: [a, b] })));
        all.extend(
            ["not", "items", "contains", "additionalProperties"].map(|key| json!({ key: a })),
        );
        all.extend([
            json!({ "prefixItems": [a], "maxItems": 1 }),
            json!({ "if": a, "then": b }),
            json!({ "prefixItems": [a], "items": b }),
            json!({ "type": "object", "required": ["a"], "properties": { "a": a } }),
            json!({ "not": { "properties": { "a": a } } }),
            json!({ "properties": { "a": a }, "additionalProperties": b }),
            json!({ "properties": { "a": a }, "unevaluatedProperties": b }),
            json!({ "patternProperties": { "^a": a }, "additionalProperties": b }),
            json!({ "dependentSchemas": { "b": a } }),
        ]);
    }
    let around = |one: Value| {
        [
            json!([one]),
            json!([1, one]),
            json!({ "a": one }),
            json!({ "ab": one }),
            json!({ "b": one }),
            one,
        ]
    };
    let payloads =
        [json!(1), json!(2), json!(2.5), json!(null), json!("a"), json!({})].map(around).concat();
    let judged = all.iter().map(|schema| {
        let shape = shape(schema);
        let valid = Vec::from_iter(
            payloads.iter().filter(|one| shape.check(one.to_string().as_bytes()).is_ok()),
        );
        (schema, shape, valid)
    });
    let judged: Vec<_> = judged.collect();
    let mut comparison = Comparison::default();
    comparison.is_strict = true;
    let mut accepted = 0;
    for (old, writer, written) in &judged {
        for (new, _, read) in
            judged.iter().filter(|new| new.1.reads(writer, &mut comparison).is_ok())
        {
            assert_eq!(written.iter().find(|one| !read.contains(one)), None, "from {old} to {new}");
            accepted += 1;
        }
    }
    assert!(accepted > 2000, "{accepted}");
}

#[test]
fn a_change_with_too_many_cases_is_refused() {
    let either = |nth| json!({ "anyOf": [{ "minLength": nth }, { "maxLength": nth }] });
    let decisive = json!({ "anyOf": [{ "type": "string" }] });
    let old =
        json!({ "allOf": ([decisive].into_iter().chain((0..60).map(either)).collect::<Value>()) });
    assert_eq!(change(&old, &json!({ "type": "string" })), "size ");
}
