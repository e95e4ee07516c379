//! Iceberg's table and view metadata: creates it, checks requirements and applies updates.
//! This code does no I/O and reads no clock. Fields that it does not know are preserved.

mod contents;
mod expired;
mod json;
mod layout;
mod references;
mod requirement;
mod retention;
mod schema;
pub(crate) mod settings;
mod snapshots;
mod table;
#[cfg(test)]
mod tests;
mod update;
mod view;

use basalt_engine::checksum::crc64;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::error::{Result, invalid};
use crate::names::{Name, TableName};
use crate::records::{Kind, Properties};
use json::Fields;
use requirement::Requirement;
use table::Table;
use view::View;

pub(crate) use contents::{Contents, Snapshot};
pub(crate) use expired::{ExpiredSnapshots, restored_tag};
pub(crate) use json::parse;
pub(crate) use retention::Expiry;
pub(crate) use settings::Mode;
pub(crate) use snapshots::NewSnapshot;

pub(crate) const METADATA_BYTES_MAX: usize = 32 << 20;
/// A commit that frees space may exceed that limit by its entry in the log, or a property.
pub(crate) const READABLE_BYTES_MAX: usize = METADATA_BYTES_MAX + (1 << 20);
/// The properties that redirect a table's files. The first is for its metadata.
const PATH_PROPERTIES: [&str; 4] = [
    "write.metadata.path",
    "write.data.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];

/// The request that creates a table or a view.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct CreateRequest {
    pub(crate) name: Name,
    pub(crate) location: Option<String>,
    schema: Value,
    partition_spec: Option<Value>,
    write_order: Option<Value>,
    view_version: Option<Value>,
    stage_create: Option<bool>,
    properties: Option<Properties>,
}

#[derive(Default, Deserialize)]
pub(crate) struct CommitRequest {
    pub(crate) identifier: Option<TableName>,
    #[serde(default)]
    requirements: Vec<Requirement>,
    updates: Vec<Box<RawValue>>,
    /// What the commit adds before its updates.
    #[serde(skip)]
    restored: Option<ExpiredSnapshots>,
}

/// What an operation takes from its surroundings.
pub(crate) struct Context<'a> {
    pub(crate) now_ms: i64,
    /// For a new table that names none.
    pub(crate) uuid: String,
    /// The location of a new table that names none, given its UUID.
    pub(crate) default_location: &'a dyn Fn(&str) -> String,
}

/// The metadata that a commit starts from.
#[derive(Clone, Copy)]
pub(crate) struct Base<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) file: &'a str,
}

/// The content of a metadata file, and the locations in it that the catalog must check.
#[derive(Default)]
pub(crate) struct Metadata {
    pub(crate) text: Bytes,
    pub(crate) checksum: u64,
    /// Whether its file is to be compressed with gzip.
    pub(crate) is_compressed: bool,
    pub(crate) uuid: String,
    pub(crate) location: String,
    /// Where its metadata files go, without a final slash.
    pub(crate) directory: String,
    /// Locations that may still hold files of the table.
    pub(crate) former_locations: Vec<String>,
    /// The paths that must be inside the table. Those of directories end in a slash.
    pub(crate) paths: Vec<String>,
    /// Earlier metadata files that the table wants deleted, and the locations that it has had.
    pub(crate) obsolete_files: Vec<String>,
    pub(crate) own_locations: Vec<String>,
    /// Of a file that was written elsewhere, the snapshots of branches and tags.
    pub(crate) new_snapshots: Vec<NewSnapshot>,
    pub(crate) restores_snapshot: bool,
    pub(crate) has_removed_snapshots: bool,
    pub(crate) mode: Option<Mode>,
    /// How long the table retains a replaced snapshot.
    pub(crate) retention_ms: u64,
    /// See [`settings::skips_unreadable`].
    pub(crate) skips_unreadable: bool,
    /// Whether it changes the properties of table maintenance.
    pub(crate) changes_settings: bool,
    /// Whether it removes snapshots or references, or changes the limits that say which must stay.
    pub(crate) changes_retention: bool,
    /// Whether it makes the metadata smaller, lets files be deleted, or controls table maintenance.
    pub(crate) frees_space: bool,
}

impl CreateRequest {
    pub(crate) fn is_staged(&self) -> bool {
        self.stage_create == Some(true)
    }
}

impl CommitRequest {
    pub(crate) fn creates(&self) -> bool {
        self.requirements.contains(&Requirement::Create)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.updates.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.updates.iter().map(|update| update.get().len()).sum()
    }

    /// Calls `apply` with the action and the fields of each update.
    fn for_each_update(&self, mut apply: impl FnMut(&str, Fields<'_>) -> Result<()>) -> Result<()> {
        self.updates.iter().try_for_each(|update| {
            let mut fields = Fields::parse(update.get().as_bytes(), "An update")?;
            apply(&fields.require::<String>("action")?, fields)
        })
    }
}

impl Metadata {
    fn new(text: Bytes, (uuid, location): (&str, &str), properties: &Properties) -> Self {
        let directory = match properties.get(PATH_PROPERTIES[0]) {
            Some(path) => path.trim_end_matches('/').to_owned(),
            None => format!("{}/metadata", location.trim_end_matches('/')),
        };
        let paths = PATH_PROPERTIES
            .iter()
            .filter_map(|name| Some(format!("{}/", properties.get(*name)?)))
            .collect();
        let codec = properties.get("write.metadata.compression-codec");
        Self {
            checksum: crc64(&text),
            is_compressed: codec.is_some_and(|codec| codec.eq_ignore_ascii_case("gzip")),
            uuid: uuid.into(),
            location: location.into(),
            mode: settings::mode(properties),
            retention_ms: retention::limits_or_defaults(properties)[0].cast_unsigned(),
            skips_unreadable: settings::skips_unreadable(properties),
            text,
            directory,
            paths,
            ..Self::default()
        }
    }

