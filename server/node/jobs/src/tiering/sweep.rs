//! Scans a share of one tier's references page by page, deleting unneeded tier chunks and counting the rest.
//!
//! Invariant: chunks are deleted only after a read of the version's key finds neither their stub
//! nor their source record. A transition can only follow that record, so no version will ever need
//! them, unless its set went back in time ([`super::evidence`]).

use std::collections::BTreeMap;

use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::tier_stub::Stub;
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::payload::tier::outages::Outages;
use basalt_sets::register::bucket_record::CachedBucket;
use basalt_sets::register::skipped::SkippedItems;
use basalt_store::object::get::Object;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Tiering;
use super::reference::{self, TierReference};
use super::scan::{Reference, ReferenceScan};
use super::set_reference::SetReference;
use super::share::SweepShare;
use super::usage::TierUsage;
use crate::Jobs;

pub(super) const JOB: &str = "tier sweep";
const PAGE: usize = 32;
const REMOVALS_IN_FLIGHT: usize = 4;

pub struct Sweep {
    tiering: Tiering,
    references: ReferenceScan,
    share: SweepShare,
    tier: String,
    usage: TierUsage,
    outages: Outages,
    has_kept: bool,
    /// By set, a digest of the versions that are on the tier.
    held: BTreeMap<SetIndex, u128>,
}

pub(super) enum ReferenceState {
    /// A version of this size needs the chunks. It may be the head of its key.
    Held {
        bytes: u64,
        is_head: bool,
    },
    /// The transition has not finished.
    Open,
    /// The version is absent, but may not have been deleted.
    Kept,
    None,
}

impl Sweep {
    /// Starts a sweep of all of `tier`. Returns `None` if there is nothing to sweep or recount.
    pub async fn begin(tiering: &Tiering, tier: &str) -> Result<Option<Self>> {
        let sweep = || Self::of_share(tiering, tier, SweepShare::WHOLE);
        let has_references = sweep().references.next(&tiering.store).await?.is_some();
        let is_due = has_references || tiering.tier_usage().await?.contains_key(tier);
        Ok(is_due.then(sweep))
    }

    /// A sweep that skips the references that it cannot list.
    pub fn of_share(tiering: &Tiering, tier: &str, share: SweepShare) -> Self {
        let sets = tiering.store.sets().indexes().skip(share.index).step_by(share.count).collect();
        Self::new(tiering, tier, (share, sets), Some(&SkippedItems::new(JOB)))
    }

    fn new(
        tiering: &Tiering,
        tier: &str,
        (share, sets): (SweepShare, Vec<SetIndex>),
        skip_log: Option<&SkippedItems>,
    ) -> Self {
        let references = ReferenceScan::new(&tiering.store, tier, (share, sets), skip_log);
        let (usage, outages, has_kept, held) = Default::default();
        let (tiering, tier) = (tiering.clone(), tier.to_owned());
        Self { tiering, tier, references, share, usage, outages, has_kept, held }
    }

