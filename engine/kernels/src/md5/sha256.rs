//! SHA-256 (FIPS 180-4) computed in the same pass as MD5. With the x86 SHA instructions, its rounds
//! are interleaved with one or two MD5 chains or with another stream. Older x86 CPUs use
//! AWS-LC's vector code, and other architectures the sha2 crate.
//!
//! SHA instructions are never mixed with wide vector instructions, which is slow on Intel CPUs.
//!
//! `unsafe` is used only for instructions detected at run time, to cast arrays to vectors of the
//! same size, and to call AWS-LC.

#[cfg(not(target_arch = "x86_64"))]
use sha2::block_api::compress256 as compress;

use super::{chains, steps};

pub(super) type State = [u32; 8];

/// The fractions of the square roots of the first primes.
#[rustfmt::skip]
pub(super) const START: State = [
    0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a,
    0x510e_527f, 0x9b05_688c, 0x1f83_d9ab, 0x5be0_cd19,
];

/// Takes states on by the whole blocks of inputs of one length.
pub(super) fn run<const N: usize>(states: &mut [State; N], inputs: [&[u8]; N]) {
    #[cfg(target_arch = "x86_64")]
    if x86::is_there() {
        // SAFETY: the processor has SHA and SSE4.1.
        return unsafe { x86::run(states, inputs) };
    }
    for (state, input) in states.iter_mut().zip(inputs) {
        compress(state, input.as_chunks().0);
    }
}

/// Without the SHA instructions, this is about twice as fast as the sha2 crate.
#[cfg(target_arch = "x86_64")]
fn compress(state: &mut State, blocks: &[steps::Block]) {
    if !blocks.is_empty() {
        let (state, bytes) = (state.as_mut_ptr(), blocks.as_ptr().cast());
        // SAFETY: the function reads that many whole blocks, and updates the state's eight words.
        unsafe { aws_lc_sys::SHA256_TransformBlocks(state, bytes, blocks.len()) }
    }
}

/// [`run`] and [`chains::run`] in one.
pub(super) fn with_md5<const N: usize>(
    md5: [steps::State; N],
    states: &mut [State; N],
    inputs: [&[u8]; N],
) -> [steps::State; N] {
    #[cfg(target_arch = "x86_64")]
    if x86::is_there() {
        // SAFETY: the processor has SHA and SSE4.1.
        return unsafe { chains::with_sha256(md5, states, inputs) };
    }
    run(states, inputs);
    chains::run(md5, inputs)
}

#[cfg(target_arch = "x86_64")]
#[allow(clippy::wildcard_imports, reason = "every instruction used would be a name to import")]
pub(super) mod x86 {
    use std::arch::x86_64::*;
    use std::mem::transmute;

    use super::State;
    use super::chains::in_step;
    use super::steps::Block;

    /// The fractions of the cube roots of the first primes.
    #[rustfmt::skip]
    const ROOTS: [u32; 64] = [
        0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5,
        0x3956_c25b, 0x59f1_11f1, 0x923f_82a4, 0xab1c_5ed5,
        0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3,
        0x72be_5d74, 0x80de_b1fe, 0x9bdc_06a7, 0xc19b_f174,
        0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc,
        0x2de9_2c6f, 0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da,
        0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7,
        0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967,
        0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc, 0x5338_0d13,
        0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85,
        0xa2bf_e8a1, 0xa81a_664b, 0xc24b_8b70, 0xc76c_51a3,
        0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070,
        0x19a4_c116, 0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5,
        0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3,
        0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208,
        0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7, 0xc671_78f2,
    ];

    pub(super) fn is_there() -> bool {
        is_x86_feature_detected!("sha") && is_x86_feature_detected!("sse4.1")
    }

