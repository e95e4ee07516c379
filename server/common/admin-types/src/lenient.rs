//! Decodes the responses of MinIO and of other releases, whose fields may be missing, null, or of
//! another type. MinIO sends null for an empty list, and -1 for an unknown number.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

/// Reads a field that does not fit its type as zero, false or empty, and a single value as a list of one.
/// `T` may consist of the types that [`Lenient`] has methods for: no enums, tuples or flattened fields.
pub fn read<T: DeserializeOwned>(document: &Value) -> T {
    T::deserialize(Lenient(document)).expect("every document fits the supported types")
}

struct Lenient<'a>(&'a Value);

macro_rules! numbers {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let text = || self.0.as_str()?.trim().parse().ok();
            visitor.$visit(serde::Deserialize::deserialize(self.0).ok().or_else(text).unwrap_or_default())
        }
    )*};
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    numbers!(deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u64 visit_u64);
    numbers!(deserialize_i64 visit_i64, deserialize_f64 visit_f64);
    serde::forward_to_deserialize_any! {
        i8 i16 i32 u32 f32 char str bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct
        enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.0 == true)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.0.as_str().unwrap_or_default())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = match self.0 {
            Value::Null => &[],
            Value::Array(items) => &items[..],
            one => std::slice::from_ref(one),
        };
        visitor.visit_seq(SeqDeserializer::new(items.iter().map(Lenient)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let members = self.0.as_object().into_iter().flatten();
        visitor.visit_map(MapDeserializer::new(members.map(|(name, it)| (&**name, Lenient(it)))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let members = fields.iter().map(|&name| (name, Lenient(&self.0[name])));
        visitor.visit_map(MapDeserializer::new(members))
    }
}

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{heal, info, pools};

    #[test]
    fn missing_null_negative_and_unknown_fields_are_tolerated() {
        let drive = json!({ "pool_index": -1, "usedspace": "7", "heal_info": {}, "metrics": {} });
        let server = json!({ "state": 1, "network": null, "drives": [drive, null] });
        let info: info::ServerInfo = read(
            &json!({ "servers": [server], "sqsARN": "one", "backend": { "rrSCParity": 300 } }),
        );
        let drive = &info.servers[0].drives[0];
        assert_eq!((drive.pool_index, drive.usedspace, drive.totalspace), (0, Some(7), None));
        assert_eq!(info.event_targets, Some(vec!["one".to_owned()]));
        assert!(read::<heal::HealPage>(&json!({ "Items": null })).items.is_empty());
        assert_eq!(read::<heal::HealItem>(&json!({ "objectSize": -1 })).object_size, Some(-1));
        assert_eq!(read::<Vec<pools::PoolStatus>>(&json!({ "id": 1 }))[0].id, 1);
        assert_eq!(read::<pools::PoolRebalance>(&json!({ "used": 1 })).used, 1.0);
    }
}
