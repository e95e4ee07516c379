//! The metadata of a view, its JSON form and its updates.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json::{Fields, Unknown, Verbatim, Writer};
use super::schema::{self, Columns, Schema};
use super::table::FORMAT_MAX;
use super::{
    Base, CommitRequest, Context, CreateRequest, Metadata, apply_common, history_length,
    id_or_last_added, next_id,
};
use crate::error::{ErrorKind, Result, invalid};
use crate::records::Properties;

const FORMAT: u8 = 1;
const VERSIONS_KEPT: (&str, usize) = ("version.history.num-entries", 10);

#[derive(Default)]
pub(super) struct View {
    pub(super) uuid: String,
    pub(super) location: String,
    pub(super) properties: Properties,
    schemas: Vec<Schema>,
    versions: Vec<Verbatim<Version>>,
    current_version_id: i32,
    log: Vec<Verbatim<LogEntry>>,
    unknown: Unknown,
    /// What this commit has added last.
    last_schema_id: Option<i32>,
    last_version_id: Option<i32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Version {
    version_id: i32,
    timestamp_ms: i64,
    #[serde(flatten)]
    definition: Definition,
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Definition {
    schema_id: i32,
    summary: Properties,
    representations: Vec<Value>,
    default_catalog: Option<String>,
    default_namespace: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LogEntry {
    timestamp_ms: i64,
    version_id: i32,
}

pub(super) fn create(request: &CreateRequest, context: &Context<'_>) -> Result<Metadata> {
    let version = request.view_version.clone().filter(Value::is_object);
    let mut version = version.ok_or_else(|| invalid("The field view-version is missing."))?;
    let location =
        request.location.clone().unwrap_or_else(|| (context.default_location)(&context.uuid));
    let mut view = View {
        uuid: context.uuid.clone(),
        location: location.trim_end_matches('/').into(),
        properties: request.properties.clone().unwrap_or_default(),
        ..View::default()
    };
    version["schema-id"] = view.add_schema(request.schema.clone())?.into();
    view.current_version_id = view.add_version(version)?;
    view.finish(context)
}

pub(super) fn commit(
    base: Base<'_>,
    request: &CommitRequest,
    context: &Context<'_>,
) -> Result<Metadata> {
    let mut view = View::parse(base.text)?;
    request.requirements.iter().try_for_each(|requirement| requirement.check_view(&view.uuid))?;
    request.for_each_update(|action, fields| view.apply(action, fields))?;
    view.finish(context)
}

impl View {
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        let mut fields = Fields::parse(text, "The view metadata")?;
        let uuid = fields.require("view-uuid")?;
        check_format(fields.require("format-version")?)?;
        let view = Self {
            uuid,
            location: fields.require("location")?,
            properties: fields.or_default("properties")?,
            schemas: fields.require("schemas")?,
            versions: fields.require("versions")?,
            current_version_id: fields.require("current-version-id")?,
            log: fields.require("version-log")?,
            unknown: fields.unknown(),
            ..Self::default()
        };
        view.current_version().map(drop).map(|()| view)
    }

    fn current_version(&self) -> Result<&Version> {
        let id = self.current_version_id;
        let version = self.versions.iter().find(|it| it.version_id == id);
        Ok(version.ok_or_else(|| invalid(format!("The view has no version with the ID {id}.")))?)
    }

    fn apply(&mut self, action: &str, mut fields: Fields<'_>) -> Result<()> {
        match action {
            "upgrade-format-version" => check_format(fields.require("format-version")?),
            "add-schema" => self.add_schema(fields.require("schema")?).map(drop),
            "add-view-version" => self.add_version(fields.require("view-version")?).map(drop),
            "set-current-view-version" => {
                let id = fields.require("view-version-id")?;
                id_or_last_added(id, self.last_version_id, "view version")
                    .map(|id| self.current_version_id = id)
            }
            _ => apply_common(
                action,
                fields,
                (&mut self.uuid, &mut self.location, &mut self.properties),
            ),
        }
    }

    fn add_schema(&mut self, schema: Value) -> Result<i32> {
        Columns::of(&schema, FORMAT_MAX)?;
        Ok(*self.last_schema_id.insert(schema::add(&mut self.schemas, schema)?))
    }

    /// Adds a version, unless an equal one exists. Returns the ID.
    fn add_version(&mut self, mut version: Value) -> Result<i32> {
        if version["schema-id"] == -1 {
            version["schema-id"] = id_or_last_added(-1, self.last_schema_id, "schema")?.into();
        }
        let id = next_id(self.versions.iter().map(|other| other.version_id), 1)?;
        let version =
            Verbatim::<Version>::with_id(version, ("version-id", id), "The view version")?;
        let Definition { schema_id, representations, .. } = &version.definition;
        if self.schemas.iter().all(|schema| schema.id != *schema_id) {
            return Err(invalid(format!("The view has no schema with the ID {schema_id}.")));
        }
        let mut dialects = BTreeSet::new();
        for it in representations {
            match (it["type"].as_str(), it["dialect"].as_str(), it["sql"].is_string()) {
                (Some("sql"), Some(dialect), true) => {
                    let dialect = dialect.to_lowercase();
                    if let Some(dialect) = dialects.replace(dialect) {
                        return Err(ErrorKind::IllegalArgument.with(format!(
                            "Invalid view version: Cannot add multiple queries for dialect {dialect}"
                        )));
                    }
                }
                (Some("sql") | None, ..) => {
                    return Err(invalid(
                        "Each representation of a view needs a type, and one in SQL a query and a dialect.",
                    ));
                }
                _ => {}
            }
        }
        let equal = self
            .versions
            .iter()
            .find(|other| other.definition == version.definition)
            .map(|it| it.version_id);
        self.versions.extend(equal.is_none().then_some(version));
        Ok(*self.last_version_id.insert(equal.unwrap_or(id)))
    }

    fn finish(mut self, context: &Context<'_>) -> Result<Metadata> {
        let &Version { version_id, timestamp_ms, .. } = self.current_version()?;
        if self.log.last().is_none_or(|entry| entry.version_id != version_id) {
            let is_new = self.log.iter().all(|entry| entry.version_id != version_id);
            let timestamp_ms = if is_new { timestamp_ms } else { context.now_ms };
            self.log.push(Verbatim::of(&LogEntry { timestamp_ms, version_id }, "A log entry")?);
        }
        self.expire_versions(history_length(&self.properties, VERSIONS_KEPT.0, VERSIONS_KEPT.1)?);
        let mut json = Writer::default();
        json.field("view-uuid", &self.uuid);
        json.field("format-version", &FORMAT);
        json.field("location", &self.location);
        json.field("properties", &self.properties);
        json.field("schemas", &self.schemas);
        json.field("current-version-id", &self.current_version_id);
        json.field("versions", &self.versions);
        json.field("version-log", &self.log);
        Ok(Metadata::new(
            json.finish(&self.unknown),
            (&self.uuid, &self.location),
            &self.properties,
        ))
    }

    /// Keeps `count` versions: the current one and the newest others.
    fn expire_versions(&mut self, count: usize) {
        let mut others = BTreeSet::from_iter(self.versions.iter().map(|it| it.version_id));
        others.remove(&self.current_version_id);
        let expired = BTreeSet::from_iter(others.into_iter().rev().skip(count - 1));
        self.versions.retain(|it| !expired.contains(&it.version_id));
        let last_expired = self.log.iter().rposition(|entry| expired.contains(&entry.version_id));
        self.log.drain(..last_expired.map_or(0, |at| at + 1));
    }
}

fn check_format(format: u8) -> Result<()> {
    if format == FORMAT {
        Ok(())
    } else {
        Err(invalid(format!("The view format {format} is not supported; use {FORMAT}.")))
    }
}
