//! MD5 of up to sixteen streams in NEON registers.
//!
//! A register holds only four lanes, and each step waits for the previous one. Every step is
//! therefore done for `N` independent registers, whose instructions overlap in the pipelines.
//!
//! `unsafe` is used for NEON instructions, which every aarch64 Linux target has, for an empty piece
//! of assembly, and to cast between arrays and vectors of the same size.

#![allow(clippy::wildcard_imports, reason = "every instruction used would be a name to import")]

use std::arch::aarch64::*;
use std::mem::transmute;

use super::steps::{BLOCK, Block, State, steps};

const _: () = assert!(cfg!(all(target_feature = "neon", target_endian = "little")));

/// One word of `4 * N` lanes.
type Words<const N: usize> = [uint32x4_t; N];

/// Advances the first `4 * N` states by the blocks of their inputs, which have one length. Lanes
/// without an input repeat the first one.
#[target_feature(enable = "neon")]
pub(super) fn run<const N: usize>(states: &mut [State], inputs: &[&[u8]]) {
    let states: &mut [[State; 4]; N] =
        states.as_chunks_mut().0.first_chunk_mut().expect("4 N states");
    let mut lanes = [[inputs[0]; 4]; N];
    lanes.as_flattened_mut()[..inputs.len()].copy_from_slice(inputs);
    let zero = [vdupq_n_u32(0); N];
    let [mut a, mut b, mut c, mut d] = [zero; 4];
    for (at, four) in states.iter().enumerate() {
        // SAFETY: any four words are a vector.
        let rows = unsafe { transmute::<[State; 4], [uint32x4_t; 4]>(*four) };
        [a[at], b[at], c[at], d[at]] = transpose(rows);
    }
    let mut words = [zero; 16];
    for block in 0..inputs[0].len() / BLOCK {
        for (at, four) in lanes.iter().enumerate() {
            let load = |lane: usize| {
                // SAFETY: any 64 bytes are four vectors.
                unsafe { transmute::<Block, [uint32x4_t; 4]>(four[lane].as_chunks().0[block]) }
            };
            let rows = [load(0), load(1), load(2), load(3)];
            for (quarter, [w0, w1, w2, w3]) in words.as_chunks_mut().0.iter_mut().enumerate() {
                [w0[at], w1[at], w2[at], w3[at]] = transpose([
                    rows[0][quarter],
                    rows[1][quarter],
                    rows[2][quarter],
                    rows[3][quarter],
                ]);
            }
        }
        let before = [a, b, c, d];
        let word = |at: usize| words[at];
        steps!(a b c d, word, ops);
        (a, b) = (ops::add(a, before[0]), ops::add(b, before[1]));
        (c, d) = (ops::add(c, before[2]), ops::add(d, before[3]));
    }
    for (at, four) in states.iter_mut().enumerate() {
        let rows = transpose([a[at], b[at], c[at], d[at]]);
        // SAFETY: any vector is four words.
        *four = unsafe { transmute::<[uint32x4_t; 4], [State; 4]>(rows) };
    }
}

/// Word `w` of row `r` becomes word `r` of row `w`.
#[inline]
#[target_feature(enable = "neon")]
fn transpose([r0, r1, r2, r3]: [uint32x4_t; 4]) -> [uint32x4_t; 4] {
    let (even, odd) = (vzipq_u32(r0, r2), vzipq_u32(r1, r3));
    let (low, high) = (vzipq_u32(even.0, odd.0), vzipq_u32(even.1, odd.1));
    [low.0, low.1, high.0, high.1]
}

/// The operations that [`steps`] needs. `x` is the newest word, so as little as possible waits for it.
mod ops {
    use super::*;

    /// Evaluates an expression for each of the `N` registers of its operands.
    macro_rules! each {
        (|$first:ident $(, $other:ident)*| $result:expr) => {{
            let mut results = $first;
            for (at, result) in results.iter_mut().enumerate() {
                let ($first, $($other),*) = (*result, $($other[at]),*);
                // SAFETY: the target has NEON, and these instructions touch only registers.
                *result = unsafe { $result };
            }
            results
        }};
    }

    /// Keeps the compiler from regrouping a sum, which would make more additions wait for `x`.
    #[inline(always)]
    fn computed(mut words: uint32x4_t) -> uint32x4_t {
        // SAFETY: there is no instruction.
        unsafe {
            std::arch::asm!("/* {0:v} */", inout(vreg) words, options(pure, nomem, nostack, preserves_flags));
        }
        words
    }

    #[inline(always)]
    pub(super) fn add<const N: usize>(x: Words<N>, y: Words<N>) -> Words<N> {
        each!(|x, y| vaddq_u32(x, y))
    }
    #[inline(always)]
    pub(super) fn f<const N: usize>(x: Words<N>, y: Words<N>, z: Words<N>) -> Words<N> {
        each!(|x, y, z| vbslq_u32(x, y, z))
    }
    #[inline(always)]
    pub(super) fn g<const N: usize>(x: Words<N>, y: Words<N>, z: Words<N>) -> Words<N> {
        each!(|x, y, z| vbslq_u32(z, x, y))
    }
    #[inline(always)]
    pub(super) fn h<const N: usize>(x: Words<N>, y: Words<N>, z: Words<N>) -> Words<N> {
        each!(|x, y, z| veorq_u32(x, veorq_u32(y, z)))
    }
    #[inline(always)]
    pub(super) fn i<const N: usize>(x: Words<N>, y: Words<N>, z: Words<N>) -> Words<N> {
        each!(|x, y, z| veorq_u32(y, vornq_u32(x, z)))
    }

    #[inline(always)]
    pub(super) fn step<const N: usize>(
        mixed: Words<N>,
        a: Words<N>,
        b: Words<N>,
        word: Words<N>,
        sine: u32,
        rotation: i32,
    ) -> Words<N> {
        each!(|mixed, a, b, word| {
            let known = computed(vaddq_u32(vaddq_u32(a, word), vdupq_n_u32(sine)));
            let sum = vaddq_u32(known, mixed);
            // NEON cannot rotate. A negative count shifts right.
            let left = vshlq_u32(sum, vdupq_n_s32(rotation));
            let right = vshlq_u32(sum, vdupq_n_s32(rotation - 32));
            vaddq_u32(b, vorrq_u32(left, right))
        })
    }
}
