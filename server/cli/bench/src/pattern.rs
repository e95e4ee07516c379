//! The access patterns of analytics and training jobs: their objects, passes and requests.
//!
//! A pattern writes a data set and then reads it in several passes. A pass is a fixed list of
//! operations, not a length of time, so that a first read never reaches the same bytes twice.

use std::ops::Range;

use anyhow::Result;
use serde::Serialize;

use crate::load::random_bytes;
use basalt_s3_client::{Client, Request};

/// The mean size of an ImageNet sample.
pub const SAMPLE_BYTES: u64 = 110 << 10;
/// The default of boto3 and the AWS CLI.
pub const PART_BYTES: u64 = 8 << 20;
/// Every pattern has work for all its passes with this much data.
pub const DATA_BYTES_MIN: u64 = 16 << 20;
const PARQUET_FILE_BYTES: u64 = 20 * PART_BYTES;
/// Arrow reads this much from the end of a file to find its metadata.
const FOOTER_BYTES: u64 = 64 << 10;
const RANGE_BYTES: u64 = 1 << 20;
/// Column chunks are not aligned with a server's blocks.
const FIRST_RANGE_OFFSET: u64 = 100_000;
const SHARD_BYTES_MAX: u64 = 1 << 30;
const OBJECTS_PER_FOLDER: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub enum Pattern {
    Parquet,
    Epochs,
    Checkpoint,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub enum Operation {
    Put,
    /// A whole multipart upload, one part after the other.
    Upload,
    Head,
    Get,
    Footer,
    Range,
}

/// Whether an earlier pass has read the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub enum Read {
    First,
    Repeated,
}

#[derive(Clone, Copy, Serialize, Debug)]
pub struct Pass {
    pub title: &'static str,
    pub operation: Operation,
    /// `None` if the pass writes.
    pub read: Option<Read>,
}

impl Pass {
    pub const fn write(title: &'static str, operation: Operation) -> Self {
        Self { title, operation, read: None }
    }

    pub const fn first(title: &'static str, operation: Operation) -> Self {
        Self { title, operation, read: Some(Read::First) }
    }

    pub const fn repeated(title: &'static str, operation: Operation) -> Self {
        Self { title, operation, read: Some(Read::Repeated) }
    }
}

const PARQUET: [Pass; 5] = [
    Pass::write("Parquet upload", Operation::Upload),
    Pass::first("Parquet footers, first", Operation::Footer),
    Pass::first("Parquet ranges, first", Operation::Range),
    Pass::repeated("Parquet footers, repeated", Operation::Footer),
    Pass::repeated("Parquet ranges, repeated", Operation::Range),
];
const EPOCHS: [Pass; 4] = [
    Pass::write("Sample upload", Operation::Put),
    Pass::first("Epoch 1", Operation::Get),
    Pass::repeated("Epoch 2", Operation::Get),
    Pass::repeated("Epoch 3", Operation::Get),
];
const CHECKPOINT: [Pass; 3] = [
    Pass::write("Checkpoint save", Operation::Upload),
    Pass::first("Checkpoint load, first", Operation::Get),
    Pass::repeated("Checkpoint load, repeated", Operation::Get),
];

