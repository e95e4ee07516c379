//! Codec 1: Reed-Solomon over GF(2^16) by the crate reed-solomon-simd, at its *high rate*. The rate
//! is chosen here and not by the crate's default, because the two rates give different parity and
//! the crate's choice between them is a heuristic that may change. Parity is the same on every CPU.
//!
//! The crate's encoder copies a whole stripe and goes over it several times. Its transforms are called here in
//! the same order on one tile of the stripe after the other, which stays in the nearest cache. Its decoder
//! costs 125 us a call and is not used: a lost piece is a sum of others ([`super::field`], [`super::kernel`]).

use std::cell::RefCell;

use reed_solomon_simd::engine::utils::xor_within;
use reed_solomon_simd::engine::{DefaultEngine, Engine, ShardsRefMut};
use smallvec::SmallVec;

use super::kernel::{Block, FASTEST, Kernel, Term};
use super::{Codec, PIECE_ALIGN_BYTES, TooFewPieces, check_rebuild, field};
use crate::units::SET_DRIVES_MAX;

#[derive(Debug)]
pub struct ReedSolomon;

const TILE_BLOCKS: usize = 256;

/// Each block is one line of the cache.
#[repr(align(64))]
struct Tile([Block; TILE_BLOCKS]);

type PerShard<T> = SmallVec<T, SET_DRIVES_MAX>;

thread_local! {
    static ENCODER: RefCell<(DefaultEngine, Box<Tile>)> =
        RefCell::new((DefaultEngine::new(), Box::new(Tile([[0; _]; _]))));
}

impl Codec for ReedSolomon {
    fn encode(&self, data: &[&[u8]], parity: &mut [&mut [u8]]) {
        let length_bytes = data.first().expect("at least one data piece").len();
        check_length(length_bytes);
        assert!(data.iter().all(|piece| piece.len() == length_bytes), "equal pieces");
        assert!(parity.iter().all(|piece| piece.len() == length_bytes), "equal pieces");
        if !parity.is_empty() {
            ENCODER.with_borrow_mut(|(engine, tile)| encode(engine, tile, data, parity));
        }
    }

    fn rebuild(
        &self,
        data_shards: usize,
        present: &[Option<&[u8]>],
        missing: &mut [(usize, &mut [u8])],
    ) -> Result<(), TooFewPieces> {
        check_length(check_rebuild(data_shards, present, missing)?);
        rebuild(*FASTEST, data_shards, present, missing);
        Ok(())
    }
}

/// Parity is the transform of the sum of the inverse transforms of each group of `width` data
/// pieces. The first half of the tile holds that sum, and the second half the next term.
fn encode(engine: &DefaultEngine, tile: &mut Tile, data: &[&[u8]], parity: &mut [&mut [u8]]) {
    let width = parity.len().next_power_of_two();
    let step_bytes = size_of::<Tile>() / (2 * width);
    for start in (0..data[0].len()).step_by(step_bytes) {
        let range = start..data[0].len().min(start + step_bytes);
        let mut work = ShardsRefMut::new(2 * width, range.len() / size_of::<Block>(), &mut tile.0);
        for (number, pieces) in data.chunks(width).enumerate() {
            let first = if number == 0 { 0 } else { width };
            for (at, piece) in pieces.iter().enumerate() {
                work[first + at].as_flattened_mut().copy_from_slice(&piece[range.clone()]);
            }
            work.zero(first + pieces.len()..first + width);
            engine.ifft(&mut work, first, width, pieces.len(), (number + 1) * width);
            if number > 0 {
                xor_within(&mut work, 0, width, width);
            }
        }
        engine.fft(&mut work, 0, width, parity.len(), 0);
        for (at, piece) in parity.iter_mut().enumerate() {
            piece[range.clone()].copy_from_slice(work[at].as_flattened());
        }
    }
}

