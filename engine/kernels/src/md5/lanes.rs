//! The compression function of MD5 on several states side by side: sixteen lanes with AVX-512 or
//! NEON, eight with AVX2, two [`chains`] at a time without. The variant is selected once, when a
//! [`Kernel`] is made. Up to eight lanes AVX-512 uses half of its registers' width, since
//! transposing the words of eight blocks costs less than those of sixteen: full registers are a
//! fifth slower with eight lanes filled.
//!
//! `unsafe` is used for vector instructions detected at run time, an empty piece of assembly, and
//! loads of whole blocks from slices whose length was checked.

#![allow(clippy::wildcard_imports, reason = "every instruction used would be a name to import")]

#[cfg(target_arch = "x86_64")]
use std::arch::x86_64::*;

use super::chains;
#[cfg(target_arch = "aarch64")]
use super::neon;
use super::steps::{BLOCK, State};
#[cfg(target_arch = "x86_64")]
use super::steps::{Block, steps};

pub(super) const LANES_MAX: usize = 16;

/// How lanes are hashed on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kernel {
    #[cfg(target_arch = "x86_64")]
    Avx512,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Scalar,
}

impl Default for Kernel {
    fn default() -> Self {
        Self::all().next().expect("the scalar one is always there")
    }
}

impl Kernel {
    /// The kernels that this machine can run, the fastest first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        [
            #[cfg(target_arch = "x86_64")]
            (is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vl"))
                .then_some(Self::Avx512),
            #[cfg(target_arch = "x86_64")]
            is_x86_feature_detected!("avx2").then_some(Self::Avx2),
            #[cfg(target_arch = "aarch64")]
            Some(Self::Neon),
            Some(Self::Scalar),
        ]
        .into_iter()
        .flatten()
    }

    /// The number of streams that the kernel hashes at once.
    pub(super) fn lanes(self) -> usize {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::Avx2 => 8,
            _ => LANES_MAX,
        }
    }

    /// The number of streams that the kernel hashes at once without slowing each of them much.
    pub(super) fn fast_lanes(self) -> usize {
        if self == Self::Scalar { 2 } else { 8 }
    }

    /// Advances `states[i]` by the blocks of `inputs[i]`. All inputs have the same length, in whole
    /// blocks, and there is at most one per lane.
    pub(super) fn run(self, states: &mut [State; LANES_MAX], inputs: &[&[u8]]) {
        let length = inputs[0].len();
        assert!(length.is_multiple_of(BLOCK) && inputs.len() <= self.lanes());
        assert!(inputs.iter().all(|input| input.len() == length), "lanes go in step");
        match self {
            _ if inputs.len() <= 2 => in_pairs(states, inputs),
            #[cfg(target_arch = "x86_64")]
            Self::Avx512 if inputs.len() <= 8 => {
                let mut all = [inputs[0]; 8];
                all[..inputs.len()].copy_from_slice(inputs);
                let states = states.first_chunk_mut().expect("sixteen hold eight");
                // SAFETY: this kernel is made only where the processor has AVX-512F and AVX-512VL.
                unsafe { avx512_half(states, &all) }
            }
            #[cfg(target_arch = "x86_64")]
            Self::Avx512 => {
                // Idle lanes hash the first lane's input, and their results are ignored.
                let mut all = [inputs[0]; 16];
                all[..inputs.len()].copy_from_slice(inputs);
                // SAFETY: this kernel is made only where the processor has AVX-512F and AVX-512VL.
                unsafe { avx512(states, &all) }
            }
            #[cfg(target_arch = "x86_64")]
            Self::Avx2 => {
                let mut all = [inputs[0]; 8];
                all[..inputs.len()].copy_from_slice(inputs);
                let states = states.first_chunk_mut().expect("sixteen hold eight");
                // SAFETY: this kernel is made only where the processor has AVX2.
                unsafe { avx2(states, &all) }
            }
            #[cfg(target_arch = "aarch64")]
            Self::Neon => match inputs.len() {
                // A vector instruction has twice the latency, so one register gains nothing over two pairs.
                ..=4 => in_pairs(states, inputs),
                // SAFETY: every aarch64 Linux target has NEON.
                5..=8 => unsafe { neon::run::<2>(states, inputs) },
                // SAFETY: as above.
                _ => unsafe { neon::run::<4>(states, inputs) },
            },
            Self::Scalar => in_pairs(states, inputs),
        }
    }
}

