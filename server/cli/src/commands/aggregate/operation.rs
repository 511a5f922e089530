//! Operations on aggregates, as written on the command line.
//!
//! ```text
//! operation := '{' … '}'  |  field [ '[' key ']' ] what
//! what      := ( '+=' | '-=' ) number | '=' value | ( 'merge' | 'offer' | 'add' | 'remove' ) value
//!            | 'insert' value [ 'at' number | beside ] | 'delete' element
//!            | 'move' element ( 'to' number | beside ) | 'update' [ member '=' ] value element
//!            | 'pass' number 'to' region | 'spread' number
//!            | 'enable' | 'disable' | 'clear' | 'remove-key'
//! element   := 'at' number | "id"
//! beside    := ( 'after' | 'before' ) "id"
//! member    := name | "text"
//! key       := "text" | what comes before the next ']'
//! ```
//! Values are JSON. The nodes check whether the field supports the operation.

use anabranch_client::Operation;
use anabranch_client::field::{Destination, ElementRef};
use anabranch_core::json::Json;

const WHAT: &str = "+=, -=, =, pass, spread, merge, offer, add, remove, insert, delete, move, update, \
                    enable, disable, clear or remove-key";

/// Parses one operation.
pub fn parse(text: &str) -> Result<Operation, String> {
    let text = text.trim();
    if text.starts_with('{') {
        let json =
            serde_json::from_str(text).map_err(|error| format!("is not valid JSON: {error}"))?;
        return Ok(Operation::from_exact(json));
    }
    let (field, rest) = field_of(text)?;
    let (key, rest) = key_of(rest)?;
    let (operation, rest) = what_of(field, key.as_deref(), rest)?;
    if !rest.is_empty() {
        return Err(format!(
            "the operation is complete before {rest:?}; remove the rest, or quote each operation"
        ));
    }
    Ok(match key {
        Some(key) => operation.key(key),
        None => operation,
    })
}

/// Returns the field name at the beginning, and the rest.
fn field_of(text: &str) -> Result<(&str, &str), String> {
    let inside = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let len = text.find(|c| !inside(c)).unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_alphabetic()) {
        Ok((&text[..len], text[len..].trim_start()))
    } else {
        Err("begin with the name of a field".to_owned())
    }
}

/// Returns the key in brackets at the beginning, if there is one, and the rest.
fn key_of(text: &str) -> Result<(Option<String>, &str), String> {
    let Some(rest) = text.strip_prefix('[') else { return Ok((None, text)) };
    let rest = rest.trim_start();
    let (key, rest) = if rest.starts_with('"') {
        let (key, rest) = value_of(rest)?;
        (key.as_str().ok_or("the key is cut inside a character")?.to_owned(), rest)
    } else {
        let end = rest.find(']').unwrap_or(rest.len());
        (rest[..end].trim_end().to_owned(), &rest[end..])
    };
    let rest = rest.strip_prefix(']').ok_or("']' is needed after the key")?;
    Ok((Some(key), rest.trim_start()))
}

fn what_of<'a>(
    field: &str,
    key: Option<&str>,
    text: &'a str,
) -> Result<(Operation, &'a str), String> {
    if text.starts_with("==") {
        return Err("== compares; use = to set a register".to_owned());
    }
    let sign = ["+=", "-=", "="].into_iter().find(|sign| text.starts_with(sign));
    let inside = |c: char| c.is_ascii_alphabetic() || c == '-';
    let len = sign.map_or_else(|| text.find(|c| !inside(c)).unwrap_or(text.len()), str::len);
    let what = &text[..len];
    let rest = text[len..].trim_start();
    let alone = |operation: Operation| Ok((operation, rest));
    match what {
        "enable" => alone(Operation::enable(field)),
        "disable" => alone(Operation::disable(field)),
        "clear" => alone(Operation::clear(field)),
        "remove-key" => {
            let key = key.ok_or_else(|| format!("the key is missing: {field}[KEY] remove-key"))?;
            alone(Operation::remove_key(field, key))
        }
        "delete" => delete(field, rest),
        "pass" => pass(field, rest),
        "spread" => spread(field, rest),
        "insert" => insert(field, rest),
        "move" => move_element(field, rest),
        "update" => update(field, rest),
        "+=" | "-=" => {
            let (by, rest) = value_of(rest)?;
            let by = by.as_number().ok_or_else(|| format!("{by} is not a number to add"))?;
            let by = if what == "-=" { -by } else { by };
            Ok((Operation::increment_exact(field, &by), rest))
        }
        "=" | "merge" | "offer" | "add" | "remove" => {
            let (value, rest) = value_of(rest)?;
            let operation = match what {
                "=" => Operation::set(field, ()),
                "merge" => Operation::merge(field, ()),
                "offer" => Operation::offer(field, ()),
                "add" => Operation::add(field, ()),
                _ => Operation::remove(field, ()),
            };
            Ok((operation.exact_value(value), rest))
        }
        "" if text.is_empty() => Err(format!(
            "the operation is incomplete, it needs one of {WHAT}; put the whole operation in \
             quotes: '{field} += 5'"
        )),
        _ => Err(format!("at {text:?}: one of {WHAT} is needed")),
    }
}

