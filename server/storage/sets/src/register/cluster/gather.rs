//! Queries several erasure sets at once, without waiting for sets that are not needed.

use std::time::Duration;

use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::SetIndex;
use basalt_net::cross_set::Members;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::ClusterRecords;
use crate::error::{Error, Result};
use crate::sets::query::HEDGE_DELAY_MAX;

/// How long a writer waits for the remaining sets. A set that it leaves out needs repair.
const WRITE_PATIENCE: Duration = Duration::from_millis(500);
/// How long a reader waits for them before it rewrites a record.
const REWRITE_PATIENCE: Duration = Duration::from_secs(2);
/// The wait for sets that seem to be unavailable is the usual wait divided by this.
const SUSPECT_DIVISOR: u32 = 25;

/// The sets to query, in order of preference.
pub(super) struct Targets {
    sets: Vec<SetIndex>,
    /// How many are queried at first. The number doubles while the replies are late or too few.
    first: usize,
    patience: Duration,
    /// Whether sets with slow drives are awaited for as long as others.
    awaits_suspects: bool,
}

impl Targets {
    pub(super) fn all(sets: impl Iterator<Item = SetIndex>) -> Self {
        let sets: Vec<_> = sets.collect();
        Self { first: sets.len(), sets, patience: WRITE_PATIENCE, awaits_suspects: false }
    }

    pub(super) fn awaiting_slow_sets(self) -> Self {
        Self { patience: REWRITE_PATIENCE, awaits_suspects: true, ..self }
    }
}

pub struct Gathered<T> {
    pub replies: Vec<T>,
    pub errors: Vec<Error>,
}

impl<T> Gathered<T> {
    /// Why the replies did not suffice.
    pub(super) fn error(&self) -> Error {
        self.errors.first().cloned().unwrap_or(Error::Busy)
    }
}

impl ClusterRecords {
    /// The sets to query for a read. They start at a random member, so that all sets share the
    /// load.
    pub(super) fn read_targets(&self, members: Members) -> Targets {
        let first = if members.is_changing() {
            members.count().into()
        } else {
            members.read_quorum().max(2)
        };
        self.some_of(self.sets().member_sets(members).collect(), first)
    }

    pub(super) fn all_members(&self, members: Members) -> Targets {
        Targets::all(self.sets().member_sets(members))
    }

    pub(super) fn is_write_quorum(
        &self,
        members: Members,
        sets: impl Iterator<Item = SetIndex> + Clone,
    ) -> bool {
        members.is_write_quorum(sets.map(|set| self.sets().rank(members, set)))
    }

    pub(super) fn some_of(&self, mut sets: Vec<SetIndex>, first: usize) -> Targets {
        if sets.len() > 1 {
            let start = self.runtime().random_u64() % sets.len() as u64;
            sets.rotate_left(start as usize);
            sets.sort_by_cached_key(|set| self.is_suspect(*set));
        }

        Targets { sets, first, patience: HEDGE_DELAY_MAX, awaits_suspects: false }
    }

    /// Returns when all queried sets have replied, or soon after the replies suffice.
    pub(super) async fn gather<'a, T>(
        &self,
        Targets { sets, first, patience, awaits_suspects }: Targets,
        query: &dyn Fn(SetIndex) -> LocalBoxFuture<'a, Result<T>>,
        suffice: &dyn Fn(&[T]) -> bool,
    ) -> Gathered<T> {
        let mut gathered = Gathered { replies: Vec::new(), errors: Vec::new() };
        let (mut in_flight, mut awaited) = (FuturesUnordered::new(), Vec::new());
        let (mut queried, mut wanted) = (0, first);
        loop {
            for &set in sets.iter().take(wanted).skip(queried) {
                in_flight.push(query(set).map(move |reply| (set, reply)));
                awaited.push(set);
                queried += 1;
            }
            let has_enough = suffice(&gathered.replies);
            let next = if has_enough || queried < sets.len() {
                let are_suspect =
                    !awaits_suspects && awaited.iter().all(|set| self.is_suspect(*set));
                let wait = if are_suspect { patience / SUSPECT_DIVISOR } else { patience };
                self.runtime().timeout(wait, in_flight.next()).await.flatten()
            } else {
                in_flight.next().await
            };
            match next {
                Some((set, reply)) => {
                    awaited.retain(|other| *other != set);
                    match reply {
                        Ok(reply) => gathered.replies.push(reply),
                        Err(error) => gathered.errors.push(error),
                    }
                }
                None if has_enough || queried == sets.len() => return gathered,
                None => wanted *= 2,
            }
        }
    }

    /// Whether too many of the set's drives have recently failed or been slow.
    fn is_suspect(&self, set: SetIndex) -> bool {
        let prompt = self.sets().voting_drives(set) - self.sets().backed_off(set);
        prompt.len() < self.sets().quorums(set).read
    }
}
