//! State of the fields, one kind of state for each type.

use super::best::{Best, Better};
use super::bounded::Bounded;
use super::counter::Counter;
use super::definition::Kind;
use super::document::Document;
use super::list::List;
use super::map::Entries;
use super::operation::Action;
use super::set::Set;
use super::tag::{Loader, Place, Writer};
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Json;

/// State of a field. The definition says which type the field has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Field {
    Counter(Counter),
    Bounded(Box<Bounded>),
    Best(Best),
    Set(Set),
    List(Box<List>),
    Document(Box<Document>),
    Map(Box<Entries>),
}

impl Kind {
    fn better(&self) -> Better {
        match self {
            Self::Max => Better::Larger,
            Self::Min => Better::Smaller,
            _ => Better::Later,
        }
    }
}

impl Field {
    pub(super) fn new(kind: &Kind) -> Self {
        match kind {
            Kind::GCounter | Kind::PnCounter => Self::Counter(Counter::default()),
            Kind::BoundedCounter => Self::Bounded(Box::default()),
            Kind::Max | Kind::Min | Kind::LwwRegister => Self::Best(Best::new(kind.better())),
            Kind::MvRegister | Kind::GSet | Kind::OrSet | Kind::Flag => Self::Set(Set::default()),
            Kind::List => Self::List(Box::default()),
            Kind::Document => Self::Document(Box::default()),
            Kind::Map(..) => Self::Map(Box::default()),
            Kind::Ordered(_) => unreachable!("ordered fields are not merged"),
        }
    }

    /// Does an action that the type supports. See [`super::Operation::check`].
    pub(super) fn apply(
        &mut self,
        kind: &Kind,
        key: Option<&str>,
        action: &Action,
        place: &Place<'_>,
        stable: &Context,
    ) {
        match (self, action) {
            (Self::Map(map), _) => {
                let Kind::Map(inner, wins) = kind else { unreachable!("a map is of kind map") };
                map.apply((inner, *wins), key, action, place, stable);
            }
            (Self::Counter(counter), Action::Increment(by)) => {
                counter.add(by.clone(), place, stable)
            }
            (Self::Counter(counter), Action::Set(to)) => counter.set(to.clone(), place, stable),
            (Self::Document(document), Action::Merge(patch)) => {
                document.patch(patch.clone(), place, stable)
            }
            (Self::Document(document), Action::Clear) => document.patch(Value::Null, place, stable),
            (Self::Bounded(bounded), _) => bounded.apply(action, place, stable),
            (Self::Best(best), Action::Offer(value) | Action::Set(value)) => {
                best.offer(value.clone(), place, stable);
            }
            (Self::Set(set), Action::Set(value)) => set.replace(value.clone(), place, stable),
            (Self::Set(set), Action::Add(value)) => set.add(value.clone(), place, stable),
            (Self::Set(set), Action::Remove(value)) => set.remove(value, place),
            (Self::Set(set), Action::Enable) => set.add(Value::Null, place, stable),
            (Self::Set(set), Action::Disable) => set.clear(place),
            (field, Action::Clear) => field.clear(place),
            (Self::List(list), _) => list.apply(action, place, stable),
            (_, action) => unreachable!("{} was checked against {kind}", action.name()),
        }
    }

    /// Removes everything that the operation's region held.
    pub(super) fn clear(&mut self, place: &Place<'_>) {
        // The rest depends on the events that the region held, not on those that the client had seen. Records
        // are dropped once every region holds an event, so only that can be relied on.
        let place = &Place { observed: None, ..place.clone() };
        match self {
            Self::Counter(counter) => counter.clear(place),
            Self::Bounded(_) => unreachable!("a bounded counter is not cleared"),
            Self::Best(best) => best.clear(place),
            Self::Set(set) => set.clear(place),
            Self::List(list) => list.clear(place),
            Self::Map(_) | Self::Document(_) => {
                unreachable!("it clears itself, and is under no key")
            }
        }
    }

    /// Drops records that no later event can need.
    pub(super) fn settle(&mut self, kind: &Kind, stable: &Context) {
        match (self, kind) {
            (Self::Counter(counter), _) => counter.settle(stable),
            (Self::Best(best), _) => best.settle(stable),
            (Self::List(list), _) => list.settle(stable),
            (Self::Document(document), _) => document.settle(stable),
            (Self::Bounded(bounded), _) => bounded.settle(stable),
            (Self::Map(map), Kind::Map(inner, _)) => map.settle(inner, stable),
            (Self::Set(set), _) => set.settle(stable),
            (Self::Map(_), _) => unreachable!("a map is of kind map"),
        }
    }

    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        match self {
            Self::Counter(counter) => counter.records(),
            Self::Best(best) => best.records(),
            Self::List(list) => list.records(),
            Self::Set(set) => set.records(),
            Self::Bounded(_) | Self::Map(_) | Self::Document(_) => 0,
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        match self {
            Self::Counter(counter) => counter.is_blank(),
            Self::Bounded(bounded) => bounded.is_blank(),
            Self::Best(best) => best.is_blank(),
            Self::Set(set) => set.is_blank(),
            Self::List(list) => list.is_blank(),
            Self::Map(map) => map.is_blank(),
            Self::Document(document) => **document == Document::default(),
        }
    }

