//! MD5 of one or two streams in ordinary registers.
//!
//! A step needs the word that the last one made, so time is the number of operations that wait for
//! it: five in the first and the last round, four in the others, 288 cycles for a block. All else
//! is done before. That leaves half of the processor idle, for a second stream, and all of its
//! vector units, for SHA-256.
//!
//! `unsafe` is used for an empty piece of assembly only.

use super::steps::{BLOCK, Block, State, steps};

/// The blocks of inputs that are of one length.
#[inline(always)]
pub(super) fn in_step<const N: usize>(inputs: [&[u8]; N]) -> impl Iterator<Item = [&Block; N]> {
    let length = inputs[0].len();
    assert!(length.is_multiple_of(BLOCK) && inputs.iter().all(|input| input.len() == length));
    (0..length / BLOCK).map(move |at| inputs.map(|input| &input.as_chunks().0[at]))
}

#[inline(always)]
fn words_of<const N: usize>(states: &[State; N]) -> [[u32; N]; 4] {
    [0, 1, 2, 3].map(|at| states.map(|state| state[at]))
}

#[inline(always)]
fn word<const N: usize>(blocks: [&Block; N], at: usize) -> [u32; N] {
    blocks.map(|block| u32::from_le_bytes(block.as_chunks().0[at]))
}

#[inline(always)]
fn add<const N: usize>(states: &mut [State; N], words: [[u32; N]; 4]) {
    for (lane, state) in states.iter_mut().enumerate() {
        *state = std::array::from_fn(|at| ops::computed(state[at].wrapping_add(words[at][lane])));
    }
}

/// The states after the whole blocks of their inputs.
pub(super) fn run<const N: usize>(mut states: [State; N], inputs: [&[u8]; N]) -> [State; N] {
    for blocks in in_step(inputs) {
        let [mut a, mut b, mut c, mut d] = words_of(&states);
        let word = |at| word(blocks, at);
        steps!(a b c d, word, ops);
        add(&mut states, [a, b, c, d]);
    }
    states
}

/// As [`run`], with four rounds of SHA-256 after every four steps.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sha,sse4.1")]
pub(super) fn with_sha256<const N: usize>(
    mut states: [State; N],
    sha256: &mut [super::sha256::State; N],
    inputs: [&[u8]; N],
) -> [State; N] {
    let mut rounds = super::sha256::x86::Rounds::new(sha256);
    for blocks in in_step(inputs) {
        let [mut a, mut b, mut c, mut d] = words_of(&states);
        let word = |at| word(blocks, at);
        steps!(a b c d, word, ops, NUMBER => rounds.four::<NUMBER>(blocks));
        add(&mut states, [a, b, c, d]);
    }
    *sha256 = rounds.states();
    states
}

/// A mixing function gives two summands: one that does not wait for `x`, and one that does.
mod ops {
    use std::array::from_fn;

    /// Has the compiler take `word` as it is. It would regroup sums, and put more behind the newest word.
    #[inline(always)]
    pub(super) fn computed(mut word: u32) -> u32 {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: there is no instruction.
        unsafe {
            std::arch::asm!("/* {0:e} */", inout(reg) word, options(nostack, preserves_flags));
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: there is no instruction.
        unsafe {
            std::arch::asm!("/* {0:w} */", inout(reg) word, options(nostack, preserves_flags));
        }
        word
    }

    #[inline(always)]
    pub(super) fn f<const N: usize>(x: [u32; N], y: [u32; N], z: [u32; N]) -> [(u32, u32); N] {
        from_fn(|at| (0, z[at] ^ (x[at] & (y[at] ^ z[at]))))
    }
    #[inline(always)]
    pub(super) fn g<const N: usize>(x: [u32; N], y: [u32; N], z: [u32; N]) -> [(u32, u32); N] {
        from_fn(|at| (y[at] & !z[at], x[at] & z[at]))
    }
    #[inline(always)]
    pub(super) fn h<const N: usize>(x: [u32; N], y: [u32; N], z: [u32; N]) -> [(u32, u32); N] {
        from_fn(|at| (0, x[at] ^ computed(y[at] ^ z[at])))
    }
    #[inline(always)]
    pub(super) fn i<const N: usize>(x: [u32; N], y: [u32; N], z: [u32; N]) -> [(u32, u32); N] {
        from_fn(|at| (0, y[at] ^ (x[at] | !z[at])))
    }

    #[inline(always)]
    pub(super) fn step<const N: usize>(
        mixed: [(u32, u32); N],
        mut a: [u32; N],
        b: [u32; N],
        word: [u32; N],
        sine: u32,
        rotation: i32,
    ) -> [u32; N] {
        for at in 0..N {
            let (early, late) = mixed[at];
            let known =
                computed(a[at].wrapping_add(word[at]).wrapping_add(sine).wrapping_add(early));
            a[at] =
                computed(b[at].wrapping_add(known.wrapping_add(late).rotate_left(rotation as u32)));
        }
        a
    }
}
