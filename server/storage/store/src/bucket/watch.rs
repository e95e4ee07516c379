//! Lets a worker follow the list of buckets without reading it while it stays the same.

use basalt_engine::units::SetIndex;
use basalt_sets::api::Bucket;
use basalt_sets::error::Result;
use basalt_sets::register::bucket_record::bucket_key;
use basalt_sets::sets::changes::ChangeFeeds;
use futures_util::future::LocalBoxFuture;

use super::Buckets;

/// Watches a read quorum of sets, one of which stores every acknowledged change of a bucket.
#[derive(Default)]
pub struct BucketWatch {
    first_set: u16,
    feeds: ChangeFeeds,
    is_current: bool,
}

impl BucketWatch {
    /// Watches `set` and the next ones, so that the workers of different sets share the load.
    pub fn starting_at(set: SetIndex) -> Self {
        Self { first_set: set.0, ..Self::default() }
    }
}

impl Buckets {
    /// As [`Self::list`], or `None` if no bucket has changed since `watch` last returned the list.
    pub fn list_if_changed<'a>(
        &'a self,
        watch: &'a mut BucketWatch,
    ) -> LocalBoxFuture<'a, Result<Option<Vec<Bucket>>>> {
        Box::pin(async move {
            if self.registers().cluster_records().are_on_all_sets() {
                let members = self.sets().record_members();
                let mut watched = Vec::from_iter(self.sets().member_sets(members));
                watched.sort_by_key(|set| set.0 < watch.first_set);
                watched.truncate(members.read_quorum());
                let changed = watch.feeds.poll(self.sets(), &watched).await;
                if watch.is_current && !changed.has_range(&bucket_key("")) {
                    return Ok(None);
                }
            }
            watch.is_current = false;
            let buckets = self.list().await?;
            watch.is_current = true;
            Ok(Some(buckets))
        })
    }
}
