//! Scans a share of one tier's references page by page, deleting unneeded tier chunks and counting the rest.
//!
//! Invariant: chunks are deleted only after a read of the version's key finds neither their stub
//! nor their source record. A transition can only follow that record, so no version will ever need
//! them.

use std::collections::VecDeque;

use basalt_engine::units::{Key, Keyspace};
use basalt_store::Values;
use basalt_store::error::{Error, Result};
use basalt_store::format::tier_stub::Stub;
use basalt_store::object::get::Object;
use basalt_store::payload::tier::TierRequest;
use basalt_store::payload::tier::outages::Outages;
use basalt_store::register::bucket_record::CachedBucket;
use basalt_store::register::skipped::SkippedItems;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Tiering;
use super::minio::MinioTierReference;
use super::reference::{self, TierReference};
use super::share::{NameRange, SweepShare};
use super::usage::TierUsage;

pub(super) const JOB: &str = "tier sweep";
const PAGE: usize = 32;
const REMOVALS_IN_FLIGHT: usize = 4;

pub struct Sweep {
    tiering: Tiering,
    /// The ranges that are left, each with the name at which it ends.
    references: VecDeque<(Values, Option<String>)>,
    share: SweepShare,
    tier: String,
    usage: TierUsage,
    outages: Outages,
}

pub(super) enum ReferenceState {
    /// Of a version of that size, which may be the head of its key.
    Held {
        bytes: u64,
        is_head: bool,
    },
    /// The transition has not come to its end.
    Open,
    None,
}

enum Reference {
    Own(TierReference),
    Minio(MinioTierReference),
}

impl Reference {
    fn decode(bytes: Bytes) -> Option<Self> {
        let of_minio = || MinioTierReference::decode(&bytes).map(Self::Minio);
        TierReference::decode(bytes.clone()).map(Self::Own).or_else(of_minio)
    }

    /// The bucket and the key, for messages.
    fn object(&self) -> (&str, &[u8]) {
        match self {
            Self::Own(reference) => (&reference.bucket, &reference.key),
            Self::Minio(reference) => reference.first_user(),
        }
    }
}

impl Sweep {
    /// Starts a sweep of all of `tier`. Returns `None` if there is nothing to sweep or recount.
    pub async fn begin(tiering: &Tiering, tier: &str) -> Result<Option<Self>> {
        let sweep = || Self::of_share(tiering, tier, SweepShare::WHOLE);
        let has_references = sweep().next_reference().await?.is_some();
        let is_due = has_references || tiering.tier_usage().await?.contains_key(tier);
        Ok(is_due.then(sweep))
    }

    /// A sweep that skips the references that it cannot list.
    pub fn of_share(tiering: &Tiering, tier: &str, share: SweepShare) -> Self {
        Self::new(tiering, tier, share, Some(&SkippedItems::new(JOB)))
    }

    fn new(
        tiering: &Tiering,
        tier: &str,
        share: SweepShare,
        skip_log: Option<&SkippedItems>,
    ) -> Self {
        let scan = |NameRange { start, end }| {
            let values = tiering.store.values().scan_after(&reference::folder_of(tier), &start);
            match skip_log {
                Some(skip_log) => (values.skipping_failures(skip_log), end),
                None => (values, end),
            }
        };
        let references = share.ranges().into_iter().map(scan).collect();
        let (usage, outages) = Default::default();
        Self { tiering: tiering.clone(), tier: tier.to_owned(), references, share, usage, outages }
    }

    async fn next_reference(&mut self) -> Result<Option<Bytes>> {
        while let Some((values, end)) = self.references.front_mut() {
            match values.next(&self.tiering.store.values()).await? {
                Some((name, bytes)) if end.as_ref().is_none_or(|end| name < *end) => {
                    return Ok(Some(bytes));
                }
                _ => drop(self.references.pop_front()),
            }
        }
        Ok(None)
    }