fn in_pairs(states: &mut [State], inputs: &[&[u8]]) {
    for (states, inputs) in states.chunks_mut(2).zip(inputs.chunks(2)) {
        match *inputs {
            [one, two] => [states[0], states[1]] = chains::run([states[0], states[1]], [one, two]),
            _ => [states[0]] = chains::run([states[0]], [inputs[0]]),
        }
    }
}

/// The operations that [`steps`] needs, built on AVX-512's ternary logic and rotations, for vectors
/// of either width. The immediate of a ternary function is its value for (1,1,1) down to (0,0,0).
#[cfg(target_arch = "x86_64")]
macro_rules! avx512_ops {
    ($features:literal, $words:ty, $ternary:ident, $add:ident, $everywhere:ident, $rotate:ident) => {
        #[inline]
        #[target_feature(enable = $features)]
        pub(super) fn f(x: $words, y: $words, z: $words) -> $words {
            $ternary::<0xca>(x, y, z)
        }
        #[inline]
        #[target_feature(enable = $features)]
        pub(super) fn g(x: $words, y: $words, z: $words) -> $words {
            $ternary::<0xca>(z, x, y)
        }
        #[inline]
        #[target_feature(enable = $features)]
        pub(super) fn h(x: $words, y: $words, z: $words) -> $words {
            $ternary::<0x96>(x, y, z)
        }
        #[inline]
        #[target_feature(enable = $features)]
        pub(super) fn i(x: $words, y: $words, z: $words) -> $words {
            $ternary::<0x39>(x, y, z)
        }

        #[inline]
        #[target_feature(enable = $features)]
        pub(super) fn step(
            mixed: $words,
            a: $words,
            b: $words,
            word: $words,
            sine: u32,
            rotation: i32,
        ) -> $words {
            let known = $add($add(a, word), $everywhere(sine as i32));
            $add(b, $rotate($add(known, mixed), $everywhere(rotation)))
        }
    };
}

/// Words of sixteen lanes.
#[cfg(target_arch = "x86_64")]
mod sixteen {
    use super::*;

    avx512_ops!(
        "avx512f",
        __m512i,
        _mm512_ternarylogic_epi32,
        _mm512_add_epi32,
        _mm512_set1_epi32,
        _mm512_rolv_epi32
    );

