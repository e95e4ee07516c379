//! Identifies this build: its release, its commit and the newest drive format that it opens.

use std::sync::LazyLock;

use basalt_engine::level::NEWEST_FORMAT;

pub(crate) const COMMIT: &str = env!("SOURCE_COMMIT");
pub(crate) const DRIVE_FORMAT: u16 = NEWEST_FORMAT;

pub(crate) fn full() -> &'static str {
    static FULL: LazyLock<String> = LazyLock::new(|| {
        format!(
            "{} (commit {COMMIT}, drive formats up to {DRIVE_FORMAT})",
            env!("CARGO_PKG_VERSION")
        )
    });
    &FULL
}
