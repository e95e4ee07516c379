//! Decides a key's next slot. This is the I/O shell around the protocol's pure state machines: it
//! only carries their requests and replies.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::generation::{has_expired, is_bridge, is_end};
use basalt_engine::record::{Fields, Kind, Layout, PayloadForm, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, PayloadId, SetIndex, Slot};
use basalt_net::effect::Effect;
use basalt_net::lookup::FoundHead;
use basalt_net::proposer::{ProposalError, Value};
use basalt_net::reader::Head;
use basalt_net::update::{Outcome, Update, WriteIntent};
use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::head::{KeyRead, certificate_of, live};
use super::noncurrent::keeps_versions;
use super::turns::Turn;
use crate::api::{Condition, Versioning};
use crate::error::{Error, Result};
use crate::format::overflow;
use crate::sets::maps::MAPS_MAX;
use crate::sets::uncommitted::UncommittedPayloads;

/// A write rereads its key after this long, since the generation may have changed unnoticed. It is
/// well below the shortest interval between two generation changes. Safety does not depend on it.
const READ_LASTS: Duration = Duration::from_secs(2);

/// One write of one key.
#[derive(Clone)]
pub struct Write {
    key: Key,
    record: Record,
    copy: Option<SmallShard>,
    condition: Condition,
    before: KeyRead,
    /// Whether this is a deletion, which is skipped if the key has no live record.
    removes: bool,
    next_slot_only: bool,
    /// Whether a decided record already lists the payloads, so that a failure leaves no orphans.
    restates: bool,
    /// Whether the record may follow a forwarding record. Other writes fail with [`Error::Moved`].
    ends_forwarding: bool,
    /// The versioning state of the key's bucket, if the record is a new object version.
    versioning: Option<Versioning>,
    /// Payloads that only this record refers to, without listing them.
    refers_to: Vec<Layout>,
    /// Whether the payload is on another set than the key, where an overflow record keeps it alive.
    overflows: bool,
    /// See [`Self::sharing_commit`].
    may_share: bool,
}

impl Write {
    /// A record whose payload was staged after `before` was read, or is sent with it as `copy`.
    pub fn staged(
        key: Key,
        record: Record,
        condition: Condition,
        before: &KeyRead,
        copy: Option<SmallShard>,
    ) -> Self {
        let before = before.clone();
        Self {
            key,
            record,
            copy,
            condition,
            before,
            removes: false,
            next_slot_only: false,
            restates: false,
            ends_forwarding: false,
            versioning: None,
            refers_to: Vec::new(),
            overflows: false,
            may_share: false,
        }
    }

    /// Marks the record as a new object version in a bucket with this versioning state.
    pub fn in_bucket(self, versioning: Versioning) -> Self {
        Self { versioning: Some(versioning), ..self }
    }

    /// Lets an unconditional write of an unversioned object share the commit of another that overlaps
    /// it. It then counts as written and replaced, and decides no record.
    pub fn sharing_commit(self) -> Self {
        let may_share = self.condition == Condition::None
            && self.versioning == Some(Versioning::Unset)
            && self.record.kind() == Kind::Data;
        Self { may_share, ..self }
    }

    /// Declares payloads that the record is the first to refer to, without listing them. They were
    /// staged like listed ones.
    pub fn referring_to(self, payloads: Vec<Layout>) -> Self {
        Self { refers_to: payloads, ..self }
    }

    /// A record that other writers may propose too. It is valid only in the slot after `before`; if
    /// that is taken, the write fails with [`Error::Busy`].
    pub fn shared(key: Key, record: Record, before: &KeyRead) -> Self {
        Self::staged(key, record, Condition::None, before, None).in_next_slot_only()
    }

    /// Makes the write fail with [`Error::Busy`] instead of moving on to a later slot.
    pub fn in_next_slot_only(self) -> Self {
        Self { next_slot_only: true, ..self }
    }

