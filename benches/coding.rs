//! The cost of erasure coding and checksums on one core, without a drive or a socket:
//! `cargo bench -p basalt-benches --bench coding`. Medians of several rounds, in GB/s of object
//! data; the rounds of all measurements alternate, so that a busy machine slows all of them alike.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::hint::black_box;
use std::time::Instant;

use basalt_engine::buffer::Buffer;
use basalt_engine::checksum;
use basalt_engine::codec::{REED_SOLOMON, codec_for};
use basalt_engine::md5;
use basalt_engine::units::{BLOCK_BYTES, BlockCount, PayloadId};
use bytes::Bytes;
use sha2::{Digest, Sha256};

const ROUNDS: usize = 9;
/// Object bytes that one round of a measurement handles.
const ROUND_BYTES: usize = 64 << 20;

struct Measurement {
    name: String,
    /// Handles about [`ROUND_BYTES`], or more, and says how many bytes exactly.
    round: Box<dyn FnMut() -> usize>,
    gigabytes_per_second: Vec<f64>,
}

impl Measurement {
    fn new(name: String, round: impl FnMut() -> usize + 'static) -> Self {
        Self { name, round: Box::new(round), gigabytes_per_second: Vec::new() }
    }

    fn run(&mut self) {
        let started = Instant::now();
        let bytes = (self.round)();
        self.gigabytes_per_second.push(bytes as f64 / started.elapsed().as_secs_f64() / 1e9);
    }

    fn median(&mut self) -> f64 {
        self.gigabytes_per_second.sort_by(f64::total_cmp);
        self.gigabytes_per_second[ROUNDS / 2]
    }
}

fn main() {
    let mut measurements = vec![run_checksums(), crc_of_body()];
    for (data, parity, unit_bytes) in [(2, 2, 128 << 10), (12, 4, 256 << 10)] {
        measurements.push(encode(data, parity, unit_bytes));
    }
    for lost in [1, 4] {
        measurements.extend(
            [(4 << 10, 1), (64 << 10, 1), (1 << 20, 8)]
                .map(|(piece_bytes, stripes)| rebuild(lost, piece_bytes, stripes)),
        );
    }
    let cold = Bytes::from(vec![7; ROUND_BYTES]);
    measurements.push(sha256_alone(cold.clone()));
    for with_sha256 in [false, true] {
        measurements
            .extend([1, 2, 3, 4, 8, 16].map(|count| md5_streams(count, with_sha256, cold.clone())));
    }
    for _ in 0..ROUNDS {
        measurements.iter_mut().for_each(Measurement::run);
    }
    for measurement in &mut measurements {
        let median = measurement.median();
        println!("{:<48} {median:>6.2} GB/s", measurement.name);
    }
}

fn run_checksums() -> Measurement {
    let mut run = Buffer::zeroed(BlockCount(1 + checksum::RUN_BLOCKS));
    let bytes = run.len();
    Measurement::new("checksums of a run of 1 MiB".to_owned(), move || {
        let runs = ROUND_BYTES / bytes;
        for number in 0..runs {
            checksum::seal_run(black_box(&mut run), PayloadId(7), 0, number as u64);
        }
        runs * bytes
    })
}

/// What a body's CRC64NVME takes beside the checksums of its blocks, from which it is made.
fn crc_of_body() -> Measurement {
    let mut run = Buffer::zeroed(BlockCount(1 + checksum::RUN_BLOCKS));
    checksum::seal_run(&mut run, PayloadId(7), 0, 0);
    let data_bytes = run.len() - BLOCK_BYTES;
    Measurement::new("CRC64NVME of a body whose blocks have theirs".to_owned(), move || {
        // So fast that a round needs more of it.
        let runs = 64 * ROUND_BYTES / data_bytes;
        let mut sum = checksum::Crc64::default();
        for _ in 0..runs {
            let checksums = checksum::RunChecksums::parse(black_box(&run[..BLOCK_BYTES]));
            let checksums = checksums.expect("just sealed");
            checksums.crcs(0..checksum::RUN_BLOCKS).for_each(|crc| sum.add_block(crc));
        }
        black_box(sum.finish());
        runs * data_bytes
    })
}

fn sha256_alone(bytes: Bytes) -> Measurement {
    Measurement::new("SHA-256 in a pass of its own".to_owned(), move || {
        black_box(Sha256::digest(&bytes));
        bytes.len()
    })
}

/// Streams that always have something to hash, each its own part of `bytes`.
fn md5_streams(count: usize, with_sha256: bool, bytes: Bytes) -> Measurement {
    let hashes = if with_sha256 { "MD5 and SHA-256" } else { "MD5" };
    Measurement::new(format!("{hashes} of {count} streams"), move || {
        let mut streams = md5::Streams::default();
        let ids: Vec<md5::StreamId> = (0..count).map(|_| streams.open()).collect();
        if with_sha256 {
            ids.iter().for_each(|id| streams.ask_for_sha256(*id));
        }
        for (piece, id) in bytes.chunks(64 << 10).zip(ids.iter().cycle()) {
            streams.push(*id, bytes.slice_ref(piece));
        }
        for id in ids {
            black_box(streams.finish(id));
        }
        bytes.len()
    })
}

fn pieces(count: usize, unit_bytes: usize) -> Vec<Buffer> {
    let piece = |number: usize| {
        let mut piece = Buffer::zeroed(BlockCount::covering(unit_bytes as u64));
        piece.fill(number as u8 | 1);
        piece
    };
    (0..count).map(piece).collect()
}

fn encode(data: usize, parity: usize, unit_bytes: usize) -> Measurement {
    let codec = codec_for(REED_SOLOMON).expect("it is known");
    let source = pieces(data, unit_bytes);
    let mut target = pieces(parity, unit_bytes);
    let name = format!("encode {data}+{parity}, unit {} KiB", unit_bytes >> 10);
    Measurement::new(name, move || {
        let stripe_bytes = data * unit_bytes;
        let stripes = ROUND_BYTES / stripe_bytes;
        let source: Vec<&[u8]> = source.iter().map(|piece| &piece[..]).collect();
        for _ in 0..stripes {
            let mut target: Vec<&mut [u8]> =
                target.iter_mut().map(|piece| &mut piece[..]).collect();
            codec.encode(black_box(&source), &mut target);
        }
        stripes * stripe_bytes
    })
}

/// Lost data shards of 12+4. One stripe stays in the caches; many long ones come from memory, as what drives have read.
fn rebuild(lost: usize, piece_bytes: usize, stripes: usize) -> Measurement {
    let codec = codec_for(REED_SOLOMON).expect("it is known");
    let (data, shards) = (12, 16);
    let mut all = pieces(stripes * shards, piece_bytes);
    let name = format!("rebuild {lost} of 12+4, {stripes} x pieces of {} KiB", piece_bytes >> 10);
    Measurement::new(name, move || {
        let calls = (ROUND_BYTES / (data * piece_bytes)).max(stripes);
        for call in 0..calls {
            let (gone, there) = all[call % stripes * shards..][..shards].split_at_mut(lost);
            let mut present = vec![None; lost];
            present.extend(there.iter().map(|piece| Some(&piece[..])));
            let mut missing: Vec<_> =
                gone.iter_mut().map(|piece| &mut piece[..]).enumerate().collect();
            codec.rebuild(data, black_box(&present), &mut missing).expect("enough are present");
        }
        calls * data * piece_bytes
    })
}