    fn within_limit(self) -> Result<Self> {
        let limit = if self.frees_space { READABLE_BYTES_MAX } else { METADATA_BYTES_MAX };
        if self.text.len() > limit {
            return Err(invalid(format!(
                "The metadata would have more than {METADATA_BYTES_MAX} bytes. Expire some snapshots, or set the table property {} to on.",
                settings::MODE
            )));
        }
        Ok(self)
    }
}

pub(crate) fn create(
    kind: Kind,
    request: &CreateRequest,
    context: &Context<'_>,
) -> Result<Metadata> {
    match kind {
        Kind::Table => update::create(request, context),
        Kind::View => view::create(request, context),
    }?
    .within_limit()
}

/// Without a `base`, the commit creates a table.
pub(crate) fn commit(
    kind: Kind,
    base: Option<Base<'_>>,
    request: &CommitRequest,
    context: &Context<'_>,
) -> Result<Metadata> {
    match (kind, base) {
        (Kind::Table, base) => update::commit(base, request, context),
        (Kind::View, Some(base)) => view::commit(base, request, context),
        (Kind::View, None) => Err(invalid("A commit cannot create a view.")),
    }?
    .within_limit()
}

/// Checks a metadata file that was written elsewhere.
pub(crate) fn inspect(kind: Kind, text: Bytes) -> Result<Metadata> {
    if kind == Kind::View {
        let view = View::parse(&text)?;
        return Ok(Metadata::new(text, (&view.uuid, &view.location), &view.properties));
    }
    let table = Table::parse(&text)?;
    let mut metadata = Metadata::new(text, (&table.uuid, &table.location), &table.properties);
    metadata.changes_settings = !settings::of(&table.properties).is_empty();
    metadata.new_snapshots = table.history.heads()?;
    metadata.former_locations = table.former_locations;
    // Another catalog may have moved the table, which then shows only in its snapshots.
    for file in table.history.manifest_lists()? {
        let directory = file.rsplit_once('/').map_or("", |(directory, _)| directory);
        let location = directory.strip_suffix("/metadata").unwrap_or(directory);
        let holds_file =
            |known: &String| file.starts_with(&format!("{}/", known.trim_end_matches('/')));
        if !holds_file(&metadata.location) && !metadata.former_locations.iter().any(holds_file) {
            metadata.former_locations.push(location.to_owned());
        }
    }
    Ok(metadata)
}

/// A table's metadata with only the snapshots that a branch or tag names.
pub(crate) fn with_referenced_snapshots(text: &[u8]) -> Result<Bytes> {
    let mut table = Table::parse(text)?;
    table.history.keep_referenced();
    table.to_json()
}

fn flag(properties: &Properties, name: &str) -> Option<bool> {
    properties.get(name).map(|value| value.eq_ignore_ascii_case("true"))
}

/// A property that limits the length of a history. At least one entry always remains.
fn history_length(properties: &Properties, name: &str, default: usize) -> Result<usize> {
    let Some(value) = properties.get(name) else { return Ok(default) };
    let length = value
        .parse::<i32>()
        .map_err(|_| invalid(format!("The property {name} must be an integer, not {value:?}.")))?;
    Ok(length.max(1) as usize)
}

/// Applies `assign-uuid`. A UUID is assigned once.
fn assign_uuid(uuid: &mut String, new: String) -> Result<()> {
    if !basalt_sets::version::is_uuid(&new) || !(uuid.is_empty() || uuid.eq_ignore_ascii_case(&new))
    {
        return Err(invalid(format!(
            "Cannot assign the UUID {new:?}: it is malformed, or another is already assigned."
        )));
    }
    *uuid = new;
    Ok(())
}

/// Applies the updates that tables and views have in common.
fn apply_common(
    action: &str,
    mut fields: Fields<'_>,
    (uuid, location, properties): (&mut String, &mut String, &mut Properties),
) -> Result<()> {
    match action {
        "assign-uuid" => assign_uuid(uuid, fields.require("uuid")?)?,
        "set-location" => {
            fields.require::<String>("location")?.trim_end_matches('/').clone_into(location)
        }
        "set-properties" => properties.extend(fields.require::<Properties>("updates")?),
        "remove-properties" => {
            fields
                .require::<Vec<String>>("removals")?
                .iter()
                .for_each(|name| drop(properties.remove(name)));
        }
        _ => return Err(invalid(format!("The update {action:?} is not supported here."))),
    }
    Ok(())
}

/// Resolves an ID in an update, where -1 means the one that the same commit has added last.
fn id_or_last_added(id: i32, last_added: Option<i32>, what: &str) -> Result<i32> {
    match id {
        -1 => last_added
            .ok_or_else(|| invalid(format!("Cannot use the last added {what}: none was added."))),
        id => Ok(id),
    }
}

/// The ID after the highest of `ids`, and at least `first`.
fn next_id(ids: impl Iterator<Item = i32>, first: i32) -> Result<i32> {
    let next = ids.max().map_or(Some(first), |highest| highest.checked_add(1));
    next.map(|next| next.max(first)).ok_or_else(|| invalid("The metadata has used up its IDs."))
}