    /// A metadata update of the version `former`. It reuses the payloads of `former`, which exist
    /// as long as no record follows it.
    pub fn restated(
        key: Key,
        former: &Record,
        record: Record,
        before: &KeyRead,
        copy: Option<SmallShard>,
    ) -> Self {
        let condition = Condition::Record(former.operation());
        Self { restates: true, ..Self::staged(key, record, condition, before, copy) }
    }

    /// A forwarding record that ends the key's log after `before`, and keeps that record's
    /// payloads.
    pub(crate) fn seal(key: Key, record: Record, before: &KeyRead) -> Self {
        Self { restates: true, ..Self::shared(key, record, before) }
    }

    /// A record that repeats the one in `before`, only to take the next slot.
    pub(crate) fn repeated(key: Key, record: Record, before: &KeyRead) -> Self {
        Self::seal(key, record, before)
    }

    /// Follows a forwarding record with a tombstone, or with one that retains fewer payloads.
    pub fn end_forwarding(key: Key, record: Record, before: &KeyRead) -> Self {
        Self { ends_forwarding: true, ..Self::shared(key, record, before) }
    }

    /// A record that deletes the key.
    pub fn tombstone(key: Key, record: Record, condition: Condition, before: &KeyRead) -> Self {
        Self { removes: true, ..Self::staged(key, record, condition, before, None) }
    }

    pub fn contents(&self) -> (&Key, &Record, Option<&SmallShard>) {
        (&self.key, &self.record, self.copy.as_ref())
    }

    /// The same write with a payload that was staged again after `before` was read.
    pub fn with_contents(&self, record: Record, copy: Option<SmallShard>, before: KeyRead) -> Self {
        Self { record, copy, before, overflows: false, ..self.clone() }
    }

    /// Declares that the record's only payload is on another set, where its overflow record is
    /// decided.
    pub fn overflowing(self) -> Self {
        Self { overflows: true, ..self }
    }

    /// The payloads that may not be referenced by any other record yet.
    fn uncommitted(&self) -> UncommittedPayloads {
        let listed = self.record.payloads().filter(|layout| !layout.is_co_staged());
        let staged = listed.filter(|_| !self.restates).chain(self.refers_to.iter().cloned());
        let record_of =
            |layout: Layout| (SetIndex(layout.set), overflow::key(&self.key, layout.payload));
        let overflow = self.overflows.then(|| self.record.payloads().next().map(record_of));
        UncommittedPayloads::new(staged.collect(), self.before.epoch).kept_by(overflow.flatten())
    }
}

type SharedIntent = Rc<dyn Fn(Option<&Head>) -> WriteIntent>;

impl Registers {
    /// Recovers from the error that ended a proposal. A lack of drives is tolerated once: the next
    /// step waits for drives that may return shortly.
    pub(super) async fn recover_from(
        &self,
        set: SetIndex,
        key: &Key,
        ended: ProposalError,
        has_waited: &mut bool,
    ) -> Result<()> {
        match ended {
            ProposalError::Short(_) | ProposalError::Unknown
                if !std::mem::replace(has_waited, true) =>
            {
                Ok(())
            }
            ProposalError::BucketClosing => Box::pin(self.reopen_bucket(key)).await,
            ended => self.sets().take_newer_map(set, ended, "write").await,
        }
    }

    /// Writes a key. The write finishes even if the caller is dropped.
    pub async fn write_key(&self, set: SetIndex, write: Write) -> Result<()> {
        self.write_key_at(set, write).await.map(|_| ())
    }

    /// As [`Self::write_key`]. Returns the slot and the decided record; `None` if there was nothing
    /// to do.
    pub async fn write_key_at(&self, set: SetIndex, write: Write) -> Result<Option<Head>> {
        self.spawn_write(set, write).await.unwrap_or(Err(Error::unknown(set)))
    }

