//! Returns a core's unused arena, allocator and stack memory to the kernel. mimalloc does that by
//! itself only in the course of allocating, so a node that falls idle would keep what it freed last.

use std::ffi::c_long;
use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mimalloc::sys::{mi_option_arena_purge_min_size, mi_option_purge_delay, mi_option_t};

use super::CoreRuntime;
use super::huge_pages::page_bytes;
use crate::seam::Clock;

const INTERVAL: Duration = Duration::from_secs(10);

/// The pause after each slab, so that a large arena does not delay requests.
const SLAB_PAUSE: Duration = Duration::from_millis(2);

static IS_PROCESS_IDLE: AtomicBool = AtomicBool::new(false);

/// A changed option of the allocator, which is restored on drop.
pub(super) struct AllocatorOption {
    option: mi_option_t,
    original: c_long,
}

impl AllocatorOption {
    /// Returns free pages to the kernel at once, before a small allocation can reuse and so keep them.
    pub(super) fn purge_at_once() -> Self {
        Self::set(mi_option_purge_delay, 0)
    }

    /// By default the allocator returns only free ranges of the size of a huge page.
    pub(super) fn purge_small_ranges() -> Self {
        Self::set(mi_option_arena_purge_min_size, (page_bytes() >> 10) as c_long)
    }

    fn set(option: mi_option_t, value: c_long) -> Self {
        let original = mimalloc::option_get(option);
        mimalloc::option_set(option, value);
        Self { option, original }
    }
}

impl Drop for AllocatorOption {
    fn drop(&mut self) {
        mimalloc::option_set(self.option, self.original);
    }
}

/// While the process is idle, its cores keep no free pages for reuse.
pub(super) fn set_process_idle(is_idle: bool) {
    IS_PROCESS_IDLE.store(is_idle, Ordering::Relaxed);
}

/// Returns the allocator's free pages to the kernel, except those that other threads keep.
pub(super) fn release_free_pages() {
    mimalloc::collect(true);
}

/// Returns the pages of this thread's stack that only earlier, deeper calls have used.
#[inline(never)]
fn release_stack() {
    let (mut attributes, mut lowest, mut bytes) = (MaybeUninit::uninit(), std::ptr::null_mut(), 0);
    // SAFETY: the attributes are used only if they were initialised, and are destroyed once.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return;
        }
        libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut lowest, &raw mut bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
    }
    let free_bytes = (&raw const bytes).addr().wrapping_sub(lowest.addr());
    let margin_bytes = 2 * page_bytes();
    if (margin_bytes..bytes).contains(&free_bytes) {
        // SAFETY: the stack grows downwards, so no frame is in this range. The margin has one page
        // for this call's frames, and one because the kernel rounds the length up.
        unsafe { libc::madvise(lowest, free_bytes - margin_bytes, libc::MADV_DONTNEED) };
    }
}

/// Runs for as long as the core does.
pub(super) async fn shrink(runtime: CoreRuntime) {
    loop {
        runtime.sleep(INTERVAL).await;
        let is_idle = IS_PROCESS_IDLE.load(Ordering::Relaxed);
        // This also takes in what other threads have freed of this one's memory.
        mimalloc::collect(is_idle);
        if is_idle {
            release_stack();
        }
        runtime.arena().end_interval();
        while runtime.arena().release_slab() {
            runtime.sleep(SLAB_PAUSE).await;
        }
    }
}
