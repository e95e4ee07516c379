//! What it costs that a drive has a thread of its own, by processor time of the whole process:
//! `cargo test --release -p basalt-engine --lib cost -- --ignored --nocapture`; TMPDIR says on which file system.
//!
//! The same operations go through a ring on the thread that wants them, and through the thread of the drive, by
//! turns. Whoever wants them sleeps in the kernel while it waits, as a core with nothing else to do.

use std::fs::OpenOptions;
use std::os::fd::RawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc;

use super::*;
use crate::buffer::Buffer;
use crate::units::BlockCount;

const ROUNDS: usize = 15;
const FILE_BYTES: u64 = 256 << 20;

struct Work {
    name: &'static str,
    kib: u32,
    is_write: bool,
    /// Operations of a round.
    count: usize,
    at_once: usize,
}

/// Who brings operations to the kernel.
trait Way {
    fn hand_over(&mut self, entry: squeue::Entry);
    /// Waits for an answer, and tells how many there were.
    fn wait(&mut self) -> usize;
}

/// The thread that wants them.
struct Here(IoUring);

impl Way for Here {
    fn hand_over(&mut self, entry: squeue::Entry) {
        // SAFETY: the memory lives for as long as the measurement.
        unsafe { self.0.submission().push(&entry) }.expect("there is room");
    }

    fn wait(&mut self) -> usize {
        self.0.submit_and_wait(1).expect("it is taken");
        let succeeded = |entry: cqueue::Entry| assert!(entry.result() > 0, "{}", entry.result());
        self.0.completion().map(succeeded).count()
    }
}

/// The drive's own.
struct There {
    submitter: Submitter,
    sleepers: PendingWakeups,
    home: Arc<Signal>,
}

impl There {
    fn new(file: File) -> Self {
        let home = Arc::new(Signal::new().expect("a bell"));
        let (sender, receiver) = mpsc::channel();
        let theirs = Arc::clone(&home);
        let serve = move || {
            let (submitter, desk) = make(theirs).expect("a ring");
            sender.send(submitter).expect("somebody waits");
            desk.serve(file);
        };
        thread::Builder::new().name("drive".to_owned()).spawn(serve).expect("a thread");
        Self {
            submitter: receiver.recv().expect("it began"),
            sleepers: PendingWakeups::default(),
            home,
        }
    }
}

impl Way for There {
    fn hand_over(&mut self, entry: squeue::Entry) {
        // SAFETY: the memory lives for as long as the measurement.
        unsafe { self.submitter.hand_over(entry, &self.sleepers) };
    }

    fn wait(&mut self) -> usize {
        self.sleepers.wake();
        self.home.wait();
        let succeeded = |(_, result)| assert!(result > 0, "{result}");
        std::iter::from_fn(|| self.submitter.answer()).map(succeeded).count()
    }
}

/// Processor time of this process so far, in microseconds.
fn processor_us() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writing.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    assert_eq!(result, 0, "the clock is there");
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// Microseconds of processor time for each operation.
fn measure(way: &mut impl Way, file: RawFd, work: &Work, memory: &mut Buffer) -> f64 {
    let (address, length) = (memory.as_mut_ptr(), work.kib << 10);
    let places = FILE_BYTES / u64::from(length);
    let (mut begun, mut ended) = (0, 0);
    let before = processor_us();
    while ended < work.count {
        while begun < work.count && begun - ended < work.at_once {
            // Every operation has the same memory: nobody looks at it.
            let at = begun as u64 * 7 % places * u64::from(length);
            let entry = match work.is_write {
                true => opcode::Write::new(Fd(file), address, length).offset(at).build(),
                false => opcode::Read::new(Fd(file), address, length).offset(at).build(),
            };
            way.hand_over(entry);
            begun += 1;
        }
        ended += way.wait();
    }
    (processor_us() - before) / work.count as f64
}

fn open(path: &Path) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).custom_flags(libc::O_DIRECT);
    options.open(path).expect("a file system that does direct I/O")
}

#[test]
#[ignore = "it measures, and judges nothing"]
fn of_the_thread_between_a_core_and_its_drive() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("data");
    std::fs::write(&path, vec![7; FILE_BYTES as usize]).expect("there is room");
    let mut memory = Buffer::zeroed(BlockCount(256));
    let file = open(&path);
    let (mut here, mut there) = (Here(build().expect("a ring")), There::new(open(&path)));
    for (name, kib, is_write) in [
        ("read 4 KiB", 4, false),
        ("read 500 KiB", 500, false),
        ("write 4 KiB", 4, true),
        ("write 500 KiB", 500, true),
    ] {
        for at_once in [1, 8] {
            let count = if kib > 4 { 200 } else { 2000 };
            let work = Work { name, kib, is_write, count, at_once };
            let (mut alone, mut more) = (Vec::new(), Vec::new());
            for _ in 0..ROUNDS {
                let without = measure(&mut here, file.as_raw_fd(), &work, &mut memory);
                let with = measure(&mut there, file.as_raw_fd(), &work, &mut memory);
                alone.push(without);
                more.push(with - without);
            }
            let median = |mut values: Vec<f64>| {
                values.sort_by(f64::total_cmp);
                values[ROUNDS / 2]
            };
            let (alone, more) = (median(alone), median(more));
            println!(
                "{:<14} {at_once} at once: {alone:>6.1} us, {more:>+6.1} us by a thread",
                work.name
            );
        }
    }
}
