//! Fuzzes every on-disk decoder with mutations of the documented examples. No decoder may panic,
//! and accepted input must survive a round trip. Checksums are bypassed, as if they had missed the
//! corruption.

use std::rc::Rc;

use bytes::BytesMut;

use super::index::index;
use super::{PAYLOAD, documented, key, record, state};
use crate::acceptor::KeyState;
use crate::checkpoint::decode_manifest_link;
use crate::checkpoint::format1::Manifest;
use crate::checksum::crc64;
use crate::encoding::{Fields, read_u32};
use crate::format::{Entry, FRAME_HEADER_BYTES};
use crate::index::Payload;
use crate::index::audit::Audit;
use crate::index::counts::Counts;
use crate::record::Record;
use crate::sim::{Prng, check_seeds};
use crate::superblock::Superblock;
use crate::tree::leaf;
use crate::tree::page::Page;
use crate::tree::run::Runs;
use crate::units::BLOCK_BYTES;

/// For each seed.
const INPUTS: usize = 100_000;

/// A good input, and what says whether one was taken.
type Target<'a> = (Vec<u8>, &'a dyn Fn(&[u8]) -> bool);

fn spoil(bytes: &mut Vec<u8>, prng: &mut Prng) {
    let at = prng.index(bytes.len() + 1);
    let end = (at + 1 + prng.index(10)).min(bytes.len());
    match prng.below(8) {
        0..=2 if at < end => bytes[at] ^= 1 << prng.below(8),
        3 | 4 => bytes[at..end].fill([0, 1, 0x7f, 0x80, 0xff][prng.index(5)]),
        5 => drop(bytes.drain(at..end)),
        6 => bytes.truncate(at),
        _ => bytes.insert(at, prng.next_u64() as u8),
    }
}

fn written(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    bytes
}

fn entry_of(name: &str) -> Vec<u8> {
    let bytes = documented(name, BLOCK_BYTES);
    bytes[..read_u32(&bytes, 0) as usize].to_vec()
}

fn body_of(name: &str) -> Vec<u8> {
    let bytes = documented(name, BLOCK_BYTES);
    bytes[FRAME_HEADER_BYTES..][..read_u32(&bytes, 44) as usize].to_vec()
}

#[test]
fn decoders_do_not_panic_on_corrupted_input() {
    let (bucket, mut index) = (key().bucket(), index());
    let (mut rows, mut whole) = (leaf::Writer::default(), BytesMut::new());
    assert!(index.freeze().rows().all(|row| rows.push(row, usize::MAX)));
    state().encode(&mut whole);
    let compact = |state: &KeyState| written(|out| state.encode_compact(bucket, out));
    let stays = |state: KeyState| {
        assert!(
            state.is_empty() || KeyState::decode_compact(bucket, &compact(&state)) == Ok(state)
        );
    };
    let any_record = |bytes: &[u8]| {
        let Ok(record) = Record::decode(bytes) else { return false };
        let bytes = written(|out| record.encode_compact(bucket, out));
        let mut fields = Fields::of(&bytes);
        assert_eq!(Record::skim_compact(&mut fields), Ok((record.kind(), record.operation())));
        assert!(fields.is_empty());
        assert_eq!(Record::decode_compact(bucket, &mut Fields::of(&bytes)), Ok(record));
        true
    };
    let any_payload = |bytes: &[u8]| {
        let Ok(entry) = Payload::decode(PAYLOAD, bytes) else { return false };
        assert_eq!(Payload::decode(PAYLOAD, &written(|out| entry.encode(PAYLOAD, out))), Ok(entry));
        true
    };
    let any_leaf = |bytes: &[u8]| {
        let Ok(mut cursor) = leaf::Cursor::seek(Rc::new(Page::of(bytes)), &[0]) else {
            return false;
        };
        while let Some(row) = cursor.row() {
            let _ = (Audit::default().visit(&index, row), Counts::default().read_back(row));
            if cursor.pass().is_err() {
                return false;
            }
        }
        true
    };
    let any_superblock = |bytes: &[u8]| {
        let mut block = bytes.to_vec();
        block.resize(BLOCK_BYTES - 8, 0);
        block.extend(crc64(&block).to_le_bytes());
        Superblock::decode(&block, 1).is_some()
    };
    let any_entry = |mut bytes: &[u8]| Entry::decode(&mut bytes).is_ok();
    let targets: [Target<'_>; 12] = [
        (record().bytes().to_vec(), &any_record),
        (whole.to_vec(), &|bytes| KeyState::decode(bytes).map(stays).is_ok()),
        (compact(&state()), &|bytes| KeyState::decode_compact(bucket, bytes).map(stays).is_ok()),
        (written(|out| index.payload(PAYLOAD).encode(PAYLOAD, out)), &any_payload),
        (rows.end().body().to_vec(), &any_leaf),
        (body_of("runs"), &|bytes| {
            decode_manifest_link(bytes, 6).and_then(|(part, _)| Runs::decode(part)).is_ok()
        }),
        (body_of("manifest"), &|bytes| Manifest::decode(bytes).is_ok()),
        (documented("superblock", BLOCK_BYTES)[..512].to_vec(), &any_superblock),
        (entry_of("placed-in-runs"), &any_entry),
        (entry_of("small"), &any_entry),
        (entry_of("certified"), &any_entry),
        (entry_of("map"), &any_entry),
    ];
    assert!(targets.iter().all(|(good, takes)| takes(good)));
    check_seeds("decoders_do_not_panic_on_corrupted_input", 10, |seed| {
        let mut prng = Prng::new(seed);
        let taken = targets.iter().cycle().take(INPUTS).filter(|(good, takes)| {
            let mut bytes = good.clone();
            (0..=prng.below(4)).for_each(|_| spoil(&mut bytes, &mut prng));
            takes(&bytes)
        });
        let taken = taken.count();
        assert!((INPUTS / 20..INPUTS * 3 / 4).contains(&taken), "{taken} inputs were taken");
    });
}
