//! Describes stored keys to the operator, for the findings of a backup.

use std::collections::BTreeMap;

use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_sets::format::upload::names_in;
use basalt_store::Store;

pub(super) struct Names {
    buckets: BTreeMap<Incarnation, String>,
}

impl Names {
    pub(super) async fn load(store: &Store) -> Self {
        // A finding is reported even if its bucket cannot be named.
        let buckets = store.buckets().list().await.unwrap_or_default();
        Self { buckets: buckets.into_iter().map(|it| (it.incarnation, it.name)).collect() }
    }

    pub(super) fn of(&self, key: &Key) -> String {
        let text = |name: &[u8]| String::from_utf8_lossy(name).escape_debug().to_string();
        let (name, known) = (key.name(), self.buckets.get(&key.bucket()));
        let bucket = known.map_or("(unknown bucket)", String::as_str);
        match key.space() {
            Keyspace::System if key.bucket() == Incarnation::EVENTS => "a queued event".to_owned(),
            Keyspace::System if known.is_none() => format!("the record {}", text(name)),
            Keyspace::System => format!("the record {} of {bucket}", text(name)),
            Keyspace::Objects if key.is_catalog_record() => {
                format!("the catalog record {} of {bucket}", text(&name[1..]))
            }
            Keyspace::Objects => format!("{bucket}/{}", text(name)),
            Keyspace::Versions => {
                let object = name.split(|byte| *byte == 0).next().unwrap_or(name);
                format!("{bucket}/{}", text(object))
            }
            Keyspace::Uploads | Keyspace::Parts => {
                let object = names_in(name).map_or(name, |(object, _)| object);
                format!("a multipart upload to {bucket}/{}", text(object))
            }
        }
    }
}