    /// Runs the write in its own task, so that it finishes even if the caller is dropped.
    fn spawn_write(&self, set: SetIndex, write: Write) -> oneshot::Receiver<Result<Option<Head>>> {
        self.schedule_part_release(write.before.head());
        let (sender, receiver) = oneshot::channel();
        let this = self.clone();
        self.runtime().spawn(async move {
            let payloads: Vec<(PayloadId, Vec<DriveIndex>)> = staged_payloads(&write);
            let may_share = write.may_share;
            let result = this.write_to_end(set, write).await;
            let is_unused = match &result {
                Ok(decided) => may_share && decided.is_none(),
                // Keep the payload after a move, because the caller may copy it to the new set.
                Err(error) => error.effect() == Effect::NotDone && *error != Error::Moved,
            };
            if is_unused {
                for (payload, drives) in payloads {
                    this.sets().discard(set, payload, &drives);
                }
            }
            // The caller may have been dropped.
            let _ = sender.send(result);
        });
        receiver
    }

    async fn write_to_end(&self, set: SetIndex, write: Write) -> Result<Option<Head>> {
        let mut uncommitted = write.uncommitted();
        let Write { key, record, copy, condition, mut before, removes, next_slot_only, .. } = write;
        let (slot, base, generation) =
            (before.next_slot(&key), before.certificate(), before.found.generation);
        // A key that was purged here and has moved back continues in the same slot.
        let needs_same_head = write.ends_forwarding || record.kind() == Kind::Moved;
        let has_lost_slot = |read: &KeyRead| {
            let is_same_head =
                read.certificate() == base && !has_expired(generation, read.found.generation);
            next_slot_only && read.next_slot(&key) != slot || needs_same_head && !is_same_head
        };
        let is_old = before.at.is_some_and(|at| self.runtime().now().since(at) > READ_LASTS);
        let mut turn = self.turn(set, &key);
        // A write that depends on one record is retried by its caller, which may have the turn.
        let is_bound = next_slot_only || matches!(condition, Condition::Record(_));
        let may_share = write.may_share && !keeps_versions(Versioning::Unset, before.head());
        let has_company = may_share && turn.share();
        if has_company || !is_bound && self.is_contended(&key) {
            let Some(read) = Box::pin(turn.wait_unless_replaced(before.slot())).await? else {
                return Ok(None);
            };
            before = read;
        } else if before.is_elsewhere || is_old {
            before = Box::pin(self.read_key(set, &key)).await?;
            if has_lost_slot(&before) {
                return Err(Error::Busy);
            }
        }
        let own = Value { record, copy };
        if let Some(versioning) = write.versioning
            && keeps_versions(versioning, before.found.head.as_ref())
        {
            let found = before.found;
            return Box::pin(self.write_version(
                turn,
                own,
                condition,
                found,
                versioning,
                uncommitted,
            ))
            .await;
        }
        let (may_meet_versions, ends_forwarding) =
            (write.versioning.is_some(), write.ends_forwarding);

        let mut found = before.found;
        let (mut maps, mut has_waited) = (0, false);
        while maps < MAPS_MAX {
            let wanted = condition.clone();
            let wish = move |head: Option<&Head>| match live(head) {
                _ if is_forwarded(head) && !ends_forwarding => WriteIntent::Refuse,
                _ if may_meet_versions && keeps_versions(Versioning::Unset, head) => {
                    WriteIntent::Refuse
                }
                head if !wanted.holds(head) => WriteIntent::Refuse,
                None if removes => WriteIntent::Nothing,
                _ => WriteIntent::Write,
            };
            let context = self.proposal_context(set, &key).await?;
            self.confirm_bucket(set, &key, &own.record).await?;
            self.claim(set, (&key, &own.record), &mut uncommitted, context.epoch).await?;
            let mut update = Update::new(context, key.clone(), own.clone(), &found, wish);
            if next_slot_only {
                update = update.in_next_slot_only();
            }
            let (outcome, asked) = self.run_write(set, &key, &mut update, &mut uncommitted).await?;
            match outcome {
                Outcome::Written(slot) => {
                    turn.end_with_commit();
                    self.spread_certificate(set, key, own.record.clone(), update, asked);
                    return Ok(Some((slot, own.record)));
                }
                Outcome::Refused(head) => {
                    if let Some(certificate) = update.certificate() {
                        self.sets().certify_in_background(set, key.clone(), certificate);
                    }
                    if is_forwarded(head.as_ref()) {
                        return Err(Error::Moved);
                    }
                    if may_meet_versions && keeps_versions(Versioning::Unset, head.as_ref()) {
                        // The bucket began to keep versions meanwhile.
                        let found = FoundHead { head, answered: DriveSet::EMPTY, ..found };
                        let versioning = Versioning::Unset;
                        return Box::pin(self.write_version(
                            turn,
                            own,
                            condition,
                            found,
                            versioning,
                            uncommitted,
                        ))
                        .await;
                    }
                    return condition.check(live(head.as_ref())).map(|()| None);
                }
                Outcome::Nothing => return Ok(None),
                Outcome::Busy if next_slot_only => return Err(Error::Busy),
                Outcome::Busy => {
                    let waiting = turn.wait_unless_replaced(KeyRead::of_found(found).slot());
                    let Some(read) = Box::pin(waiting).await? else { return Ok(None) };
                    found = read.found;
                }
                Outcome::Ended(ended) => {
                    maps += 1;
                    Box::pin(self.recover_from(set, &key, ended, &mut has_waited)).await?;
                    let read = Box::pin(self.read_key(set, &key)).await?;
                    if has_lost_slot(&read) {
                        return Err(Error::Busy);
                    }
                    found = read.found;
                }
            }
        }
        Err(Error::Busy)
    }