/// Rebuilds from the first `data_shards` pieces that are present.
fn rebuild(
    kernel: Kernel,
    data_shards: usize,
    present: &[Option<&[u8]>],
    missing: &mut [(usize, &mut [u8])],
) {
    let there = (0..present.len()).filter(|shard| present[*shard].is_some());
    let sources: PerShard<usize> = there.take(data_shards).collect();
    for some in missing.chunks_mut(4) {
        match some {
            [a] => make(kernel, present, &sources, [a]),
            [a, b] => make(kernel, present, &sources, [a, b]),
            [a, b, c] => make(kernel, present, &sources, [a, b, c]),
            [a, b, c, d] => make(kernel, present, &sources, [a, b, c, d]),
            _ => unreachable!("one to four"),
        }
    }
}

fn make<const N: usize>(
    kernel: Kernel,
    present: &[Option<&[u8]>],
    sources: &[usize],
    wanted: [&mut (usize, &mut [u8]); N],
) {
    let parity_shards = present.len() - sources.len();
    let mut rows =
        wanted.each_ref().map(|(shard, _)| field::factors(parity_shards, sources, *shard));
    let terms = sources.iter().map(|source| Term {
        piece: present[*source].expect("a source is there").as_chunks().0,
        factors: rows.each_mut().map(|row| row.next().expect("one for each source")),
    });
    kernel.combine(&terms.collect::<PerShard<_>>(), wanted.map(|(_, out)| out.as_chunks_mut().0));
}

fn check_length(length_bytes: usize) {
    let whole = length_bytes > 0 && length_bytes.is_multiple_of(PIECE_ALIGN_BYTES);
    assert!(whole, "a piece of {length_bytes} bytes");
}

#[cfg(test)]
mod tests {
    use reed_solomon_simd::engine::NoSimd;
    use reed_solomon_simd::rate::{HighRateEncoder, RateEncoder};

    use super::*;
    use crate::checksum::crc64;

    /// A stripe of `k + m` pieces: data from a fixed sequence, parity computed.
    fn stripe(k: usize, m: usize, length_bytes: usize, seed: u64) -> Vec<Vec<u8>> {
        let mut state = seed;
        let mut next = move || {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            (state >> 56) as u8
        };
        let mut pieces: Vec<Vec<u8>> =
            (0..k).map(|_| (0..length_bytes).map(|_| next()).collect()).collect();
        pieces.resize(k + m, vec![0; length_bytes]);
        let (data, parity) = pieces.split_at_mut(k);
        let data: Vec<&[u8]> = data.iter().map(Vec::as_slice).collect();
        let mut parity: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
        ReedSolomon.encode(&data, &mut parity);
        pieces
    }

    /// Loses the shards of `lost` (a bit each) and rebuilds all of them.
    fn lose_and_rebuild(pieces: &[Vec<u8>], k: usize, lost: u32) {
        let is_lost = |shard: usize| lost >> shard & 1 == 1;
        let present: Vec<Option<&[u8]>> = pieces
            .iter()
            .enumerate()
            .map(|(shard, piece)| (!is_lost(shard)).then_some(piece.as_slice()))
            .collect();
        let mut outs: Vec<(usize, Vec<u8>)> = (0..pieces.len())
            .filter(|&shard| is_lost(shard))
            .map(|shard| (shard, vec![0xee; pieces[0].len()]))
            .collect();
        let mut missing: Vec<(usize, &mut [u8])> =
            outs.iter_mut().map(|(shard, out)| (*shard, out.as_mut_slice())).collect();
        let rebuilt = ReedSolomon.rebuild(k, &present, &mut missing);
        let survivors = present.iter().flatten().count();
        if survivors < k {
            assert_eq!(rebuilt, Err(TooFewPieces { present: survivors, needed: k }));
            return;
        }
        rebuilt.expect("enough pieces");
        let check = |missing: &mut [(usize, &mut [u8])], kernel: Kernel| {
            for (shard, out) in missing {
                assert!(**out == pieces[*shard], "{kernel:?}, {k} data, lost {lost:b}: {shard}");
                out.fill(0xee);
            }
        };
        check(&mut missing, *FASTEST);
        for kernel in Kernel::all().filter(|kernel| *kernel != *FASTEST) {
            rebuild(kernel, k, &present, &mut missing);
            check(&mut missing, kernel);
        }
    }

    /// Every k + m that a set can have.
    fn shapes() -> impl Iterator<Item = (usize, usize)> {
        (1..SET_DRIVES_MAX).flat_map(|k| (1..=SET_DRIVES_MAX - k).map(move |m| (k, m)))
    }

