//! Fields of an aggregate, with the operations of their types.

use std::marker::PhantomData;

pub use anabranch_core::json::{BadNumber, Json as ExactJson, Number};
use serde_json::{Map as JsonMap, Value as Json};

pub use super::exact::ExactAggregate;
pub use super::list::{Destination, ElementRef};
use super::{AggregateRef, Operate, Operation};
use crate::error::ReadError;

/// Type `g-counter` or `pn-counter`.
#[derive(Debug, Clone, Copy)]
pub enum Counter {}
/// Type `max` or `min`.
#[derive(Debug, Clone, Copy)]
pub enum Best {}
/// Type `lww-register` or `mv-register`.
#[derive(Debug, Clone, Copy)]
pub enum Register {}
/// Type `g-set` or `or-set`.
#[derive(Debug, Clone, Copy)]
pub enum Set {}
/// Type `flag`.
#[derive(Debug, Clone, Copy)]
pub enum Flag {}
/// Type `list`.
#[derive(Debug, Clone, Copy)]
pub enum List {}
/// Type `map of …`, as a whole.
#[derive(Debug, Clone, Copy)]
pub enum Map {}

/// Handle to one field of an aggregate, or to the value under one key of a map.
///
/// The client does not check that the field has the type `K`. The nodes refuse an operation that the
/// field does not support, and reading another type of value is an error.
#[derive(Clone)]
pub struct Field<K> {
    of: AggregateRef,
    name: String,
    key: Option<String>,
    kind: PhantomData<K>,
}

/// Element of a list.
#[derive(Debug, Clone, PartialEq)]
pub struct Element {
    /// Id of the element, for [`Field::delete_element`]. It does not change when the element moves.
    pub id: String,
    /// Present value.
    pub value: Json,
}

impl<K> Field<K> {
    pub(super) fn new(of: AggregateRef, name: &str) -> Self {
        Self { of, name: name.to_owned(), key: None, kind: PhantomData }
    }
    /// Returns a handle to the value under `key`, if the field is a map with values of this type. Reads
    /// fetch only this key.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }
    /// Resets the field, as if it had never been written. This affects only what the region has received.
    /// Fields that can only grow do not support it.
    pub fn clear(&self) -> Operate {
        self.operate(Operation::clear(&self.name))
    }

    fn operate(&self, operation: Operation) -> Operate {
        let operation = match &self.key {
            None => operation,
            Some(key) => operation.key(key),
        };
        self.of.operate([operation])
    }
    /// Returns the value, or `None` if there is nothing under the key.
    async fn read(&self) -> Result<Option<Json>, ReadError> {
        let Some(value) = self.read_exact().await? else { return Ok(None) };
        super::exact::check_fits(&self.of.stream, &value, "`get_exact` of the aggregate")?;
        Ok(Some(value.rounded()))
    }
    async fn read_exact(&self) -> Result<Option<ExactJson>, ReadError> {
        let of = match &self.key {
            None => self.of.clone(),
            Some(key) => self.of.clone().select(format!("{}[{key}]", self.name)),
        };
        let mut aggregate = of.get_exact().await?;
        aggregate.rounded.field(&self.name)?;
        let value = aggregate.value.remove(&self.name);
        match &self.key {
            None => Ok(value),
            Some(key) => match value {
                Some(ExactJson::Object(mut entries)) => Ok(entries.remove(key)),
                value => Err(self.is_no("map", &value.unwrap_or_default().rounded())),
            },
        }
    }
    fn is_no(&self, kind: &str, value: &Json) -> ReadError {
        let held = match value {
            Json::Null => "nothing",
            Json::Bool(_) => "true or false",
            Json::Number(_) => "a number",
            Json::String(_) => "text",
            Json::Array(_) => "an array",
            Json::Object(_) => "an object",
        };
        ReadError::Invalid {
            field: self.name.clone(),
            problem: format!("is not a {kind}: it holds {held}"),
        }
    }
    async fn array(&self, kind: &str) -> Result<Vec<Json>, ReadError> {
        match self.read().await? {
            None => Ok(Vec::new()),
            Some(Json::Array(members)) => Ok(members),
            Some(other) => Err(self.is_no(kind, &other)),
        }
    }
}

