//! Resolves a write whose record was in flight when its partition began to move. It may no longer
//! propose on the old set, so it takes the log over like any writer and checks how that log ended.

use basalt_engine::record::Record;
use basalt_engine::request::Digest;
use basalt_engine::units::{Key, SetIndex, Slot};
use basalt_net::effect::Effect;
use basalt_net::proposer::ProposalContext;
use basalt_net::reader::Head;
use basalt_net::update::WriteIntent;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use crate::error::{Error, Result};
use crate::format::forwarding::sealed;
use crate::handle::KeyScope;

pub(super) enum MovedWrite {
    /// The move was rolled back, so the write continues on the old set.
    Resume(ProposalContext),
    Ended(Effect),
}

impl Registers {
    /// Determines whether `own`, proposed in `slot` on the old `set`, is in the key's log. Fails if
    /// that cannot be determined.
    pub(super) fn resolve_moved_write<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        (slot, own): (Slot, &'a Record),
        has_copy: bool,
    ) -> LocalBoxFuture<'a, Result<MovedWrite>> {
        Box::pin(async move {
            let KeyScope::Request { partition, .. } = self.scope() else {
                return Err(Error::Moved);
            };
            let home = loop {
                let home = self.assignment().await?.set(partition);
                if !self.wait_for_opening(home).await? {
                    break home;
                }
            };
            if home == set {
                return self.proposal_context(set, key).await.map(MovedWrite::Resume);
            }
            let at_home = self.with_scope(KeyScope::Request { partition, home });
            let (mut read, tombstone) = (at_home.read_key(home, key).await?, self.tombstone());
            if read.head().is_none() {
                let (digests, epoch) =
                    (self.sets().digests(set, key).await, self.sets().epoch(set));
                let has_nothing = |digest: &Digest| {
                    digest.epoch == epoch && digest.slots.iter().all(|slot| slot.accepted.is_none())
                };
                if self
                    .sets()
                    .occupied(set)
                    .iter()
                    .all(|drive| digests.get(&drive).is_some_and(has_nothing))
                {
                    return Ok(MovedWrite::Ended(Effect::NotDone));
                }
                // The tombstone below would hide a key that is still only in MinIO's files. Write
                // it only if no such files remain, which is proven by a decommission that older
                // releases may take part in, or by a purge (a generation above 1).
                let known = self.assignment_cache().known();
                let is_converted =
                    !known.excludes_older_releases() || self.sets().generation(home) > 1;
                if !(known.has_decommissions() && is_converted) {
                    return Err(Error::Busy);
                }
                // A drive of the old set may hold the record. Start a log on the new set with a
                // tombstone: from then on the old log is ignored, so the record cannot take effect.
                let if_absent = |head: Option<&Head>| {
                    if head.is_none() { WriteIntent::Write } else { WriteIntent::Nothing }
                };
                at_home.write_after(home, key, tombstone.clone(), read.found, if_absent).await?;
                read = at_home.read_key(home, key).await?;
            }
            let head = read.head().cloned().ok_or(Error::Busy)?;
            if head.1.operation() == tombstone.operation() {
                return Ok(MovedWrite::Ended(Effect::NotDone));
            }
            let mut last_moved = None;
            if head.0 > slot {
                let there = self.for_records().read_key_here(set, key).await?;
                last_moved = there.head().and_then(|(_, record)| sealed(record)).map(|it| it.head);
            }
            let mut effect =
                Effect::of_moved_log((slot, own.operation()), &head, last_moved.as_ref());
            if effect == Effect::Done {
                let has_shards = self.payload_io().may_acknowledge(key, own, has_copy).await;
                effect = Effect::of_decided(has_shards, false);
            }
            Ok(MovedWrite::Ended(effect))
        })
    }
}