fn pass<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    let (amount, rest) = number_of(text)?;
    let amount = u64::try_from(amount).map_err(|_| "the amount to pass on must be 0 or more")?;
    let region =
        rest.strip_prefix("to ").ok_or("the region is missing: `pass 5 to REGION`")?.trim_start();
    let end = region.find(char::is_whitespace).unwrap_or(region.len());
    if region[..end].is_empty() {
        Err("the region is missing: `pass 5 to REGION`".to_owned())
    } else {
        Ok((Operation::pass(field, amount, &region[..end]), region[end..].trim_start()))
    }
}

fn spread<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    let (amount, rest) = number_of(text)?;
    let amount = u64::try_from(amount).map_err(|_| "the amount to spread must be 0 or more")?;
    Ok((Operation::spread(field, amount), rest))
}

fn insert<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    let (value, text) = value_of(text)?;
    let (operation, rest) = match place_of("at", text)? {
        Some((Destination::Index(at), rest)) => (Operation::insert(field, at, ()), rest),
        Some((Destination::After(id), rest)) => (Operation::insert_after(field, id, ()), rest),
        Some((Destination::Before(id), rest)) => (Operation::insert_before(field, id, ()), rest),
        None => (Operation::push(field, ()), text),
    };
    Ok((operation.exact_value(value), rest))
}

fn delete<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    Ok(match element_of("delete", text)? {
        (ElementRef::Index(at), rest) => (Operation::delete(field, at), rest),
        (ElementRef::Id(id), rest) => (Operation::delete_element(field, id), rest),
    })
}

fn move_element<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    let (element, rest) = element_of("move", text)?;
    let (to, rest) = place_of("to", rest)?
        .ok_or("name the new place: `to 0`, `after \"ID\"` or `before \"ID\"`")?;
    Ok((Operation::move_element(field, element, to), rest))
}

fn update<'a>(field: &str, text: &'a str) -> Result<(Operation, &'a str), String> {
    let member = member_of(text);
    let (value, rest) = value_of(member.as_ref().map_or(text, |(_, rest)| rest))?;
    let (element, rest) = element_of("update VALUE", rest)?;
    let operation = match member {
        Some((member, _)) => Operation::update_member(field, element, member, ()),
        None => Operation::update(field, element, ()),
    };
    Ok((operation.exact_value(value), rest))
}

/// Returns the name before a `=` at the beginning, and the rest after it.
fn member_of(text: &str) -> Option<(String, &str)> {
    let (member, rest) = match value_of(text) {
        Ok((Json::Text(member), rest)) => (member.into(), rest),
        _ => field_of(text).ok().map(|(member, rest)| (member.to_owned(), rest))?,
    };
    Some((member, rest.strip_prefix('=')?.trim_start()))
}

/// Returns the element at the beginning, and the rest. `what` is the operation, for the error.
fn element_of<'a>(what: &str, text: &'a str) -> Result<(ElementRef, &'a str), String> {
    if let Some((at, rest)) = index_of("at", text)? {
        return Ok((ElementRef::Index(at), rest));
    }
    match value_of(text) {
        Ok((Json::Text(id), rest)) => Ok((ElementRef::Id(id.into()), rest)),
        _ => Err(format!(
            "name the element: `{what} at 0`, or `{what} \"ID\"` with an id from `get --json`"
        )),
    }
}

