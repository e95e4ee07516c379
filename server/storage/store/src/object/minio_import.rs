//! Imports a key's versions from MinIO's files into its log, oldest first and without their data.
//! Obtaining a `WritableKey` runs the import, so the change itself runs as on any other key.
//!
//! Invariants: all records but the last are marked as incomplete, so readers never see a part of the
//! history and any node can continue. Each record is valid only in the slot after the head that was
//! read, so a slow import cannot follow a client's write or delete.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Lineage, ObjectLockState, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{Key, Keyspace, OperationId};
use basalt_minio::{Object, Version};
use basalt_net::wire::message::VERSION_MINIO_ORDER;
use basalt_sets::api::{Bucket, Versioning};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::noncurrent::lineage_after;
use basalt_sets::register::write::Write;
use basalt_sets::sets::Feature;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::routed::{RoutedKey, WritableKey};
use crate::minio::kept::Finding;
use crate::minio::{awaits_import, records};

/// Failed proposals that an import tolerates, beyond one for each version.
const RACES_MAX: usize = 64;

impl RoutedKey {
    /// Imports the key that was `read`, if it awaits that. Returns its state afterwards.
    pub(super) fn import<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a Key,
        read: KeyRead,
    ) -> LocalBoxFuture<'a, Result<KeyRead>> {
        Box::pin(async move {
            if !awaits_import(&read) {
                return Ok(read);
            }
            let minio = self.objects().minio();
            let found = minio.deployment()?.lookup(&bucket.name, key.name()).await;
            let found = found.and_then(require_all_versions);
            // Conversion may have removed files during the lookup.
            let read = self.registers().read_key(self.place.set, key).await?;
            if !awaits_import(&read) || found.is_err() && !minio.is_unconverted().await? {
                return Ok(read);
            }
            let found = found?;
            if let Some(doubt) = found.doubt {
                let doubt = basalt_minio::Error::Damaged(doubt).into();
                minio.keep((&bucket.name, key.name()), &doubt, Finding::DoubtfulVersions).await?;
            }
            self.import_versions(bucket, key, read, &found.versions).await
        })
    }

    /// As [`Self::import`], with `versions` that were looked up before the key was `read`.
    pub fn import_versions<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a Key,
        mut read: KeyRead,
        versions: &'a [Version],
    ) -> LocalBoxFuture<'a, Result<KeyRead>> {
        Box::pin(async move {
            let (registers, set) = (self.registers(), self.place.set);
            if !awaits_import(&read) {
                return Ok(read);
            }
            let (mut all, mut written) = (Vec::new(), None);
            let position = |metadata| VersionReplication::of(metadata).stamps.order_ns;
            for _ in 0..versions.len() + RACES_MAX {
                if !awaits_import(&read) {
                    return Ok(read);
                }
                // Another importer may have chosen another order for versions with equal times.
                let head = read.head().map(|(_, head)| head.version());
                if all.is_empty() || head != written && records::ties(versions).next().is_some() {
                    let ordered = self.in_resumed_order(bucket, key, &read, versions).await?;
                    all = self.imported_fields(bucket, key, &ordered).await?;
                }
                let done = read.head().map_or(0, |(_, head)| {
                    let reached = position(head.metadata());
                    all.partition_point(|one| position(one.metadata.clone()) <= reached)
                });
                let write = match all.get(done) {
                    None if read.head().is_none() => return Ok(read),
                    None => return Err(missing_versions()),
                    Some(next) => {
                        written = Some(next.version);
                        let is_null = next.extension.external_id.is_none();
                        registers.preserve_head(set, key, &read, is_null).await?;
                        Write::shared(
                            key.clone(),
                            Record::encode(&self.following(&read, next)),
                            &read,
                        )
                    }
                };
                match registers.write_key(set, write).await {
                    Ok(()) | Err(Error::Busy | Error::Unknown { is_full: false, .. }) => {}
                    Err(error) => return Err(error),
                }
                read = registers.read_key(set, key).await?;
            }
            Err(Error::Busy)
        })
    }

    /// Release 0.2.0 imported versions with equal times by id. If it was interrupted among them, those
    /// that it has imported count as the oldest, so that none is skipped or repeated. It cannot resume
    /// any other order, so its own is used while such a node is connected, and corrected later.
    async fn in_resumed_order<'a>(
        &self,
        bucket: &Bucket,
        key: &Key,
        read: &KeyRead,
        versions: &'a [Version],
    ) -> Result<Cow<'a, [Version]>> {
        let mut versions = Cow::Borrowed(versions);
        if !self.sets().connected_peers_support(VERSION_MINIO_ORDER) {
            versions.to_mut().sort_by_key(|one| Reverse((one.time_ns, one.id)));
        }
        let id = |version: &Version| records::version_id((&bucket.name, key.name()), version);
        let head = read.head().map(|(_, head)| head.version());
        let is_reached = |tied: &&[Version]| tied.iter().any(|one| Some(id(one)) == head);
        let Some(tied) = records::ties(&versions).find(is_reached).map(<[Version]>::to_vec) else {
            return Ok(versions);
        };
        let (registers, mut imported) = (self.registers(), BTreeSet::new());
        for version in &tied {
            let name = records::name_of(version);
            if registers.version_named(self.place.set, key, read, name, false).await?.is_some() {
                imported.insert(version.id);
            }
        }
        let mut versions = versions.into_owned();
        versions.sort_by_key(|one| (Reverse(one.time_ns), imported.contains(&one.id)));
        Ok(Cow::Owned(versions))
    }

    /// The records of all versions, oldest first. [`Self::following`] completes each.
    pub async fn imported_fields(
        &self,
        bucket: &Bucket,
        key: &Key,
        versions: &[Version],
    ) -> Result<Vec<Fields>> {
        self.sets().require_on(self.place.set, Feature::MINIO_OBJECT_CHANGES).await?;
        let rules = self.replication_queue().rules_for_key(bucket, key.name()).await?;
        let minio = self.objects().minio();
        minio.deployment()?.unlock(versions).await?;
        let keys = minio.deployment()?.keys();
        let translate = |(index, (position, version)): (usize, (u64, &Version))| {
            let mut fields = records::fields_of((&bucket.name, key.name()), version, keys)?;
            let mut state = VersionReplication::of(fields.metadata.clone());
            state.pending = records::pending_targets(key.name(), version, rules.as_deref());
            state.is_import_incomplete = index + 1 < versions.len();
            let is_unversioned = versions.len() == 1
                && version.id.is_none()
                && !version.is_marker
                && fields.extension.protection == ObjectLockState::default()
                && state == VersionReplication::default();
            if !is_unversioned {
                fields.lineage = Some(Lineage::default());
                state.stamps.order_ns = Some(position);
                state.write(&mut fields);
            }
            Ok(fields)
        };
        records::oldest_first(versions).into_iter().enumerate().map(translate).collect()
    }

    /// An imported record as it is proposed after the head that was `read`.
    pub fn following(&self, read: &KeyRead, fields: &Fields) -> Fields {
        let has_id = fields.extension.external_id.is_some();
        let versioning = if has_id { Versioning::Enabled } else { Versioning::Suspended };
        let lineage = fields.lineage.and(lineage_after(versioning, read.head())).map(|lineage| {
            Lineage { has_external_ids: lineage.has_external_ids || has_id, ..lineage }
        });
        Fields { operation: OperationId(self.runtime().random_u128()), lineage, ..fields.clone() }
    }
}