    #[target_feature(enable = "sha,sse4.1")]
    pub(super) fn run<const N: usize>(states: &mut [State; N], inputs: [&[u8]; N]) {
        let mut rounds = Rounds::new(states);
        for blocks in in_step(inputs) {
            macro_rules! fours {
                ($($number:literal)+) => { $(rounds.four::<$number>(blocks);)+ };
            }
            fours!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
        }
        *states = rounds.states();
    }

    /// Streams in the midst of a block.
    pub(in crate::md5) struct Rounds<const N: usize>([Stream; N]);

    struct Stream {
        /// In the order that the instructions want: ABEF and CDGH, from the highest word down.
        state: [__m128i; 2],
        before: [__m128i; 2],
        /// The last sixteen words of the schedule, as a ring.
        words: [__m128i; 4],
    }

    #[inline(always)]
    fn vector(words: [u32; 4]) -> __m128i {
        // SAFETY: four words are what the vector is.
        unsafe { transmute::<[u32; 4], __m128i>(words) }
    }

    impl<const N: usize> Rounds<N> {
        #[inline(always)]
        pub(in crate::md5) fn new(states: &[State; N]) -> Self {
            Self(states.map(|[a, b, c, d, e, f, g, h]| {
                let state = [vector([f, e, b, a]), vector([h, g, d, c])];
                Stream { state, before: state, words: [vector([0; 4]); 4] }
            }))
        }

        #[inline(always)]
        pub(in crate::md5) fn states(self) -> [State; N] {
            self.0.map(|stream| {
                // SAFETY: eight words are what two vectors are.
                let [f, e, b, a, h, g, d, c] =
                    unsafe { transmute::<[__m128i; 2], State>(stream.state) };
                [a, b, c, d, e, f, g, h]
            })
        }

        /// The rounds from `4 * NUMBER` on; number 15 ends the blocks.
        #[inline]
        #[target_feature(enable = "sha,sse4.1")]
        pub(in crate::md5) fn four<const NUMBER: usize>(&mut self, blocks: [&Block; N]) {
            for (Stream { state: [abef, cdgh], before, words }, block) in
                self.0.iter_mut().zip(&blocks)
            {
                words[NUMBER % 4] = if NUMBER < 4 {
                    // SAFETY: any sixteen bytes are a vector.
                    let bytes =
                        unsafe { transmute::<[u8; 16], __m128i>(block.as_chunks().0[NUMBER]) };
                    _mm_shuffle_epi8(
                        bytes,
                        vector([0x0001_0203, 0x0405_0607, 0x0809_0a0b, 0x0c0d_0e0f]),
                    )
                } else {
                    let old = |at: usize| words[(NUMBER + at) % 4];
                    let sum = _mm_add_epi32(
                        _mm_sha256msg1_epu32(old(0), old(1)),
                        _mm_alignr_epi8::<4>(old(3), old(2)),
                    );
                    _mm_sha256msg2_epu32(sum, old(3))
                };
                let sum = _mm_add_epi32(words[NUMBER % 4], vector(ROOTS.as_chunks().0[NUMBER]));
                *cdgh = _mm_sha256rnds2_epu32(*cdgh, *abef, sum);
                *abef = _mm_sha256rnds2_epu32(*abef, *cdgh, _mm_shuffle_epi32::<0x0e>(sum));
                if NUMBER == 15 {
                    *before = [_mm_add_epi32(*abef, before[0]), _mm_add_epi32(*cdgh, before[1])];
                    [*abef, *cdgh] = *before;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other tests reach this code only on a CPU without the SHA instructions.
    #[test]
    fn the_fallback_matches_the_reference() {
        let bytes = Vec::from_iter((0..9 * 64usize).map(|at| (at * 31 + at / 7) as u8));
        for count in 0..=9 {
            let (blocks, mut state, mut expected) = (&bytes.as_chunks().0[..count], START, START);
            compress(&mut state, blocks);
            sha2::block_api::compress256(&mut expected, blocks);
            assert_eq!(state, expected, "{count} blocks");
        }
    }
}