/// Returns the place at the beginning: `word` with an index, or `after` or `before` with an id.
fn place_of<'a>(word: &str, text: &'a str) -> Result<Option<(Destination, &'a str)>, String> {
    let beside = |side: fn(String) -> Destination, text| match value_of(text) {
        Ok((Json::Text(id), rest)) => Ok(Some((side(id.into()), rest))),
        _ => Err(format!("at {text:?}: an id from `get --json` is needed, in quotes")),
    };
    if let Some(rest) = after_word("after", text) {
        beside(Destination::After, rest)
    } else if let Some(rest) = after_word("before", text) {
        beside(Destination::Before, rest)
    } else {
        Ok(index_of(word, text)?.map(|(index, rest)| (Destination::Index(index), rest)))
    }
}

fn index_of<'a>(word: &str, text: &'a str) -> Result<Option<(u64, &'a str)>, String> {
    let Some(rest) = after_word(word, text) else { return Ok(None) };
    let (at, rest) = number_of(rest)?;
    let at = u64::try_from(at).map_err(|_| format!("{word} {at}: positions are counted from 0"))?;
    Ok(Some((at, rest)))
}

fn after_word<'a>(word: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(word)?.strip_prefix(char::is_whitespace)?.trim_start())
}

fn number_of(text: &str) -> Result<(i64, &str), String> {
    let (value, rest) = value_of(text)?;
    let number = value.as_i64();
    let number = number.ok_or_else(|| format!("{value} is not a whole number of 64 bits"))?;
    Ok((number, rest))
}

