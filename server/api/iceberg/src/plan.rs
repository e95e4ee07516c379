//! Prepares and commits the transaction that points entries to new metadata.
//!
//! A change writes a new metadata file under a unique name, and then commits the entry that points
//! to it. The file is deleted again only if the commit has certainly failed.

use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use basalt_store::Deletion;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::access::{self, Use};
use crate::authorship::{MAINTENANCE, file_stem, is_signed};
use crate::error::{ErrorKind, Result, invalid, raced};
use crate::file_cache::{Document, Encryption};
use crate::files::Quota;
use crate::folders::Claim;
use crate::location::{file_number, folder_of, is_inside, key_of};
use crate::metadata::{Metadata, Mode};
use crate::names::TableName;
use crate::prefixes::Prefixes;
use crate::records::{Entry, Kind, Read, Summary, Value, digest, location_key};
use crate::transaction::{Guard, Transaction};
use crate::warehouse::Warehouse;

/// The folders of an entry must fit into its record.
const FOLDERS_MAX: usize = 8;

/// An entry with its metadata.
pub(crate) struct Loaded {
    pub(crate) entry: Entry,
    pub(crate) document: Document,
}

/// A transaction in preparation, with the files that belong to it.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) transaction: Transaction,
    /// The key of an existing metadata file, which a purge may delete until its folder is reserved.
    pub(crate) registered: Option<String>,
    pub(crate) results: Vec<Loaded>,
    files: Vec<NewFile>,
    /// The metadata files that are to be deleted after the commit, with the key of their entry.
    obsolete: Vec<(String, Vec<String>)>,
}

struct NewFile {
    key: String,
    content: Bytes,
    quota: Quota,
}

/// The entry that an operation changes or creates.
pub(crate) struct Subject<'a> {
    /// `None` for table maintenance.
    pub(crate) caller: Option<&'a CatalogCaller>,
    pub(crate) kind: Kind,
    pub(crate) name: &'a TableName,
    pub(crate) before: Read,
}

/// Where new metadata comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin<'a> {
    /// The catalog has built it for a request.
    Request,
    /// The same, for the commit that creates a staged table.
    Staged,
    Registered,
    /// From an export, which has these fields of the entry.
    Imported {
        folders: &'a [String],
        exclusive: &'a [u64],
        adopted: Option<&'a Prefixes>,
        base: Option<u64>,
        keeps_orphans_until_ms: Option<u64>,
        registered_ms: Option<u64>,
    },
}

