//! Checks a user's JSON document against the members and types that a command understands.
//!
//! Invariant: a document that passes has lost nothing. A member that is unknown, repeated or of
//! the wrong type is an error that names it. Errors show no values, which may be secrets.

use std::collections::BTreeSet;
use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::error::{Error, Result};

pub(crate) const CORRECT_IT: &str = "correct the document";

pub(crate) enum Shape {
    /// Any value. The store validates it.
    Any,
    Text,
    /// A whole number that is not negative.
    Count,
    Flag,
    /// As in `mc`, a name may have any letter case, and a value may be `null`.
    Object(&'static [(&'static str, Shape)]),
    List(&'static Shape),
    /// The alternative that matches the value's type.
    Either(&'static [Shape]),
}

impl Shape {
    /// Returns the document with its members spelled as in the shape.
    pub(crate) fn conform(&self, document: Value) -> Result<Value> {
        self.conform_at(document, "").map_err(|cause| Error::new(cause, CORRECT_IT))
    }

    fn conform_at(&self, value: Value, path: &str) -> std::result::Result<Value, String> {
        let place = if path.is_empty() { "the document".to_owned() } else { format!("`{path}`") };
        let Some(shape) = self.fitting(&value) else {
            return Err(format!("{place} must be {self}"));
        };
        match (shape, value) {
            (Self::Object(known), Value::Object(members)) => {
                let mut conformed = Map::new();
                for (given, value) in members {
                    let found = known.iter().find(|(name, _)| name.eq_ignore_ascii_case(&given));
                    let (name, shape) = found.ok_or_else(|| {
                        let names = Vec::from_iter(known.iter().map(|(name, _)| *name)).join(", ");
                        format!("{place} has the unknown member `{given}`; it may have {names}")
                    })?;
                    let dot = if path.is_empty() { "" } else { "." };
                    let value = match value {
                        Value::Null => value,
                        _ => shape.conform_at(value, &format!("{path}{dot}{given}"))?,
                    };
                    if conformed.insert((*name).to_owned(), value).is_some() {
                        return Err(format!("{place} has the member `{name}` twice"));
                    }
                }
                Ok(conformed.into())
            }
            (Self::List(shape), Value::Array(items)) => {
                let items = items.into_iter().enumerate();
                items.map(|(at, item)| shape.conform_at(item, &format!("{path}[{at}]"))).collect()
            }
            (_, value) => Ok(value),
        }
    }

    fn fitting(&self, value: &Value) -> Option<&Self> {
        let fits = match self {
            Self::Any => true,
            Self::Text => value.is_string(),
            Self::Count => value.is_u64(),
            Self::Flag => value.is_boolean(),
            Self::Object(_) => value.is_object(),
            Self::List(_) => value.is_array(),
            Self::Either(shapes) => return shapes.iter().find_map(|shape| shape.fitting(value)),
        };
        fits.then_some(self)
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => out.write_str("any value"),
            Self::Text => out.write_str("a string"),
            Self::Count => out.write_str("a whole number that is not negative"),
            Self::Flag => out.write_str("true or false"),
            Self::Object(_) => out.write_str("an object"),
            Self::List(_) => out.write_str("a list"),
            Self::Either(shapes) => {
                out.write_str(&Vec::from_iter(shapes.iter().map(Self::to_string)).join(" or "))
            }
        }
    }
}

/// As `serde_json::from_str`, which would keep only the last of two members with one name.
pub(super) fn parse(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str::<WithoutRepeats>(text)?;
    serde_json::from_str(text)
}

struct WithoutRepeats;

impl<'de> Deserialize<'de> for WithoutRepeats {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($scalar:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $scalar)?) -> std::result::Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for WithoutRepeats {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("JSON")
    }

    accept! {
        visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> std::result::Result<Self, A::Error> {
        let mut names = BTreeSet::<String>::new();
        while let Some(name) = members.next_key()? {
            if let Some(name) = names.replace(name) {
                return Err(de::Error::custom(format!("the member `{name}` occurs twice")));
            }
            members.next_value::<Self>()?;
        }
        Ok(self)
    }
}