/// Returns the JSON value at the beginning, and the rest.
fn value_of(text: &str) -> Result<(Json, &str), String> {
    if text.is_empty() {
        return Err("a value is missing at the end".to_owned());
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<Json>();
    match values.next() {
        Some(Ok(value)) => Ok((value, text[values.byte_offset()..].trim_start())),
        _ if text.starts_with(|c: char| c.is_alphabetic()) => {
            let word = text.split(char::is_whitespace).next().unwrap_or_default();
            Err(format!("text needs quotes: \"{word}\""))
        }
        _ => Err(format!("at {text:?}: a JSON value is needed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read() {
        for (text, wanted) in [
            ("on_hand += 5", r#"{"by":5,"do":"increment","field":"on_hand"}"#),
            ("on_hand-=5", r#"{"by":-5,"do":"increment","field":"on_hand"}"#),
            ("left pass 5 to us", r#"{"by":5,"do":"pass","field":"left","to":"us"}"#),
            ("n += -3", r#"{"by":-3,"do":"increment","field":"n"}"#),
            (r#"tags add "x y""#, r#"{"do":"add","field":"tags","value":"x y"}"#),
            (r#"tags remove {"a": [1]}"#, r#"{"do":"remove","field":"tags","value":{"a":[1]}}"#),
            (r#"name = "x""#, r#"{"do":"set","field":"name","value":"x"}"#),
            ("name=null", r#"{"do":"set","field":"name","value":null}"#),
            ("highest offer 7", r#"{"do":"offer","field":"highest","value":7}"#),
            ("flag enable", r#"{"do":"enable","field":"flag"}"#),
            ("  flag disable  ", r#"{"do":"disable","field":"flag"}"#),
            ("tags clear", r#"{"do":"clear","field":"tags"}"#),
            ("by[alice] += 1", r#"{"by":1,"do":"increment","field":"by","key":"alice"}"#),
            (r#"by["a]b"] += 1"#, r#"{"by":1,"do":"increment","field":"by","key":"a]b"}"#),
            ("by[ a b ] clear", r#"{"do":"clear","field":"by","key":"a b"}"#),
            ("by[alice] remove-key", r#"{"do":"remove-key","field":"by","key":"alice"}"#),
            (r#"todo insert "m" at 0"#, r#"{"at":0,"do":"insert","field":"todo","value":"m"}"#),
            (r#"todo insert "m""#, r#"{"do":"insert","field":"todo","value":"m"}"#),
            ("left spread 90", r#"{"by":90,"do":"spread","field":"left"}"#),
            (r#"l insert 1 after "a""#, r#"{"after":"a","do":"insert","field":"l","value":1}"#),
            (r#"l insert 1 before "a""#, r#"{"before":"a","do":"insert","field":"l","value":1}"#),
            ("l move at 3 to 0", r#"{"at":3,"do":"move","field":"l","to":0}"#),
            (r#"l move "a" after "b""#, r#"{"after":"b","do":"move","element":"a","field":"l"}"#),
            (r#"l move at 1 before "b""#, r#"{"at":1,"before":"b","do":"move","field":"l"}"#),
            (r#"l update "x" "a""#, r#"{"do":"update","element":"a","field":"l","value":"x"}"#),
            ("l update true at 0", r#"{"at":0,"do":"update","field":"l","value":true}"#),
            ("l update m=1 at 0", r#"{"at":0,"do":"update","field":"l","member":"m","value":1}"#),
            (
                r#"l update "m n" = 1 at 0"#,
                r#"{"at":0,"do":"update","field":"l","member":"m n","value":1}"#,
            ),
            ("todo delete at 3", r#"{"at":3,"do":"delete","field":"todo"}"#),
            (r#"todo delete "1@a.0""#, r#"{"do":"delete","element":"1@a.0","field":"todo"}"#),
            (r#"{"field": "n", "do": "clear"}"#, r#"{"do":"clear","field":"n"}"#),
        ] {
            let operation = parse(text).map(|operation| operation.to_string());
            assert_eq!(operation.as_deref(), Ok(wanted), "{text}");
        }
    }

    #[test]
    fn a_wrong_operation_names_what_is_needed_and_where() {
        for (text, wanted) in [
            ("", "begin with the name of a field"),
            ("+= 5", "begin with the name of a field"),
            ("on_hand", "the operation is incomplete, it needs one of +=, -=, ="),
            ("on_hand", "put the whole operation in quotes: 'on_hand += 5'"),
            ("on_hand grow 5", r#"at "grow 5": one of +=, -=, ="#),
            ("on_hand * 5", r#"at "* 5": one of +=, -=, ="#),
            ("on_hand +=", "a value is missing at the end"),
            ("on_hand += true", "true is not a number"),
            ("left pass 1.5 to us", "1.5 is not a whole number"),
            ("left pass 99999999999999999999 to us", "is not a whole number of 64 bits"),
            (r#"by["\ud83d"] += 1"#, "the key is cut inside a character"),
            ("on_hand += 5 6", r#"the operation is complete before "6""#),
            ("on_hand == 5", "use = to set a register"),
            ("tags add x", r#"text needs quotes: "x""#),
            (r#"tags add "x"#, r#"at "\"x": a JSON value is needed"#),
            ("left pass 5", "the region is missing: `pass 5 to REGION`"),
            ("left pass 5 to ", "the region is missing: `pass 5 to REGION`"),
            ("left pass -5 to us", "the amount to pass on must be 0 or more"),
            ("flag enable 1", r#"the operation is complete before "1""#),
            ("by[alice += 1", "']' is needed after the key"),
            ("todo delete", "name the element: `delete at 0`"),
            ("left spread -1", "the amount to spread must be 0 or more"),
            ("l move 3 to 0", "name the element: `move at 0`"),
            ("l move at 3", "name the new place: `to 0`"),
            ("l move at 3 to -1", "to -1: positions are counted from 0"),
            ("l insert 1 after 2", "an id from `get --json` is needed"),
            ("l update done = true", "name the element: `update VALUE at 0`"),
            ("l update x at 0", r#"text needs quotes: "x""#),
            ("todo delete 0", "name the element: `delete at 0`"),
            ("todo insert 1 at -1", "positions are counted from 0"),
            ("todo insert 1 at", r#"the operation is complete before "at""#),
            ("by remove-key", "the key is missing: by[KEY] remove-key"),
            ("{", "is not valid JSON"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(wanted), "{text}: {error}");
        }
    }
}
