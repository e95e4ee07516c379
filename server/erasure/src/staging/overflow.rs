//! Chooses another erasure set for a new payload if its key's set is nearly full and the deployment has
//! several pools (`docs/internals/overflow.md`). It owns this core's view of the sets' free space.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use futures_util::future::{LocalBoxFuture, join_all};

use super::Stager;
use crate::api::StorageClass;
use crate::error::Result;
use crate::format::overflow;
use crate::payload::layout::{self, Content};
use crate::placement::KeyLocation;

/// A set overflows when less than this part of a drive is free. The rest is left for records, small
/// objects and conversion, and for writes that a core's measurement does not include yet.
const MARGIN_DIVISOR: u64 = 32;
/// The margins that a set needs to take another set's payloads, and to take its own back.
const MARGINS_TO_RECEIVE: u64 = 2;
const MARGINS_TO_RETURN: u64 = 3;
/// A measurement lasts until a drive that fills at this rate could have reached its margin.
const FILL_BYTES_PER_MS: u64 = 2 << 20;
const LIFETIME_MS: (u64, u64) = (100, 30_000);
/// The lifetime of the result that a set is full, or has no write quorum.
const RECHECK: Duration = Duration::from_secs(1);
const MEASUREMENT_DEADLINE: Duration = Duration::from_secs(1);

/// In bytes on the fullest drive of a set.
#[derive(Clone, Copy)]
struct Space {
    free: u64,
    margin: u64,
}

impl Space {
    fn above(self, margins: u64) -> u64 {
        self.free.saturating_sub(margins * self.margin)
    }
}

#[derive(Clone, Copy)]
struct Measurement {
    at: Moment,
    /// `None` without a write quorum.
    space: Option<Space>,
}

impl Measurement {
    fn lifetime(self) -> Duration {
        match self.space.map_or(0, |space| space.above(1)) {
            0 => RECHECK,
            bytes => Duration::from_millis(
                (bytes / FILL_BYTES_PER_MS).clamp(LIFETIME_MS.0, LIFETIME_MS.1),
            ),
        }
    }
}

#[derive(Default)]
pub(super) struct SpaceCache(RefCell<BTreeMap<SetIndex, Measurement>>);

impl SpaceCache {
    /// `None` if the caller has to measure. Other requests use a slightly expired result meanwhile.
    fn get(&self, set: SetIndex, now: Moment) -> Option<Measurement> {
        let mut all = self.0.borrow_mut();
        let known = all.get_mut(&set)?;
        let (age, lifetime) = (now.since(known.at), known.lifetime());
        if (lifetime..2 * lifetime).contains(&age) {
            known.at = now;
        }
        (age < lifetime).then_some(*known)
    }

    fn subtract(&self, layout: &Layout) {
        let mut all = self.0.borrow_mut();
        if let Some(space) = all.get_mut(&SetIndex(layout.set)).and_then(|it| it.space.as_mut()) {
            space.free = space.free.saturating_sub(layout.shard_bytes());
        }
    }
}

/// The entry at `position` if the entries are laid end to end, each as long as its weight.
fn weighted_choice(weights: &[(SetIndex, u64)], position: u64) -> Option<SetIndex> {
    let mut rest = position.checked_rem(weights.iter().map(|(_, weight)| weight).sum())?;
    let (set, _) = weights.iter().find(|(_, weight)| {
        let is_chosen = rest < *weight;
        rest = rest.saturating_sub(*weight);
        is_chosen
    })?;
    Some(*set)
}

impl Stager {
    /// Returns `layout`, or one on another set if only that has room for the payload of `key`.
    pub async fn with_room(
        &self,
        key: &Key,
        class: StorageClass,
        layout: Option<Layout>,
    ) -> Option<Layout> {
        match layout {
            Some(layout) if self.sets().may_rebalance() && !layout.is_co_staged() => {
                Some(self.place_by_space(key, class, layout).await)
            }
            layout => layout,
        }
    }