    /// Processes one page and returns whether it was the last. The sweep must not be used after an
    /// error.
    pub fn step(&mut self) -> LocalBoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let mut page = Vec::new();
            while page.len() < PAGE
                && let Some(bytes) = self.next_reference().await?
            {
                page.extend(Reference::decode(bytes));
            }
            let outcomes = join_all(page.iter().map(|reference| self.sweep(reference))).await;
            for (reference, outcome) in page.iter().zip(outcomes) {
                let (bucket, key) = reference.object();
                match outcome {
                    Ok(ReferenceState::Held { bytes, is_head }) => {
                        let version = TierUsage { bytes, versions: 1, objects: is_head.into() };
                        self.usage = self.usage.plus(version);
                    }
                    Ok(ReferenceState::Open) => {}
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
            self.tiering.store_usage(&self.tier, self.share, self.usage).await.map(|()| true)
        })
    }

    async fn sweep(&self, reference: &Reference) -> Result<ReferenceState> {
        match reference {
            Reference::Own(reference) => self.see_to(reference).await,
            Reference::Minio(reference) => {
                self.tiering.sweep_minio_object(reference, self.outages.is_down(&self.tier)).await
            }
        }
    }

    async fn see_to(&self, tier_reference: &TierReference) -> Result<ReferenceState> {
        let (tiering, stub) = (&self.tiering, &tier_reference.stub);
        tiering
            .store
            .sets()
            .require_current(
                tiering.store.registers().place(&tier_reference.bucket, &tier_reference.key).set,
            )
            .await?;
        let mut need = tiering.need_of(tier_reference).await?;
        if matches!(need, ReferenceState::Open)
            && !tiering.is_ruled_to(&tier_reference.bucket, &stub.tier).await?
        {
            tiering.end_transition(tier_reference).await?;
            need = tiering.need_of(tier_reference).await?;
        }
        if matches!(need, ReferenceState::None) && !self.outages.is_down(&stub.tier) {
            // It stays where an attempt writes it again from now on: that may have sent more.
            let before = tiering
                .store
                .values()
                .get_for_update(&reference::name_of(&stub.tier, stub.id))
                .await?;
            let names = (0..stub.tier_chunks())
                .map(|number| stub.tier_chunk_name(tiering.store.sets().deployment(), number));
            let payload_io = tiering.store.payload_io();
            let removals =
                names.map(|name| payload_io.request_tier(&stub.tier, TierRequest::Remove { name }));
            let removals = stream::iter(removals).buffer_unordered(REMOVALS_IN_FLIGHT);
            removals.try_for_each(async |_| Ok(())).await?;
            tiering.store.values().update(before, None).await?;
        }
        Ok(need)
    }
}

impl Tiering {
    /// Whether any version is on the tier or in transition to it. Deletes unneeded tier chunks
    /// first.
    pub async fn needs_tier(&self, tier: &str) -> Result<bool> {
        if self.store.minio().has_files().await? {
            return Ok(true);
        }
        let mut sweep = Sweep::new(self, tier, SweepShare::WHOLE, None);
        while let Some(bytes) = sweep.next_reference().await? {
            let Some(tier_reference) = Reference::decode(bytes) else { return Ok(true) };
            if !matches!(sweep.sweep(&tier_reference).await?, ReferenceState::None) {
                return Ok(true);
            }
        }
        Ok(false)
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

    async fn need_of(&self, tier_reference: &TierReference) -> Result<ReferenceState> {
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
            _ if object.record.operation() == stub.id => ReferenceState::Open,
            _ => ReferenceState::None,
        })
    }

    async fn is_ruled_to(&self, bucket: &str, tier: &str) -> Result<bool> {
        let rules = self.store.buckets().rules(bucket).await?;
        Ok(rules.is_some_and(|(_, rules)| {
            rules.0.iter().any(|rule| rule.is_enabled && rule.tiers().any(|named| named == tier))
        }))
    }

    /// Gives the version another record that says the same, so that no transition that is under way can end.
    async fn end_transition(&self, tier_reference: &TierReference) -> Result<()> {
        let TierReference { stub, incarnation, bucket, version, key } = tier_reference;
        let stored = Key::new(Keyspace::Objects, *incarnation, key);
        let objects = self.store.objects();
        match objects.update_stored_version((bucket, &stored), *version, stub.id, |_| {}).await {
            Err(Error::PreconditionFailed | Error::NoSuchVersion) => Ok(()),
            ended => ended,
        }
    }
}
