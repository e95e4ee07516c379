//! The capacity of an erasure set, including the drives that are offline.
//!
//! An offline drive still holds its data, so it counts with the figures that it last reported. A
//! drive that has not reported since this node started counts as the mean of the others, because
//! the drives of a set fill evenly.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_engine::units::{DriveIndex, SetIndex};
use serde::Serialize;

use super::SetState;
use crate::drives::is_previous;
use crate::layout::DeploymentInventory;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Capacity {
    pub total_bytes: u64,
    pub used_bytes: u64,
    /// Excludes the parity of class STANDARD.
    pub usable_free_bytes: u64,
    /// The drives whose figures are not current.
    pub offline_drives: usize,
}

#[derive(Clone, Copy)]
struct DriveSpace {
    total_bytes: u64,
    used_bytes: u64,
}

/// For each drive that shares its directory during a reshape, the set of the other drive.
pub(super) struct SharedSpace(BTreeMap<(SetIndex, DriveIndex), SetIndex>);

impl SharedSpace {
    pub(super) fn of(places: &DeploymentInventory) -> Self {
        let (mut seen, mut twins) = (BTreeMap::new(), BTreeMap::new());
        for (set, drives) in (0..).map(SetIndex).zip(&places.drives) {
            for (position, drive) in (0..).map(DriveIndex).zip(drives) {
                let path = Path::new(&drive.path);
                let directory = path.parent().filter(|_| is_previous(path)).unwrap_or(path);
                if let Some(other) = seen.insert((drive.node, directory), (set, position)) {
                    twins.extend([(other, set), ((set, position), other.0)]);
                }
            }
        }
        Self(twins)
    }

    /// Both drives report all free space of their directory. Each gets half, so that sums are right.
    pub(super) fn divide(&self, state: &mut SetState, is_in_use: impl Fn(SetIndex) -> bool) {
        for (position, status) in &mut state.drives {
            if self.0.get(&(state.set, *position)).is_some_and(|other| is_in_use(*other)) {
                let half = status.free_bytes / 2;
                status.free_bytes -= half;
                status.capacity_bytes = status.capacity_bytes.saturating_sub(half);
            }
        }
    }
}

/// The last figures of each drive of one set, by position.
#[derive(Clone, Default)]
pub(super) struct LastReported(Vec<Option<DriveSpace>>);

impl LastReported {
    /// `None` until a drive of the set has reported.
    pub(super) fn update(&mut self, set: &SetState) -> Option<Capacity> {
        let drives = set.members.len();
        self.0.resize(drives, None);
        // A damaged or joining drive does not know what its position holds.
        let online =
            set.drives.iter().filter(|(position, _)| set.drive_state(*position).is_online());
        for (position, status) in online {
            self.0[usize::from(position.0)] = Some(DriveSpace {
                total_bytes: status.capacity_bytes,
                used_bytes: status.capacity_bytes.saturating_sub(status.free_bytes),
            });
        }
        let known = || self.0.iter().flatten();
        let of_all = |sum: u64| (sum * drives as u64).checked_div(known().count() as u64);
        let total_bytes = of_all(known().map(|drive| drive.total_bytes).sum())?;
        let used_bytes = of_all(known().map(|drive| drive.used_bytes).sum())?;
        Some(Capacity {
            total_bytes,
            used_bytes,
            usable_free_bytes: (total_bytes - used_bytes) / drives as u64 * set.data_drives as u64,
            offline_drives: drives - set.online(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::testing::set;

    #[test]
    fn used_capacity_stays_when_drives_go_offline() {
        let mut last = LastReported::default();
        let mut used =
            |set: SetState| last.update(&set).map(|it| (it.used_bytes, it.offline_drives));
        assert_eq!(used(set(0, 4, &[], &[])), None);
        assert_eq!(used(set(0, 4, &[0], &[])), Some((2400, 3)), "estimated from one drive");
        let mut all = set(0, 4, &[0, 1, 2, 3], &[]);
        all.drives[3].1.free_bytes -= 100;
        assert_eq!(used(all), Some((2500, 0)));
        assert_eq!(used(set(0, 4, &[0, 1], &[])), Some((2500, 2)));
        assert_eq!(used(set(0, 4, &[], &[])), Some((2500, 4)));
    }
}
