//! The CPU cost of passing drive I/O through the drive's own thread:
//! `cargo bench -p basalt-benches --bench drive_thread`. `TMPDIR` selects the file system, which
//! must support direct I/O.
//!
//! Each round runs the same operations on the same file, as blocking system calls on the core and
//! then through the runtime. The output has medians over the rounds: CPU time of the whole process
//! per operation, and the ratio within a round.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

mod threads;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use basalt_engine::buffer::Arena;
use basalt_engine::runtime::{CoreRuntime, DirectStorage, Options, start};
use basalt_engine::seam::{Storage, WriteSync};
use basalt_engine::units::{BlockCount, BlockIndex};
use futures_util::future::join_all;

use threads::Threads;

const ROUNDS: usize = 15;
/// 256 MiB.
const FILE_LENGTH: BlockCount = BlockCount(1 << 16);

struct Workload {
    length: BlockCount,
    is_write: bool,
    operations: u64,
}

impl Workload {
    fn position(&self, operation: u64) -> BlockIndex {
        BlockIndex(operation * 7 % (FILE_LENGTH.0 / self.length.0) * self.length.0)
    }

    async fn run_blocking(&self, arena: &Arena, file: &File) {
        for operation in 0..self.operations {
            let mut buffer = arena.take_or_wait(self.length).await;
            let offset = self.position(operation).offset_bytes();
            match self.is_write {
                true => file.write_all_at(&buffer, offset).expect("the write succeeds"),
                false => file.read_exact_at(&mut buffer, offset).expect("the read succeeds"),
            }
        }
    }

    async fn run_on_drive_thread(&self, arena: &Arena, storage: &DirectStorage, depth: usize) {
        let streams = (0..depth).map(|first| async move {
            for operation in (0..self.operations).skip(first).step_by(depth) {
                let (at, buffer) =
                    (self.position(operation), arena.take_or_wait(self.length).await);
                let result = match self.is_write {
                    true => storage.write(at, buffer, WriteSync::Cached).await,
                    false => storage.read(at, buffer).await.1,
                };
                result.expect("the operation succeeds");
            }
        });
        join_all(streams).await;
    }

    /// Microseconds of CPU time per operation of `run`.
    async fn cost(&self, run: impl Future<Output = ()>) -> f64 {
        let before = Threads::now();
        run.await;
        Threads::now().since(&before, 1).micros as f64 / self.operations as f64
    }
}

fn main() {
    let cores = start(&Options::new(1, 32 << 20), measure).expect("the core starts");
    cores.join().expect("the benchmark completes");
}

async fn measure(runtime: CoreRuntime) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("data");
    fs::write(&path, vec![7; FILE_LENGTH.bytes() as usize]).expect("the file fits");
    let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&path);
    let file = file.expect("the file system supports direct I/O");
    file.sync_all().expect("the file is flushed");
    let storage = DirectStorage::open(&runtime, &path, FILE_LENGTH).await.expect("the file opens");
    let arena = runtime.arena();

    println!("operation      in flight  blocking us  drive thread us  ratio");
    for (name, blocks, is_write, operations) in [
        ("read 4 KiB", 1, false, 2000),
        ("read 500 KiB", 125, false, 200),
        ("write 4 KiB", 1, true, 2000),
        ("write 500 KiB", 125, true, 200),
    ] {
        let work = Workload { length: BlockCount(blocks), is_write, operations };
        for depth in [1, 8] {
            let mut rounds = [[0.0; 3]; ROUNDS];
            for round in &mut rounds {
                let blocking = work.cost(work.run_blocking(arena, &file)).await;
                let threaded = work.cost(work.run_on_drive_thread(arena, &storage, depth)).await;
                *round = [blocking, threaded, threaded / blocking];
            }
            let [blocking, threaded, ratio] =
                [0, 1, 2].map(|column| median(rounds.map(|round| round[column])));
            println!("{name:<14} {depth:>9} {blocking:>12.1} {threaded:>16.1} {ratio:>6.2}");
        }
    }
}

fn median(mut values: [f64; ROUNDS]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[ROUNDS / 2]
}