    /// Word `w` of row `r` becomes word `r` of row `w`.
    #[inline]
    #[target_feature(enable = "avx512f")]
    pub(super) fn transpose(rows: [__m512i; 16]) -> [__m512i; 16] {
        let mut pairs = rows;
        for at in (0..16).step_by(2) {
            pairs[at] = _mm512_unpacklo_epi32(rows[at], rows[at + 1]);
            pairs[at + 1] = _mm512_unpackhi_epi32(rows[at], rows[at + 1]);
        }
        // quads[4 g + w] has word w of rows 4 g to 4 g + 3, for each quarter of a row.
        let mut quads = pairs;
        for at in (0..16).step_by(4) {
            quads[at] = _mm512_unpacklo_epi64(pairs[at], pairs[at + 2]);
            quads[at + 1] = _mm512_unpackhi_epi64(pairs[at], pairs[at + 2]);
            quads[at + 2] = _mm512_unpacklo_epi64(pairs[at + 1], pairs[at + 3]);
            quads[at + 3] = _mm512_unpackhi_epi64(pairs[at + 1], pairs[at + 3]);
        }
        let mut words = quads;
        for word in 0..4 {
            let [q0, q1, q2, q3] =
                [quads[word], quads[4 + word], quads[8 + word], quads[12 + word]];
            let low = _mm512_shuffle_i32x4::<0x88>(q0, q1); // Quarters 0 and 2 of each.
            let high = _mm512_shuffle_i32x4::<0xdd>(q0, q1); // Quarters 1 and 3.
            let low_rest = _mm512_shuffle_i32x4::<0x88>(q2, q3);
            let high_rest = _mm512_shuffle_i32x4::<0xdd>(q2, q3);
            words[word] = _mm512_shuffle_i32x4::<0x88>(low, low_rest);
            words[4 + word] = _mm512_shuffle_i32x4::<0x88>(high, high_rest);
            words[8 + word] = _mm512_shuffle_i32x4::<0xdd>(low, low_rest);
            words[12 + word] = _mm512_shuffle_i32x4::<0xdd>(high, high_rest);
        }
        words
    }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
fn avx512(states: &mut [State; 16], inputs: &[&[u8]; 16]) {
    use sixteen as ops;
    let load = |words: [u32; 16]| {
        // SAFETY: an array of sixteen words is what the vector is.
        unsafe { std::mem::transmute::<[u32; 16], __m512i>(words) }
    };
    let mut state = [0, 1, 2, 3].map(|at| load(std::array::from_fn(|lane| states[lane][at])));
    for block in 0..inputs[0].len() / BLOCK {
        let rows: [__m512i; 16] = std::array::from_fn(|lane| {
            let bytes = inputs[lane][block * BLOCK..].first_chunk::<BLOCK>().expect("in step");
            // SAFETY: 64 bytes are there to be read, and the load asks for no alignment.
            unsafe { _mm512_loadu_si512(bytes.as_ptr().cast()) }
        });
        let words = ops::transpose(rows);
        let [mut a, mut b, mut c, mut d] = state;
        let word = |at: usize| words[at];
        steps!(a b c d, word, ops);
        for (sum, word) in state.iter_mut().zip([a, b, c, d]) {
            *sum = _mm512_add_epi32(*sum, word);
        }
    }
    for (at, words) in state.into_iter().enumerate() {
        // SAFETY: as in `load`.
        let words = unsafe { std::mem::transmute::<__m512i, [u32; 16]>(words) };
        for (state, word) in states.iter_mut().zip(words) {
            state[at] = word;
        }
    }
}

/// Advances eight states by the blocks of eight inputs. `$ops` supplies the operations of a step.
#[cfg(target_arch = "x86_64")]
macro_rules! eight_lanes {
    ($states:ident, $inputs:ident, $ops:ident) => {
        let load = |words: [u32; 8]| {
            // SAFETY: an array of eight words is what the vector is.
            unsafe { std::mem::transmute::<[u32; 8], __m256i>(words) }
        };
        let mut state = [0, 1, 2, 3].map(|at| load(std::array::from_fn(|lane| $states[lane][at])));
        for block in 0..$inputs[0].len() / BLOCK {
            let mut rows = [[_mm256_setzero_si256(); 8]; 2];
            for (lane, input) in $inputs.iter().enumerate() {
                let bytes: &Block = &input.as_chunks().0[block];
                // SAFETY: any 64 bytes are two vectors.
                let halves = unsafe { std::mem::transmute::<Block, [__m256i; 2]>(*bytes) };
                [rows[0][lane], rows[1][lane]] = halves;
            }
            let words = [eight::transpose(rows[0]), eight::transpose(rows[1])];
            let [mut a, mut b, mut c, mut d] = state;
            let word = |at: usize| words[at / 8][at % 8];
            steps!(a b c d, word, $ops);
            for (sum, word) in state.iter_mut().zip([a, b, c, d]) {
                *sum = _mm256_add_epi32(*sum, word);
            }
        }
        for (at, words) in state.into_iter().enumerate() {
            // SAFETY: as in `load`.
            let words = unsafe { std::mem::transmute::<__m256i, [u32; 8]>(words) };
            for (state, word) in $states.iter_mut().zip(words) {
                state[at] = word;
            }
        }
    };
}

/// Words of eight lanes, using AVX-512 instructions.
#[cfg(target_arch = "x86_64")]
mod half_of_sixteen {
    use super::*;

    avx512_ops!(
        "avx512f,avx512vl",
        __m256i,
        _mm256_ternarylogic_epi32,
        _mm256_add_epi32,
        _mm256_set1_epi32,
        _mm256_rolv_epi32
    );
}

/// Words of eight lanes. As few operations as possible depend on the newest word, by the same
/// technique as in [`chains`].
#[cfg(target_arch = "x86_64")]
mod eight {
    use super::*;

