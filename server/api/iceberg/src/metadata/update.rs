//! Creates tables, and applies the updates of a commit to them.

use std::collections::BTreeSet;

use serde_json::Value;

use super::json::{Fields, Verbatim};
use super::requirement::Requirement;
use super::schema::{self, Columns};
use super::table::{EarlierFile, EncryptionKey, Table, check_format};
use super::{
    Base, CommitRequest, Context, CreateRequest, Metadata, apply_common, flag, history_length,
    id_or_last_added, layout, retention, settings,
};
use crate::error::{Result, invalid};
use crate::records::Properties;

const DEFAULT_FORMAT: u8 = 2;
const EARLIER_FILES: (&str, usize) = ("write.metadata.previous-versions-max", 100);
/// Java falls back to gzip in a table without this property, which it sets in its own new tables.
const DEFAULT_CODEC: (&str, &str) = ("write.parquet.compression-codec", "zstd");

/// A table during one commit.
struct Builder {
    table: Table,
    /// The IDs of the schema, the spec and the sort order that were added last.
    last_added: [Option<i32>; 3],
    has_changed_layout: bool,
    /// The settings of table maintenance before the commit.
    settings: Properties,
    retention: Properties,
    /// The table's [`Table::count`] before the commit, as long as the updates only remove.
    count: Option<usize>,
}

pub(super) fn create(request: &CreateRequest, context: &Context<'_>) -> Result<Metadata> {
    let mut properties = request.properties.clone().unwrap_or_default();
    let format = properties.remove("format-version").map_or(Ok(DEFAULT_FORMAT), |text| {
        text.parse().map_err(|_| {
            invalid(format!("The format-version {text:?} is not valid; use 1, 2 or 3."))
        })
    })?;
    properties.entry(DEFAULT_CODEC.0.into()).or_insert_with(|| DEFAULT_CODEC.1.into());
    let (mut builder, mut schema) = (Builder::new(Table::empty(format)?), request.schema.clone());
    Columns::of(&schema, format)?;
    let ids = schema::renumber(&mut schema)?;
    builder.table.current_schema_id = builder.add_schema(schema)?;
    builder.table.default_spec_id =
        builder.add_spec(layout::renumbered(request.partition_spec.as_ref(), &ids)?)?;
    builder.table.default_sort_order_id =
        builder.add_order(layout::renumbered(request.write_order.as_ref(), &ids)?)?;
    builder.table.location =
        request.location.as_deref().unwrap_or_default().trim_end_matches('/').into();
    builder.table.properties = properties;
    builder.finish(None, context)
}

pub(super) fn commit(
    base: Option<Base<'_>>,
    request: &CommitRequest,
    context: &Context<'_>,
) -> Result<Metadata> {
    let table = match base {
        Some(base) => Table::parse(base.text)?,
        None if request.requirements.iter().any(|it| *it != Requirement::Create) => {
            return Err(invalid("A commit that creates a table can have no other requirement."));
        }
        None => Table::empty(first_format(request)?)?,
    };
    request.requirements.iter().try_for_each(|requirement| requirement.check_table(&table))?;
    let (location, mut builder) = (table.location.clone(), Builder::new(table));
    if let Some(expired) = &request.restored {
        let Table { history, schemas, .. } = &mut builder.table;
        history.restore(expired, |id| schemas.iter().any(|schema| schema.id == id))?;
    }
    request.for_each_update(|action, fields| builder.apply(action, fields, context.now_ms))?;
    let table = &mut builder.table;
    if base.is_some() && location != table.location && !table.former_locations.contains(&location) {
        table.former_locations.push(location);
    }
    let (restores_snapshot, metadata) =
        (request.restored.is_some(), builder.finish(base, context)?);
    let frees_space = metadata.frees_space || restores_snapshot;
    Ok(Metadata { restores_snapshot, frees_space, ..metadata })
}

