//! Finds or formats the drives before a node serves.

pub(super) mod distributed;
pub(super) mod drive_paths;
pub(super) mod new_drives;
pub(super) mod standalone;
pub(crate) mod takeover;
