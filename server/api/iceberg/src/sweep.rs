//! Decides which objects are a table's own. Purges and table maintenance find them only through
//! this file.
//!
//! An object must be in a location that the table itself has had. It is then the table's own if one
//! of these holds:
//!
//! - the table's metadata names it, or did when table maintenance [marked](crate::pending) it;
//! - it is a metadata file with the table's UUID;
//! - it is an orphan: it is named and placed as engines do it, in a folder that was empty when the
//!   table took it and that holds no other table's metadata.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_store::{Condition, Deletion, ListedObject};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::authorship::is_signed;
use crate::error::{Error, Result, invalid};
use crate::location::{
    bucket_and_key, file_number, folder_of, has_table_extension, is_hidden, is_inside,
    is_metadata_file, literal_key,
};
use crate::manifests::Status;
use crate::metadata::Contents;
use crate::pending::Pending;
use crate::prefixes::{outermost, overlap};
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
    fn add_file(&mut self, path: &str, _: Status) {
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
    /// An earlier run of table maintenance has found it unreferenced.
    Marked,
    /// It has the table's UUID. `may_be_orphan` says that its folder is the table's alone.
    Metadata { may_be_orphan: bool },
    /// A possible orphan. Other snapshots may name it.
    PossibleOrphan,
    /// An empty object that stands for one of its directories. PyArrow writes these.
    DirectoryMarker,
}

pub(crate) type Owned = (ListedObject, Ownership);

/// Works on what a sweep finds.
pub(crate) trait Visitor {
    /// Gets a page of the table's objects, after it was listed.
    async fn visit(&mut self, objects: Vec<Owned>) -> Result<()>;
}

pub(crate) struct Sweep<'a> {
    warehouse: &'a Warehouse<'a>,
    entry: &'a Entry,
    contents: &'a Contents,
    pending: &'a Pending,
    folders: Vec<String>,
    metadata_folders: Vec<String>,
    orphan_folders: Vec<String>,
    /// Where metadata files are written. Unlike `metadata_folders`, these may nest.
    metadata_directories: Vec<String>,
    /// The keys of the current metadata file, and of those in its log.
    logged: BTreeSet<&'a str>,
    has_other_table: Cell<bool>,
}

