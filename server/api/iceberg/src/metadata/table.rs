//! The metadata of a table in formats 1 to 3, and its JSON form.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::json::{Fields, Unknown, Verbatim, Writer};
use super::layout::{NO_PARTITION_ID, SortOrder, Spec};
use super::schema::Schema;
use super::snapshots::History;
use crate::error::{Result, invalid};
use crate::records::Properties;

pub(super) const FORMAT_MAX: u8 = 3;

#[derive(Default)]
pub(super) struct Table {
    pub(super) format: u8,
    pub(super) uuid: String,
    pub(super) location: String,
    /// Basalt's own field. It lets a table that is registered again keep the folders of its old files.
    pub(super) former_locations: Vec<String>,
    pub(super) last_updated_ms: i64,
    pub(super) last_column_id: i32,
    pub(super) schemas: Vec<Schema>,
    pub(super) current_schema_id: i32,
    pub(super) specs: Vec<Verbatim<Spec>>,
    pub(super) default_spec_id: i32,
    pub(super) last_partition_id: i32,
    pub(super) sort_orders: Vec<Verbatim<SortOrder>>,
    pub(super) default_sort_order_id: i32,
    pub(super) properties: Properties,
    pub(super) history: History,
    pub(super) metadata_log: Vec<Verbatim<EarlierFile>>,
    pub(super) encryption_keys: Vec<Verbatim<EncryptionKey>>,
    unknown: Unknown,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct EarlierFile {
    pub(super) timestamp_ms: i64,
    pub(super) metadata_file: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct EncryptionKey {
    pub(super) key_id: String,
    #[serde(rename = "encrypted-key-metadata")]
    _content: String,
}

impl Table {
    /// A table without a schema, spec or sort order. Updates must add them.
    pub(super) fn empty(format: u8) -> Result<Self> {
        check_format(format)?;
        let ids = Self {
            current_schema_id: -1,
            default_spec_id: -1,
            default_sort_order_id: -1,
            ..Self::default()
        };
        Ok(Self { format, last_partition_id: NO_PARTITION_ID, ..ids })
    }

    /// Format 1 may have a single schema and spec in place of the lists, and no sort orders.
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        let mut fields = Fields::parse(text, "The table metadata")?;
        let format = check_format(fields.require("format-version")?)?;
        let schema: Option<Schema> = fields.take("schema")?;
        let current_schema_id =
            fields.take("current-schema-id")?.or(schema.as_ref().map(|it| it.id)).unwrap_or(-1);
        let schemas = fields.take("schemas")?.unwrap_or_else(|| Vec::from_iter(schema));
        let spec =
            json!({"spec-id": 0, "fields": fields.or_default::<Vec<Value>>("partition-spec")?});
        let specs: Vec<Verbatim<Spec>> = match fields.take("partition-specs")? {
            Some(specs) => specs,
            None => vec![Verbatim::of(&spec, "The partition spec")?],
        };
        let sort_orders = match fields.take("sort-orders")? {
            Some(orders) => orders,
            None => vec![Verbatim::of(&json!({"order-id": 0, "fields": []}), "The sort order")?],
        };
        // A partition field without an ID has the one of its position.
        let field_ids = specs.iter().flat_map(|spec| spec.fields.iter().zip(NO_PARTITION_ID + 1..));
        let highest_field_id = field_ids.map(|(field, implied)| field.id.unwrap_or(implied)).max();
        let table = Self {
            format,
            uuid: fields.require("table-uuid")?,
            location: fields.require("location")?,
            former_locations: fields.or_default("former-locations")?,
            last_updated_ms: fields.require("last-updated-ms")?,
            last_column_id: fields.require("last-column-id")?,
            default_spec_id: fields.or_default("default-spec-id")?,
            last_partition_id: fields
                .take("last-partition-id")?
                .or(highest_field_id)
                .unwrap_or(NO_PARTITION_ID),
            default_sort_order_id: fields.or_default("default-sort-order-id")?,
            properties: fields.or_default("properties")?,
            history: History::take(&mut fields)?,
            metadata_log: fields.or_default("metadata-log")?,
            encryption_keys: fields.or_default("encryption-keys")?,
            unknown: fields.unknown(),
            schemas,
            current_schema_id,
            specs,
            sort_orders,
        };
        table.current_layout().map(drop).map(|()| table)
    }

    /// The current schema, the default spec and the default sort order.
    pub(super) fn current_layout(&self) -> Result<(&Schema, &Verbatim<Spec>, &SortOrder)> {
        let missing =
            |what: &str, id: i32| invalid(format!("The table has no {what} with the ID {id}."));
        let (schema, spec, order) =
            (self.current_schema_id, self.default_spec_id, self.default_sort_order_id);
        Ok((
            self.schemas
                .iter()
                .find(|it| it.id == schema)
                .ok_or_else(|| missing("schema", schema))?,
            self.specs
                .iter()
                .find(|it| it.id == spec)
                .ok_or_else(|| missing("partition spec", spec))?,
            self.sort_orders
                .iter()
                .find(|it| it.id == order)
                .ok_or_else(|| missing("sort order", order))?,
        ))
    }

    /// The number of things that a commit can remove to make the metadata smaller.
    pub(super) fn count(&self) -> usize {
        self.history.count() + self.schemas.len() + self.specs.len() + self.properties.len()
    }

    pub(super) fn to_json(&self) -> Result<Bytes> {
        let mut json = Writer::default();
        json.field("format-version", &self.format);
        json.field("table-uuid", &self.uuid);
        json.field("location", &self.location);
        if !self.former_locations.is_empty() {
            json.field("former-locations", &self.former_locations);
        }
        json.field("last-updated-ms", &self.last_updated_ms);
        json.field("last-column-id", &self.last_column_id);
        if self.format == 1 {
            let (schema, spec, _) = self.current_layout()?;
            json.field("schema", schema);
            json.field("partition-spec", &spec.read::<Value>("The partition spec")?["fields"]);
        }
        json.field("current-schema-id", &self.current_schema_id);
        json.field("schemas", &self.schemas);
        json.field("default-spec-id", &self.default_spec_id);
        json.field("partition-specs", &self.specs);
        json.field("last-partition-id", &self.last_partition_id);
        json.field("default-sort-order-id", &self.default_sort_order_id);
        json.field("sort-orders", &self.sort_orders);
        json.field("properties", &self.properties);
        if !self.encryption_keys.is_empty() {
            json.field("encryption-keys", &self.encryption_keys);
        }
        self.history.write(&mut json, self.format);
        json.field("metadata-log", &self.metadata_log);
        Ok(json.finish(&self.unknown))
    }
}

pub(super) fn check_format(format: u8) -> Result<u8> {
    match format {
        1..=FORMAT_MAX => Ok(format),
        _ => Err(invalid(format!(
            "The format version {format} is not supported; use 1 to {FORMAT_MAX}."
        ))),
    }
}