impl Field<Counter> {
    /// Adds `by`, which may be negative.
    pub fn add(&self, by: i64) -> Operate {
        self.operate(Operation::increment(&self.name, by))
    }
    /// Adds a number that may have a fraction, such as `"4.99".parse()?`.
    pub fn add_exact(&self, by: &Number) -> Operate {
        self.operate(Operation::increment_exact(&self.name, by))
    }
    /// Returns the sum, which may have a fraction.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// counter.
    pub async fn value_exact(&self) -> Result<Number, ReadError> {
        let Some(value) = self.read_exact().await? else { return Ok(Number::ZERO) };
        value.as_total().ok_or_else(|| self.is_no("counter", &value.rounded()))
    }
    /// Returns the sum as a whole number.
    ///
    /// # Errors
    /// As [`value_exact`](Self::value_exact), and [`ReadError::Invalid`] if the sum has a fraction or does
    /// not fit.
    pub async fn value(&self) -> Result<i128, ReadError> {
        let sum = self.value_exact().await?;
        sum.as_i128().ok_or_else(|| ReadError::Invalid {
            field: self.name.clone(),
            problem: format!("is {sum}, not a whole number of 128 bits; use value_exact"),
        })
    }
}

impl Field<Best> {
    /// Replaces the value with `value` if that is better.
    pub fn offer(&self, value: impl Into<Json>) -> Operate {
        self.operate(Operation::offer(&self.name, value))
    }
    /// Returns the best value that was offered, or null if there is none.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field.
    pub async fn value(&self) -> Result<Json, ReadError> {
        Ok(self.read().await?.unwrap_or_default())
    }
}

impl Field<Register> {
    /// Replaces all values that the writer has seen with `value`.
    pub fn set(&self, value: impl Into<Json>) -> Operate {
        self.operate(Operation::set(&self.name, value))
    }
    /// Returns the value that was written last, or null if there is none. For an `mv-register`, returns
    /// an array. It has several values if they were written at the same time in different regions.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field.
    pub async fn value(&self) -> Result<Json, ReadError> {
        Ok(self.read().await?.unwrap_or_default())
    }
}

impl Field<Set> {
    /// Adds a member.
    pub fn add(&self, value: impl Into<Json>) -> Operate {
        self.operate(Operation::add(&self.name, value))
    }
    /// Removes a member. If another region adds it at the same time, it stays.
    pub fn remove(&self, value: impl Into<Json>) -> Operate {
        self.operate(Operation::remove(&self.name, value))
    }
    /// Returns the members, sorted by type: null, booleans, numbers, texts, arrays, objects.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// set.
    pub async fn members(&self) -> Result<Vec<Json>, ReadError> {
        self.array("set").await
    }
}

impl Field<Flag> {
    /// Raises the flag.
    pub fn enable(&self) -> Operate {
        self.operate(Operation::enable(&self.name))
    }
    /// Lowers the flag. If another region raises it at the same time, it stays raised.
    pub fn disable(&self) -> Operate {
        self.operate(Operation::disable(&self.name))
    }
    /// Returns true if the flag is raised.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// flag.
    pub async fn is_up(&self) -> Result<bool, ReadError> {
        let value = self.read().await?.unwrap_or(Json::Bool(false));
        value.as_bool().ok_or_else(|| self.is_no("flag", &value))
    }
}

