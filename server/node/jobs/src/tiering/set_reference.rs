//! Tier references that are stored on at most two erasure sets, however many there are: on the version's set,
//! and as a spare on another one, which outlives the loss of the first. The sweep moves them after
//! their version has moved.
//!
//! Invariant: each such reference has a random stub id, and so its own tier chunks. Attempts that
//! do not find each other's reference, as when the key moves between pools or the deployment is
//! cloned, therefore cannot overwrite each other's data. Attempts that share a reference send the
//! same bytes.

use basalt_engine::record::Record;
use basalt_engine::seam::Random;
use basalt_engine::units::{Incarnation, Key, Keyspace, OperationId, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::epoch::first_term;
use basalt_sets::format::set_keys::SET_TIER_REFERENCES;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use bytes::{Buf, BufMut};

use super::Tiering;
use super::reference::{TierReference, folder_of};

/// The name of a cluster record among a tier's references. Release 0.2.0 cannot decode it, and so
/// refuses to remove the tier, although it does not see the references of the sets.
pub(super) const MARKER: &str = "per-set";
/// Release 0.2.0 takes a reference for a restore task with this due time. It never runs the task, but
/// moves it in a decommission.
const NEVER_DUE: u64 = u64::MAX;
/// How many sets are tried for the spare copy.
const SPARE_SETS_MAX: usize = 3;

pub(super) struct SetReference {
    pub reference: TierReference,
    /// The record that the transition replaces.
    pub source: OperationId,
    pub is_spare: bool,
}

fn key_of(name: &str) -> Key {
    let name = format!("{SET_TIER_REFERENCES}{name}");
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

/// The prefix of a tier's references on each set.
pub(super) fn prefix_of(tier: &str) -> Key {
    key_of(&format!("{tier}/"))
}

/// The copies have different keys, because a decommission may move them to the same set.
fn copy_key(reference: &TierReference, source: OperationId, is_spare: bool) -> Key {
    let (tier, id, copy) = (&reference.stub.tier, reference.stub.id.0, u8::from(is_spare));
    key_of(&format!("{tier}/{:032x}/{NEVER_DUE:016x}-{id:032x}.{copy}", source.0))
}

impl SetReference {
    pub(super) fn key(&self) -> Key {
        copy_key(&self.reference, self.source, self.is_spare)
    }

    /// The key of the copy that is no spare.
    pub(super) fn first_key(&self) -> Key {
        copy_key(&self.reference, self.source, false)
    }

    pub(super) fn decode(record: &Record) -> Option<Self> {
        let mut bytes = record.metadata();
        Some(Self {
            source: OperationId(bytes.try_get_u128_le().ok()?),
            is_spare: bytes.try_get_u8().ok()? != 0,
            reference: TierReference::decode(bytes)?,
        })
    }
}

impl Tiering {
    /// The reference that an earlier attempt has stored on `home`, or else `new` with its own stub id.
    pub(super) async fn choose_set_reference(
        &self,
        (home, source): (SetIndex, OperationId),
        mut new: TierReference,
    ) -> Result<TierReference> {
        let prefix = key_of(&format!("{}/{:032x}/", new.stub.tier, source.0));
        let mut earlier = Range::all(home, prefix);
        while let Some((_, record)) = earlier.next(&self.store.registers()).await? {
            // The first copy that belongs to a spare is on another set, and would count twice.
            if let Some(found) = SetReference::decode(&record).filter(|found| !found.is_spare) {
                return Ok(found.reference);
            }
        }
        // A snapshot of the process's memory would repeat the core's own random numbers.
        let secret = self.store.runtime().random_secret();
        new.stub.id = OperationId(u128::from_le_bytes(std::array::from_fn(|at| secret[at])));
        Ok(new)
    }

    /// Writes both copies, even if they exist.
    pub(super) async fn store_set_reference(
        &self,
        (home, source): (SetIndex, OperationId),
        reference: &TierReference,
    ) -> Result<()> {
        self.store_marker(&reference.stub.tier).await?;
        self.store_copy(home, reference, source, false).await?;
        // The sweep relies on receipts for a set that has replaced a lost one.
        if first_term(self.store.sets().epoch(home)) > 0
            && let Err(error) =
                Box::pin(self.store_receipt(&reference.stub.tier, home, reference.stub.id.0)).await
        {
            tracing::debug!(set = home.0, %error, "another transition or the sweep stores the receipt");
        }
        let mut result = Ok(());
        for set in self.spare_sets(home, reference.stub.id).await? {
            result = self.store_copy(set, reference, source, true).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Moves the copy on `set` if its version has left that set, or if it is a spare that would no
    /// longer outlive the version's set.
    pub(super) async fn relocate(&self, set: SetIndex, copy: &SetReference) -> Result<()> {
        let (registers, reference) = (self.store.registers(), &copy.reference);
        let is_leaving = registers.assignment().await?.is_leaving(set);
        let home = registers.place(&reference.bucket, &reference.key).set;
        let is_misplaced = if copy.is_spare { set == home || is_leaving } else { set != home };
        if !is_misplaced
            || copy.is_spare && self.spare_sets(home, reference.stub.id).await?.is_empty()
        {
            return Ok(());
        }
        let store = async || match copy.is_spare {
            true => self.store_set_reference((home, copy.source), reference).await,
            false => self.store_copy(home, reference, copy.source, false).await,
        };
        self.delete_copy_after(set, copy, store).await
    }

    /// Deletes the copy on `set` after `work`, unless it is written again meanwhile. That writer may
    /// have sent more chunks, or may rely on this copy to delete another.
    pub(super) async fn delete_copy_after(
        &self,
        set: SetIndex,
        copy: &SetReference,
        work: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<()> {
        let (registers, key) = (self.store.registers(), copy.key());
        let before = registers.read_key(set, &key).await?;
        let Some(record) = before.live() else { return Ok(()) };
        let unchanged = Condition::Record(record.operation());
        Box::pin(work()).await?;
        let delete = Write::tombstone(key, registers.tombstone(), unchanged, &before);
        match registers.write_key(set, delete).await {
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(()),
            deleted => deleted,
        }
    }

    /// Empty if all other sets are being decommissioned.
    async fn spare_sets(&self, home: SetIndex, id: OperationId) -> Result<Vec<SetIndex>> {
        let assignment = self.store.registers().assignment().await?;
        let is_other = |set: &SetIndex| *set != home && !assignment.is_leaving(*set);
        let mut sets = Vec::from_iter(self.store.sets().indexes().filter(is_other));
        let first = id.0.checked_rem(sets.len() as u128).unwrap_or(0);
        sets.rotate_left(first as usize);
        sets.truncate(SPARE_SETS_MAX);
        Ok(sets)
    }

    async fn store_copy(
        &self,
        set: SetIndex,
        reference: &TierReference,
        source: OperationId,
        is_spare: bool,
    ) -> Result<()> {
        let mut value = Vec::new();
        value.put_u128_le(source.0);
        value.put_u8(is_spare.into());
        value.put_slice(&reference.encode());
        let key = copy_key(reference, source, is_spare);
        self.store.registers().store_task_value(set, key, value.into()).await
    }

    async fn store_marker(&self, tier: &str) -> Result<()> {
        let values = self.store.values();
        let before = values.get_for_update(&format!("{}{MARKER}", folder_of(tier))).await?;
        if before.bytes.is_some() {
            return Ok(());
        }
        match values.update(before, Some(MARKER.into())).await {
            // Nothing deletes the marker, so another transition has written it.
            Err(Error::Conflict) => Ok(()),
            stored => stored,
        }
    }
}
