//! Reads and writes JSON objects so that whatever is not changed keeps its text.

use std::collections::BTreeMap;
use std::ops::Deref;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::error::{Result, invalid};

/// The fields that this release does not know.
pub(super) type Unknown = BTreeMap<String, Box<RawValue>>;

/// `what` is the subject of the error message.
pub(crate) fn parse<'a, T: Deserialize<'a>>(text: &'a [u8], what: &str) -> Result<T> {
    serde_json::from_slice(text).map_err(|error| {
        // The message may quote a long value.
        let reason = String::from_iter(error.to_string().chars().take(500));
        invalid(format!("{what} is not valid: {reason}."))
    })
}

/// The fields of an object that were not taken yet. A null counts as absent.
pub(super) struct Fields<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Fields<'a> {
    pub(super) fn parse(text: &'a [u8], what: &str) -> Result<Self> {
        parse(text, what).map(Self)
    }

    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>> {
        let value = self.0.remove(name);
        value.map_or(Ok(None), |value| parse(value.get().as_bytes(), &format!("The field {name}")))
    }

    pub(super) fn require<T: DeserializeOwned>(&mut self, name: &str) -> Result<T> {
        self.take(name)?.ok_or_else(|| invalid(format!("The field {name} is missing.")))
    }

    pub(super) fn or_default<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T> {
        Ok(self.take(name)?.unwrap_or_default())
    }

    /// The remaining fields that are not null.
    pub(super) fn rest(&self) -> BTreeMap<&String, &RawValue> {
        let present = self.0.iter().filter(|(_, value)| value.get() != "null");
        present.map(|(name, value)| (name, *value)).collect()
    }

    pub(super) fn unknown(self) -> Unknown {
        self.0.into_iter().map(|(name, value)| (name, value.to_owned())).collect()
    }
}

/// An object whose fields in `T` are read. It is written as it was received.
#[derive(Clone, Debug)]
pub(super) struct Verbatim<T> {
    known: T,
    text: Box<RawValue>,
}

impl<T: DeserializeOwned> Verbatim<T> {
    pub(super) fn of(value: &impl Serialize, what: &str) -> Result<Self> {
        let text = to_raw_value(value).expect("JSON values");
        Ok(Self { known: parse(text.get().as_bytes(), what)?, text })
    }

    /// Reads other fields of the object.
    pub(super) fn read<U: DeserializeOwned>(&self, what: &str) -> Result<U> {
        parse(self.text.get().as_bytes(), what)
    }

    pub(super) fn fields(&self) -> Result<Fields<'_>> {
        Fields::parse(self.text.get().as_bytes(), "An object")
    }

    /// Java refuses a null in an optional field.
    pub(super) fn without_nulls(&self) -> Result<Self> {
        Self::of(&self.fields()?.rest(), "An object")
    }

    /// `value` with its ID set.
    pub(super) fn with_id(mut value: Value, (field, id): (&str, i32), what: &str) -> Result<Self> {
        let object =
            value.as_object_mut().ok_or_else(|| invalid(format!("{what} must be an object.")))?;
        object.insert(field.to_owned(), id.into());
        Self::of(&value, what)
    }
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.known
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        // Serde would also read a struct from an array.
        if !text.get().starts_with('{') {
            return Err(D::Error::custom("expected an object"));
        }
        Ok(Self { known: serde_json::from_str(text.get()).map_err(D::Error::custom)?, text })
    }
}

/// Writes an object field by field.
#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn field(&mut self, name: &str, value: &impl Serialize) {
        self.0.push(if self.0.is_empty() { b'{' } else { b',' });
        serde_json::to_writer(&mut self.0, name).expect("in memory");
        self.0.push(b':');
        serde_json::to_writer(&mut self.0, value).expect("in memory");
    }

    pub(super) fn finish(mut self, unknown: &Unknown) -> Bytes {
        unknown.iter().for_each(|(name, value)| self.field(name, value));
        self.0.push(b'}');
        self.0.shrink_to_fit();
        self.0.into()
    }
}
