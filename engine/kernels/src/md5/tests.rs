//! Compared with the reference for all short lengths, all cuts, and random mixes of streams.

use md5::{Digest, Md5};
use sha2::Sha256;

use super::*;
use crate::prng::Prng;

/// Two of three bodies are asked for it, and their length tells which.
fn wants_sha256(length: usize) -> bool {
    length % 3 != 1
}

/// One of three bodies has only its SHA-256.
fn wants_md5(length: usize) -> bool {
    length % 3 != 2
}

fn open_for(streams: &mut Streams, length: usize) -> StreamId {
    let id = streams.open();
    if wants_sha256(length) {
        streams.ask_for_sha256(id);
    }
    if !wants_md5(length) {
        streams.skip_md5(id);
    }
    id
}

fn reference(bytes: &[u8]) -> Hashes {
    let sha256 = wants_sha256(bytes.len()).then(|| Sha256::digest(bytes).into());
    Hashes { md5: wants_md5(bytes.len()).then(|| Md5::digest(bytes).into()), sha256 }
}

fn body(length: usize, salt: usize) -> Bytes {
    (0..length).map(|at| (at * 7 + at / 251 + salt * 13) as u8).collect()
}

#[test]
fn every_length_up_to_some_blocks_in_any_two_pieces() {
    let mut streams = Streams::default();
    for length in 0..300 {
        let body = body(length, 0);
        for cut in [0, 1, 63, 64, 65, length / 2, length].map(|cut| cut.min(length)) {
            let id = open_for(&mut streams, length);
            streams.push(id, body.slice(..cut));
            streams.push(id, body.slice(cut..));
            assert_eq!(streams.finish(id), reference(&body), "{length} bytes cut at {cut}");
        }
    }
}

#[test]
fn random_mixes_of_streams_of_all_kernels() {
    for kernel in Kernel::all() {
        for seed in 0..60 {
            mix(kernel, seed);
        }
    }
}

#[test]
fn hashes_are_correct_for_any_mix_of_lanes_with_and_without_sha256() {
    let lengths = [0, 1, 2].map(|more| 2 * WARM_BYTES + BLOCK + more);
    let length = |wanted| {
        lengths.into_iter().find(|one| wants_md5(*one) && wants_sha256(*one) == wanted).unwrap()
    };
    for count in 1..=LANES_MAX {
        for plain in 0..=count {
            let mut streams = Streams::default();
            let mut open = Vec::new();
            for lane in 0..count {
                let body = body(length(lane >= plain), lane);
                let id = open_for(&mut streams, body.len());
                open.push((id, reference(&body)));
                streams.push(id, body);
            }
            for (id, expected) in open {
                assert_eq!(streams.finish(id), expected, "{plain} of {count} without");
            }
        }
    }
}

/// Streams that open, get pieces, are run, closed and finished in any order.
fn mix(kernel: Kernel, seed: u64) {
    let mut prng = Prng::new(seed);
    let mut streams = Streams { kernel, ..Streams::default() };
    let most = 1 + prng.index(40);
    let mut open: Vec<(StreamId, Bytes, usize)> = Vec::new();
    for salt in 0..400 {
        if open.len() < most {
            let most = [10, 200, 5_000, 60_000][prng.index(4)];
            let length = prng.index(most);
            open.push((open_for(&mut streams, length), body(length, salt), 0));
        }
        let at = prng.index(open.len());
        let (id, body, pushed) = &mut open[at];
        let end = (*pushed + prng.index(9_000)).min(body.len());
        streams.push(*id, body.slice(*pushed..end));
        *pushed = end;
        match prng.below(12) {
            0 => {
                let left = prng.index(2_000);
                streams.turn(*id, left);
                assert!(streams.pending_bytes(*id) <= left, "a turn is longer than what there is");
            }
            1 => {
                streams.close(*id);
                open.swap_remove(at);
            }
            _ if *pushed == body.len() => {
                assert_eq!(streams.finish(*id), reference(body), "{kernel:?} seed {seed}");
                open.swap_remove(at);
            }
            _ => {}
        }
    }
    for (id, body, pushed) in open {
        streams.push(id, body.slice(pushed..));
        assert_eq!(streams.finish(id), reference(&body), "{kernel:?} seed {seed}");
    }
}

#[test]
fn a_turn_of_one_stream_also_hashes_the_other_streams() {
    let mut streams = Streams::default();
    let long = body(2 * TURN_BYTES + BLOCK, 1);
    let [one, two] = [long.len(), TURN_BYTES / 2].map(|length| open_for(&mut streams, length));
    streams.push(one, long.clone());
    streams.push(two, long.slice(..TURN_BYTES / 2));
    assert!(!streams.is_alone());
    streams.turn(one, TURN_BYTES / 4);
    assert_eq!(streams.pending_bytes(one), TURN_BYTES + BLOCK, "that is one turn");
    assert_eq!(streams.pending_bytes(two), 0, "it went along");
    streams.turn(one, BLOCK);
    assert_eq!(streams.pending_bytes(one), BLOCK, "that much was asked to be left");
    assert_eq!(streams.finish(two), reference(&long[..TURN_BYTES / 2]));
    assert!(streams.is_alone());
    assert_eq!(streams.finish(one), reference(&long));
}
