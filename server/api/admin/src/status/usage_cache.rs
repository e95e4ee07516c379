//! Bucket usage for callers that need a result while an erasure set is unavailable. Such a set
//! contributes its last known usage, or nothing; the other sets are counted live.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::seam::{Clock, WallMs};
use basalt_engine::units::{Incarnation, SetIndex};
use basalt_engine::usage::Usage;
use basalt_store::{Bucket, Error, Result, Store};
use futures_util::future::{join, join_all};

type Usages = BTreeMap<Incarnation, Usage>;

pub struct UsageSnapshot {
    pub used: Vec<(Bucket, Usage)>,
    /// Of the oldest count in the figures. `None`: there is none, and they are zero.
    pub counted_at: Option<WallMs>,
    /// Why the figures are not whole, or not those of the moment.
    pub failure: Option<Error>,
}

/// The last known usage of each erasure set, on one core. Clones share it.
#[derive(Clone, Default)]
pub struct UsageCache(Rc<RefCell<LastUsage>>);

#[derive(Default)]
struct LastUsage {
    buckets: Vec<Bucket>,
    sets: BTreeMap<usize, (WallMs, Usages)>,
}

impl UsageCache {
    pub async fn take(&self, store: &Store) -> UsageSnapshot {
        let buckets = store.buckets();
        let sets = join_all(store.sets().indexes().map(|set| buckets.usage_of_set(set)));
        let (buckets, sets) = join(buckets.list(), sets).await;
        self.sum(buckets, sets, store.runtime().wall())
    }

    /// The last known usage of each of the `sets` in use, over all buckets.
    pub(super) fn by_set(&self, sets: impl Iterator<Item = SetIndex>) -> BTreeMap<SetIndex, Usage> {
        let last = self.0.borrow();
        let total = |(at, set)| {
            let (_, usages) = last.sets.get(&at)?;
            let parts = last.buckets.iter().filter_map(|bucket| usages.get(&bucket.incarnation));
            Some((set, parts.fold(Usage::default(), |sum, part| sum.plus(*part))))
        };
        sets.enumerate().filter_map(total).collect()
    }

    pub fn sum(
        &self,
        buckets: Result<Vec<Bucket>>,
        sets: Vec<Result<Usages>>,
        now: WallMs,
    ) -> UsageSnapshot {
        let (mut last, mut failure) = (self.0.borrow_mut(), None);
        match buckets {
            Ok(buckets) => last.buckets = buckets,
            Err(error) => failure = Some(error),
        }
        if last.sets.keys().any(|at| *at >= sets.len()) {
            // A pool was removed, so the other sets have new places in the list.
            last.sets.clear();
        }
        for (set, reported) in sets.into_iter().enumerate() {
            match reported {
                Ok(usages) => drop(last.sets.insert(set, (now, usages))),
                Err(error) => failure = Some(error),
            }
        }
        let used = |bucket: &Bucket| {
            let parts =
                last.sets.values().filter_map(|(_, usages)| usages.get(&bucket.incarnation));
            (bucket.clone(), parts.fold(Usage::default(), |sum, part| sum.plus(*part)))
        };
        let counted_at = last.sets.values().map(|(at, _)| at.0).min().map(WallMs);
        UsageSnapshot { used: last.buckets.iter().map(used).collect(), counted_at, failure }
    }
}