    #[inline]
    #[target_feature(enable = "avx2")]
    fn computed(mut words: __m256i) -> __m256i {
        // SAFETY: there is no instruction.
        unsafe {
            std::arch::asm!("/* {0} */", inout(ymm_reg) words, options(nomem, nostack, preserves_flags));
        }
        words
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn f(x: __m256i, y: __m256i, z: __m256i) -> (__m256i, __m256i) {
        (
            _mm256_setzero_si256(),
            _mm256_xor_si256(z, _mm256_and_si256(x, computed(_mm256_xor_si256(y, z)))),
        )
    }
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn g(x: __m256i, y: __m256i, z: __m256i) -> (__m256i, __m256i) {
        (_mm256_andnot_si256(z, y), _mm256_and_si256(x, z))
    }
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn h(x: __m256i, y: __m256i, z: __m256i) -> (__m256i, __m256i) {
        (_mm256_setzero_si256(), _mm256_xor_si256(x, computed(_mm256_xor_si256(y, z))))
    }
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn i(x: __m256i, y: __m256i, z: __m256i) -> (__m256i, __m256i) {
        let not_z = _mm256_xor_si256(z, _mm256_set1_epi32(-1));
        (_mm256_setzero_si256(), _mm256_xor_si256(y, _mm256_or_si256(x, not_z)))
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn step(
        (early, late): (__m256i, __m256i),
        a: __m256i,
        b: __m256i,
        word: __m256i,
        sine: u32,
        rotation: i32,
    ) -> __m256i {
        let known = _mm256_add_epi32(_mm256_add_epi32(a, word), _mm256_set1_epi32(sine as i32));
        let sum = _mm256_add_epi32(computed(_mm256_add_epi32(known, early)), late);
        let left = _mm256_sll_epi32(sum, _mm_cvtsi32_si128(rotation));
        let right = _mm256_srl_epi32(sum, _mm_cvtsi32_si128(32 - rotation));
        _mm256_add_epi32(b, _mm256_or_si256(left, right))
    }

    /// Word `w` of row `r` becomes word `r` of row `w`.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) fn transpose(rows: [__m256i; 8]) -> [__m256i; 8] {
        let mut pairs = rows;
        for at in (0..8).step_by(2) {
            pairs[at] = _mm256_unpacklo_epi32(rows[at], rows[at + 1]);
            pairs[at + 1] = _mm256_unpackhi_epi32(rows[at], rows[at + 1]);
        }
        let mut quads = pairs;
        for at in (0..8).step_by(4) {
            quads[at] = _mm256_unpacklo_epi64(pairs[at], pairs[at + 2]);
            quads[at + 1] = _mm256_unpackhi_epi64(pairs[at], pairs[at + 2]);
            quads[at + 2] = _mm256_unpacklo_epi64(pairs[at + 1], pairs[at + 3]);
            quads[at + 3] = _mm256_unpackhi_epi64(pairs[at + 1], pairs[at + 3]);
        }
        let mut words = quads;
        for word in 0..4 {
            let (q0, q1) = (quads[word], quads[4 + word]);
            words[word] = _mm256_permute2x128_si256::<0x20>(q0, q1);
            words[4 + word] = _mm256_permute2x128_si256::<0x31>(q0, q1);
        }
        words
    }
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vl")]
fn avx512_half(states: &mut [State; 8], inputs: &[&[u8]; 8]) {
    eight_lanes!(states, inputs, half_of_sixteen);
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn avx2(states: &mut [State; 8], inputs: &[&[u8]; 8]) {
    eight_lanes!(states, inputs, eight);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kernel_matches_the_reference_for_every_number_of_lanes() {
        for kernel in Kernel::all() {
            for lanes in 1..=kernel.lanes() {
                for blocks in [1, 2, 5] {
                    let data: Vec<Vec<u8>> = (0..lanes)
                        .map(|lane| {
                            let byte = |at: usize| (at * 31 + lane * 97 + at * at / 7) as u8;
                            (0..blocks * BLOCK).map(byte).collect()
                        })
                        .collect();
                    let inputs: Vec<&[u8]> = data.iter().map(Vec::as_slice).collect();
                    let start = |lane: u32| [lane, lane * 3 + 1, !lane, lane << 20];
                    let mut states: [State; LANES_MAX] =
                        std::array::from_fn(|lane| start(lane as u32));
                    kernel.run(&mut states, &inputs);
                    for (lane, input) in inputs.iter().enumerate() {
                        let mut expected = start(lane as u32);
                        md5::block_api::compress(&mut expected, input.as_chunks().0);
                        assert_eq!(states[lane], expected, "{kernel:?}, lane {lane} of {lanes}");
                    }
                }
            }
        }
    }
}
