//! Reads the manifests that a commit adds. It notes the files that the commit adopts, and refuses
//! files that table maintenance has deleted or is deleting.

use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::adoption::Adopted;
use crate::error::{Result, invalid};
use crate::location::{is_inside, literal_key};
use crate::manifests::Status;
use crate::metadata::{Metadata, NewSnapshot};
use crate::records::{Entry, Summary};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

const READS_IN_FLIGHT: usize = 32;

#[derive(Default)]
struct NewFiles {
    adopted: Adopted,
    /// Whether existing files count as new, because no parent snapshot has them.
    takes_all: bool,
    paths: Vec<String>,
    bytes: u64,
}

impl NewFiles {
    fn push(&mut self, path: &str) {
        self.bytes += (size_of::<String>() + path.len()) as u64;
        self.paths.push(path.to_owned());
    }
}

impl Collector for NewFiles {
    fn add_file(&mut self, path: &str, status: Status) {
        self.adopted.add_file(path, status);
        if status == Status::Added || (status == Status::Existing && self.takes_all) {
            self.push(path);
        }
    }

    fn add_manifest(&mut self, path: &str) {
        self.adopted.add_manifest(path);
        self.push(path);
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Warehouse<'_> {
    /// Completes the new entry of a commit. If a manifest cannot be read, the commit proceeds, and
    /// leaves the table to be inspected.
    pub(crate) async fn check_new_files(
        &self,
        caller: Option<&CatalogCaller>,
        entry: &mut Entry,
        metadata: &Metadata,
    ) -> Result<()> {
        let adopted = Adopted::new(self.name(), &entry.folders, entry.adopted.clone());
        let collector = NewFiles { adopted, ..NewFiles::default() };
        let on_damage = OnDamage::for_adoption(metadata.skips_unreadable);
        let mut walk = Walk::new(self, &entry.folders, collector, on_damage);
        let mut read = Ok(());
        for snapshot in &metadata.new_snapshots {
            if read.is_ok() {
                read = add_snapshot(&mut walk, snapshot).await;
            }
        }
        let checks_own = entry.has_deleted() || metadata.restores_snapshot;
        if let Some(error) = read.as_ref().err().filter(|it| checks_own && it.is_temporary()) {
            return Err(error.clone());
        }
        let NewFiles { adopted, paths, .. } = walk.collector;
        // The answer must not tell a caller whether an object of others exists.
        let is_checked = |key: &&str| match is_inside(&entry.folders, key) {
            true => checks_own,
            false => caller.is_some_and(|caller| caller.may_in_folder(Action::GetObject, key)),
        };
        let keys =
            paths.iter().chain(&metadata.paths).filter_map(|it| literal_key(self.name(), it));
        let mut keys = Vec::from_iter(keys.filter(is_plain).filter(is_checked));
        keys.sort_unstable();
        keys.dedup();
        Box::pin(self.refuse_deleted(entry, &keys)).await?;

        let is_complete = read.is_ok() && (adopted.is_complete() || metadata.skips_unreadable);
        // A failed walk may have lost its collector.
        adopted.prefixes.as_slice().iter().for_each(|prefix| _ = entry.adopted.insert(prefix));
        let may_have_released = metadata.has_removed_snapshots && !entry.adopted.is_empty();
        let summary = Summary::of(metadata);
        entry.summary = entry.summary.and((is_complete && !may_have_released).then_some(summary));
        Ok(())
    }

    async fn refuse_deleted(&self, entry: &Entry, keys: &[&str]) -> Result<()> {
        let refuse = |key: &str, state: &str| {
            Err(invalid(format!(
                "The commit names s3://{}/{key}, which {state}. Table maintenance deletes the files of expired snapshots, and those of a write that lasts longer than basalt.maintenance.orphan-age-ms and the grace period. Write the data again.",
                self.name()
            )))
        };
        // In this order, because a batch is removed after its objects.
        if let Some(due_ms) = entry.deleting_ms().filter(|_| !keys.is_empty()) {
            let pending = self.pending(&entry.id).await?;
            if let Some(key) = keys.iter().find(|key| pending.has_key(key, due_ms)) {
                return refuse(key, "is being deleted");
            }
        }
        let check = async |key: &&str| {
            let decoded = basalt_encoding::percent::decode(key, false).filter(|it| it != key);
            for spelling in [*key].into_iter().chain(decoded.as_deref()) {
                if self.exists(spelling).await? {
                    return Ok(());
                }
            }
            refuse(key, "does not exist")
        };
        stream::iter(keys).map(check).buffered(READS_IN_FLIGHT).try_collect().await
    }
}

async fn add_snapshot(walk: &mut Walk<'_, NewFiles>, snapshot: &NewSnapshot) -> Result<()> {
    let NewSnapshot { id, list, has_parent, added_files } = snapshot;
    (walk.added_by, walk.collector.takes_all) = (has_parent.then_some(*id), !has_parent);
    match added_files.filter(|_| *has_parent) {
        Some(files) if walk.add_additions(list, *id, files).await? => Ok(()),
        _ => walk.add_lists(&[list]).await,
    }
}

/// Whether it names an object, and no client would normalise it.
fn is_plain(key: &&str) -> bool {
    !key.split('/').any(|segment| matches!(segment, "" | "." | ".."))
}
