//! Decides which objects are a table's own, and deletes them. Purges and table maintenance delete
//! only through this file.
//!
//! An object must be in a location that the table itself has had, and no other table may have adopted it.
//! It is then the table's own if one of these holds:
//!
//! - the table's metadata names it;
//! - it is a metadata file with the table's UUID;
//! - it is an orphan: it is named and placed as engines do it, in a folder that was empty when the
//!   table took it and that holds no other table's metadata.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use basalt_store::{Condition, Deletion, ListedObject};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::Result;
use crate::location::{
    bucket_and_key, folder_of, has_table_extension, is_generated, is_inside, is_metadata_file,
};
use crate::metadata::Contents;
use crate::prefixes::{covers, outermost, overlap};
use crate::records::{Entry, Freed, digest};
use crate::walk::{Collector, DIGEST_BYTES, path_digest};
use crate::warehouse::Warehouse;

const PAGE_OBJECTS: usize = 1000;
const READS_IN_FLIGHT: usize = 16;

/// The digests of `BUCKET/KEY` of the files that some snapshots name.
#[derive(Default)]
pub(crate) struct NamedFiles {
    files: BTreeSet<u128>,
    manifests: BTreeSet<u128>,
}

impl Collector for NamedFiles {
    fn add_file(&mut self, path: &str, _: bool) {
        self.files.extend(bucket_and_key(path).map(|it| path_digest(it.as_bytes())));
    }

    fn add_manifest(&mut self, path: &str) {
        self.manifests.extend(bucket_and_key(path).map(|it| path_digest(it.as_bytes())));
    }

    fn bytes(&self) -> u64 {
        (self.files.len() + self.manifests.len()) as u64 * DIGEST_BYTES
    }
}

/// Why an object is the table's own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// A data, delete or statistics file in the [`NamedFiles`].
    File,
    /// A manifest or manifest list in them.
    Manifest,
    /// Other snapshots may name it.
    PossibleOrphan,
    /// An empty object that stands for one of its directories. PyArrow writes these.
    DirectoryMarker,
}

/// Chooses what a sweep deletes.
pub(crate) trait Selection {
    /// The file has the table's UUID. `may_be_orphan` says that its folder is the table's alone.
    fn selects_metadata(&self, object: &ListedObject, may_be_orphan: bool) -> bool;
    fn selects(&self, object: &ListedObject, ownership: Ownership) -> bool;
    /// Runs between a listing and its deletions, and may narrow the selection. `false` cancels them.
    async fn confirm(&mut self) -> Result<bool>;
}

pub(crate) struct Sweep<'a> {
    pub(crate) freed: Freed,
    pub(crate) is_dry_run: bool,
    warehouse: &'a Warehouse<'a>,
    uuid: String,
    folders: Vec<String>,
    metadata_folders: Vec<String>,
    orphan_folders: Vec<String>,
    has_foreign_metadata: Cell<bool>,
    /// As `BUCKET/KEY`.
    adopted_by_others: Vec<String>,
}

impl<'a> Sweep<'a> {
    pub(crate) async fn new(
        warehouse: &'a Warehouse<'a>,
        entry: &Entry,
        contents: &Contents,
    ) -> Result<Self> {
        let bucket = warehouse.name();
        let (mut folders, mut metadata_folders, mut orphan_folders) = (vec![], vec![], vec![]);
        for location in contents.locations.iter().map(|it| it.trim_end_matches('/')) {
            let own = folder_of(bucket, location).ok().filter(|it| entry.folders.contains(it));
            let Some(folder) = own else { continue };
            let inside = |directories: Vec<String>| {
                let all = directories.into_iter().filter_map(|it| folder_of(bucket, &it).ok());
                Vec::from_iter(all.filter(|it| it.starts_with(&folder)))
            };
            metadata_folders.extend(inside(contents.metadata_directories(location)));
            if is_generated(&folder) || entry.exclusive.contains(&digest(&folder)) {
                orphan_folders.extend(inside(contents.directories(location)));
            }
            folders.push(folder);
        }
        let adopted = async || warehouse.adopted_by_others(&folders, &entry.id).await;
        Ok(Self {
            freed: Freed::default(),
            is_dry_run: false,
            uuid: contents.uuid.clone(),
            adopted_by_others: warehouse.retry(adopted).await?,
            folders: outermost(folders),
            metadata_folders: outermost(metadata_folders),
            has_foreign_metadata: Cell::new(false),
            orphan_folders,
            warehouse,
        })
    }

    /// The prefixes that the sweep leaves because other tables have adopted files there.
    pub(crate) fn adopted_by_others(&self) -> &[String] {
        &self.adopted_by_others
    }

    /// A registered file may be anywhere in the location.
    pub(crate) fn add_metadata_file(&mut self, key: &str) {
        if is_inside(&self.folders, key) && !is_inside(&self.metadata_folders, key) {
            self.metadata_folders.push(key.to_owned());
        }
    }

    /// Known after [`Self::delete_metadata`].
    pub(crate) fn can_find_orphans(&self) -> bool {
        !self.orphan_folders.is_empty() && !self.has_foreign_metadata.get()
    }

    /// Must precede [`Self::delete_files`], because it finds out whether another table shares the
    /// location. `known` files are the table's without a look at them.
    pub(crate) async fn delete_metadata(
        &mut self,
        selection: &mut impl Selection,
        known: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let own = async |sweep: &Self, objects: Vec<ListedObject>| {
            let check = async |object: ListedObject| {
                let key = String::from_utf8_lossy(&object.key).into_owned();
                Result::Ok((known(&key) || sweep.has_own_uuid(&key).await?).then_some(object))
            };
            let files = objects.into_iter().filter(|object| is_metadata_file(&object.key));
            let checked = stream::iter(files).map(check).buffered(READS_IN_FLIGHT);
            checked.try_filter_map(async |own| Ok(own)).try_collect().await
        };
        let selects = |sweep: &Self, selection: &_, object: &ListedObject| {
            let may_be_orphan =
                is_inside(&sweep.orphan_folders, &String::from_utf8_lossy(&object.key));
            Selection::selects_metadata(selection, object, may_be_orphan)
        };
        self.run(self.metadata_folders.clone(), selection, own, selects).await
    }

