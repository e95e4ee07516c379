//! What the catalog stores, and how a record is read while a transaction changes it.
//!
//! A record has a value, and perhaps an intent: the value that it takes if a transaction commits.
//! The transaction's own record decides that. It is created before any intent, and deleted either to
//! abort or after all intents are resolved. An intent that outlives it was therefore aborted.

use std::collections::BTreeMap;

use basalt_engine::checksum::crc64;
use basalt_engine::record::Etag;
use basalt_store::catalog::{CatalogRecord, LOCATIONS, VALUE_BYTES_MAX};
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::metadata::{Metadata, Mode, settings};
use crate::names::{TABLE_KEYS, TableName};
use crate::prefixes::Prefixes;
use crate::warehouse::Warehouse;

pub(crate) const TRANSACTIONS: &str = "transaction/";
pub(crate) const REMOVALS: &str = "removal/";
/// Starts the keys of [`crate::pending`], which sort after all others.
pub(crate) const UNREFERENCED: &str = "unreferenced/";
/// The record with the properties of the warehouse itself.
pub(crate) const SETTINGS: &str = "settings";
pub(crate) const PAGE_RECORDS: u32 = 1000;
/// A record with an intent holds two values.
const ONE_VALUE_BYTES_MAX: usize = (VALUE_BYTES_MAX - 200) / 2;
const PROBLEM_BYTES_MAX: usize = 320;

pub(crate) type Properties = BTreeMap<String, String>;
/// Records, and the key after which the next page begins.
type Page = (Vec<Result<Read>>, Option<String>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(clippy::large_enum_variant, reason = "most records are entries")]
pub(crate) enum Value {
    Namespace(Properties),
    Entry(Entry),
    /// Reserves a folder for the entry with this ID.
    Location(String),
    Removal(Removal),
    Transaction {
        is_committed: bool,
        started_ms: u64,
    },
}

/// A table or view. A node of 0.3.0 drops the fields after `folders` when it commits, so their
/// defaults must be safe.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    /// The catalog chooses it, unlike the UUID in the metadata. It survives a rename.
    pub(crate) id: String,
    pub(crate) metadata_location: String,
    /// The CRC-64 of the metadata, which reveals a file that was overwritten through S3.
    pub(crate) checksum: u64,
    /// All folders that it has had, since old snapshots keep their files. The current one is last.
    pub(crate) folders: Vec<String>,
    /// The [`digest`] of each folder that was empty when the table took it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) exclusive: Vec<u64>,
    /// The [`digest`] of the metadata location that the last import has set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported: Option<u64>,
    /// See [`Self::base`]. `None` if that is the current metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<u64>,
    /// The base that the last import has set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported_base: Option<u64>,
    /// A registration has replaced a state, whose files look unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keeps_orphans_until_ms: Option<u64>,
    /// The time of the last registration on any site. It tells a return to an earlier metadata file
    /// from a stale export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registered_ms: Option<u64>,
    /// See [`Self::marks_from_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) marks_from_ms: Option<u64>,
    /// Covers, as `BUCKET/KEY`, the files that its snapshots have outside its folders.
    #[serde(default, skip_serializing_if = "Prefixes::is_empty")]
    pub(crate) adopted: Prefixes,
    /// `None` until its manifests have been read. Until then, `adopted` may be incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<Summary>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) report: Option<Report>,
}

/// What table maintenance must know of a table without reading its metadata.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) metadata_bytes: u64,
    /// `None` if the warehouse's mode applies.
    pub(crate) mode: Option<Mode>,
}