impl Objects {
    /// Gives an imported key's versions with equal times the order that they have in MinIO's files,
    /// which an import by release 0.2.0 did not. It writes nothing if they have it.
    pub fn correct_minio_order<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a Bytes,
        versions: &'a [Version],
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let tied: BTreeSet<_> = records::ties(versions).flatten().map(|one| one.id).collect();
            if tied.is_empty() || awaits_import(&self.minio().read_log(&bucket.name, key).await?) {
                return Ok(());
            }
            let stored = Key::new(Keyspace::Objects, bucket.incarnation, key);
            let correct = async |home: WritableKey| {
                // The newest first, so that the version that is to be current rises before another falls.
                for (position, version) in records::oldest_first(versions).into_iter().rev() {
                    if tied.contains(&version.id) {
                        home.set_position((&bucket.name, &stored), version, position).await?;
                    }
                }
                Ok(())
            };
            self.write_routed(bucket, key, correct).await?;
            self.make_latest_current(&bucket.name, key).await
        })
    }
}

impl WritableKey {
    async fn set_position(
        &self,
        (bucket, key): (&str, &Key),
        version: &Version,
        position: u64,
    ) -> Result<()> {
        let id = records::version_id((bucket, key.name()), version);
        let change = |fields: &mut Fields, former: &Record| {
            let mut state = VersionReplication::of(fields.metadata.clone());
            let is_moved = state.stamps.order_ns.replace(position).is_some_and(|it| it != position);
            state.write(fields);
            (former.version() == id && is_moved).then_some(()).ok_or(Error::PreconditionFailed)
        };
        let name = Some(records::name_of(version));
        match self.update_version_or_marker(key, (true, true), name, change).await {
            Err(Error::PreconditionFailed | Error::NoSuchVersion) => Ok(()),
            updated => {
                self.registers().forget_versions(key);
                updated.map(drop)
            }
        }
    }
}

/// Conversion would take a version that the import has missed for deleted, and remove its files.
fn require_all_versions(found: Object) -> basalt_minio::Result<Object> {
    if found.may_lack_versions {
        let reason = "half the drives of an erasure set that may have the key are offline";
        return Err(basalt_minio::Error::Unavailable(reason.to_owned()));
    }
    Ok(found)
}

fn missing_versions() -> Error {
    let reason = "the key's newest versions vanished during its import; restore its files";
    basalt_minio::Error::Damaged(reason.to_owned()).into()
}
