//! Values of templates: read from JSON whose texts they borrow, or made by functions.
//!
//! The report of a large network has a million of them. They take a third of the memory of `serde_json`'s values, and
//! clones share their contents.

use std::borrow::Cow;
use std::fmt;
use std::rc::Rc;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Number;

/// A value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'a, str>),
    List(Rc<[Self]>),
    /// Fields of a struct as declared, or keys of a map in order.
    Object(Rc<[Entry<'a>]>),
}

/// A key of an object, and its value.
pub(super) type Entry<'a> = (Cow<'a, str>, Value<'a>);

impl Value<'_> {
    /// A number.
    pub(super) fn count(count: usize) -> Self {
        Self::Number(Number::from(count))
    }

    /// A text.
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::Text(Cow::Owned(text.into()))
    }

    /// Returns the bytes that a clone allocates.
    pub(super) fn own_bytes(&self) -> usize {
        if let Self::Text(Cow::Owned(text)) = self {
            text.len()
        } else {
            0
        }
    }
}

/// Returns the value that an object has under a name.
pub(super) fn entry<'v, 'a>(entries: &'v [Entry<'a>], name: &str) -> Option<&'v Value<'a>> {
    let found = entries.iter().find(|(known, _)| known == name);
    found.map(|(_, value)| value)
}

/// Returns whether an object stands for a map of free keys rather than a struct.
pub(super) fn is_map(entries: &[Entry<'_>]) -> bool {
    !entries
        .iter()
        .any(|(key, _)| key.starts_with(|c: char| c.is_ascii_uppercase()))
}

impl<'de> Deserialize<'de> for Value<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// The serde visitor that accepts any JSON value.
struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value<'de>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value<'de>, E> {
        Ok(Value::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value<'de>, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value<'de>, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value<'de>, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value<'de>, E> {
        Ok(Value::text(value))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Value<'de>, E> {
        Ok(Value::Text(Cow::Borrowed(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value<'de>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::List(list.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value<'de>, A::Error> {
        let mut list = Vec::new();
        while let Some((key, value)) = entries.next_entry()? {
            // Keys are always strings. They are read as values so that they borrow from the JSON.
            if let Value::Text(key) = key {
                list.push((key, value));
            }
        }
        if is_map(&list) {
            list.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        Ok(Value::Object(list.into()))
    }
}