impl Field<List> {
    /// Adds `value` at the end.
    pub fn push(&self, value: impl Into<Json>) -> Operate {
        self.operate(Operation::push(&self.name, value))
    }
    /// Inserts `value` before the element that has the index `at` now. The first index is 0.
    pub fn insert(&self, at: u64, value: impl Into<Json>) -> Operate {
        self.operate(Operation::insert(&self.name, at, value))
    }
    /// Inserts `value` directly after the element with this id.
    pub fn insert_after(&self, id: impl Into<String>, value: impl Into<Json>) -> Operate {
        self.operate(Operation::insert_after(&self.name, id, value))
    }
    /// Inserts `value` directly before the element with this id.
    pub fn insert_before(&self, id: impl Into<String>, value: impl Into<Json>) -> Operate {
        self.operate(Operation::insert_before(&self.name, id, value))
    }
    /// Moves an element, which keeps its id.
    pub fn move_element(&self, element: impl Into<ElementRef>, to: Destination) -> Operate {
        self.operate(Operation::move_element(&self.name, element, to))
    }
    /// Replaces the value of an element.
    pub fn update(&self, element: impl Into<ElementRef>, value: impl Into<Json>) -> Operate {
        self.operate(Operation::update(&self.name, element, value))
    }
    /// Sets one member of an element that is an object.
    pub fn update_member(
        &self,
        element: impl Into<ElementRef>,
        member: impl Into<String>,
        value: impl Into<Json>,
    ) -> Operate {
        self.operate(Operation::update_member(&self.name, element, member, value))
    }
    /// Deletes the element that has the index `at` now. The first index is 0.
    pub fn delete(&self, at: u64) -> Operate {
        self.operate(Operation::delete(&self.name, at))
    }
    /// Deletes an element by its id, wherever it is by then.
    pub fn delete_element(&self, id: impl Into<String>) -> Operate {
        self.operate(Operation::delete_element(&self.name, id))
    }
    /// Returns the elements, in order.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// list.
    pub async fn elements(&self) -> Result<Vec<Element>, ReadError> {
        let element = |json: Json| {
            let id = json.get("id").and_then(Json::as_str).map(str::to_owned);
            match (id, json.get("value")) {
                (Some(id), Some(value)) => Ok(Element { id, value: value.clone() }),
                _ => Err(self.is_no("list", &json)),
            }
        };
        self.array("list").await?.into_iter().map(element).collect()
    }
    /// Returns the values, in order.
    ///
    /// # Errors
    /// As [`elements`](Self::elements).
    pub async fn values(&self) -> Result<Vec<Json>, ReadError> {
        Ok(self.elements().await?.into_iter().map(|element| element.value).collect())
    }
}

impl Field<Map> {
    /// Removes `key` with its value. A value that another region writes there at the same time is kept,
    /// unless the map is `remove-wins`.
    pub fn remove_key(&self, key: impl Into<String>) -> Operate {
        self.operate(Operation::remove_key(&self.name, key))
    }
    /// Returns all keys with their values.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// map.
    pub async fn entries(&self) -> Result<JsonMap<String, Json>, ReadError> {
        match self.read().await?.unwrap_or_default() {
            Json::Object(entries) => Ok(entries),
            other => Err(self.is_no("map", &other)),
        }
    }
    /// Returns the `count` keys with the highest values, or with the lowest in a map of `min`. The best
    /// comes first. Only these entries are fetched, 1 to 1000 of them.
    ///
    /// # Errors
    /// As [`AggregateRef::get`], and [`ReadError::Invalid`] if there is no such field, or it is not a
    /// map of counters, `max`, `min` or `lww-register`.
    pub async fn top(&self, count: u32) -> Result<Vec<(String, Json)>, ReadError> {
        const KIND: &str = "map with ranked values";
        let of = self.of.clone().select(&self.name).top(count);
        let entry = |json: Json| match (json["key"].as_str(), json.get("value")) {
            (Some(key), Some(value)) => Ok((key.to_owned(), value.clone())),
            _ => Err(self.is_no(KIND, &json)),
        };
        Self { of, ..self.clone() }.array(KIND).await?.into_iter().map(entry).collect()
    }
}