impl Warehouse<'_> {
    /// Plans a new metadata file, and the entry that points to it.
    pub(crate) async fn plan_file(
        &self,
        plan: &mut Plan,
        subject: Subject<'_>,
        metadata: Metadata,
        origin: Origin<'_>,
    ) -> Result<()> {
        let last = subject.before.entry().and_then(|entry| file_number(&entry.metadata_location));
        let author = subject.caller.map_or_else(|| MAINTENANCE.to_owned(), |_| self.export_id());
        let number = last.map_or(0, |last| last + 1);
        let stem = file_stem(&author, &metadata.uuid, number, &self.new_uuid());
        let (codec, content) = match metadata.is_compressed {
            true => (".gz", self.compress(metadata.text.clone()).await?),
            false => ("", metadata.text.clone()),
        };
        let file = format!("{}/{stem}{codec}.metadata.json", metadata.directory);
        let quota = if metadata.frees_space { Quota::Waived } else { Quota::Applies };
        let caller = subject.caller;
        self.plan_entry(plan, subject, (metadata, file.clone()), origin).await?;
        caller.map(|caller| access::check_file(caller, Action::PutObject, &file)).transpose()?;
        plan.files.push(NewFile { key: key_of(self.name(), &file)?.to_owned(), content, quota });
        Ok(())
    }

    /// Plans the entry that points to `file`.
    pub(crate) fn plan_entry<'a>(
        &'a self,
        plan: &'a mut Plan,
        subject: Subject<'a>,
        (metadata, file): (Metadata, String),
        origin: Origin<'a>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Subject { caller, kind, name, ref before } = subject;
            let mut entry = before.entry().cloned().unwrap_or_else(|| {
                plan.transaction.guards.push(Guard::NamespaceExists(name.namespace.clone()));
                let summary = Some(Summary::default());
                Entry { kind, id: self.new_uuid(), summary, ..Entry::default() }
            });
            entry.base = caller.is_none().then(|| entry.base());
            (entry.metadata_location, entry.checksum) = (file, metadata.checksum);
            self.plan_folders(&mut plan.transaction, &subject, (&mut entry, &metadata), origin)
                .await?;
            for path in metadata.paths.iter().chain([&entry.metadata_location]) {
                let slash = if path.ends_with('/') { "/" } else { "" };
                if !is_inside(&entry.folders, &[key_of(self.name(), path)?, slash].concat()) {
                    return Err(invalid(format!(
                        "The path {path} must be inside the location {}.",
                        metadata.location
                    )));
                }
            }
            let changes_retention = origin == Origin::Registered
                || (before.entry().is_some() && metadata.changes_retention);
            if let Some(caller) = caller.filter(|_| kind == Kind::Table)
                && (metadata.changes_settings
                    || (changes_retention && self.mode_of(metadata.mode).await? == Mode::On))
            {
                access::check(caller, Use::DeleteFiles, name, &entry)?;
            }
            match origin {
                Origin::Request | Origin::Staged => {
                    Box::pin(self.check_new_files(caller, &mut entry, &metadata)).await?;
                }
                Origin::Registered => {
                    let later_ms = entry.registered_ms.map_or(0, |ms| ms.saturating_add(1));
                    entry.registered_ms = Some(self.now_ms().max(later_ms));
                    // A return to the imported file does not make the table a standby again.
                    if entry.is_standby() && !before.entry().is_some_and(Entry::is_standby) {
                        entry.imported = None;
                    }
                    if let Some(former) = before.entry().filter(|_| kind == Kind::Table) {
                        // A registration is also the remedy for a metadata file that cannot be read.
                        let former = Box::pin(self.current_contents(name, former)).await;
                        let former_ms = former.map_or(0, |former| former.retention_ms());
                        let until_ms =
                            self.now_ms().saturating_add(metadata.retention_ms.max(former_ms));
                        entry.keeps_orphans_until_ms =
                            entry.keeps_orphans_until_ms.max(Some(until_ms));
                    }
                    if is_signed(&entry.metadata_location, &self.export_id(), &metadata.uuid)
                        || self.mode_of(metadata.mode).await? == Mode::On
                    {
                        entry.report.get_or_insert_default().has_deleted = true;
                    }
                    if entry.has_deleted() {
                        Box::pin(self.check_new_files(caller, &mut entry, &metadata)).await?;
                    }
                    entry.summary = None;
                    entry.report.iter_mut().for_each(|report| report.set_problem(None));
                }
                // The manifests may not have been replicated yet.
                Origin::Imported {
                    adopted, base, keeps_orphans_until_ms, registered_ms, ..
                } => {
                    entry.keeps_orphans_until_ms =
                        entry.keeps_orphans_until_ms.max(keeps_orphans_until_ms);
                    entry.registered_ms = entry.registered_ms.max(registered_ms);
                    entry.marks_from_ms = before.entry().map(|_| self.now_ms());
                    entry.report.get_or_insert_default().has_deleted = true;
                    entry.base = base;
                    entry.imported_base = Some(entry.base());
                    entry.imported = Some(digest(&entry.metadata_location));
                    entry.summary = adopted.map(|_| Summary::of(&metadata));
                    entry.adopted = adopted.map_or(entry.adopted, Prefixes::checked);
                }
            }
            let mut obsolete = self.obsolete_files(&entry, &metadata);
            obsolete.extend(before.entry().and_then(|before| self.left_by_view(before, &entry)));
            obsolete.retain(|key| caller.is_none_or(|caller| access::may_delete(caller, key)));
            plan.obsolete.extend((!obsolete.is_empty()).then(|| (name.key(), obsolete)));
            plan.transaction.set(subject.before, Some(Value::Entry(entry.clone())));
            let document = Document::new(metadata.text, Encryption::Possible, self.runtime().now());
            plan.results.push(Loaded { entry, document });
            Ok(())
        })
    }

    /// The log of a clone names files of the original, whose folder is reserved but not its own.
    fn obsolete_files(&self, entry: &Entry, metadata: &Metadata) -> Vec<String> {
        let own = metadata.own_locations.iter().filter_map(|it| folder_of(self.name(), it).ok());
        let own = Vec::from_iter(own.filter(|folder| entry.folders.contains(folder)));
        let keys = metadata.obsolete_files.iter().filter_map(|it| key_of(self.name(), it).ok());
        keys.filter(|key| is_inside(&own, key)).map(str::to_owned).collect()
    }

    /// The file that a view leaves in a folder that it gives up. Trino moves a view whenever it
    /// replaces it.
    fn left_by_view(&self, before: &Entry, after: &Entry) -> Option<String> {
        let key = key_of(self.name(), &before.metadata_location).ok()?;
        let was_own = before.exclusive.contains(&digest(before.folders.last()?));
        (after.kind == Kind::View && was_own && !is_inside(&after.folders, key)).then(|| key.into())
    }

    /// Reserves the entry's new folders. A view has no files that must stay, so it keeps only one.
    async fn plan_folders(
        &self,
        transaction: &mut Transaction,
        &Subject { caller, kind, name, .. }: &Subject<'_>,
        (entry, metadata): (&mut Entry, &Metadata),
        origin: Origin<'_>,
    ) -> Result<()> {
        let (mut wanted, exclusive) = match origin {
            Origin::Imported { folders, exclusive, .. } if kind == Kind::Table => {
                (folders.to_vec(), exclusive)
            }
            _ => (Vec::new(), &[][..]),
        };
        for location in metadata.former_locations.iter().chain([&metadata.location]) {
            wanted.push(folder_of(self.name(), location)?);
        }
        let claim = Claim { name, uuid: &metadata.uuid, was_staged: origin == Origin::Staged };
        for folder in wanted {
            if !entry.folders.contains(&folder) {
                let is_unused = match caller.filter(|_| !is_inside(&entry.folders, &folder)) {
                    Some(caller) => self.claim_folder(caller, &claim, &folder).await?,
                    None => false,
                };
                let digest = digest(&folder);
                entry
                    .exclusive
                    .extend((is_unused || exclusive.contains(&digest)).then_some(digest));
                self.reserve_folder(transaction, &folder, &entry.id).await?;
            }
            entry.folders.retain(|other| *other != folder);
            entry.folders.push(folder);
        }
        if kind == Kind::View {
            let former = Vec::from_iter(entry.folders.drain(..entry.folders.len() - 1));
            entry.exclusive.retain(|it| *it == digest(&entry.folders[0]));
            self.release(transaction, &former).await?;
        }
        if entry.folders.len() > FOLDERS_MAX {
            return Err(invalid(format!(
                "{kind:?} {name} cannot have more than {FOLDERS_MAX} locations in its life; copy its rows into a new table."
            )));
        }
        Ok(())
    }

    async fn reserve_folder(
        &self,
        transaction: &mut Transaction,
        folder: &str,
        id: &str,
    ) -> Result<()> {
        let reservation = self.read_to_change(&location_key(folder)).await?;
        if reservation.value.is_some() {
            return Err(self.overlap(folder));
        }
        transaction.set(reservation, Some(Value::Location(id.into())));
        transaction.guards.push(Guard::FolderIsFree { folder: folder.into(), entry: id.into() });
        Ok(())
    }

    pub(crate) async fn execute(&self, plan: Plan) -> Result<Vec<Loaded>> {
        self.check_guards(&plan.transaction.guards, None).await?;
        let mut written = Vec::new();
        let write_files = async {
            let writes =
                plan.files.iter().map(|it| self.write_file(&it.key, it.content.clone(), it.quota));
            written = join_all(writes).await;
            written.iter().try_for_each(|written| written.clone().map(drop))?;
            match &plan.registered {
                Some(key) => self.open_file(key, 0).await?.map(drop).ok_or_else(|| raced(None)),
                None => Ok(()),
            }
        };
        let outcome = self.commit_with_files(&plan.transaction, Box::pin(write_files)).await;
        let deletion = |key: &String| Deletion::of(key.clone().into());
        let unneeded = match &outcome {
            Ok(()) => {
                let mut unneeded = Vec::new();
                for (entry, files) in &plan.obsolete {
                    // The export may name one of these files.
                    if self.refresh_export(entry).await.is_ok() {
                        unneeded.extend(files.iter().map(deletion));
                    }
                }
                unneeded
            }
            Err(error) if error.kind == ErrorKind::CommitStateUnknown => Vec::new(),
            Err(_) => {
                Vec::from_iter(plan.files.iter().zip(written).filter_map(|(file, version)| {
                    Some(Deletion { version: version.ok()?, ..deletion(&file.key) })
                }))
            }
        };
        if let Err(error) = self.delete_files(&unneeded).await {
            tracing::debug!(warehouse = self.name(), %error, "an unused metadata file remains");
        }
        outcome?;
        for Loaded { entry, document } in &plan.results {
            self.catalog.files.insert(entry, document);
        }
        Ok(plan.results)
    }
}
