//! Lists the references of a tier: first those that are cluster records, then those on erasure sets.

use std::collections::VecDeque;

use basalt_engine::units::SetIndex;
use basalt_sets::error::Result;
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;
use basalt_store::{Store, Values};
use bytes::Bytes;

use super::minio::MinioTierReference;
use super::reference::{self, TierReference};
use super::set_reference::{self, MARKER, SetReference};
use super::share::{NameRange, SweepShare};

pub(super) enum Reference {
    Cluster(TierReference),
    Set(SetIndex, SetReference),
    Minio(MinioTierReference),
    /// Written by a later release, or damaged.
    Unknown,
}

impl Reference {
    fn of_cluster_record(bytes: Bytes) -> Self {
        let of_minio = || MinioTierReference::decode(&bytes).map(Self::Minio);
        let own = TierReference::decode(bytes.clone()).map(Self::Cluster);
        own.or_else(of_minio).unwrap_or(Self::Unknown)
    }

    /// The bucket and the key, for messages.
    pub(super) fn object(&self) -> (&str, &[u8]) {
        match self {
            Self::Cluster(reference) | Self::Set(_, SetReference { reference, .. }) => {
                (&reference.bucket, &reference.key)
            }
            Self::Minio(reference) => reference.first_user(),
            Self::Unknown => ("", b""),
        }
    }

    /// Whether another copy of the reference counts towards the tier's usage.
    pub(super) fn is_spare(&self) -> bool {
        matches!(self, Self::Set(_, SetReference { is_spare: true, .. }))
    }
}

pub(super) struct ReferenceScan {
    /// The ranges that are left, each with the name at which it ends.
    cluster_records: VecDeque<(Values, Option<String>)>,
    sets: VecDeque<(SetIndex, Range)>,
}

impl ReferenceScan {
    /// Scans `share` of the cluster records, and then `sets` in their order.
    pub(super) fn new(
        store: &Store,
        tier: &str,
        (share, sets): (SweepShare, Vec<SetIndex>),
        skip_log: Option<&SkippedItems>,
    ) -> Self {
        let scan_records = |NameRange { start, end }| {
            let values = store.values().scan_after(&reference::folder_of(tier), &start);
            match skip_log {
                Some(skip_log) => (values.skipping_failures(skip_log), end),
                None => (values, end),
            }
        };
        let scan_set = |set| {
            (set, Range::all(set, set_reference::prefix_of(tier)).skipping_failures(skip_log))
        };
        Self {
            cluster_records: share.ranges().into_iter().map(scan_records).collect(),
            sets: sets.into_iter().map(scan_set).collect(),
        }
    }

    pub(super) async fn next(&mut self, store: &Store) -> Result<Option<Reference>> {
        while let Some((values, end)) = self.cluster_records.front_mut() {
            match values.next(&store.values()).await? {
                Some((name, _)) if name == MARKER => {}
                Some((name, bytes)) if end.as_ref().is_none_or(|end| name < *end) => {
                    return Ok(Some(Reference::of_cluster_record(bytes)));
                }
                _ => drop(self.cluster_records.pop_front()),
            }
        }
        while let Some((set, range)) = self.sets.front_mut() {
            if let Some((_, record)) = range.next(&store.registers()).await? {
                let reference = SetReference::decode(&record);
                return Ok(Some(
                    reference.map_or(Reference::Unknown, |it| Reference::Set(*set, it)),
                ));
            }
            self.sets.pop_front();
        }
        Ok(None)
    }
}