/// What table maintenance has done.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// When it last looked for work.
    pub(crate) checked_ms: u64,
    pub(crate) is_dry_run: bool,
    /// Why it stopped then.
    pub(crate) problem: Option<String>,
    /// The files that wait for the end of their grace period.
    #[serde(default)]
    pub(crate) pending: Freed,
    /// When the first of those files is due.
    pub(crate) due_ms: Option<u64>,
    /// The objects that were marked up to this time are being deleted.
    pub(crate) deleting_ms: Option<u64>,
    #[serde(default)]
    pub(crate) has_deleted: bool,
    pub(crate) last: Option<Run>,
    pub(crate) total: Freed,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Run {
    pub(crate) timestamp_ms: u64,
    pub(crate) dry_run: bool,
    /// The table's location has held objects of others.
    pub(crate) keeps_orphans: bool,
    #[serde(default)]
    pub(crate) files_kept_for_other_tables: u64,
    pub(crate) freed: Freed,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Freed {
    pub(crate) snapshots: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl Summary {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self { metadata_bytes: metadata.text.len() as u64, mode: metadata.mode }
    }
}

impl Report {
    /// Keeps both ends of a long message, which has its remedy last.
    pub(crate) fn set_problem(&mut self, error: Option<&Error>) {
        self.problem = error.map(|error| {
            // JSON would make these characters longer.
            let text =
                error.message.replace(|it: char| it.is_control() || "\"\\".contains(it), "'");
            if text.len() <= PROBLEM_BYTES_MAX {
                return text;
            }
            let start = text.floor_char_boundary(PROBLEM_BYTES_MAX / 4);
            let end = text.ceil_char_boundary(text.len() - PROBLEM_BYTES_MAX * 3 / 4);
            format!("{}…{}", &text[..start], &text[end..])
        });
    }
}

impl Entry {
    /// Whether it was imported, and has had no commit since.
    pub(crate) fn is_standby(&self) -> bool {
        self.imported == Some(digest(&self.metadata_location))
    }

    /// The [`digest`] of the last metadata location that table maintenance did not write.
    pub(crate) fn base(&self) -> u64 {
        self.base.unwrap_or_else(|| digest(&self.metadata_location))
    }

    /// Whether the state that a registration has replaced is still retained.
    pub(crate) fn retains_former_state(&self, now_ms: u64) -> bool {
        self.keeps_orphans_until_ms > Some(now_ms)
    }

    /// No grace period begins before this time. Until then, a state that this site's runs did not see
    /// may have needed a marked file: another site's, or one that a registration has replaced.
    pub(crate) fn marks_from_ms(&self) -> u64 {
        self.marks_from_ms.max(self.keeps_orphans_until_ms).unwrap_or(0)
    }

    pub(crate) fn deleting_ms(&self) -> Option<u64> {
        self.report.as_ref()?.deleting_ms
    }

    /// Whether table maintenance may ever have deleted one of its files.
    pub(crate) fn has_deleted(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.has_deleted || report.total.files > 0)
    }
}

impl Freed {
    pub(crate) fn file(bytes: u64) -> Self {
        Self { snapshots: 0, files: 1, bytes }
    }

    pub(crate) fn less(self, other: Self) -> Self {
        Self {
            snapshots: self.snapshots.saturating_sub(other.snapshots),
            files: self.files.saturating_sub(other.files),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

impl std::ops::AddAssign for Freed {
    fn add_assign(&mut self, other: Self) {
        self.snapshots += other.snapshots;
        self.files += other.files;
        self.bytes += other.bytes;
    }
}

/// Stands for a path in a record that has no room for it.
pub(crate) fn digest(path: &str) -> u64 {
    crc64(path.as_bytes())
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    #[default]
    Table,
    View,
}

/// The work that remains after a name was dropped or renamed.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// The record whose exported copy is to be deleted.
    pub(crate) key: String,
    /// The folders to purge. They stay reserved until that is done.
    pub(crate) folders: Vec<String>,
    /// As in [`Entry`]. A removal of 0.3.0 has none of these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metadata_location: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) exclusive: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported_base: Option<u64>,
    /// The record that has replaced a renamed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) successor: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    value: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    intent: Option<Intent>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) transaction: String,
    pub(crate) value: Option<Value>,
}

/// The committed value of a record at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) key: String,
    pub(crate) value: Option<Value>,
    /// `None` if nothing is stored.
    pub(crate) etag: Option<Etag>,
    /// The intent of a transaction that was not decided.
    pub(crate) pending: Option<Intent>,
    /// The record still holds the intent of a decided transaction.
    pub(crate) is_unresolved: bool,
}

impl Read {
    pub(crate) fn absent(key: String) -> Self {
        Self { key, value: None, etag: None, pending: None, is_unresolved: false }
    }

