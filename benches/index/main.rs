//! How one drive scales with the number of keys: `bench-index DIRECTORY MIB KEYS...`.
//!
//! The drive has `MIB` MiB for its index. For each key count, the benchmark
//! writes small objects, reopens the drive, looks up existing and missing keys, and lists all keys.
//! At the end the drive deletes and purges everything.
#![expect(clippy::print_stdout, reason = "a tool")]
#![expect(clippy::disallowed_methods, reason = "it measures real time")]

mod drive;
mod emptying;
mod meter;
mod objects;

use std::path::PathBuf;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Clone)]
struct Plan {
    directory: PathBuf,
    memory_bytes: u64,
    sizes: Vec<u64>,
}

fn plan() -> Option<Plan> {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next()?);
    let numbers: Vec<u64> = arguments.map(|text| text.parse().ok()).collect::<Option<_>>()?;
    let (mib, sizes) = numbers.split_first()?;
    let ascend = sizes.first() > Some(&0) && sizes.is_sorted_by(|one, next| one < next);
    let is_sound = ascend && directory.is_dir();
    is_sound.then(|| Plan { directory, memory_bytes: mib << 20, sizes: sizes.to_vec() })
}

fn main() -> ExitCode {
    let Some(plan) = plan() else {
        println!(
            "usage: bench-index DIRECTORY MIB KEYS...; the directory exists, the numbers of keys ascend"
        );
        return ExitCode::FAILURE;
    };
    drive::measure(&plan);
    ExitCode::SUCCESS
}