    /// Writes a new version after `found` in a versioned key. The record is rebuilt for each slot,
    /// because its lineage depends on the head that it follows.
    async fn write_version(
        &self,
        turn: Turn<'_>,
        own: Value,
        condition: Condition,
        found: FoundHead,
        versioning: Versioning,
        mut uncommitted: UncommittedPayloads,
    ) -> Result<Option<Head>> {
        // The bucket keeps versions even if those that were seen have since been deleted.
        let versioning =
            if versioning == Versioning::Unset { Versioning::Suspended } else { versioning };
        let (Value { record, copy }, set, key) = (own, turn.set, turn.key);
        let mut turn = turn.without_sharing();
        let mut read = KeyRead::of_found(found);
        let (mut maps, mut has_waited) = (0, false);
        while maps < MAPS_MAX {
            // The generation may have changed while the body arrived.
            if read.found.generation < self.sets().generation(set) {
                read = self.read_key(set, key).await?;
            }
            if is_forwarded(read.head()) {
                return Err(Error::Moved);
            }
            self.secure_condition(set, key, &read, &condition).await?;
            let versioning = self.versioning_after(key, &read, versioning).await?;
            let is_null = versioning != Versioning::Enabled;
            let fields = self.next_version_fields((set, key), &read, versioning, &record).await?;
            self.preserve_head(set, key, &read, is_null).await?;
            let kind = match record.kind() {
                Kind::Tombstone => Kind::Marker,
                kind => kind,
            };
            let fields = Fields { kind, ..fields };
            let own = Value { record: Record::encode(&fields), copy: copy.clone() };
            let base = read.certificate();
            let has_ended = read.head().is_none_or(|(_, record)| is_end(record));
            let wish = move |head: Option<&Head>| match head {
                Some((_, record)) if has_ended && is_bridge(record) => WriteIntent::Write,
                head if head.map(certificate_of) == base => WriteIntent::Write,
                _ => WriteIntent::Refuse,
            };
            let (context, found) = (self.proposal_context(set, key).await?, read.found.clone());
            self.confirm_bucket(set, key, &own.record).await?;
            self.claim(set, (key, &own.record), &mut uncommitted, context.epoch).await?;
            let mut update = Update::new(context, key.clone(), own.clone(), &found, wish);
            let (outcome, asked) = self.run_write(set, key, &mut update, &mut uncommitted).await?;
            match outcome {
                Outcome::Written(slot) => {
                    self.spread_certificate(set, key.clone(), own.record.clone(), update, asked);
                    if is_null {
                        self.end_replaced_null_in_background(set, key.clone(), slot);
                    }
                    return Ok(Some((slot, own.record)));
                }
                Outcome::Refused(_) | Outcome::Busy => {
                    if let Some(certificate) = update.certificate() {
                        self.sets().certify_in_background(set, key.clone(), certificate);
                    }
                    read = Box::pin(turn.wait(read.slot())).await?;
                }
                Outcome::Nothing => unreachable!("a version is written or refused"),
                Outcome::Ended(ended) => {
                    self.recover_from(set, key, ended, &mut has_waited).await?;
                    read = self.read_key(set, key).await?;
                    maps += 1;
                }
            }
        }
        Err(Error::Busy)
    }

