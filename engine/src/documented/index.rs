//! The examples of the tree: an index of one key and one payload.

use bytes::BytesMut;

use super::{OPERATION, OWNER, PAYLOAD, check, check_numbers, extent, key, state};
use crate::acceptor::KeyState;
use crate::checkpoint::{decode_manifest_link, encode_manifest_link};
use crate::format::{Entry, FrameKind, Origin, StoredLocation, encode_frame};
use crate::index::Index;
use crate::index::memory::RequiredRows;
use crate::superblock::Regions;
use crate::tree::cache::PinnedPages;
use crate::tree::piece::{Builder, PieceLimits};
use crate::tree::run::Runs;
use crate::tree::{Table, Tree};
use crate::units::{BlockCount, BlockIndex, SetIndex};

fn index_in(runs: Runs) -> Index {
    let journal = extent(256, 8192);
    let regions =
        Regions { journal, segments_start: journal.end(), segment_length: BlockCount(16384) };
    Index::new(SetIndex(1), 2, regions, Tree::new(OWNER.salt, runs), u64::MAX)
}

pub(super) fn index() -> Index {
    let (mut index, mut encoded) = (index_in(Runs::default()), BytesMut::new());
    assert!(
        index.load_cached_rows(&RequiredRows { keys: &[key()], ..RequiredRows::payload(&PAYLOAD) })
    );
    state().encode(&mut encoded);
    let origin = Origin { key: key(), operation: OPERATION, life: 4 };
    let stored = StoredLocation::Runs { data_blocks: 25, extents: [extent(8600, 26)].into() };
    assert!(index.apply(Entry::Placed { payload: PAYLOAD, origin, stored }));
    assert!(index.apply(Entry::KeySet { key: key(), state: encoded.freeze() }));
    index
}

#[test]
fn the_rows_of_a_key_and_a_payload() {
    let mut written = Vec::new();
    state().encode_compact(key().bucket(), &mut written);
    assert_eq!(KeyState::decode_compact(key().bucket(), &check("key-row", &written)), Ok(state()));
    written.clear();
    index().payload(PAYLOAD).encode(PAYLOAD, &mut written);
    check("payload-row", &written);
    check_numbers("The tables", 8, |number| Table::ALL.get(usize::from(number)));
}

#[test]
fn a_piece_and_its_manifest() {
    let mut index = index();
    let mut builder =
        Builder::new(0x1d, OWNER.salt, PieceLimits { leaf_bytes: 160, piece_blocks: 16 });
    assert!(index.freeze().rows().all(|row| builder.push(row)));
    let built = builder.end().expect("there are rows");
    let blocks = check("piece", &built.piece.encode_pages(OWNER.salt, &built.pages));
    let piece = index.tree.place(built, BlockIndex(8496));
    index.tree.thaw(vec![piece]);
    let body = encode_manifest_link(&index.tree.runs().encode(), None);
    let parts = [&body[..]].into_iter();
    check("runs", &encode_frame(OWNER, FrameKind::Runs, BlockIndex(8500), 6, 0, parts));

    let (runs, next) = decode_manifest_link(&body, 6).expect("a part of a manifest");
    let (mut read, mut lent) =
        (index_in(Runs::decode(runs).expect("runs")), PinnedPages::default());
    let piece = read.tree.runs().pieces().next().expect("a piece");
    lent.add(piece, piece.decode_pages(OWNER.salt, 0, &blocks));
    assert!(next.is_none() && read.load_rows(&RequiredRows::key(&key()), &lent).is_empty());
    assert_eq!(read.key(&key()), Some(&state()));
    assert_eq!(read.payload(PAYLOAD), index.payload(PAYLOAD));
}
