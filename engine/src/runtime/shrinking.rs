//! Returns a core's unused arena and allocator memory to the kernel. mimalloc does that by itself
//! only in the course of allocating, so a node that falls idle would keep what it freed last.

use std::time::Duration;

use mimalloc as _;

use super::GlommioRuntime;
use crate::seam::Clock;

const INTERVAL: Duration = Duration::from_secs(10);

unsafe extern "C" {
    /// Takes in what other threads have freed of this one's, and gives back pages that have been free for a second.
    safe fn mi_collect(force: bool);
}

/// Runs for as long as the core does.
pub(super) async fn shrink(runtime: GlommioRuntime) {
    loop {
        runtime.sleep(INTERVAL).await;
        runtime.arena().shrink();
        mi_collect(false);
    }
}