    pub fn end_replaced_null_in_background(&self, set: SetIndex, key: Key, slot: Slot) {
        let this = self.clone();
        self.runtime().spawn(async move {
            // Readers no longer find that version, and healing deletes it too.
            if let Err(error) = this.end_replaced_null(set, &key, slot).await {
                tracing::debug!(set = set.0, ?key, %error, "could not remove a replaced null version");
            }
        });
    }

    /// Writes a record without a payload after `found`, if `wish` asks for it given the head. It
    /// also succeeds if `wish` declines.
    pub async fn write_after(
        &self,
        set: SetIndex,
        key: &Key,
        record: Record,
        found: FoundHead,
        wish: impl Fn(Option<&Head>) -> WriteIntent + 'static,
    ) -> Result<()> {
        self.propose_after(set, key, Value { record, copy: None }, found, Rc::new(wish)).await
    }

    /// The part of [`Self::write_after`] that is compiled once for all callers.
    fn propose_after<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
        own: Value,
        mut found: FoundHead,
        wish: SharedIntent,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut has_waited = false;
            for _ in 0..MAPS_MAX {
                let (context, wish) = (self.proposal_context(set, key).await?, Rc::clone(&wish));
                let wish = move |head: Option<&Head>| wish(head);
                let mut update = Update::new(context, key.clone(), own.clone(), &found, wish);
                let (outcome, asked) = self
                    .run_write(set, key, &mut update, &mut UncommittedPayloads::nothing())
                    .await?;
                match outcome {
                    Outcome::Written(_) => {
                        self.spread_certificate(set, key.clone(), own.record, update, asked);
                        return Ok(());
                    }
                    Outcome::Nothing | Outcome::Refused(_) => return Ok(()),
                    Outcome::Busy => {}
                    // Retry once: the read below waits for drives that may return shortly.
                    Outcome::Ended(ProposalError::Short(_)) if !has_waited => has_waited = true,
                    Outcome::Ended(ended) => {
                        self.sets().take_newer_map(set, ended, "write").await?
                    }
                }
                found = self.read_key_here(set, key).await?.found;
                if is_forwarded(found.head.as_ref()) {
                    return Err(Error::Moved);
                }
            }
            Err(Error::Busy)
        })
    }
}

/// Whether the key's log continues on another set.
fn is_forwarded(head: Option<&Head>) -> bool {
    head.is_some_and(|(_, record)| record.kind() == Kind::Moved)
}

/// The staged payloads that a failed write would orphan: those of a new PUT. The parts of a
/// completed multipart upload and an overflowed payload belong to their own records, and a shared
/// proposal's payloads to all its proposers.
fn staged_payloads(write: &Write) -> Vec<(PayloadId, Vec<DriveIndex>)> {
    let record = &write.record;
    let is_of_parts = record.etag().parts > 0
        || record.form() == PayloadForm::Manifest
        || record.payloads().nth(1).is_some();
    if is_of_parts || write.overflows || write.restates || write.next_slot_only {
        return Vec::new();
    }
    record
        .payloads()
        .filter(|layout| !layout.is_co_staged())
        .map(|layout| {
            let drives = layout.order[..layout.shards()].iter().map(|&d| DriveIndex(d)).collect();
            (layout.payload, drives)
        })
        .collect()
}