    /// Deletes a file before the manifest that names it, and that before its list, so that another
    /// attempt still finds what remains.
    pub(crate) async fn delete_files(
        &mut self,
        selection: &mut impl Selection,
        named: &NamedFiles,
    ) -> Result<()> {
        let selects = |sweep: &Self, selection: &_, object: &ListedObject| {
            let ownership = sweep.ownership(object, named);
            ownership.is_some_and(|ownership| Selection::selects(selection, object, ownership))
        };
        let manifests = RefCell::new(Vec::new());
        let defer = async |sweep: &Self, mut objects: Vec<ListedObject>| {
            let is_manifest =
                |it: &mut ListedObject| sweep.ownership(it, named) == Some(Ownership::Manifest);
            manifests.borrow_mut().extend(objects.extract_if(.., is_manifest));
            Ok(objects)
        };
        self.run(self.folders.clone(), selection, defer, selects).await?;
        // Every writer names its manifest lists so.
        let is_list = |it: &ListedObject| it.key.windows(6).any(|part| part == b"/snap-");
        let (lists, manifests): (Vec<_>, Vec<_>) = manifests.take().into_iter().partition(is_list);
        for page in manifests.chunks(PAGE_OBJECTS).chain(lists.chunks(PAGE_OBJECTS)) {
            self.delete_selected(page.to_vec(), selection, &selects).await??;
        }
        Ok(())
    }

    /// A failed deletion does not stop the others.
    async fn run<S: Selection>(
        &mut self,
        folders: Vec<String>,
        selection: &mut S,
        filter: impl AsyncFn(&Self, Vec<ListedObject>) -> Result<Vec<ListedObject>>,
        selects: impl Fn(&Self, &S, &ListedObject) -> bool,
    ) -> Result<()> {
        let mut outcome = Ok(());
        for folder in folders {
            let mut after = None;
            loop {
                let (objects, next) = self.warehouse.list_files(&folder, after).await?;
                let objects = filter(self, objects).await?;
                outcome = outcome.and(self.delete_selected(objects, selection, &selects).await?);
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        outcome
    }

    /// The outer error is that of the confirmation, and the inner one that of a deletion.
    async fn delete_selected<S: Selection>(
        &mut self,
        mut objects: Vec<ListedObject>,
        selection: &mut S,
        selects: &impl Fn(&Self, &S, &ListedObject) -> bool,
    ) -> Result<Result<()>> {
        objects.retain(|it| {
            selects(self, selection, it) && !covers(&self.adopted_by_others, &self.path(&it.key))
        });
        if objects.is_empty() || !selection.confirm().await? {
            return Ok(Ok(()));
        }
        objects.retain(|it| selects(self, selection, it));
        Ok(self.delete(objects).await)
    }

    async fn has_own_uuid(&self, key: &str) -> Result<bool> {
        let is_own = match self.warehouse.uuid_in(key).await {
            Ok(None) => return Ok(false),
            Ok(Some(uuid)) => uuid.eq_ignore_ascii_case(&self.uuid),
            Err(error) if error.is_permanent() => false,
            Err(error) => return Err(error),
        };
        self.has_foreign_metadata.update(|has| has || !is_own);
        Ok(is_own)
    }

    fn ownership(&self, object: &ListedObject, named: &NamedFiles) -> Option<Ownership> {
        let (digest, key) =
            (path_digest(&self.path(&object.key)), String::from_utf8_lossy(&object.key));
        if named.manifests.contains(&digest) {
            Some(Ownership::Manifest)
        } else if named.files.contains(&digest) {
            Some(Ownership::File)
        } else if !self.can_find_orphans() {
            None
        } else if key.ends_with('/') && object.size == 0 {
            let is_own = self.orphan_folders.iter().any(|folder| overlap(folder, &key));
            is_own.then_some(Ownership::DirectoryMarker)
        } else {
            let is_own = is_inside(&self.orphan_folders, &key) && has_table_extension(&object.key);
            is_own.then_some(Ownership::PossibleOrphan)
        }
    }

    fn path(&self, key: &[u8]) -> Vec<u8> {
        [self.warehouse.name().as_bytes(), b"/", key].concat()
    }

    async fn delete(&mut self, objects: Vec<ListedObject>) -> Result<()> {
        let results = match self.is_dry_run {
            true => vec![Ok(true); objects.len()],
            false => {
                let deletions = Vec::from_iter(objects.iter().map(|it| self.unless_replaced(it)));
                self.warehouse.delete_each(&deletions).await?
            }
        };
        for (object, _) in objects.iter().zip(&results).filter(|it| matches!(it.1, Ok(true))) {
            self.freed += Freed { snapshots: 0, files: 1, bytes: object.size };
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// An object in MinIO's files has no record yet, so only its ETag can be compared.
    fn unless_replaced(&self, object: &ListedObject) -> Deletion {
        let Warehouse { bucket, .. } = self.warehouse;
        let condition = match self.warehouse.store().minio().backs(&bucket.name, bucket.incarnation)
        {
            true => Condition::Matches(object.etag.to_string()),
            false => Condition::Record(object.operation),
        };
        Deletion { condition, ..Deletion::of(object.key.clone()) }
    }
}