    /// Processes one page and returns whether it was the last. The sweep must not be used after an
    /// error.
    pub fn step(&mut self) -> LocalBoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let mut page = Vec::new();
            while page.len() < PAGE
                && let Some(reference) = self.references.next(&self.tiering.store).await?
            {
                page.push(reference);
            }
            let outcomes = join_all(page.iter().map(|reference| self.sweep(reference))).await;
            for (reference, outcome) in page.iter().zip(outcomes) {
                let (bucket, key) = reference.object();
                match outcome {
                    Ok(ReferenceState::Held { .. }) if reference.is_spare() => {}
                    Ok(ReferenceState::Held { bytes, is_head }) => {
                        let version = TierUsage { bytes, versions: 1, objects: is_head.into() };
                        self.usage = self.usage.plus(version);
                        if let Reference::Set(set, copy) = reference {
                            *self.held.entry(*set).or_default() ^= copy.reference.stub.id.0;
                        }
                    }
                    Ok(ReferenceState::Open) => {}
                    Ok(ReferenceState::Kept) => self.has_kept = true,
                    Ok(ReferenceState::None) => self.outages.note_success(&self.tier),
                    Err(error)
                        if self
                            .outages
                            .is_of_one_item(&self.tiering.store.payload_io(), &error)
                            .await =>
                    {
                        self.tiering.store.registers().report_skipped(JOB, (bucket, key), &error);
                    }
                    Err(Error::Tier { tier, reason }) => {
                        if self.outages.note_down(&tier) {
                            tracing::warn!(
                                tier,
                                reason,
                                "could not remove deleted data from a tier; the next sweep retries"
                            );
                        }
                    }
                    Err(error) => {
                        self.tiering.store.registers().report_skipped(JOB, (bucket, key), &error)
                    }
                }
            }
            if page.len() == PAGE {
                return Ok(false);
            }
            for (set, digest) in &self.held {
                if let Err(error) =
                    Box::pin(self.tiering.store_receipt(&self.tier, *set, *digest)).await
                {
                    tracing::debug!(set = set.0, %error, "the next tier sweep stores the receipt");
                }
            }
            self.tiering.note_kept(&self.tier, self.share, self.has_kept);
            self.tiering.store_usage(&self.tier, self.share, self.usage).await.map(|()| true)
        })
    }

    async fn sweep(&self, reference: &Reference) -> Result<ReferenceState> {
        match reference {
            Reference::Cluster(reference) => self.sweep_cluster_reference(reference).await,
            Reference::Set(set, copy) => self.sweep_set_reference(*set, copy).await,
            Reference::Unknown => Ok(ReferenceState::Open),
            Reference::Minio(reference) => {
                self.tiering.sweep_minio_object(reference, self.outages.is_down(&self.tier)).await
            }
        }
    }

    async fn sweep_cluster_reference(&self, reference: &TierReference) -> Result<ReferenceState> {
        let (values, stub) = (self.tiering.store.values(), &reference.stub);
        let state = self.tiering.settled_state(reference, stub.id).await?;
        if self.may_remove(&state) {
            let rebalancer = self.tiering.store.rebalancer();
            if Box::pin(rebalancer.may_be_lost_on_any_set(&reference.bucket, &reference.key))
                .await?
                && self.tiering.keeps_chunks(reference).await?
            {
                return Ok(ReferenceState::Kept);
            }
            // The reference stays if a transition rewrites it from now on, since that may have sent more chunks.
            let before = values.get_for_update(&reference::name_of(&stub.tier, stub.id)).await?;
            self.remove_chunks(stub).await?;
            values.update(before, None).await?;
        }
        Ok(state)
    }

    async fn sweep_set_reference(
        &self,
        set: SetIndex,
        copy: &SetReference,
    ) -> Result<ReferenceState> {
        let (tiering, reference) = (&self.tiering, &copy.reference);
        let state = tiering.settled_state(reference, copy.source).await?;
        if self.may_remove(&state) {
            if Box::pin(tiering.may_be_lost_in_restore(copy)).await?
                && tiering.keeps_chunks(reference).await?
            {
                return Ok(ReferenceState::Kept);
            }
            let remove = async || self.remove_chunks(&reference.stub).await;
            Box::pin(tiering.delete_copy_after(set, copy, remove)).await?;
        } else if matches!(state, ReferenceState::Held { .. })
            && let Err(error) = Box::pin(tiering.relocate(set, copy)).await
        {
            let object = (reference.bucket.as_str(), &reference.key[..]);
            tiering.store.registers().report_skipped(JOB, object, &error);
        }
        Ok(state)
    }

    fn may_remove(&self, state: &ReferenceState) -> bool {
        matches!(state, ReferenceState::None) && !self.outages.is_down(&self.tier)
    }

    async fn remove_chunks(&self, stub: &Stub) -> Result<()> {
        let (store, payload_io) = (&self.tiering.store, self.tiering.store.payload_io());
        let removals = (0..stub.tier_chunks()).map(|number| {
            let name = stub.tier_chunk_name(store.sets().deployment(), number);
            payload_io.request_tier(&stub.tier, TierRequest::Remove { name })
        });
        let removals = stream::iter(removals).buffer_unordered(REMOVALS_IN_FLIGHT);
        removals.try_for_each(async |_| Ok(())).await
    }
}

