//! Partition specs and sort orders, whose fields transform a table's columns.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::json::Verbatim;
use super::next_id;
use super::schema::{Columns, as_id};
use crate::error::{Result, invalid};

/// The `last-partition-id` of a table that never had a partition field.
pub(super) const NO_PARTITION_ID: i32 = 999;
const UNSORTED_ID: i32 = 0;

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Spec {
    #[serde(rename = "spec-id")]
    pub(super) id: i32,
    pub(super) fields: Vec<PartitionField>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct PartitionField {
    #[serde(rename = "field-id")]
    pub(super) id: Option<i32>,
    name: String,
    #[serde(flatten)]
    pub(super) source: Source,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct SortOrder {
    #[serde(rename = "order-id")]
    pub(super) id: i32,
    pub(super) fields: Vec<SortField>,
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SortField {
    direction: String,
    null_order: String,
    #[serde(flatten)]
    pub(super) source: Source,
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Source {
    /// Format 3 lets a transform have `source-ids` instead. No such transform is defined.
    source_id: Option<i32>,
    transform: String,
}

impl PartitionField {
    /// A field may share the name of its own source, but not that of another column.
    pub(super) fn check_name(&self, columns: &Columns) -> Result<()> {
        let source = self.source.source_id.filter(|id| columns.has(*id));
        match source.zip(columns.id_of(&self.name)) {
            Some((source, named)) if source != named => Err(invalid(format!(
                "The name {:?} belongs to a partition field and to another column.",
                self.name
            ))),
            _ => Ok(()),
        }
    }
}

impl Source {
    /// Fails unless the transform applies to its column. Otherwise no client could load the table.
    pub(super) fn check(&self, columns: &Columns) -> Result<()> {
        let transform = self.transform.to_ascii_lowercase();
        let column = self.source_id.and_then(|id| columns.primitive(id));
        let width = |name| {
            transform
                .strip_prefix(name)?
                .strip_suffix(']')?
                .parse::<i32>()
                .ok()
                .filter(|it| *it > 0)
        };
        let applies = |of_type: &str| {
            let is_among = |types: &[&str]| types.contains(&of_type);
            let is_plain = !is_among(&["geography", "geometry", "variant"]);
            match &transform[..] {
                "identity" => is_plain,
                "year" | "month" | "day" => of_type == "date" || of_type.starts_with("timestamp"),
                "hour" => of_type.starts_with("timestamp"),
                _ if width("bucket[").is_some() => {
                    is_plain && !is_among(&["boolean", "double", "float", "unknown"])
                }
                _ => {
                    width("truncate[").is_some()
                        && is_among(&["binary", "decimal", "int", "long", "string"])
                }
            }
        };
        match (self.source_id, column) {
            (Some(_), _) if transform == "void" => Ok(()),
            (_, Some(of_type)) if applies(of_type) => Ok(()),
            (_, Some(of_type)) => Err(invalid(format!(
                "The transform {transform:?} does not apply to the type {of_type}."
            ))),
            (Some(id), None) => Err(invalid(format!(
                "The source of {transform:?}, column {id}, is missing from the current schema, is not primitive, or is in a list or map."
            ))),
            (None, None) => Err(invalid(format!("The transform {transform:?} needs a source-id."))),
        }
    }
}

/// Adds a spec, unless an equal one exists. Returns the ID.
pub(super) fn add_spec(
    specs: &mut Vec<Verbatim<Spec>>,
    last_field_id: &mut i32,
    mut spec: Value,
) -> Result<i32> {
    let mut assigned = *last_field_id;
    for field in fields_of(&mut spec)? {
        if field["field-id"].is_null() {
            field["field-id"] = next_id([assigned].into_iter(), 0)?.into();
        }
        assigned = assigned.max(
            as_id(&field["field-id"])
                .ok_or_else(|| invalid("A partition field's ID is not valid."))?,
        );
    }
    let id = next_id(specs.iter().map(|other| other.id), 0)?;
    let spec = Verbatim::<Spec>::with_id(spec, ("spec-id", id), "The partition spec")?;
    let (mut names, mut ids) = (BTreeSet::new(), BTreeSet::new());
    if !spec
        .fields
        .iter()
        .all(|field| !field.name.is_empty() && names.insert(&field.name) && ids.insert(field.id))
    {
        return Err(invalid("Each partition field needs its own name and ID."));
    }
    let shape = |spec: &Spec| {
        Vec::from_iter(spec.fields.iter().map(|field| (field.name.clone(), field.source.clone())))
    };
    if let Some(equal) = specs.iter().find(|other| shape(other) == shape(&spec)) {
        return Ok(equal.id);
    }
    *last_field_id = assigned;
    specs.push(spec);
    Ok(id)
}

/// Adds a sort order, unless an equal one exists. Returns the ID.
pub(super) fn add_order(orders: &mut Vec<Verbatim<SortOrder>>, mut order: Value) -> Result<i32> {
    let id = match fields_of(&mut order)?.is_empty() {
        true => UNSORTED_ID,
        false => next_id(orders.iter().map(|other| other.id), UNSORTED_ID + 1)?,
    };
    let order = Verbatim::<SortOrder>::with_id(order, ("order-id", id), "The sort order")?;
    let is_valid = |field: &SortField| {
        matches!(&field.direction[..], "asc" | "desc")
            && matches!(&field.null_order[..], "nulls-first" | "nulls-last")
    };
    if !order.fields.iter().all(is_valid) {
        return Err(invalid("A sort field must be asc or desc, and nulls-first or nulls-last."));
    }
    if let Some(equal) = orders.iter().find(|other| other.fields == order.fields) {
        return Ok(equal.id);
    }
    orders.push(order);
    Ok(id)
}

/// The spec or sort order of a new table, after its columns got new `ids`.
pub(super) fn renumbered(layout: Option<&Value>, ids: &BTreeMap<i32, i32>) -> Result<Value> {
    let mut layout = layout.cloned().unwrap_or_else(|| json!({"fields": []}));
    for field in fields_of(&mut layout)? {
        let source = &field["source-id"];
        let id = as_id(source).and_then(|old| ids.get(&old));
        field["source-id"] = (*id
            .ok_or_else(|| invalid(format!("The schema has no column with the ID {source}.")))?)
        .into();
        field.as_object_mut().and_then(|field| field.remove("field-id"));
    }
    Ok(layout)
}

fn fields_of(layout: &mut Value) -> Result<&mut Vec<Value>> {
    let fields = layout.get_mut("fields").and_then(Value::as_array_mut);
    let fields = fields.filter(|fields| fields.iter().all(Value::is_object));
    fields.ok_or_else(|| invalid("A partition spec or sort order needs a list of fields."))
}
