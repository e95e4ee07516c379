//! Finds the buckets: the directories that half the drives of an erasure set have.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, TryFutureExt};

use super::Call;
use crate::quorum::{SetVotes, Vote};
use crate::version::Name;
use crate::{Deployment, Result, path};

impl Deployment {
    /// Sorted by name.
    pub fn buckets(&self) -> Call<Vec<String>> {
        self.bucket_times().map_ok(|buckets| buckets.into_keys().collect()).boxed_local()
    }

    /// Each bucket with the earliest modification time of its directories, in nanoseconds.
    pub fn bucket_times(&self) -> Call<BTreeMap<String, u64>> {
        self.clone().find_buckets().boxed_local()
    }

    async fn find_buckets(self) -> Result<BTreeMap<String, u64>> {
        let ask = |drive| self.ask_directory(drive, Bytes::new());
        let ask_set = |set| join_all(self.drives_of(set).into_iter().map(ask));
        let (mut buckets, mut undecided) = (BTreeMap::<String, u64>::new(), Vec::new());
        let sets = self.0.sets.iter().copied();
        for (set, replies) in sets.clone().zip(join_all(sets.map(ask_set)).await) {
            let mut seen = BTreeMap::<&str, Vec<(u64, bool)>>::new();
            for (entries, is_healing) in replies.iter().flatten() {
                for entry in entries.iter().filter(|entry| !entry.is_file) {
                    if let Ok(name) = str::from_utf8(&entry.name)
                        && path::is_bucket(name)
                    {
                        seen.entry(name).or_default().push((entry.time_ns, *is_healing));
                    }
                }
            }
            let votes = replies.iter().map(|reply| match reply {
                Ok((_, is_healing)) => Vote::lacking(*is_healing),
                Err(error) => Vote::failed(error),
            });
            let set = SetVotes { set, name: Name::new("", b""), votes: votes.collect() };
            set.exclude_unseen_writes()?;
            let open = set.votes.iter().filter(|vote| vote.is_open()).count();
            let abstaining = set.votes.iter().filter(|vote| matches!(vote, Vote::Abstains)).count();
            for (name, copies) in seen {
                let possible = abstaining + copies.iter().filter(|(_, healing)| !healing).count();
                let counts_with = |more: usize| {
                    2 * (copies.len() + more) >= replies.len()
                        || 2 * (possible + more) > replies.len()
                };
                if counts_with(0) {
                    let earliest = buckets.entry(name.to_owned()).or_insert(u64::MAX);
                    *earliest = copies.iter().map(|(time, _)| *time).fold(*earliest, u64::min);
                } else if counts_with(open) {
                    undecided.push((name.to_owned(), set.unavailable()));
                }
            }
        }
        match undecided.into_iter().find(|(name, _)| !buckets.contains_key(name)) {
            Some((_, error)) => Err(error),
            None => Ok(buckets),
        }
    }
}
