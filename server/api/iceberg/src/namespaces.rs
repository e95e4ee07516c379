//! Creates, reads, changes and drops namespaces, and lists what they contain.

use std::collections::BTreeSet;

use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use serde::Serialize;

use crate::access::require;
use crate::error::{ErrorKind, Result, invalid, raced};
use crate::location::namespace_folder;
use crate::names::Namespace;
use crate::records::{PAGE_RECORDS, Properties, Read, Removal, Value, check_size};
use crate::transaction::{Guard, Transaction, no_such_namespace};
use crate::warehouse::Warehouse;

/// The part of a listing that a request asks for.
pub(crate) struct Page {
    /// The last name of the previous page.
    pub(crate) after: Option<String>,
    pub(crate) size: usize,
}

#[derive(Serialize)]
pub(crate) struct PropertyChanges {
    updated: Vec<String>,
    removed: Vec<String>,
    missing: Vec<String>,
}

impl Warehouse<'_> {
    /// Also creates its missing ancestors.
    pub(crate) async fn create_namespace(
        &self,
        caller: &CatalogCaller,
        namespace: &Namespace,
        properties: &Properties,
    ) -> Result<()> {
        if namespace.is_root() {
            return Err(invalid("A namespace needs at least one level."));
        }
        require(caller, Action::CreateNamespace, &namespace.path())?;
        let value = Value::Namespace(properties.clone());
        check_size(&value)?;
        self.retry(async || {
            let (mut transaction, read) =
                (Transaction::default(), self.read_to_change(&namespace.key()).await?);
            if read.value.is_some() {
                return Err(
                    ErrorKind::AlreadyExists.with(format!("Namespace already exists: {namespace}"))
                );
            }
            transaction.set(read, Some(value.clone()));
            let mut child = namespace.clone();
            while let Some(parent) = child.split().map(|it| it.namespace).filter(|it| !it.is_root())
            {
                let read = self.read_to_change(&parent.key()).await?;
                if read.value.is_some() {
                    transaction.guards.push(Guard::NamespaceExists(parent));
                    break;
                }
                require(caller, Action::CreateNamespace, &parent.path())?;
                transaction.set(read, Some(Value::Namespace(Properties::new())));
                child = parent;
            }
            match self.store().catalog_records().add_warehouse(&self.bucket).await {
                Err(basalt_store::Error::Conflict) => return Err(raced(None)),
                added => added?,
            }
            match self.commit(&transaction).await {
                // The ancestor was dropped meanwhile, so the next attempt creates it.
                Err(error) if error.kind == ErrorKind::NoSuchNamespace => Err(raced(None)),
                outcome => outcome,
            }
        })
        .await
    }

    pub(crate) async fn namespace_properties(&self, namespace: &Namespace) -> Result<Properties> {
        properties_of(&self.read(&namespace.key()).await?, namespace)
    }

    /// Trino and ClickHouse cannot create a table in a namespace without a location.
    pub(crate) fn with_location(
        &self,
        namespace: &Namespace,
        mut properties: Properties,
    ) -> Properties {
        properties.entry("location".into()).or_insert_with(|| {
            format!("s3://{}/{}", self.name(), namespace_folder(namespace).trim_end_matches('/'))
        });
        properties
    }

    pub(crate) async fn update_namespace(
        &self,
        namespace: &Namespace,
        updates: &Properties,
        removals: &BTreeSet<String>,
    ) -> Result<PropertyChanges> {
        if let Some(key) = removals.iter().find(|key| updates.contains_key(*key)) {
            return Err(ErrorKind::Unprocessable
                .with(format!("The property {key} is both updated and removed.")));
        }
        self.retry(async || {
            let (mut transaction, read) =
                (Transaction::default(), self.read_to_change(&namespace.key()).await?);
            let mut properties = properties_of(&read, namespace)?;
            let (removed, missing) =
                removals.iter().cloned().partition(|key| properties.remove(key).is_some());
            properties.extend(updates.clone());
            let value = Value::Namespace(properties);
            check_size(&value)?;
            transaction.set(read, Some(value));
            self.commit(&transaction).await?;
            Ok(PropertyChanges { updated: updates.keys().cloned().collect(), removed, missing })
        })
        .await
    }

    pub(crate) async fn drop_namespace(&self, namespace: &Namespace) -> Result<()> {
        self.retry(async || {
            let (mut transaction, read) =
                (Transaction::default(), self.read_to_change(&namespace.key()).await?);
            properties_of(&read, namespace)?;
            transaction.guards.push(Guard::NamespaceIsEmpty(namespace.clone()));
            self.check_guards(&transaction.guards, None).await?;
            self.remove_name(&mut transaction, read, Removal::default());
            self.commit(&transaction).await
        })
        .await
    }

    /// Lists the records of a namespace that begin with `prefix` and for which `select` returns
    /// something. Also returns the name after which the next page begins.
    pub(crate) async fn list_in<T>(
        &self,
        (namespace, prefix): (&Namespace, String),
        page: Page,
        select: impl Fn(&Read) -> Option<T>,
    ) -> Result<(Vec<T>, Option<String>)> {
        if !namespace.is_root() {
            self.namespace_properties(namespace).await?;
        }
        let (mut found, mut after) = (Vec::new(), page.after.map(|name| format!("{prefix}{name}")));
        loop {
            let limit = (page.size - found.len()).min(PAGE_RECORDS as usize) as u32;
            let (reads, next) = self.list((&prefix, after.as_deref()), limit).await?;
            for read in reads {
                found.extend(Some(&read?).filter(|read| read.value.is_some()).and_then(&select));
            }
            if next.is_none() || found.len() == page.size {
                return Ok((found, next.map(|key| key[prefix.len()..].to_owned())));
            }
            after = next;
        }
    }
}

fn properties_of(read: &Read, namespace: &Namespace) -> Result<Properties> {
    match &read.value {
        Some(Value::Namespace(properties)) => Ok(properties.clone()),
        _ => Err(no_such_namespace(namespace)),
    }
}