impl Tiering {
    /// Whether any version is on the tier or in transition to it. Deletes unneeded tier chunks
    /// first. A reference that another sweep moves meanwhile may be missed, but not by a second call.
    pub async fn needs_tier(&self, tier: &str) -> Result<bool> {
        if self.store.minio().has_files().await? {
            return Ok(true);
        }
        let sets = self.sets_in_order_of_moves().await?;
        let mut sweep = Sweep::new(self, tier, (SweepShare::WHOLE, sets.concat()), None);
        while let Some(reference) = sweep.references.next(&self.store).await? {
            if !matches!(Box::pin(sweep.sweep(&reference)).await?, ReferenceState::None) {
                return Ok(true);
            }
        }
        // Otherwise a reference may have moved to a set that the scan had passed.
        if self.sets_in_order_of_moves().await? == sets { Ok(false) } else { Err(Error::Busy) }
    }

    /// The sets whose references a decommission is moving away, and then the others.
    async fn sets_in_order_of_moves(&self) -> Result<[Vec<SetIndex>; 2]> {
        let assignment = self.store.registers().current_assignment().await?;
        let sets = self.store.sets().indexes();
        Ok(sets.partition::<Vec<_>, _>(|set| assignment.is_closed(*set)).into())
    }

    /// The state of the reference of a transition from the record `source`. Ends an open transition
    /// that no rule asks for any more.
    async fn settled_state(
        &self,
        reference: &TierReference,
        source: OperationId,
    ) -> Result<ReferenceState> {
        let set = self.store.registers().place(&reference.bucket, &reference.key).set;
        self.store.sets().require_current(set).await?;
        let state = self.state_of(reference, source).await?;
        if matches!(state, ReferenceState::Open)
            && !self.is_ruled_to(&reference.bucket, &reference.stub.tier).await?
        {
            if Box::pin(self.lacks_receipt(&reference.stub.tier, set)).await?
                && self.keeps_chunks(reference).await?
            {
                return Ok(ReferenceState::Kept);
            }
            self.end_transition(reference, source).await?;
            return self.state_of(reference, source).await;
        }
        Ok(state)
    }

    async fn keeps_chunks(&self, reference: &TierReference) -> Result<bool> {
        let TierReference { stub, bucket, key, .. } = reference;
        let first = stub.tier_chunk_name(self.store.sets().deployment(), 0);
        Box::pin(self.keeps(&stub.tier, &first, (bucket, key))).await
    }

    /// Reads the version that has the reference's name, whether or not its bucket still exists.
    pub(super) async fn referenced_version(
        &self,
        reference: &TierReference,
    ) -> Result<Option<Object>> {
        let TierReference { incarnation, bucket, version, key, .. } = reference;
        let known = CachedBucket::versioned(*incarnation);
        match self.store.objects().object_in(bucket, known, key, Some(*version), false).await {
            Err(Error::NoSuchVersion | Error::IsMarker { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn state_of(
        &self,
        tier_reference: &TierReference,
        source: OperationId,
    ) -> Result<ReferenceState> {
        let Some(object) = self.referenced_version(tier_reference).await? else {
            return Ok(ReferenceState::None);
        };
        let stub = &tier_reference.stub;
        Ok(match Stub::of(&object.record.extension()) {
            Some((own, _)) if (&own.tier, own.id) == (&stub.tier, stub.id) => {
                ReferenceState::Held {
                    bytes: object.record.size(),
                    is_head: object.key.space() == Keyspace::Objects,
                }
            }
            _ if object.record.operation() == source => ReferenceState::Open,
            _ => ReferenceState::None,
        })
    }

    async fn is_ruled_to(&self, bucket: &str, tier: &str) -> Result<bool> {
        let rules = self.store.buckets().rules(bucket).await?;
        Ok(rules.is_some_and(|(_, rules)| {
            rules.0.iter().any(|rule| rule.is_enabled && rule.tiers().any(|named| named == tier))
        }))
    }

    /// Rewrites the version's record unchanged, so that no transition in progress can commit.
    async fn end_transition(
        &self,
        tier_reference: &TierReference,
        source: OperationId,
    ) -> Result<()> {
        let TierReference { incarnation, bucket, version, key, .. } = tier_reference;
        let stored = Key::new(Keyspace::Objects, *incarnation, key);
        let objects = self.store.objects();
        match objects.update_stored_version((bucket, &stored), *version, source, |_| {}).await {
            Err(Error::PreconditionFailed | Error::NoSuchVersion) => Ok(()),
            ended => ended,
        }
    }
}
