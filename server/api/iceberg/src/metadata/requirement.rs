//! The conditions under which a commit applies. Java's tests compare the messages.

use serde::Deserialize;

use super::table::Table;
use crate::error::{ErrorKind, Result, invalid};

#[derive(PartialEq, Debug, Deserialize)]
#[serde(tag = "type", rename_all_fields = "kebab-case")]
pub(super) enum Requirement {
    #[serde(rename = "assert-create")]
    Create,
    #[serde(rename = "assert-table-uuid")]
    TableUuid { uuid: String },
    #[serde(rename = "assert-view-uuid")]
    ViewUuid { uuid: String },
    /// Without a snapshot, the reference must not exist.
    #[serde(rename = "assert-ref-snapshot-id")]
    RefSnapshotId { r#ref: String, snapshot_id: Option<i64> },
    #[serde(rename = "assert-last-assigned-field-id")]
    LastAssignedFieldId { last_assigned_field_id: i32 },
    #[serde(rename = "assert-current-schema-id")]
    CurrentSchemaId { current_schema_id: i32 },
    #[serde(rename = "assert-last-assigned-partition-id")]
    LastAssignedPartitionId { last_assigned_partition_id: i32 },
    #[serde(rename = "assert-default-spec-id")]
    DefaultSpecId { default_spec_id: i32 },
    #[serde(rename = "assert-default-sort-order-id")]
    DefaultSortOrderId { default_sort_order_id: i32 },
}

impl Requirement {
    pub(super) fn check_table(&self, table: &Table) -> Result<()> {
        let (what, expected, found) = match self {
            Self::Create => return Ok(()),
            Self::TableUuid { uuid } => return check_uuid("UUID", uuid, &table.uuid),
            Self::ViewUuid { .. } => {
                return Err(invalid("The requirement assert-view-uuid applies only to views."));
            }
            Self::RefSnapshotId { r#ref: name, snapshot_id } => {
                return match (*snapshot_id, table.history.snapshot_of(name)) {
                    (expected, found) if expected == found => Ok(()),
                    (None, _) => failed(format!("branch or tag {name} was created concurrently")),
                    (Some(id), None) => {
                        failed(format!("branch or tag {name} is missing, expected {id}"))
                    }
                    (Some(id), Some(found)) => failed(format!(
                        "branch or tag {name} has changed: expected id {id} != {found}"
                    )),
                };
            }
            Self::LastAssignedFieldId { last_assigned_field_id: id } => {
                ("last assigned field id", id, table.last_column_id)
            }
            Self::CurrentSchemaId { current_schema_id: id } => {
                ("current schema", id, table.current_schema_id)
            }
            Self::LastAssignedPartitionId { last_assigned_partition_id: id } => {
                ("last assigned partition id", id, table.last_partition_id)
            }
            Self::DefaultSpecId { default_spec_id: id } => {
                ("default partition spec", id, table.default_spec_id)
            }
            Self::DefaultSortOrderId { default_sort_order_id: id } => {
                ("default sort order", id, table.default_sort_order_id)
            }
        };
        if *expected == found {
            Ok(())
        } else {
            failed(format!("{what} changed: expected id {expected} != {found}"))
        }
    }

    pub(super) fn check_view(&self, view_uuid: &str) -> Result<()> {
        match self {
            Self::ViewUuid { uuid } => check_uuid("view UUID", uuid, view_uuid),
            _ => Err(invalid("The only requirement for a view is assert-view-uuid.")),
        }
    }
}

fn check_uuid(what: &str, expected: &str, found: &str) -> Result<()> {
    match expected.eq_ignore_ascii_case(found) {
        true => Ok(()),
        false => failed(format!("{what} does not match: expected {expected} != {found}")),
    }
}

fn failed(reason: String) -> Result<()> {
    Err(ErrorKind::CommitFailed.with(format!("Requirement failed: {reason}")))
}