    #[test]
    fn the_fastest_kernel_passes_its_check() {
        assert_eq!(Kernel::all().next(), Some(*FASTEST));
    }

    #[test]
    fn any_k_pieces_rebuild_all_others_for_every_k_and_m() {
        for (k, m) in shapes() {
            let pieces = stripe(k, m, 64, 5);
            for lost in (0..1u32 << (k + m)).filter(|lost| lost.count_ones() as usize == m) {
                lose_and_rebuild(&pieces, k, lost);
            }
        }
    }

    #[test]
    fn every_loss_is_rebuilt_in_small_sets() {
        for (k, m) in [(1, 1), (2, 1), (3, 1), (2, 2), (3, 2), (1, 3), (4, 4), (5, 3), (4, 2)] {
            for length_bytes in [64, 192, 4096] {
                let pieces = stripe(k, m, length_bytes, (k * m + length_bytes) as u64);
                for lost in 0..1u32 << (k + m) {
                    if lost.count_ones() as usize <= m + 1 {
                        lose_and_rebuild(&pieces, k, lost);
                    }
                }
            }
        }
    }

    #[test]
    fn random_losses_are_rebuilt_in_large_sets() {
        let mut state = 42u64;
        for (k, m) in [(12, 4), (8, 8), (14, 2), (10, 6), (9, 7), (15, 1), (7, 5), (1, 15)] {
            let pieces = stripe(k, m, 8192, 7);
            for _ in 0..60 {
                let mut lost = 0u32;
                for _ in 0..m {
                    state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                    lost |= 1 << ((state >> 33) as usize % (k + m));
                }
                lose_and_rebuild(&pieces, k, lost);
            }
        }
    }

    #[test]
    fn one_wanted_shard_and_a_byte_range_are_rebuilt_alone() {
        let pieces = stripe(4, 3, 4096, 11);
        let range = 1024..1024 + 192;
        for wanted in [1, 5] {
            let mut present: Vec<Option<&[u8]>> =
                pieces.iter().map(|piece| Some(&piece[range.clone()])).collect();
            (present[1], present[2], present[5]) = (None, None, None);
            let mut out = vec![0; range.len()];
            ReedSolomon.rebuild(4, &present, &mut [(wanted, &mut out)]).expect("four are left");
            assert_eq!(out, pieces[wanted][range.clone()]);
        }
    }

    #[test]
    fn parity_is_that_of_the_crates_own_encoder_without_vector_instructions() {
        let length_bytes = size_of::<Tile>() + 192;
        for (k, m) in shapes() {
            let pieces = stripe(k, m, length_bytes, 3);
            let mut plain =
                HighRateEncoder::new(k, m, length_bytes, NoSimd::new(), None).expect("a shape");
            for piece in &pieces[..k] {
                plain.add_original_shard(piece).expect("equal lengths");
            }
            let parity = plain.encode().expect("all pieces are there");
            assert!(parity.recovery_iter().eq(pieces[k..].iter().map(Vec::as_slice)), "{k}+{m}");
        }
    }

    #[test]
    fn parity_is_the_stored_format_and_never_changes() {
        let goldens = [
            (1, 1, 0x0c5f_0ef6_5f96_fcf2),
            (2, 1, 0x9a48_0f61_9f5e_74cb),
            (2, 2, 0xb4f9_297d_a2ba_2e14),
            (3, 1, 0x79a6_c933_fd94_a8e2),
            (4, 4, 0xf78f_6487_58d4_ea34),
            (7, 5, 0x5e74_964e_0044_1ee0),
            (8, 8, 0x4658_4d31_cd34_556b),
            (12, 4, 0x516a_7890_5510_e7e0),
            (1, 3, 0x97a1_75b4_06e0_993c),
            (14, 2, 0xf1f7_e7fe_0c50_eba4_u64),
        ];
        let computed = goldens
            .map(|(k, m, _)| (k, m, crc64(&stripe(k, m, 1088, 1000 + k as u64)[k..].concat())));
        assert_eq!(computed, goldens);
    }
}
