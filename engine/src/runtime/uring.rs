//! Creates the io_uring rings of cores and drive threads.

use std::io;
use std::time::Duration;

use io_uring::IoUring;

const SUBMISSION_ENTRIES: u32 = 256;
/// The kernel keeps further completions in an overflow list.
const COMPLETION_ENTRIES: u32 = 1024;
/// The pause after the kernel had no memory for a submission.
pub(super) const NO_MEMORY_PAUSE: Duration = Duration::from_millis(1);

/// The best ring that this kernel offers: completions are posted when the thread asks for them
/// (6.1), or at least without interrupting it (5.19), or at any time. Only the calling thread may
/// use the ring.
pub(super) fn new_ring() -> io::Result<IoUring> {
    let mut deferred = IoUring::builder();
    deferred.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    let mut cooperative = IoUring::builder();
    cooperative.setup_coop_taskrun().setup_taskrun_flag();
    let mut error = None;
    for builder in [&mut deferred, &mut cooperative, &mut IoUring::builder()] {
        match builder.dontfork().setup_cqsize(COMPLETION_ENTRIES).build(SUBMISSION_ENTRIES) {
            Ok(ring) => return Ok(ring),
            Err(refused) if refused.raw_os_error() == Some(libc::EINVAL) => error = Some(refused),
            Err(refused) => return Err(refused),
        }
    }
    Err(error.expect("three were tried"))
}
