//! Divides the references of a tier among the owners of the erasure sets. Each sweeps those on its
//! set, and a range of those that are cluster records. Their names are random ids, so equal ranges
//! hold about equally many.
//!
//! The division only avoids duplicate work. Any number of sweeps may visit a reference at once.

use basalt_engine::units::SetIndex;
use basalt_net::wire::message::VERSION_SWEEP_SHARES;
use basalt_store::Feature;

use super::Tiering;
use super::reference::MINIO_PREFIX;

/// One of `count` equal parts of a tier's references.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SweepShare {
    pub(super) index: usize,
    pub(super) count: usize,
}

/// The names between two bounds, which are shorter than any name.
pub(super) struct NameRange {
    pub start: String,
    pub end: Option<String>,
}

impl SweepShare {
    pub const WHOLE: Self = Self { index: 0, count: 1 };

    pub(super) fn ranges(self) -> Vec<NameRange> {
        if self == Self::WHOLE {
            return vec![NameRange { start: String::new(), end: None }];
        }
        let bound = |index: usize| format!("{:08x}", ((index as u64) << 32) / self.count as u64);
        let start = if self.index == 0 { String::new() } else { bound(self.index) };
        let end = (self.index + 1 < self.count).then(|| bound(self.index + 1));
        let of_minio = NameRange {
            start: format!("{MINIO_PREFIX}{start}"),
            end: end.as_ref().map(|end| format!("{MINIO_PREFIX}{end}")),
        };
        vec![NameRange { start, end: end.or_else(|| Some(MINIO_PREFIX.to_owned())) }, of_minio]
    }
}

impl Tiering {
    /// Whether new references are stored per set: always, except during an upgrade from a release that
    /// knows only cluster records.
    pub(super) fn uses_set_references(&self) -> bool {
        let sets = self.store.sets();
        sets.supports(Feature::TASKS_PER_SET) && sets.connected_peers_support(VERSION_SWEEP_SHARES)
    }

    /// Whether references are swept per set.
    fn is_divided(&self) -> bool {
        self.store.sets().indexes().count() > 1 && self.uses_set_references()
    }

    /// The share that the owner of `set` sweeps, or with `None` the deployment's owner. The latter
    /// sweeps everything unless the sweep is divided.
    pub fn sweep_share(&self, set: Option<SetIndex>) -> Option<SweepShare> {
        let (sets, is_divided) = (self.store.sets(), self.is_divided());
        match set {
            None => (!is_divided).then_some(SweepShare::WHOLE),
            Some(set) => {
                let index = sets.indexes().position(|other| other == set)?;
                is_divided.then(|| SweepShare { index, count: sets.indexes().count() })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_in_exactly_one_share() {
        for count in [1, 2, 3, 16, 48] {
            let ranges = (0..count).flat_map(|index| SweepShare { index, count }.ranges());
            let ranges = Vec::from_iter(ranges);
            let steps = (0..96).map(|step| ((step << 32) / 96) << 96);
            for id in steps.flat_map(|id: u128| [id, id.wrapping_sub(1)]) {
                for name in [format!("{id:032x}"), format!("{MINIO_PREFIX}{id:032x}")] {
                    let has_name = |range: &&NameRange| {
                        range.start < name && range.end.as_ref().is_none_or(|end| name < *end)
                    };
                    assert_eq!(ranges.iter().filter(has_name).count(), 1, "{name} of {count}");
                }
            }
        }
    }
}
