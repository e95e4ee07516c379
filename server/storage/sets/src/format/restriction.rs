//! The stored form of a pending restriction, and its effect on a value.

use basalt_engine::units::{Incarnation, Key, Keyspace};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// One step of a restriction. Applying it again changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Edit {
    Delete,
    Replace(String),
    /// Sets this field of a JSON object to `false`.
    Clear(String),
    /// Raises this field to at least the number.
    Raise(String, u64),
    /// Removes the item from the list in this field.
    Remove(String, Value),
}

impl Edit {
    pub fn apply(&self, value: Option<Bytes>) -> Option<Bytes> {
        match self {
            Self::Delete => None,
            Self::Replace(text) => Some(text.clone().into()),
            Self::Clear(name) => Some(with_field(value?, name, |field| *field = false.into())),
            Self::Raise(name, least) => Some(with_field(value?, name, |field| {
                *field = field.as_u64().unwrap_or(0).max(*least).into();
            })),
            Self::Remove(name, item) => Some(with_field(value?, name, |field| {
                if let Some(list) = field.as_array_mut() {
                    list.retain(|other| other != item);
                }
            })),
        }
    }
}

/// A malformed value grants nothing, and stays as it is.
fn with_field(value: Bytes, name: &str, change: impl FnOnce(&mut Value)) -> Bytes {
    let Ok(mut object) = serde_json::from_slice::<Map<String, Value>>(&value) else { return value };
    change(object.entry(name).or_insert(Value::Null));
    Value::Object(object).to_string().into()
}

/// A change of a cluster record that takes access away.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restriction {
    /// The incarnation of the bucket whose setting is changed, or 0 for a system value.
    pub bucket: u64,
    pub name: String,
    pub edits: Vec<Edit>,
    /// A system value that is replaced after the change, so that cores clear their caches.
    pub revision: Option<String>,
}

impl Restriction {
    pub(crate) fn key(&self) -> Key {
        Key::new(Keyspace::System, Incarnation(self.bucket), self.name.as_bytes())
    }

    pub(crate) fn is_of(&self, bucket: Incarnation, name: &str) -> bool {
        self.bucket == bucket.0 && self.name == name
    }

    pub(crate) fn apply(&self, value: Option<Bytes>) -> Option<Bytes> {
        self.edits.iter().fold(value, |value, edit| edit.apply(value))
    }
}
