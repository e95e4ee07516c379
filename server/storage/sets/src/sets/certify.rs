//! Spreading certificates: drives learn that a record is decided, that it is settled, or that what it
//! supersedes may be freed.

use basalt_engine::generation::is_end;
use basalt_engine::record::{Layout, PayloadForm, Record};
use basalt_engine::request::{Certificate, Reply, Request};
use basalt_engine::seam::Spawn;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_net::redundancy::has_spare_shard;

use super::ErasureSets;
use crate::error::{Error, Result};

impl ErasureSets {
    /// Spreads a certificate; with `settled`, every drive has everything that its record names.
    pub async fn certify(&self, set: SetIndex, key: &Key, certificate: Certificate, settled: bool) {
        let drives = DriveSet::all(self.mailbox().drive_count(set));
        // A drive that misses the request lists the key for healing.
        let _ = self.certify_on(set, drives, key, certificate, settled, &[]).await;
    }

    /// Tells `drives` that every drive has everything that the record names, and what its
    /// manifest has `listed`. Fails where one of them does not take it.
    pub async fn certify_settled(
        &self,
        set: SetIndex,
        drives: DriveSet,
        key: &Key,
        certificate: Certificate,
        listed: &[Layout],
    ) -> Result<()> {
        self.certify_on(set, drives, key, certificate, true, listed).await
    }

    /// Spreads the certificate of a record that was just written, and that the drives `complete` have with its shards.
    pub(crate) async fn certify_written(
        &self,
        set: SetIndex,
        key: &Key,
        certificate: Certificate,
        record: &Record,
        complete: DriveSet,
    ) {
        let has_spare = |layout: Layout| layout.set != set.0 || has_spare_shard(&layout, complete);
        // No drive was asked for the shards of the parts that a manifest lists: healing counts them.
        if record.form() == PayloadForm::Manifest {
            self.certify(set, key, certificate, false).await;
        } else if self.drives_to_settle(set, record).is_subset(complete) {
            let request = |drive| {
                (
                    drive,
                    Request::Certify {
                        key: key.clone(),
                        certificate,
                        settled: true,
                        listed: Vec::new(),
                    },
                )
            };
            // A drive that misses the request lists the key for healing.
            self.mailbox()
                .notify(set, DriveSet::all(self.drive_count(set)).iter().map(request).collect());
        } else if !record.needs_payload() || record.payloads().all(has_spare) {
            self.trim(set, key, certificate).await;
        } else {
            // A payload has no spare shard online, so the superseded records stay.
            self.certify(set, key, certificate, false).await;
        }
    }

    /// The drives that must have a record before it is settled. A tombstone does not wait for a vacant position:
    /// whichever drive takes it is compared with the others first.
    pub fn drives_to_settle(&self, set: SetIndex, record: &Record) -> DriveSet {
        match is_end(record) {
            true => self.occupied(set),
            false => DriveSet::all(self.drive_count(set)),
        }
    }

    /// Has the drives free what a record supersedes, although some drives lack the record.
    pub async fn trim(&self, set: SetIndex, key: &Key, certificate: Certificate) {
        let request = |drive| (drive, Request::Trim { key: key.clone(), certificate });
        let drives = DriveSet::all(self.drive_count(set));
        let mut replies = self.mailbox().send(set, drives.iter().map(request).collect());
        // A drive that misses the request gets it again from healing.
        while replies.next().await.is_some() {}
    }

    async fn certify_on(
        &self,
        set: SetIndex,
        drives: DriveSet,
        key: &Key,
        certificate: Certificate,
        settled: bool,
        listed: &[Layout],
    ) -> Result<()> {
        let request = |drive: DriveIndex| {
            let is_here =
                |layout: &&Layout| layout.set == set.0 && layout.shard_of(drive.0).is_some();
            let here = listed.iter().filter(is_here);
            let listed = here.map(|layout| layout.payload).collect();
            (drive, Request::Certify { key: key.clone(), certificate, settled, listed })
        };
        let requests = drives.iter().map(request).collect();
        let mut replies = self.mailbox().send(set, requests);
        let mut lacking = drives;
        while let Some((drive, reply)) = replies.next().await {
            match reply {
                Reply::Done => lacking.remove(drive),
                Reply::Failed(basalt_engine::Error::Full { .. }) => {
                    return Err(Error::Full { set });
                }
                _ => {}
            }
        }
        match lacking.len() as u32 {
            0 => Ok(()),
            short_by => Err(Error::Unavailable { set, action: "record a commit", short_by }),
        }
    }

    pub(crate) fn certify_in_background(&self, set: SetIndex, key: Key, certificate: Certificate) {
        let this = self.clone();
        self.runtime().spawn(async move { this.certify(set, &key, certificate, false).await });
    }
}
