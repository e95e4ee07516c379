//! Decides whether a backup fits onto the drives, which may share file systems.

/// Left for the file system's own records and the markers: a share of the data, and a fixed amount.
const SPARE_DIVISOR: u64 = 200;
pub(super) const SPARE_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy)]
pub(super) struct Room {
    pub(super) file_system: u64,
    pub(super) free_bytes: u64,
    /// The bytes that the removal of the old drive frees.
    pub(super) old_bytes: u64,
}

/// The file system of the drive with this index needs more than it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Shortage {
    pub(super) drive: usize,
    pub(super) needed_bytes: u64,
    pub(super) available_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fit {
    Beside,
    /// The backup fits only once the old drives are removed.
    InPlace(Shortage),
    Never(Shortage),
}

pub(super) fn with_spare(data_bytes: u64) -> u64 {
    data_bytes.saturating_add(data_bytes / SPARE_DIVISOR + SPARE_BYTES)
}

/// `bytes` has the space that each drive needs.
pub(super) fn fit(rooms: &[Room], bytes: &[u64]) -> Fit {
    let shortage = |counts_old: bool| {
        rooms.iter().enumerate().find_map(|(drive, room)| {
            let (mut needed_bytes, mut available_bytes) = (0u64, room.free_bytes);
            for (index, other) in rooms.iter().enumerate() {
                if other.file_system == room.file_system {
                    if let Some(data @ 1..) = bytes.get(index).copied() {
                        needed_bytes = needed_bytes.saturating_add(with_spare(data));
                    }
                    available_bytes += if counts_old { other.old_bytes } else { 0 };
                }
            }
            (needed_bytes > available_bytes).then_some(Shortage {
                drive,
                needed_bytes,
                available_bytes,
            })
        })
    };
    match (shortage(true), shortage(false)) {
        (Some(shortage), _) => Fit::Never(shortage),
        (None, Some(shortage)) => Fit::InPlace(shortage),
        (None, None) => Fit::Beside,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drives_on_one_file_system_share_its_space() {
        let room = |file_system| Room { file_system, free_bytes: 10 << 30, old_bytes: 4 << 30 };
        let (apart, together) = ([room(1), room(2)], [room(1), room(1)]);
        assert_eq!(fit(&apart, &[8 << 30; 2]), Fit::Beside);
        assert!(matches!(fit(&together, &[8 << 30; 2]), Fit::InPlace(_)));
        assert!(matches!(fit(&together, &[9 << 30; 2]), Fit::Never(_)));
        assert!(matches!(fit(&apart, &[0, 12 << 30]), Fit::InPlace(Shortage { drive: 1, .. })));
        assert!(matches!(fit(&apart, &[15 << 30]), Fit::Never(Shortage { drive: 0, .. })));
    }
}