impl<'a> Sweep<'a> {
    pub(crate) fn new(
        warehouse: &'a Warehouse<'a>,
        (entry, contents): (&'a Entry, &'a Contents),
        pending: &'a Pending,
    ) -> Self {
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
            if entry.exclusive.contains(&digest(&folder)) {
                orphan_folders.extend(inside(contents.directories(location)));
            }
            folders.push(folder);
        }
        let logged = contents.log.iter().chain([&entry.metadata_location]);
        Self {
            logged: logged.filter_map(|file| literal_key(bucket, file)).collect(),
            folders: outermost(folders),
            metadata_folders: outermost(metadata_folders.clone()),
            metadata_directories: metadata_folders,
            has_other_table: Cell::new(false),
            orphan_folders,
            warehouse,
            entry,
            contents,
            pending,
        }
    }

    /// A registered file may be anywhere in the location.
    pub(crate) fn add_metadata_file(&mut self, key: &str) {
        if is_inside(&self.folders, key) && !is_inside(&self.metadata_folders, key) {
            self.metadata_folders.push(key.to_owned());
        }
    }

    /// Known after [`Self::visit_metadata`].
    pub(crate) fn can_find_orphans(&self) -> bool {
        !self.orphan_folders.is_empty() && !self.has_other_table.get()
    }

    /// The table's metadata files that this catalog did not write, and that its history does not lead to.
    pub(crate) async fn foreign_commits(&self) -> Result<Vec<ListedObject>> {
        let mut unknown = BTreeMap::new();
        let collect = async |page: Vec<ListedObject>| {
            for object in page.into_iter().filter(|object| is_metadata_file(&object.key)) {
                let key = String::from_utf8_lossy(&object.key).into_owned();
                if !self.is_known(&object) && !self.is_hidden_metadata(&key) {
                    unknown.insert(key, object);
                }
            }
            Ok(())
        };
        self.list(&self.folders, collect).await?;
        let oldest = Box::pin(self.remove_ancestors(&mut unknown)).await?;
        let mut found = Vec::new();
        for (key, object) in unknown {
            if self.has_own_uuid(&key).await? && !Box::pin(self.precedes_gap(&key, oldest)).await? {
                found.push(object);
            }
        }
        Ok(found)
    }

    /// Whether a file is from before the `oldest` that the logs lead to, and has a state that the table
    /// has had. Deleted metadata files leave such a gap.
    async fn precedes_gap(&self, key: &str, oldest: Option<u64>) -> Result<bool> {
        if file_number(key).zip(oldest).is_none_or(|(number, oldest)| number >= oldest) {
            return Ok(false);
        }
        let earlier = self.warehouse.contents_in(key).await?;
        Ok(earlier.is_none_or(|earlier| earlier.may_precede(self.contents)))
    }

    /// Follows the metadata log back through the oldest file that each names, for as long as one exists.
    /// Returns the number of the oldest file that it finds named.
    async fn remove_ancestors(
        &self,
        files: &mut BTreeMap<String, ListedObject>,
    ) -> Result<Option<u64>> {
        let (warehouse, mut visited) = (self.warehouse, BTreeSet::new());
        let mut log = VecDeque::from(self.contents.log.clone());
        let mut oldest = None;
        while let Some(file) = log.pop_front().filter(|_| !files.is_empty()) {
            oldest = oldest.into_iter().chain(file_number(&file)).min();
            let key = literal_key(warehouse.name(), &file);
            let key = key.filter(|key| is_inside(&self.entry.folders, key));
            let Some(key) = key.filter(|key| visited.insert(digest(key))) else { continue };
            let earlier = match warehouse.contents_in(key).await {
                Err(error) if error.is_permanent() => None,
                earlier => earlier?,
            };
            if let Some(earlier) = earlier {
                for key in earlier.log.iter().filter_map(|it| literal_key(warehouse.name(), it)) {
                    files.remove(key);
                }
                log = earlier.log.into();
            }
        }
        Ok(oldest)
    }

    /// Must precede [`Self::visit_files`], because it finds out whether another table shares the location.
    pub(crate) async fn visit_metadata(&self, visitor: &mut impl Visitor) -> Result<()> {
        let check = async |object: ListedObject| {
            let key = String::from_utf8_lossy(&object.key).into_owned();
            let is_own = self.is_known(&object)
                || (!self.is_hidden_metadata(&key) && self.has_own_uuid(&key).await?);
            let ownership = match self.pending.marked_ms(&object) {
                Some(_) => Ownership::Marked,
                None => {
                    Ownership::Metadata { may_be_orphan: is_inside(&self.orphan_folders, &key) }
                }
            };
            Result::Ok(is_own.then_some((object, ownership)))
        };
        let visit = async |page: Vec<ListedObject>| {
            let files = page.into_iter().filter(|object| is_metadata_file(&object.key));
            let checked = stream::iter(files).map(&check).buffered(READS_IN_FLIGHT);
            visitor.visit(checked.try_filter_map(async |own| Ok(own)).try_collect().await?).await
        };
        self.list(&self.metadata_folders, visit).await
    }

    /// Visits a file before the manifest that names it, and that before its list. After an interrupted
    /// deletion, another attempt thus finds what remains.
    pub(crate) async fn visit_files(
        &self,
        visitor: &mut impl Visitor,
        named: &NamedFiles,
    ) -> Result<()> {
        let mut manifests = Vec::new();
        let visit = async |page: Vec<ListedObject>| {
            let files = page.into_iter().filter(|object| !is_metadata_file(&object.key));
            let owned = files.filter_map(|it| self.ownership(&it, named).map(|kind| (it, kind)));
            let mut owned = Vec::from_iter(owned);
            manifests.extend(owned.extract_if(.., |(_, kind)| *kind == Ownership::Manifest));
            visitor.visit(owned).await
        };
        self.list(&self.folders, visit).await?;
        // Every writer begins the names of its manifest lists with `snap-`.
        let is_list = |(it, _): &Owned| it.key.windows(6).any(|part| part == b"/snap-");
        let (lists, manifests): (Vec<_>, Vec<_>) = manifests.into_iter().partition(is_list);
        for page in manifests.chunks(PAGE_OBJECTS).chain(lists.chunks(PAGE_OBJECTS)) {
            visitor.visit(page.to_vec()).await?;
        }
        Ok(())
    }

    /// Visits the objects that were last marked up to a time.
    pub(crate) async fn visit_marked(
        &self,
        visitor: &mut impl Visitor,
        until_ms: u64,
    ) -> Result<()> {
        let visit = async |mut page: Vec<ListedObject>| {
            page.retain(|it| self.pending.marked_ms(it).is_some_and(|ms| ms <= until_ms));
            visitor.visit(page.into_iter().map(|it| (it, Ownership::Marked)).collect()).await
        };
        self.list(&self.folders, visit).await
    }

    async fn list(
        &self,
        folders: &[String],
        mut visit: impl AsyncFnMut(Vec<ListedObject>) -> Result<()>,
    ) -> Result<()> {
        for folder in folders {
            let mut after = None;
            loop {
                let (objects, next) = self.warehouse.list_files(folder, after).await?;
                visit(objects).await?;
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whether a metadata file is the table's, without a look at it.
    fn is_known(&self, object: &ListedObject) -> bool {
        let key = String::from_utf8_lossy(&object.key);
        self.logged.contains(&*key)
            || is_signed(&key, &self.warehouse.export_id(), &self.contents.uuid)
            || self.pending.marked_ms(object).is_some()
    }

    async fn has_own_uuid(&self, key: &str) -> Result<bool> {
        let is_own = match self.warehouse.uuid_in(key).await {
            Ok(None) => return Ok(false),
            Ok(Some(uuid)) => uuid.eq_ignore_ascii_case(&self.contents.uuid),
            Err(error) if error.is_permanent() => false,
            Err(error) => return Err(error),
        };
        self.has_other_table.update(|has| has || !is_own);
        Ok(is_own)
    }

    fn is_hidden(&self, key: &str) -> bool {
        let mut paths = self.folders.iter().filter_map(|folder| key.strip_prefix(folder));
        paths.any(|path| is_hidden(path, &self.contents.partition_fields))
    }

    /// The folder that the table names for its metadata hides nothing, whatever its name is.
    fn is_hidden_metadata(&self, key: &str) -> bool {
        let mut paths = self.metadata_directories.iter().filter_map(|it| key.strip_prefix(it));
        self.is_hidden(key) && paths.all(|path| is_hidden(path, &[]))
    }

    fn ownership(&self, object: &ListedObject, named: &NamedFiles) -> Option<Ownership> {
        let (digest, key) = (
            path_digest(&self.warehouse.path_of(&object.key)),
            String::from_utf8_lossy(&object.key),
        );
        if named.manifests.contains(&digest) {
            Some(Ownership::Manifest)
        } else if named.files.contains(&digest) {
            Some(Ownership::File)
        } else if self.pending.marked_ms(object).is_some() {
            Some(Ownership::Marked)
        } else if !self.can_find_orphans() || self.is_hidden(&key) {
            None
        } else if key.ends_with('/') && object.size == 0 {
            let is_own = self.orphan_folders.iter().any(|folder| overlap(folder, &key));
            is_own.then_some(Ownership::DirectoryMarker)
        } else {
            let is_own = is_inside(&self.orphan_folders, &key)
                && (has_table_extension(&object.key) || self.pending.is_other_expired_file(&key));
            is_own.then_some(Ownership::PossibleOrphan)
        }
    }
}

/// Deletes listed objects. A failed deletion does not stop the others.
#[derive(Default)]
pub(crate) struct Deleter {
    pub(crate) freed: Freed,
    failure: Option<Error>,
}

impl Deleter {
    /// Leaves the objects that were written again since their listing.
    pub(crate) async fn delete(
        &mut self,
        warehouse: &Warehouse<'_>,
        objects: &[Owned],
    ) -> Result<()> {
        let bucket = &warehouse.bucket;
        // An object in MinIO's files has no record yet, so only its ETag can be compared.
        let is_minio = warehouse.store().minio().backs(&bucket.name, bucket.incarnation);
        let deletions = objects.iter().map(|(object, _)| Deletion {
            condition: match is_minio {
                true => Condition::Matches(object.etag.to_string()),
                false => Condition::Record(object.operation),
            },
            ..Deletion::of(object.key.clone())
        });
        let results = warehouse.delete_each(&Vec::from_iter(deletions)).await?;
        for ((object, _), result) in objects.iter().zip(results) {
            match result {
                Ok(true) => self.freed += Freed::file(object.size),
                Ok(false) => {}
                Err(error) => drop(self.failure.get_or_insert(error)),
            }
        }
        Ok(())
    }

    /// The first failure so far.
    pub(crate) fn outcome(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

/// Fails if there are [`Sweep::foreign_commits`].
pub(crate) fn refuse_foreign_commits(files: &[ListedObject], remedy: &str) -> Result<()> {
    let Some(last) = files.iter().max_by_key(|file| file.modified_ms) else { return Ok(()) };
    let key = String::from_utf8_lossy(&last.key);
    let name = key.rsplit('/').next().unwrap_or_default();
    Err(invalid(format!("Another catalog has committed to this table, last in {name}. {remedy}")))
}