impl Pattern {
    /// The first pass writes the data set.
    pub fn passes(self) -> &'static [Pass] {
        match self {
            Self::Parquet => &PARQUET,
            Self::Epochs => &EPOCHS,
            Self::Checkpoint => &CHECKPOINT,
        }
    }

    /// Divides at most `data_bytes` into objects. A checkpoint has a shard for each connection.
    pub fn shape(self, data_bytes: u64, connections: usize) -> Shape {
        assert!(DATA_BYTES_MIN <= data_bytes, "{data_bytes} bytes are too few for a pattern");
        let of_size = |object_bytes| Shape { objects: data_bytes / object_bytes, object_bytes };
        match self {
            Self::Parquet => of_size(PARQUET_FILE_BYTES.min(data_bytes)),
            Self::Epochs => of_size(SAMPLE_BYTES),
            Self::Checkpoint => {
                let objects = data_bytes.div_ceil(SHARD_BYTES_MAX).max(connections as u64);
                Shape { objects, object_bytes: data_bytes / objects }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    pub objects: u64,
    pub object_bytes: u64,
}

impl Shape {
    /// The numbers of a pass's operations. Writes are in order, and `seed` shuffles reads.
    pub fn order(self, pass: Pass, seed: u64) -> Vec<u64> {
        let count = match (pass.operation, pass.read) {
            // One read of each footer would be too few for a steady rate.
            (Operation::Range, _) | (Operation::Footer, Some(Read::Repeated)) => {
                let ranges = (self.object_bytes - FIRST_RANGE_OFFSET - FOOTER_BYTES) / RANGE_BYTES;
                self.objects * ranges
            }
            _ => self.objects,
        };
        let mut numbers = Vec::from_iter(0..count);
        if pass.read.is_some() {
            fastrand::Rng::with_seed(seed).shuffle(&mut numbers);
        }
        numbers
    }

    /// The object data that one operation transfers.
    pub fn bytes(self, operation: Operation) -> u64 {
        let span = self.span(operation, 0);
        span.end - span.start
    }

    /// The bytes of object `number % objects` that an operation transfers.
    fn span(self, operation: Operation, number: u64) -> Range<u64> {
        match operation {
            Operation::Put | Operation::Upload | Operation::Get => 0..self.object_bytes,
            Operation::Head => 0..0,
            Operation::Footer => self.object_bytes - FOOTER_BYTES..self.object_bytes,
            Operation::Range => {
                let start = FIRST_RANGE_OFFSET + number / self.objects * RANGE_BYTES;
                start..start + RANGE_BYTES
            }
        }
    }
}

/// The objects of one pattern. They hold random bytes, so that no server can compress them.
pub struct DataSet<'a> {
    pub shape: Shape,
    bucket: &'a str,
    prefix: &'a str,
    /// The content of every part, or of an object that is smaller than a part.
    part: Vec<u8>,
}

impl<'a> DataSet<'a> {
    pub fn new(bucket: &'a str, prefix: &'a str, shape: Shape) -> Self {
        let part = random_bytes(shape.object_bytes.min(PART_BYTES) as usize);
        Self { shape, bucket, prefix, part }
    }

    /// Performs an operation from [`Shape::order`], and returns the number of retries. A read checks
    /// only the length. An upload ends at the first part for which `may_continue` fails.
    pub fn perform(
        &self,
        client: &mut Client,
        operation: Operation,
        number: u64,
        may_continue: &dyn Fn() -> Result<()>,
    ) -> Result<u32> {
        let object = number % self.shape.objects;
        let key = format!("{}{}/{object}", self.prefix, object / OBJECTS_PER_FOLDER);
        let request = |method| Request::new(method, self.bucket, &key);
        let Range { start, end } = self.shape.span(operation, number);
        match operation {
            Operation::Put => {
                assert_eq!(self.part.len() as u64, end, "a larger object needs an upload");
                client.transfer(&request("PUT").body(&self.part), 0)
            }
            Operation::Upload => {
                let parts = (start..end).step_by(PART_BYTES as usize).map(|offset| {
                    may_continue()?;
                    Ok(&self.part[..(end - offset).min(PART_BYTES) as usize])
                });
                client.upload(self.bucket, &key, parts)
            }
            Operation::Head => client.transfer(&request("HEAD"), 0),
            Operation::Get => client.transfer(&request("GET"), end),
            Operation::Footer | Operation::Range => {
                let range = format!("bytes={start}-{}", end - 1);
                client.transfer(&request("GET").headers(&[("range", &range)]), end - start)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Pattern; 3] = [Pattern::Parquet, Pattern::Epochs, Pattern::Checkpoint];

    /// The object and the bytes of each operation in the passes of one kind.
    fn reads(pattern: Pattern, shape: Shape, read: Read) -> Vec<(u64, u64, u64)> {
        let passes = pattern.passes().iter().filter(|pass| pass.read == Some(read));
        let mut reads = Vec::new();
        for &pass in passes {
            reads.extend(shape.order(pass, 1).into_iter().map(|number| {
                let span = shape.span(pass.operation, number);
                (number % shape.objects, span.start, span.end)
            }));
        }
        reads.sort_unstable();
        reads
    }

    #[test]
    fn first_reads_never_overlap_and_repeated_reads_cover_the_same_bytes() {
        for (pattern, data_bytes) in
            ALL.into_iter().flat_map(|pattern| [(pattern, DATA_BYTES_MIN), (pattern, 2 << 30)])
        {
            let shape = pattern.shape(data_bytes, 32);
            assert!(shape.objects * shape.object_bytes <= data_bytes);
            let first = reads(pattern, shape, Read::First);
            assert!(first.iter().all(|&(_, start, end)| start < end && end <= shape.object_bytes));
            assert!(first.is_sorted_by(|one, next| one.0 < next.0 || one.2 <= next.1));
            let read_bytes: u64 = first.iter().map(|(_, start, end)| end - start).sum();
            assert!(data_bytes * 9 / 10 < read_bytes, "{pattern:?} reads {read_bytes} bytes");
            let mut repeated = reads(pattern, shape, Read::Repeated);
            repeated.dedup();
            assert_eq!(repeated, first, "{pattern:?}");
        }
    }

    #[test]
    fn the_seed_decides_the_order_of_an_epoch() {
        let shape = Pattern::Epochs.shape(100_000 * SAMPLE_BYTES, 1);
        let order = |seed| shape.order(EPOCHS[1], seed);
        assert_eq!(order(1).len(), 100_000);
        assert!(order(1) == order(1) && order(1) != order(2) && !order(1).is_sorted());
    }

    #[test]
    fn a_checkpoint_has_a_shard_for_each_connection_unless_they_would_be_too_large() {
        let shape = |objects, object_bytes| Shape { objects, object_bytes };
        assert_eq!(Pattern::Checkpoint.shape(2 << 30, 32), shape(32, 64 << 20));
        assert_eq!(Pattern::Checkpoint.shape(1 << 40, 1), shape(1024, 1 << 30));
    }
}