    pub(crate) fn entry(&self) -> Option<&Entry> {
        match &self.value {
            Some(Value::Entry(entry)) => Some(entry),
            _ => None,
        }
    }

    pub(crate) fn entry_of(&self, kind: Kind, name: &TableName) -> Result<&Entry> {
        let error =
            if kind == Kind::Table { ErrorKind::NoSuchTable } else { ErrorKind::NoSuchView };
        let entry = self.entry().filter(|entry| entry.kind == kind);
        entry.ok_or_else(|| error.with(format!("{kind:?} does not exist: {name}")))
    }

    /// Fails if a transaction is about to change the record.
    pub(crate) fn unblocked(self) -> Result<Self> {
        match &self.pending {
            Some(intent) => Err(raced(Some(&intent.transaction))),
            None => Ok(self),
        }
    }
}

pub(crate) fn location_key(folder: &str) -> String {
    [LOCATIONS, folder].concat()
}

/// The stored form; `None` if the record is to be deleted.
pub(crate) fn encode(value: Option<&Value>, intent: Option<Intent>) -> Option<String> {
    let stored =
        (value.is_some() || intent.is_some()).then(|| Stored { value: value.cloned(), intent });
    let text = serde_json::to_string(&stored?).expect("texts and numbers");
    assert!(text.len() <= VALUE_BYTES_MAX, "a catalog record has {} bytes", text.len());
    Some(text)
}

/// Only the properties of a namespace can make a value too long.
pub(crate) fn check_size(value: &Value) -> Result<()> {
    match serde_json::to_string(value).expect("texts and numbers").len() {
        ..=ONE_VALUE_BYTES_MAX => Ok(()),
        bytes => Err(invalid(format!(
            "The properties take {bytes} bytes; {ONE_VALUE_BYTES_MAX} are allowed."
        ))),
    }
}

fn decode(key: &str, record: &CatalogRecord) -> Result<Stored> {
    serde_json::from_str(&record.value).map_err(|error| {
        ErrorKind::Internal.with(format!(
            "The catalog record {key:?} cannot be read: {error}. A later release may have written it; upgrade this node."
        ))
    })
}

impl Warehouse<'_> {
    pub(crate) fn read<'a>(&'a self, key: &'a str) -> LocalBoxFuture<'a, Result<Read>> {
        Box::pin(
            async move { self.resolve(key, self.records.read(&self.bucket, key).await?).await },
        )
    }

    pub(crate) async fn read_to_change(&self, key: &str) -> Result<Read> {
        self.read(key).await?.unblocked()
    }

