//! Can give the process transparent huge pages only while it is busy or large.
//!
//! Huge pages save up to a tenth of a small request's CPU time. But the allocator spreads each
//! thread's data over several of them, so they cost an idle core about 5 MiB. A process that should
//! be small therefore starts without them. One thread samples its load, asks the [`policy`], and converts the memory
//! that is already resident ([`kernel`]).
//!
//! Every call to the kernel is only advice: a failure costs memory or time, and is ignored.

mod kernel;
mod policy;

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, thread};

use super::shrinking::{self, AllocatorOption};
use kernel::Switch;
use policy::{PageSize, Policy, SAMPLE_INTERVAL, Sample};

pub(super) use kernel::page_bytes;
pub use kernel::resident_bytes;

/// Converting a page blocks the page faults of all threads, so they get time in between.
const CONVERSION_PAUSE: Duration = Duration::from_millis(1);

enum Command {
    Begin,
    Stop,
}

/// Controls the page size of the process until it is dropped. It then restores the original
/// setting, which a program that replaces the process inherits.
pub struct HugePages {
    commands: Sender<Command>,
    thread: Option<JoinHandle<()>>,
}

/// Ends start-up, whose CPU time does not count as load.
pub struct LoadWatch(Sender<Command>);

impl HugePages {
    /// If `on_demand`, disables huge pages until [`LoadWatch::begin`] has been called and load arrives.
    /// If the system or the operator has disabled them, they stay disabled.
    pub fn new(on_demand: bool) -> io::Result<Self> {
        let switch = on_demand.then(Switch::turn_off).flatten();
        let (commands, received) = mpsc::channel();
        let with_small_pages = switch.as_ref().map(|_| AllocatorOption::purge_small_ranges());
        let during_start = on_demand.then(AllocatorOption::purge_at_once);
        // Otherwise small allocations would reuse, and so keep, the memory of the key derivation.
        shrinking::release_free_pages();
        for range in switch.iter().flat_map(|switch| switch.set(PageSize::Small)) {
            range.convert(PageSize::Small);
        }
        let body = move || {
            if let Ok(Command::Begin) = received.recv() {
                drop(during_start);
                follow_load(switch.as_ref(), with_small_pages, &received);
            }
        };
        let thread = thread::Builder::new().name("page-size".to_owned()).spawn(body)?;
        Ok(Self { commands, thread: Some(thread) })
    }

    pub fn load_watch(&self) -> LoadWatch {
        LoadWatch(self.commands.clone())
    }
}

impl Drop for HugePages {
    fn drop(&mut self) {
        // Both calls fail only if the thread has panicked, which it has reported.
        let _ = self.commands.send(Command::Stop);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl LoadWatch {
    /// Releases the memory that start-up has freed, and begins to sample. Call it once.
    pub fn begin(&self) {
        // The thread has ended if the process is stopping.
        let _ = self.0.send(Command::Begin);
    }
}

fn follow_load(
    switch: Option<&Switch>,
    mut with_small_pages: Option<AllocatorOption>,
    commands: &Receiver<Command>,
) {
    shrinking::release_free_pages();
    let mut policy = Policy::default();
    loop {
        let cpu_before = kernel::cpu_time();
        if !matches!(commands.recv_timeout(SAMPLE_INTERVAL), Err(RecvTimeoutError::Timeout)) {
            return;
        }
        let sample = Sample {
            cpu_time: kernel::cpu_time().saturating_sub(cpu_before),
            resident_bytes: resident_bytes().unwrap_or_default(),
        };
        shrinking::set_process_idle(sample.is_idle());
        let Some((size, switch)) = policy.observe(sample).zip(switch) else { continue };
        tracing::debug!(?size, "changing the page size");
        drop(with_small_pages);
        with_small_pages = (size == PageSize::Small).then(AllocatorOption::purge_small_ranges);
        for range in switch.set(size) {
            if !matches!(commands.recv_timeout(CONVERSION_PAUSE), Err(RecvTimeoutError::Timeout)) {
                return;
            }
            range.convert(size);
        }
    }
}
