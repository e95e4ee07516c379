//! A map from the drives of one erasure set to large values, which an insertion does not move.

use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SET_DRIVES_MAX};

/// Iterates in the order of drives, so no result depends on the order of insertions.
#[derive(Clone, Debug)]
pub struct DriveMap<T> {
    drives: DriveSet,
    /// For each drive, the index of its value.
    places: [u8; SET_DRIVES_MAX],
    values: Vec<T>,
}

impl<T> DriveMap<T> {
    pub fn with_capacity(drives: usize) -> Self {
        Self {
            drives: DriveSet::EMPTY,
            places: [0; SET_DRIVES_MAX],
            values: Vec::with_capacity(drives),
        }
    }

    #[inline]
    pub fn insert(&mut self, drive: DriveIndex, value: T) {
        let place = &mut self.places[usize::from(drive.0)];
        if self.drives.contains(drive) {
            self.values[usize::from(*place)] = value;
        } else {
            self.drives.insert(drive);
            *place = self.values.len() as u8;
            self.values.push(value);
        }
    }

    pub fn drives(&self) -> DriveSet {
        self.drives
    }

    pub fn get(&self, drive: DriveIndex) -> Option<&T> {
        self.drives.contains(drive).then(|| self.value_of(drive))
    }

    pub fn iter(&self) -> impl Iterator<Item = (DriveIndex, &T)> {
        self.drives.iter().map(|drive| (drive, self.value_of(drive)))
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }

    fn value_of(&self, drive: DriveIndex) -> &T {
        &self.values[usize::from(self.places[usize::from(drive.0)])]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_each_drive_is_kept_in_the_order_of_drives() {
        let mut map = DriveMap::with_capacity(1);
        for (drive, value) in [(15, 'a'), (0, 'b'), (15, 'c'), (7, 'd')] {
            map.insert(DriveIndex(drive), value);
        }
        assert_eq!(String::from_iter(map.values()), "bdc");
        assert_eq!([7, 8].map(|drive| map.get(DriveIndex(drive))), [Some(&'d'), None]);
    }
}
