//! Chooses another erasure set for a new payload if its key's set is nearly full and the deployment has
//! several pools (`docs/internals/overflow.md`).

use basalt_engine::record::Layout;
use basalt_engine::seam::Random;
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use futures_util::future::{LocalBoxFuture, join_all};

use super::Stager;
use crate::api::StorageClass;
use crate::error::{Error, Result};
use crate::format::overflow;
use crate::payload::layout::{self, Content};
use crate::placement::KeyLocation;

/// The margins that a set needs to take another set's payloads, and to take its own back.
const MARGINS_TO_RECEIVE: u64 = 2;
const MARGINS_TO_RETURN: u64 = 3;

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
    /// Returns `layout`, or one on another set if only that has room for the payload of `key`. Fails if
    /// a decommission needs the space.
    pub async fn with_room(
        &self,
        key: &Key,
        class: StorageClass,
        layout: Option<Layout>,
    ) -> Result<Option<Layout>> {
        match layout {
            Some(layout) if self.sets().may_rebalance() => {
                if layout.is_co_staged() && self.leaving_sets().is_none() {
                    return Ok(Some(layout));
                }
                self.place_by_space(key, class, layout).await.map(Some)
            }
            layout => Ok(layout),
        }
    }

    /// Whether overflowed payloads may be copied back to `set`.
    pub fn has_room_to_return(&self, set: SetIndex) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            self.space(set).await.is_some_and(|space| space.above(MARGINS_TO_RETURN) > 0)
        })
    }

    pub(super) fn is_leaving(&self, layout: &Layout) -> bool {
        self.registers().assignment_cache().known().is_leaving(SetIndex(layout.set))
    }

    /// For a payload whose set began to leave while it was staged, so that the decommission has not counted it.
    pub(super) fn require_room_to_move<'a>(
        &'a self,
        layout: &'a Layout,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (own, assignment) =
                (SetIndex(layout.set), self.registers().assignment_cache().known());
            if self.space(own).await.is_none_or(|space| layout.shard_bytes() <= space.reserve) {
                return Ok(());
            }
            for set in self.sets().indexes().filter(|set| !assignment.is_leaving(*set)) {
                let room = self.space(set).await.map_or(0, |space| space.above(MARGINS_TO_RECEIVE));
                // Half of the room is left for the data that was counted.
                if room / 2 * self.data_drives(set, StorageClass::Standard) >= layout.bytes {
                    return Ok(());
                }
            }
            Err(Error::Full { set: own })
        })
    }

    fn place_by_space<'a>(
        &'a self,
        key: &'a Key,
        class: StorageClass,
        mut layout: Layout,
    ) -> LocalBoxFuture<'a, Result<Layout>> {
        Box::pin(async move {
            let set = SetIndex(layout.set);
            let space = self.space(set).await;
            let is_short = space.is_some_and(|space| space.above(1) < layout.shard_bytes());
            // The reserve is too small for a later copy of this payload, so it goes to a set that stays.
            let is_immovable = self.is_leaving(&layout)
                && space.is_some_and(|space| space.reserve < layout.shard_bytes());
            if (is_short || is_immovable) && !layout.is_co_staged() {
                match self.layout_elsewhere(key, class, &layout).await {
                    Ok(None) if is_immovable => return Err(Error::Full { set }),
                    Ok(elsewhere) => layout = elsewhere.unwrap_or(layout),
                    Err(error) => {
                        tracing::debug!(set = layout.set, %error, "no other set takes the payload");
                    }
                }
            }
            self.take_space(&layout).await?;
            Ok(layout)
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
        self.layout_on(set, key, class, own).await.map(Some)
    }

    /// The layout of the payload of `key` if it overflows to `set`. `own` is that on the key's set.
    pub async fn layout_on(
        &self,
        set: SetIndex,
        key: &Key,
        class: StorageClass,
        own: &Layout,
    ) -> Result<Layout> {
        let registers = self.registers().for_records();
        registers.exclude_older_releases("writing to another pool").await?;
        let answered = registers.read_key(set, &overflow::key(key, own.payload)).await?.answered;
        let first_drive = DriveIndex(own.order[0] % self.sets().drive_count(set) as u8);
        let params = self.layout_params(KeyLocation { set, first_drive }, class, answered)?;
        Ok(layout::choose(own.payload, Content::of(own), params))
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
