//! Removes the files of converted keys, and finishes a removal that was interrupted.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::units::{Key, Keyspace};
use basalt_minio::{DriveError, DriveId, KeyFiles, Kind, Object};
use basalt_sets::error::{Error, Result};
use basalt_sets::register::write::Write;
use basalt_store::minio::kept::Finding;
use basalt_store::minio::{Removal, derived_id};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};

use super::Converter;
use super::key::{Outcome, SourceBucket};
use super::passes::SetConversion;
use super::progress::{Progress, Removing};

/// If more keys of a batch cannot be removed, conversion waits, since it would fill the drives.
const UNREMOVABLE_KEYS_MAX: usize = 16;
/// The keys of one request. A drive gets several at once, since each unlink may wait for the device.
const REMOVAL_KEYS: usize = 64;

pub(super) fn hash(key: &[u8]) -> u64 {
    derived_id(&[key]) as u64
}

impl Converter {
    /// Frees the files of a converted key that is kept, on the drives that have nothing doubtful. These
    /// drives lack the doubtful versions afterwards as they did before, so the doubt stays the same.
    pub(super) async fn remove_undoubted(&self, found: &Object) -> Result<()> {
        let minio = self.store.minio();
        let remover = minio.remover()?;
        let files = found.files.iter().filter(|(drive, _)| !found.doubted_drives.contains(drive));
        let removals =
            files.map(|(drive, files)| remover.remove(*drive, Removal::Keys(vec![files.clone()])));
        for error in join_all(removals).await.into_iter().filter_map(|removed| removed.err()) {
            tracing::debug!(?error, "could not free the files of a skipped key");
        }
        Ok(())
    }
}

impl SetConversion {
    /// In plain-file mode an empty directory is an object. Tombstones therefore hide the directories
    /// of `keys`, which are empty for a moment during a removal, or for good after a crash.
    pub(super) async fn hide_directories(
        &self,
        source: &SourceBucket,
        keys: &[Bytes],
    ) -> Result<()> {
        let is_plain = self.converter.store.minio().deployment()?.layout().kind == Kind::Plain;
        let Some(bucket) = source.now.as_ref().filter(|_| is_plain) else { return Ok(()) };
        let directories = keys.iter().flat_map(|key| {
            (1..key.len()).map(|end| &key[..end]).filter(|path| path.ends_with(b"/"))
        });
        let hide = async |directory: &[u8]| {
            let home =
                self.converter.store.objects().route_when_open(&bucket.name, directory).await?;
            let (registers, key) =
                (home.registers(), Key::new(Keyspace::Objects, bucket.incarnation, directory));
            let read = registers.read_key(home.place.set, &key).await?;
            if read.head().is_some() {
                return Ok(());
            }
            registers
                .write_key(home.place.set, Write::shared(key, registers.tombstone(), &read))
                .await
        };
        try_join_all(BTreeSet::from_iter(directories).into_iter().map(hide)).await.map(drop)
    }

    /// Removes key by key, so that a key whose files cannot be removed is kept and stops no other.
    pub(super) async fn resume_removal(&self, progress: &mut Progress) -> Result<()> {
        let Some(Removing { mut after, hashes }) = progress.removing.take() else { return Ok(()) };
        let (minio, bucket, mut unremovable) =
            (self.converter.store.minio(), progress.bucket.as_str(), Vec::new());
        let (converter, limits) = (&self.converter, (&self.throttle, u64::MAX));
        let source = converter.source_bucket(bucket).await?;
        loop {
            let (keys, next) = self.page(bucket, after.as_deref()).await?;
            for (key, found) in keys.into_iter().filter(|(key, _)| hashes.contains(&hash(key))) {
                let at = (&source, &key);
                if !Box::pin(converter.is_still_converted(at, &found)).await?
                    && let Outcome::Kept { .. } = converter.convert_key(at, found, limits).await?
                {
                    continue;
                }
                let files = minio.deployment()?.files_of(bucket, &key).await?;
                if let Err(error) = self.remove(files).await {
                    if unremovable.len() == UNREMOVABLE_KEYS_MAX {
                        return Err(error);
                    }
                    unremovable.push((key, error));
                }
            }
            after = next.map(Vec::from);
            if after.is_none() || after >= progress.after {
                break;
            }
        }
        for (key, error) in unremovable {
            self.converter.store.minio().keep((bucket, &key), &error, Finding::Unremovable).await?;
        }
        Ok(())
    }

    /// This set comes last, because an interrupted removal finds its keys there.
    pub(super) async fn remove(&self, files: Vec<(DriveId, KeyFiles)>) -> Result<()> {
        let mut by_drive: [BTreeMap<DriveId, Vec<KeyFiles>>; 2] = Default::default();
        for (drive, files) in files {
            by_drive[usize::from(drive.set == self.set.0)].entry(drive).or_default().push(files);
        }
        for drives in by_drive {
            let removals = drives.iter().flat_map(|(drive, keys)| {
                keys.chunks(REMOVAL_KEYS)
                    .map(|keys| self.remove_from(*drive, Removal::Keys(keys.to_vec())))
            });
            join_all(removals).await.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    pub(super) async fn remove_from(&self, drive: DriveId, removal: Removal) -> Result<()> {
        match self.converter.store.minio().remover()?.remove(drive, removal).await {
            Ok(()) | Err(DriveError::Blank) => Ok(()),
            Err(DriveError::Offline(reason)) => {
                Err(Error::Takeover(format!("MinIO's files could not be removed: {reason}")))
            }
        }
    }
}
