//! Core numbers, and the CPU affinity of threads.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::thread::JoinHandleExt;

/// Number of a core in this process, from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CoreId(pub u16);

/// The processors that this process may run on, ascending.
pub fn allowed_processors() -> io::Result<Vec<usize>> {
    // SAFETY: an all-zero set is a valid, empty one.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    // SAFETY: `set` is valid for its size.
    let code = unsafe { libc::sched_getaffinity(0, size_of_val(&set), &raw mut set) };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    let limit = usize::try_from(libc::CPU_SETSIZE).expect("a small constant");
    // SAFETY: the index is below the size of the set.
    Ok((0..limit).filter(|&cpu| unsafe { libc::CPU_ISSET(cpu, &set) }).collect())
}

/// Allows `thread` on every CPU of this process except `cpu`. Best effort: it stays if there is no
/// other. The thread must still be running, or the calling thread is moved instead.
pub(super) fn exclude_cpu(thread: &std::thread::JoinHandle<()>, cpu: usize) {
    // SAFETY: an all-zero set is a valid, empty one, and valid for its size; `cpu` came from a set of this size; the
    // thread is neither joined nor detached while its handle is borrowed.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(libc::getpid(), size_of_val(&set), &raw mut set);
        libc::CPU_CLR(cpu, &mut set);
        libc::pthread_setaffinity_np(thread.as_pthread_t(), size_of_val(&set), &raw const set);
    }
}

/// Restricts the calling thread, and the threads that it starts, to `cpus`.
pub(super) fn pin_to(cpus: &BTreeSet<usize>) -> io::Result<()> {
    // SAFETY: an all-zero set is a valid, empty one.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for &cpu in cpus {
        // SAFETY: `CPU_SET` checks the index against the size of the set.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    // SAFETY: `set` is valid for its size.
    let code = unsafe { libc::sched_setaffinity(0, size_of_val(&set), &raw const set) };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
