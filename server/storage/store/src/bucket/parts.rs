//! Counts the parts of a bucket's unfinished uploads. Drives keep no counter for them, so they are listed.

use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::upload::names_in;
use basalt_sets::register::range::Range;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::Buckets;
use crate::upload::is_of_store;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PartUsage {
    pub parts: u64,
    pub bytes: u64,
}

impl Buckets {
    pub fn part_usage(&self, bucket: Incarnation) -> LocalBoxFuture<'_, Result<PartUsage>> {
        Box::pin(async move {
            let sets = self.sets().indexes().map(|set| self.part_usage_on(set, bucket));
            let add = |sum: PartUsage, PartUsage { parts, bytes }| PartUsage {
                parts: sum.parts + parts,
                bytes: sum.bytes + bytes,
            };
            Ok(try_join_all(sets).await?.into_iter().fold(PartUsage::default(), add))
        })
    }

    /// Leaves out the parts in which the store itself moves an object.
    pub(super) async fn part_usage_on(
        &self,
        set: SetIndex,
        bucket: Incarnation,
    ) -> Result<PartUsage> {
        let (registers, mut usage) = (self.registers().for_records(), PartUsage::default());
        let mut range = Range::all(set, Key::new(Keyspace::Parts, bucket, b""));
        while let Some((key, record)) = range.next(&registers).await? {
            if names_in(key.name()).is_some_and(|(_, id)| !is_of_store(id)) {
                (usage.parts, usage.bytes) = (usage.parts + 1, usage.bytes + record.size());
            }
        }
        Ok(usage)
    }
}