    /// Returns the value that readers see.
    pub(super) fn value(&self, kind: &Kind) -> Json {
        match (self, kind) {
            (Self::Counter(counter), _) => Json::from_total(&counter.total()),
            (Self::Bounded(bounded), _) => bounded.value(),
            (Self::Best(best), _) => best.value().map_or(Json::Null, Value::to_json),
            (Self::Set(set), Kind::Flag) => Json::Bool(set.members().next().is_some()),
            (Self::Set(set), Kind::MvRegister) => set.values().map(Value::to_json).collect(),
            (Self::Set(set), _) => set.members().map(Value::to_json).collect(),
            (Self::List(list), _) => list.value(),
            (Self::Document(document), _) => document.value(),
            (Self::Map(map), Kind::Map(inner, _)) => {
                Json::object(map.iter().map(|(key, field)| (key, field.value(inner))))
            }
            (Self::Map(_), _) => unreachable!("a map is of kind map"),
        }
    }

    /// Returns the value by which the field ranks under a key of a map.
    pub(super) fn score(&self) -> Option<Value> {
        match self {
            Self::Counter(counter) => Some(Value::Number(counter.total())),
            Self::Best(best) => best.value().cloned(),
            Self::Bounded(_) | Self::Set(_) | Self::List(_) | Self::Map(_) | Self::Document(_) => {
                None
            }
        }
    }

    /// Appends bytes that are the same in all regions that hold the same events.
    pub(super) fn canonical(&self, kind: &Kind, out: &mut Vec<u8>) {
        match (self, kind) {
            (Self::Counter(counter), _) => counter.total().encode(out),
            (Self::Bounded(bounded), _) => bounded.canonical(out),
            (Self::Best(best), _) => {
                let value = best.value();
                out.put_byte(value.is_some().into());
                value.inspect(|value| value.encode(out));
            }
            (Self::Set(set), _) => set.canonical(out),
            (Self::List(list), _) => list.canonical(out),
            (Self::Document(document), _) => {
                out.put_slice_with_len(document.value().to_string().as_bytes())
            }
            (Self::Map(map), Kind::Map(inner, _)) => {
                for (key, field) in map.iter() {
                    out.put_slice_with_len(key.as_bytes());
                    field.canonical(inner, out);
                }
            }
            (Self::Map(_), _) => unreachable!("a map is of kind map"),
        }
    }

    /// Returns the approximate number of bytes of memory in use.
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Counter(counter) => counter.memory(),
            Self::Bounded(bounded) => bounded.memory(),
            Self::Best(best) => best.memory(),
            Self::Set(set) => set.memory(),
            Self::List(list) => list.memory(),
            Self::Document(document) => document.memory(),
            Self::Map(map) => map.memory(),
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Counter(counter) => counter.encode(out),
            Self::Bounded(bounded) => bounded.encode(&mut out.bytes),
            Self::Best(best) => best.encode(out),
            Self::Set(set) => set.encode(out),
            Self::List(list) => list.encode(out),
            Self::Document(document) => document.encode(out),
            Self::Map(map) => map.encode(out),
        }
    }

    pub(super) fn decode(kind: &Kind, from: &mut Loader) -> Result<Self, DecodeError> {
        Ok(match kind {
            Kind::GCounter | Kind::PnCounter => Self::Counter(Counter::decode(from)?),
            Kind::BoundedCounter => Self::Bounded(Bounded::decode(&mut from.reader)?.into()),
            Kind::Max | Kind::Min | Kind::LwwRegister => {
                Self::Best(Best::decode(kind.better(), from)?)
            }
            Kind::MvRegister | Kind::GSet | Kind::OrSet | Kind::Flag => {
                Self::Set(Set::decode(from)?)
            }
            Kind::List => Self::List(List::decode(from)?.into()),
            Kind::Document => Self::Document(Document::decode(from)?.into()),
            Kind::Map(inner, _) => Self::Map(Entries::decode(inner, from)?.into()),
            Kind::Ordered(_) => unreachable!("ordered fields are not merged"),
        })
    }
}
