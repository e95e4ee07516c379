//! Fuzzes extraction with malformed tarballs.

use std::collections::VecDeque;

use basalt_encoding::fuzz::run as run_target;
use basalt_sets::error::SourceError;
use basalt_store::{BodyDigests, Checksum, Source};
use bytes::Bytes;

use super::entries::Entries;
use super::unpacked::TarStream;
use crate::testing::tarballs::{by_go, gzip, tar};
use crate::testing::{TestRuntime, run};

struct Pieces(VecDeque<Bytes>);

impl Source for Pieces {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        Ok(self.0.pop_front())
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

/// Name and content of each entry, where the tarball is whole.
fn entries(pieces: &[&[u8]]) -> Option<Vec<(Vec<u8>, Bytes)>> {
    let pieces = pieces.iter().filter(|piece| !piece.is_empty());
    let pieces = Pieces(pieces.map(|piece| Bytes::copy_from_slice(piece)).collect());
    let mut entries = Entries::new(TarStream::new(pieces, TestRuntime::default().handle()));
    run(async {
        let mut all = Vec::new();
        while let Some(entry) = entries.next().await.ok()? {
            // As far as a server would take it into memory.
            let content = match entry.size {
                0..4096 => entries.whole().await.ok()?,
                _ => Bytes::new(),
            };
            all.push((entry.name, content));
        }
        Some(all)
    })
}

/// What a tarball holds does not depend on how it arrives, and nothing panics.
#[test]
fn tarballs() {
    let record = b"11 path=ab\n33 minio.metadata.X-Amz-Meta-A=b\n";
    let plain = tar(&[(b'5', "a", b""), (b'x', "", record), (b'0', "b", b"content")]);
    let packed = zstd::bulk::compress(&plain, 3).expect("packs");
    let seeds = [plain.clone(), gzip(&plain), packed, by_go()];
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    let words =
        ["\0", "7777777", "path=", "ustar\0", "\u{80}", "size=99999999999\n", "GNU.sparse."];
    let mut whole = 0;
    run_target("tarballs", |chance| {
        let bytes = chance.spoiled(&seeds, &words);
        let cut = chance.below(bytes.len() + 1);
        let found = entries(&[&bytes]);
        whole += u32::from(found.as_ref().is_some_and(|found| !found.is_empty()));
        assert_eq!(entries(&[&bytes[..cut], &bytes[cut..]]), found, "{}", bytes.escape_ascii());
    });
    assert!(whole > 100, "the originals are whole: {whole}");
}