/// A new table starts in the format that its commit first names.
fn first_format(request: &CommitRequest) -> Result<u8> {
    let mut format = None;
    request.for_each_update(|action, mut fields| {
        if action == "upgrade-format-version" {
            format = format.or(fields.take("format-version")?);
        }
        Ok(())
    })?;
    Ok(format.unwrap_or(DEFAULT_FORMAT))
}

impl Builder {
    fn new(table: Table) -> Self {
        Self {
            has_changed_layout: table.schemas.is_empty(),
            settings: settings::of(&table.properties),
            retention: settings::retention(&table.properties),
            count: Some(table.count()),
            last_added: [None; 3],
            table,
        }
    }

    fn apply(&mut self, action: &str, mut fields: Fields<'_>, now_ms: i64) -> Result<()> {
        let (table, [schema, spec, order]) = (&mut self.table, self.last_added);
        self.count = self.count.filter(|_| action.starts_with("remove-"));
        self.has_changed_layout |=
            matches!(action, "set-current-schema" | "set-default-spec" | "set-default-sort-order");
        match action {
            "upgrade-format-version" => match check_format(fields.require("format-version")?)? {
                format if format >= table.format => table.format = format,
                format => {
                    return Err(invalid(format!(
                        "Cannot downgrade a v{} table to v{format}.",
                        table.format
                    )));
                }
            },
            "add-schema" => {
                table.last_column_id =
                    table.last_column_id.max(fields.or_default("last-column-id")?);
                self.add_schema(fields.require("schema")?)?;
            }
            "add-spec" => drop(self.add_spec(fields.require("spec")?)?),
            "add-sort-order" => drop(self.add_order(fields.require("sort-order")?)?),
            "set-current-schema" => {
                table.current_schema_id =
                    id_or_last_added(fields.require("schema-id")?, schema, "schema")?
            }
            "set-default-spec" => {
                table.default_spec_id = id_or_last_added(fields.require("spec-id")?, spec, "spec")?
            }
            "set-default-sort-order" => {
                table.default_sort_order_id =
                    id_or_last_added(fields.require("sort-order-id")?, order, "sort order")?;
            }
            "remove-schemas" => {
                let ids = removable(
                    fields.require("schema-ids")?,
                    table.current_schema_id,
                    "current schema",
                )?;
                table.schemas.retain(|it| !ids.contains(&it.id));
            }
            "remove-partition-specs" => {
                let ids = removable(
                    fields.require("spec-ids")?,
                    table.default_spec_id,
                    "default partition spec",
                )?;
                table.specs.retain(|it| !ids.contains(&it.id));
            }
            "add-encryption-key" => {
                let key: Verbatim<EncryptionKey> = fields.require("encryption-key")?;
                if table.encryption_keys.iter().all(|other| other.key_id != key.key_id) {
                    table.encryption_keys.push(key);
                }
            }
            "remove-encryption-key" => {
                let id: String = fields.require("key-id")?;
                table.encryption_keys.retain(|key| key.key_id != id);
            }
            _ if table.history.apply(action, &mut fields, (table.format, now_ms))? => {}
            _ => apply_common(
                action,
                fields,
                (&mut table.uuid, &mut table.location, &mut table.properties),
            )?,
        }
        Ok(())
    }

    fn add_schema(&mut self, schema: Value) -> Result<i32> {
        let table = &mut self.table;
        table.last_column_id =
            table.last_column_id.max(Columns::of(&schema, table.format)?.highest_id());
        Ok(*self.last_added[0].insert(schema::add(&mut table.schemas, schema)?))
    }

    fn add_spec(&mut self, spec: Value) -> Result<i32> {
        let id = layout::add_spec(&mut self.table.specs, &mut self.table.last_partition_id, spec)?;
        Ok(*self.last_added[1].insert(id))
    }

    fn add_order(&mut self, order: Value) -> Result<i32> {
        Ok(*self.last_added[2].insert(layout::add_order(&mut self.table.sort_orders, order)?))
    }

