//! The feature levels of a deployment, and the message version and drive format of each
//! (`docs/internals/cluster.md`, "Feature levels").
//!
//! Invariant: a deployment reaches a level only after all its nodes have supported it, and never
//! returns to a lower one.

/// What every node of a deployment understands. Each level includes the earlier ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FeatureLevel {
    /// Format 1 builds may be among the nodes.
    #[default]
    Initial,
    /// Set maps have generations, and records may have extensions. Release 0.1.0 ends here.
    Generations,
    /// Any erasure set may hold cluster records, queued events and replication tasks.
    ClusterRecords,
    /// Pools may be removed, and records may refer to MinIO's files. Release 0.2.0 ends here.
    Migrations,
    /// Payloads may be compressed, keys wrapped by a key service, and events sent to brokers.
    /// Release 0.3.0 ends here.
    Compression,
    /// A key that is lost stays stored beside the one that replaces it. Release 0.4.0 ends here.
    KeyReplacement,
    /// A bucket may be marked as training data.
    TrainingData,
}

/// One row per level, in order: its message version, drive format and format code.
const LEVELS: &[(FeatureLevel, u8, Option<u16>, Option<u32>)] = &[
    (FeatureLevel::Initial, 2, None, None),
    (FeatureLevel::Generations, 6, None, None),
    (FeatureLevel::ClusterRecords, 9, Some(5), None),
    (FeatureLevel::Migrations, 10, Some(6), Some(1)),
    (FeatureLevel::Compression, 12, Some(7), Some(2)),
    (FeatureLevel::KeyReplacement, 13, Some(8), Some(3)),
    (FeatureLevel::TrainingData, 16, Some(9), Some(4)),
];

/// The generation of a new deployment's maps. A later one means that keys may have been purged, and that
/// a conversion from MinIO has ended.
pub const FIRST_GENERATION: u32 = 1;

/// The newest drive format that this build opens.
pub const NEWEST_FORMAT: u16 = FeatureLevel::NEWEST.drive_format().expect("drives store it");

impl FeatureLevel {
    pub const NEWEST: Self = LEVELS[LEVELS.len() - 1].0;

    /// The highest level that meets `condition`, or else the initial one.
    pub fn highest(condition: impl Fn(Self) -> bool) -> Self {
        LEVELS.iter().map(|row| row.0).rfind(|level| condition(*level)).unwrap_or_default()
    }

    /// The message version that every node supports at this level.
    pub const fn message_version(self) -> u8 {
        LEVELS[self as usize].1
    }

    /// The drive format that stores this level, and that earlier releases refuse to open.
    pub const fn drive_format(self) -> Option<u16> {
        LEVELS[self as usize].2
    }

    /// Identifies the level in the command to format drives, if a deployment can start at it. It
    /// takes the place of the maps' generation there, which is [`FIRST_GENERATION`].
    pub const fn format_code(self) -> Option<u32> {
        LEVELS[self as usize].3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_ascend_and_the_newest_has_a_format_code() {
        assert!(LEVELS.iter().enumerate().all(|(index, row)| row.0 as usize == index));
        assert!(LEVELS.is_sorted_by(|a, b| a.1 < b.1));
        assert!(LEVELS.is_sorted_by(|a, b| a.2.is_none() || a.2 < b.2));
        assert!(LEVELS.is_sorted_by(|a, b| a.3.is_none() || a.3 < b.3));
        assert!(FeatureLevel::NEWEST.format_code().is_some());
    }
}
