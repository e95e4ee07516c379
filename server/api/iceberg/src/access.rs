//! Decides what a caller may do with a table, given where its files are.
//!
//! The API checks a request's table action before anything is read. The catalog then reads, writes
//! and deletes files for the caller, so every operation on an existing entry also passes
//! [`check`]: a policy that denies these S3 actions has the same effect on each of them.

use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;

use crate::error::{ErrorKind, Result};
use crate::location::key_of;
use crate::names::{Namespace, TableName};
use crate::records::Entry;

const TABLE_ACTIONS: [Action; 6] = [
    Action::GetTable,
    Action::GetTableData,
    Action::PutTableData,
    Action::UpdateTable,
    Action::RenameTable,
    Action::DeleteTable,
];
const NAMESPACE_ACTIONS: [Action; 6] = [
    Action::GetNamespace,
    Action::ListTables,
    Action::ListNamespaces,
    Action::CreateTable,
    Action::UpdateNamespaceProperties,
    Action::DeleteNamespace,
];

/// What an operation does with an entry.
#[derive(Clone, Copy)]
pub(crate) enum Use<'a> {
    /// Reveals it or its metadata, or vends credentials.
    Read,
    /// Points it to other metadata, and returns that.
    Commit,
    Rename(&'a TableName),
    Drop,
    /// Makes the catalog delete its files.
    DeleteFiles,
}

/// Fails unless the caller may do a table action on a path.
pub(crate) fn require(caller: &CatalogCaller, action: Action, path: &str) -> Result<()> {
    match caller.may(action, path) {
        true => Ok(()),
        false => deny(format!("{action} is not allowed on {}", resource(caller, path))),
    }
}

pub(crate) fn check(
    caller: &CatalogCaller,
    usage: Use<'_>,
    name: &TableName,
    entry: &Entry,
) -> Result<()> {
    check_file(caller, Action::GetObject, &entry.metadata_location)?;
    if !matches!(usage, Use::Read) {
        check_file(caller, Action::PutObject, &entry.metadata_location)?;
    }
    let path = name.path();
    match usage {
        Use::Commit if caller.is_denied(Action::GetTable, &path) => {
            deny(format!("a policy denies {} on {}", Action::GetTable, resource(caller, &path)))
        }
        Use::Rename(target) => {
            let escapes = |action: &Action| {
                caller.is_denied(*action, &path) && !caller.is_denied(*action, &target.path())
            };
            TABLE_ACTIONS.into_iter().find(escapes).map_or(Ok(()), |action| {
                deny(format!("a policy denies {action} on {name}, and would not on {target}"))
            })
        }
        Use::DeleteFiles => {
            require(caller, Action::PutTableData, &path)?;
            let is_denied = |folder: &&String| !may_delete(caller, folder);
            entry.folders.iter().find(is_denied).map_or(Ok(()), |folder| {
                deny(format!(
                    "a policy denies s3:DeleteObject in {folder}, which purging and table maintenance need"
                ))
            })
        }
        Use::Read | Use::Commit | Use::Drop => Ok(()),
    }
}

/// Fails if a policy denies an S3 action on a metadata file.
pub(crate) fn check_file(caller: &CatalogCaller, action: Action, file: &str) -> Result<()> {
    match caller.is_denied_for_object(action, key_of(caller.warehouse(), file)?) {
        true => deny(format!("a policy denies {action} on the table's files")),
        false => Ok(()),
    }
}

/// Whether no policy denies deleting an object with this prefix.
pub(crate) fn may_delete(caller: &CatalogCaller, prefix: &str) -> bool {
    !caller.is_denied_in_folder(Action::DeleteObject, prefix)
}

/// A table's credentials reach every object in its folders. A caller who chooses a folder that
/// others may use must thus have these rights already.
pub(crate) fn require_objects(caller: &CatalogCaller, folder: &str) -> Result<()> {
    let actions = [Action::GetObject, Action::PutObject, Action::DeleteObject];
    let lacking = actions.into_iter().find(|action| !caller.may_in_folder(*action, folder));
    lacking.map_or(Ok(()), |action| {
        let warehouse = caller.warehouse();
        deny(format!("using s3://{warehouse}/{folder} requires {action} on all objects in it"))
    })
}

/// Whether a listing shows a table or view.
pub(crate) fn shows_entry(caller: &CatalogCaller, name: &TableName, entry: &Entry) -> bool {
    let path = name.path();
    TABLE_ACTIONS.iter().any(|action| caller.may(*action, &path))
        && check(caller, Use::Read, name, entry).is_ok()
}

pub(crate) fn shows_namespace(caller: &CatalogCaller, namespace: &Namespace) -> bool {
    let path = namespace.path();
    NAMESPACE_ACTIONS.iter().any(|action| caller.may(*action, &path))
}

fn resource(caller: &CatalogCaller, path: &str) -> String {
    format!("arn:aws:s3tables:::bucket/{}/{path}", caller.warehouse())
}

fn deny(reason: String) -> Result<()> {
    Err(ErrorKind::Forbidden.with(format!("Access denied: {reason}.")))
}
