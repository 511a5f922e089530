//! Changers: clients that change aggregates by operations. They use every type of field and every kind of
//! operation, take back what others have done, and send some requests to two regions.

use anabranch_client::Operation;
use anabranch_history::defined::{BOARD, LIST, SPARE, own_field};
use anabranch_history::said::Said;
use anabranch_history::shape::Class;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::{Value as Json, json};

use crate::everywhere::Everywhere;
use crate::home::Home;
use crate::scribe::{Scribe, Wish};

/// Number of streams whose aggregates are changed.
const STREAMS: usize = 2;
/// Words that serve as members of sets, values of registers and keys of maps.
const WORDS: [&str; 4] = ["ash", "birch", "cedar", "dogwood"];

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(home: Home, nth: u32) {
    let number = Class::Changer.writer(home.number, nth);
    let client = home.client("changer", nth, false);
    let elsewhere = Everywhere::new(&home, "retrying changer", nth);
    let rng = home.rng("changer", nth);
    let mut scribe = Scribe::new(home, number, client, false, rng);
    let mut typists = [Typist::default(); STREAMS];
    while !scribe.home.stopped() {
        let board = scribe.rng.random_range(0..STREAMS);
        let stream = format!("{BOARD}-{board}");
        let mut said = Said::operations(Vec::new());
        if scribe.rng.random_bool(0.6) {
            said = edit_list(&mut scribe, &stream, &mut typists[board]).await.unwrap_or(said);
        }
        let operations = draw(&mut scribe.rng, scribe.home.number);
        let wish = Wish::new().tell(stream, said.and(operations));
        if scribe.rng.random_bool(0.1) {
            scribe.append_twice(wish, &elsewhere).await;
        } else {
            scribe.append(wish).await;
        }
        scribe.home.think(&mut scribe.rng).await;
    }
}

/// Returns an event that changes the list, as a node prepares it. Returns `None` if the node does not.
async fn edit_list(scribe: &mut Scribe, stream: &str, typist: &mut Typist) -> Option<Said> {
    let name = format!("{}.{}", scribe.home.name(), scribe.next_op());
    let Scribe { home, client, rng, number, .. } = scribe;
    let aggregate = client.aggregate(stream);
    let prepare = async {
        let shown = aggregate.get().await.ok()?;
        let length = shown.value.get(LIST)?.as_array()?.len();
        aggregate.operate([operation(typist.draw(rng, length, &name))]).event().await.ok()
    };
    let limit = home.plan.deadline;
    let what = || format!("a read of the aggregate of {stream}");
    let prepared = home.answer(*number, limit, what, tokio::time::timeout(limit, prepare)).await;
    let event = prepared?.ok()??.into_wire(stream.to_owned());
    Some(Said { kind: event.r#type, payload: String::from_utf8(event.payload.into()).ok()? })
}

/// Converts the JSON of an operation for the client.
pub(crate) fn operation(json: Json) -> Operation {
    Operation::from_json(json.as_object().expect("an operation is an object").clone())
}

/// Returns operations on one to three different fields, for a client of the region `home`. Some definitions
/// lack some of these fields.
pub(crate) fn draw(rng: &mut SmallRng, home: usize) -> Vec<Json> {
    let own = own_field(home as u32);
    let fields = [
        "tally", "low", "high", "title", "choices", "seen", "tags", "open", "by", "cart", SPARE,
        &own,
    ];
    let count = rng.random_range(1..=3);
    let fields: Vec<&str> = fields.choose_multiple(rng, count).copied().collect();
    fields.into_iter().map(|field| draw_of(rng, field)).collect()
}

fn draw_of(rng: &mut SmallRng, field: &str) -> Json {
    let word = *WORDS.choose(rng).expect("not empty");
    let clears = field != "seen" && rng.random_bool(0.1);
    let takes_back = rng.random_bool(0.35);
    let by: i64 = rng.random_range(-4..=6);
    let field = if field == "low" && by % 2 == 0 || field == "high" && by % 2 != 0 {
        "notes"
    } else {
        field
    };
    let mut json = match field {
        _ if clears => json!({ "do": "clear" }),
        "notes" => {
            let leaf = if takes_back { Json::Null } else { by.into() };
            let patch =
                if by < -2 { json!({ "tree": leaf }) } else { json!({ "tree": { word: leaf } }) };
            json!({ "do": "merge", "value": patch })
        }
        "tally" if takes_back => json!({ "do": "set", "value": by }),
        "low" | "high" => json!({ "do": "offer", "value": by }),
        "title" | "choices" => json!({ "do": "set", "value": word }),
        "tags" if takes_back => json!({ "do": "remove", "value": word }),
        "seen" | "tags" => json!({ "do": "add", "value": word }),
        "open" | SPARE if takes_back => json!({ "do": "disable" }),
        "open" | SPARE => json!({ "do": "enable" }),
        "by" | "cart" if takes_back => json!({ "do": "remove-key", "key": word }),
        "by" | "cart" => json!({ "do": "increment", "by": by, "key": word }),
        _ => json!({ "do": "increment", "by": by }),
    };
    json["field"] = field.into();
    json
}

/// Editor of one list. It mostly inserts runs of elements where other regions do so too.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Typist {
    /// Index at which the run grows backwards. Without one, it grows forwards at the end.
    at: Option<usize>,
}

impl Typist {
    /// Returns an operation on a list of `length` elements. A new value contains `name`.
    pub(crate) fn draw(&mut self, rng: &mut SmallRng, length: usize, name: &str) -> Json {
        let mut any = || rng.random_range(0..length.max(1));
        let (at, to) = (any(), any());
        if rng.random_bool(0.15) {
            self.at = *[None, None, Some(0), Some(at)].choose(rng).expect("not empty");
        }
        let value = json!({ "text": name });
        let member = ["text", "done"].choose(rng);
        let mut json = match rng.random_range(0..100) {
            0..2 => json!({ "do": "clear" }),
            2..14 if length > 0 => json!({ "do": "delete", "at": at }),
            14..26 if length > 0 => json!({ "do": "move", "at": at, "to": to }),
            26..30 if length > 0 => json!({ "do": "update", "at": at, "value": value }),
            30..38 if length > 0 => {
                json!({ "do": "update", "at": at, "member": member, "value": name })
            }
            _ => match self.at {
                Some(at) => json!({ "do": "insert", "at": at.min(length), "value": value }),
                None => json!({ "do": "insert", "value": value }),
            },
        };
        json["field"] = LIST.into();
        json
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use anabranch_core::aggregate::{Definition, Operation};
    use anabranch_history::defined::board_fields;

    use super::*;

    #[test]
    fn every_operation_is_one_of_its_field_and_all_kinds_are_drawn() {
        let mut fields = board_fields();
        (fields[SPARE], fields[own_field(0)]) = ("flag".into(), "pn-counter".into());
        let definition = json!({ "category": BOARD, "version": 1, "fields": fields });
        let definition = Definition::from_json(&definition).unwrap();
        let mut rng = crate::dice::rng(1, "test", 0, 0);
        let mut drawn = BTreeSet::new();
        let mut typist = Typist::default();
        let name = |json: &Json| format!("{} {}", json["field"], json["do"]);
        for _ in 0..500 {
            for json in draw(&mut rng, 0) {
                drawn.insert(name(&json));
                Operation::from_json(&json.into()).unwrap().check(&definition).unwrap();
            }
            drawn.insert(name(&typist.draw(&mut rng, 3, "x")));
        }
        // Thirteen fields can be cleared. The other operations of all fields together are 23.
        assert_eq!(drawn.len(), 13 + 23, "{drawn:?}");
    }
}
