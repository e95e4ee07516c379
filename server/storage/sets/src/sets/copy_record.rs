//! Copies decided records into a log without a ballot. This applies to an archive key, which by
//! definition holds the record of its object's slot, and to a key moved by rebalancing. Every
//! caller writes the same record, so the copy can be repeated until the caller's read expires.
//! After that the key may have been purged.

use std::time::Duration;

use basalt_engine::generation::has_expired;
use basalt_engine::record::PayloadForm;
use basalt_engine::request::{Certificate, Refusal, Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_net::mailbox::Replies;
use basalt_net::reader::Head;

use super::ErasureSets;
use crate::error::{Error, Result};

/// How long drives may take to learn a record.
const DEADLINE: Duration = Duration::from_secs(5);
/// How often it is retried because the map of the set changed.
const MAPS_MAX: usize = 16;

impl ErasureSets {
    /// Has W drives of the set at least learn the `head` of a key, which was found to be due under the generation
    /// `seen`. `action` says what fails otherwise.
    pub(crate) async fn copy_record(
        &self,
        set: SetIndex,
        key: Key,
        (slot, record): &Head,
        seen: u32,
        action: &'static str,
    ) -> Result<()> {
        let slot = *slot;
        let mut tries = self.tries();
        let mut send = tries.next().expect("there is a first");
        for _ in 0..MAPS_MAX {
            if has_expired(seen, self.generation(set)) {
                break;
            }
            let epoch = self.map(set).epoch;
            let drives = self.mailbox().drive_count(set) as u8;
            let learn = |drive| {
                let (key, record) = (key.clone(), record.clone());
                (DriveIndex(drive), Request::Learn { epoch, key, slot, record, copy: None })
            };
            let mut replies = send(self.mailbox(), set, (0..drives).map(learn).collect());
            let deadline = self.runtime().now().plus(DEADLINE);
            let needed = self.quorums(set).accept;
            let (mut learned, mut whole, mut newer) = (0, 0, false);
            while learned < needed {
                match self.next_before(&mut replies, deadline).await {
                    Some((_, Reply::Accepted { has_shards })) => {
                        learned += 1;
                        whole += usize::from(has_shards);
                    }
                    Some((_, Reply::Refused { refusal: Refusal::OldEpoch(map), .. })) => {
                        self.learn_map(set, *map);
                        newer = true;
                    }
                    Some((_, Reply::Refused { refusal: Refusal::NewEpoch(_), .. })) => {
                        self.install(set, &self.map(set)).await?;
                        newer = true;
                    }
                    Some(_) => {}
                    None => break,
                }
            }
            if learned >= needed {
                let certificate = Certificate { slot, operation: record.operation() };
                self.note_learned(set, key, certificate, record.form(), whole, replies);
                return Ok(());
            }
            if !newer {
                let short_by = u32::try_from(needed - learned).expect("at most sixteen");
                send = tries.next().ok_or(Error::Unavailable { set, action, short_by })?;
            }
        }
        Err(Error::Busy)
    }

    /// Where every drive turns out to have everything, the key needs no settling.
    fn note_learned(
        &self,
        set: SetIndex,
        key: Key,
        certificate: Certificate,
        form: PayloadForm,
        mut whole: usize,
        mut replies: Replies,
    ) {
        let this = self.clone();
        self.runtime().spawn(async move {
            let deadline = this.runtime().now().plus(DEADLINE);
            while let Some((_, reply)) = this.next_before(&mut replies, deadline).await {
                whole += usize::from(matches!(reply, Reply::Accepted { has_shards: true }));
            }
            // Nobody was asked for the shards of the parts that a manifest lists.
            if whole == this.mailbox().drive_count(set) && form != PayloadForm::Manifest {
                this.certify(set, &key, certificate, true).await;
            }
        });
    }
}