    /// Checks the spec and the sort order that are now in use, and those just added, against the schema.
    fn check_layout(&self) -> Result<()> {
        let (schema, spec, order) = self.table.current_layout()?;
        let [_, new_spec, new_order] = self.last_added;
        if !self.has_changed_layout && new_spec.is_none() && new_order.is_none() {
            return Ok(());
        }
        let columns = Columns::of(&schema.read("The schema")?, self.table.format)?;
        // Java binds every spec to the current schema, also those that are no longer in use.
        self.table
            .specs
            .iter()
            .flat_map(|it| &it.fields)
            .try_for_each(|field| field.check_name(&columns))?;
        let specs =
            self.table.specs.iter().filter(|it| it.id == spec.id || Some(it.id) == new_spec);
        let orders = self
            .table
            .sort_orders
            .iter()
            .filter(|it| it.id == order.id || Some(it.id) == new_order);
        let of_specs = specs.flat_map(|it| &it.fields).map(|field| &field.source);
        let of_orders = orders.flat_map(|it| &it.fields).map(|field| &field.source);
        of_specs.chain(of_orders).try_for_each(|source| source.check(&columns))
    }

    fn finish(mut self, base: Option<Base<'_>>, context: &Context<'_>) -> Result<Metadata> {
        self.check_layout()?;
        let table = &mut self.table;
        if table.uuid.is_empty() {
            table.uuid.clone_from(&context.uuid);
        }
        if table.location.is_empty() && base.is_none() {
            table.location = (context.default_location)(&table.uuid);
        }
        if let Some(Base { file, .. }) = base {
            let earlier =
                EarlierFile { timestamp_ms: table.last_updated_ms, metadata_file: file.into() };
            table.metadata_log.push(Verbatim::of(&earlier, "A log entry")?);
        }
        let kept = history_length(&table.properties, EARLIER_FILES.0, EARLIER_FILES.1)?;
        let dropped = table.metadata_log.drain(..table.metadata_log.len().saturating_sub(kept));
        let mut obsolete_files = Vec::from_iter(dropped.map(|it| it.metadata_file.clone()));
        if flag(&table.properties, "write.metadata.delete-after-commit.enabled") != Some(true) {
            obsolete_files.clear();
        }
        let limits = retention::limits_or_defaults(&table.properties);
        let logged_ms = table.history.finish(context.now_ms, limits)?;
        table.last_updated_ms = table.last_updated_ms.max(context.now_ms).max(logged_ms);
        let mut metadata =
            Metadata::new(table.to_json()?, (&table.uuid, &table.location), &table.properties);
        metadata.paths.append(&mut table.history.new_paths);
        let settings = settings::of(&table.properties);
        let changes_settings = settings != self.settings;
        if changes_settings {
            settings::check(&settings)?;
        }
        // The entry in the log can take more bytes than a removal saves.
        let frees_space = base.is_some_and(|base| {
            metadata.text.len() < base.text.len()
                || self.count.is_some_and(|before| table.count() < before)
                || retention::is_shortened(&self.retention, &table.properties)
                || changes_settings
        });
        Ok(Metadata {
            new_snapshots: std::mem::take(&mut table.history.new_snapshots),
            has_removed_snapshots: table.history.has_removed_snapshots,
            own_locations: table
                .former_locations
                .iter()
                .chain([&table.location])
                .cloned()
                .collect(),
            obsolete_files,
            changes_settings,
            changes_retention: table.history.has_removed_snapshots
                || table.history.has_shortened_refs
                || settings::retention(&table.properties) != self.retention,
            frees_space,
            ..metadata
        })
    }
}

fn removable(ids: BTreeSet<i32>, in_use: i32, what: &str) -> Result<BTreeSet<i32>> {
    if ids.contains(&in_use) { Err(invalid(format!("Cannot remove the {what}."))) } else { Ok(ids) }
}