    /// The records after a key. A record that cannot be read does not fail the page.
    pub(crate) fn list<'a>(
        &'a self,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<Page>> {
        Box::pin(async move {
            let page = self.records.list(&self.bucket, range, limit).await?;
            let next = page.records.last().filter(|_| page.has_more).map(|(key, _)| key.clone());
            let mut reads = Vec::with_capacity(page.records.len());
            for (key, record) in page.records {
                reads.push(self.resolve(&key, Some(record)).await);
            }
            Ok((reads, next))
        })
    }

    /// The mode of table maintenance for the tables that have none of their own.
    pub(crate) async fn mode(&self) -> Result<Mode> {
        Ok(match self.read(SETTINGS).await?.value {
            Some(Value::Namespace(properties)) => settings::mode(&properties).unwrap_or_default(),
            _ => Mode::Off,
        })
    }

    pub(crate) async fn mode_of(&self, of_table: Option<Mode>) -> Result<Mode> {
        match of_table {
            Some(mode) => Ok(mode),
            None => self.mode().await,
        }
    }

    /// Calls `visit` with each table of the warehouse. A damaged record does not stop that, and the
    /// first such error is returned at the end.
    pub(crate) async fn for_each_table(
        &self,
        mut visit: impl FnMut(TableName, &Entry),
    ) -> Result<()> {
        let (mut outcome, mut after) = (Ok(()), None);
        loop {
            let (reads, next) = self.list((TABLE_KEYS, after.as_deref()), PAGE_RECORDS).await?;
            for read in reads {
                outcome = outcome.and(read.map(|read| {
                    let entry = read.entry().filter(|entry| entry.kind == Kind::Table);
                    if let Some((name, entry)) = TableName::from_key(&read.key).zip(entry) {
                        visit(name, entry);
                    }
                }));
            }
            if next.is_none() {
                return outcome;
            }
            after = next;
        }
    }

    async fn resolve(&self, key: &str, mut record: Option<CatalogRecord>) -> Result<Read> {
        loop {
            let Some(found) = record else { return Ok(Read::absent(key.to_owned())) };
            let Stored { value, intent } = decode(key, &found)?;
            let read = Read { value, etag: Some(found.etag), ..Read::absent(key.to_owned()) };
            let Some(intent) = intent else { return Ok(read) };
            match self.is_committed(&intent.transaction).await? {
                Some((true, _)) => {
                    return Ok(Read { value: intent.value, is_unresolved: true, ..read });
                }
                Some((false, _)) => return Ok(Read { pending: Some(intent), ..read }),
                // The transaction was aborted, or it has finished since the record was read.
                None => record = self.records.read(&self.bucket, key).await?,
            }
            if record.as_ref() == Some(&found) {
                return Ok(Read { is_unresolved: true, ..read });
            }
        }
    }

    /// The state of a transaction and the ETag of its record; `None` if it has none.
    pub(crate) async fn is_committed(&self, transaction: &str) -> Result<Option<(bool, Etag)>> {
        let Some(record) = self.records.read(&self.bucket, transaction).await? else {
            return Ok(None);
        };
        match decode(transaction, &record)?.value {
            Some(Value::Transaction { is_committed, .. }) => Ok(Some((is_committed, record.etag))),
            _ => Err(ErrorKind::Internal
                .with(format!("The catalog record {transaction} is no transaction."))),
        }
    }

    /// Writes a value without an intent. Returns `false` if the record no longer has that ETag.
    pub(crate) async fn overwrite(
        &self,
        key: &str,
        etag: Etag,
        value: Option<&Value>,
    ) -> Result<bool> {
        match self.records.replace(&self.bucket, key, Some(etag), encode(value, None)).await {
            Ok(_) => Ok(true),
            Err(basalt_store::Error::Conflict) => Ok(false),
            Err(error) => Err(Error::from(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
    use basalt_store::catalog::LOCATION_BYTES_MAX;

    use super::*;

    #[test]
    fn the_largest_entry_fits_into_half_a_record() {
        let freed = Freed { snapshots: 1 << 50, files: 1 << 50, bytes: u64::MAX };
        let (timestamp_ms, files_kept_for_other_tables) = (1 << 50, 1 << 50);
        let last = Some(Run { timestamp_ms, files_kept_for_other_tables, freed, ..Run::default() });
        let mut report = Report { checked_ms: 1 << 50, last, total: freed, ..Report::default() };
        report.set_problem(Some(&invalid("\"é".repeat(1000))));
        (report.pending, report.due_ms, report.deleting_ms) =
            (freed, Some(u64::MAX), Some(1 << 50));
        let mut adopted = Prefixes::default();
        (0..99).for_each(|n| _ = adopted.insert(&format!("lake/{n:02}{}", "x".repeat(49))));
        let entry = Entry {
            id: "x".repeat(36),
            metadata_location: format!(
                "s3a://{}/{}",
                "b".repeat(63),
                "k".repeat(OBJECT_KEY_BYTES_MAX)
            ),
            checksum: u64::MAX,
            folders: vec!["f".repeat(LOCATION_BYTES_MAX); 8],
            exclusive: vec![u64::MAX; 8],
            imported: Some(u64::MAX),
            base: Some(u64::MAX),
            keeps_orphans_until_ms: Some(u64::MAX),
            registered_ms: Some(1 << 50),
            marks_from_ms: Some(1 << 50),
            imported_base: Some(u64::MAX),
            summary: Some(Summary { metadata_bytes: 1 << 26, mode: Some(Mode::DryRun) }),
            report: Some(report),
            kind: Kind::Table,
            adopted,
        };
        check_size(&Value::Entry(entry)).expect("it fits");
    }
}