    /// Whether overflowed payloads may be copied back to `set`.
    pub fn has_room_to_return(&self, set: SetIndex) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            self.space(set).await.is_some_and(|space| space.above(MARGINS_TO_RETURN) > 0)
        })
    }

    fn place_by_space<'a>(
        &'a self,
        key: &'a Key,
        class: StorageClass,
        mut layout: Layout,
    ) -> LocalBoxFuture<'a, Layout> {
        Box::pin(async move {
            let space = self.space(SetIndex(layout.set)).await;
            if space.is_some_and(|space| space.above(1) < layout.shard_bytes()) {
                match self.layout_elsewhere(key, class, &layout).await {
                    Ok(elsewhere) => layout = elsewhere.unwrap_or(layout),
                    Err(error) => {
                        tracing::debug!(set = layout.set, %error, "no other set takes the payload");
                    }
                }
            }
            self.state.spaces.subtract(&layout);
            layout
        })
    }

    /// Chooses among the other sets in proportion to their free space.
    async fn layout_elsewhere(
        &self,
        key: &Key,
        class: StorageClass,
        own: &Layout,
    ) -> Result<Option<Layout>> {
        let registers = self.registers().for_records();
        let assignment = registers.assignment().await?;
        let others =
            self.sets().indexes().filter(|set| set.0 != own.set && !assignment.is_leaving(*set));
        let weigh = async |set| {
            let room = self.space(set).await?.above(MARGINS_TO_RECEIVE);
            let bytes = room.saturating_mul(self.data_drives(set, class));
            (bytes >= own.bytes).then_some((set, bytes))
        };
        let weights: Vec<_> = join_all(others.map(weigh)).await.into_iter().flatten().collect();
        let Some(set) = weighted_choice(&weights, self.runtime().random_u64()) else {
            return Ok(None);
        };
        if usize::from(set.0) >= assignment.sets() {
            self.sets().record_count().await?;
        }
        registers.exclude_older_releases("writing to another pool").await?;
        let answered = registers.read_key(set, &overflow::key(key, own.payload)).await?.answered;
        let first_drive = DriveIndex(own.order[0] % self.sets().drive_count(set) as u8);
        let params = self.layout_params(KeyLocation { set, first_drive }, class, answered)?;
        Ok(Some(layout::choose(own.payload, Content::of(own), params)))
    }

    fn data_drives(&self, set: SetIndex, class: StorageClass) -> u64 {
        self.sets().drive_count(set) as u64 - u64::from(self.sets().parity(set, class))
    }

    async fn space(&self, set: SetIndex) -> Option<Space> {
        let at = self.runtime().now();
        if let Some(known) = self.state.spaces.get(set, at) {
            return known.space;
        }
        let space = self.measure(set).await;
        let measurement = Measurement { at: self.runtime().now(), space };
        self.state.spaces.0.borrow_mut().insert(set, measurement);
        space
    }

    /// Waits only for a write quorum, so that a slow drive delays no request.
    async fn measure(&self, set: SetIndex) -> Option<Space> {
        let sets = self.sets();
        let requests = sets.occupied(set).iter().map(|drive| (drive, Request::Status)).collect();
        let mut replies = sets.mailbox().send(set, requests);
        let deadline = self.runtime().now().plus(MEASUREMENT_DEADLINE);
        // A drive's capacity leaves out MinIO's files, but the set's share includes them.
        let share = self.registers().assignment_cache().known().share_bytes(set);
        let mut capacity = share / self.data_drives(set, StorageClass::Standard);
        let (mut free, mut answers) = (u64::MAX, 0);
        while answers < sets.quorums(set).accept {
            if let (_, Reply::Status(status)) = sets.next_before(&mut replies, deadline).await? {
                (free, capacity) =
                    (free.min(status.free_bytes), capacity.max(status.capacity_bytes));
                answers += 1;
            }
        }
        Some(Space { free, margin: capacity / MARGIN_DIVISOR })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_chosen_in_proportion_to_their_weights() {
        let weights = [(SetIndex(1), 2), (SetIndex(2), 0), (SetIndex(4), 1)];
        let chosen = (0..4).map(|position| weighted_choice(&weights, position).map(|set| set.0));
        assert_eq!(Vec::from_iter(chosen), [Some(1), Some(1), Some(4), Some(1)]);
        assert_eq!(weighted_choice(&[], 7), None);
    }
}
