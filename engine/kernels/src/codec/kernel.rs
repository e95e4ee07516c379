//! SIMD kernels that sum pieces multiplied by factors ([`super::field`]). Each source is read once,
//! in place, for up to four sums, which stay in registers until complete.
//!
//! All instruction sets share one loop and supply only load, store, add and byte mapping. An
//! instruction set is used only after a self-test on this CPU has matched the scalar code for every
//! factor and byte.
//!
//! `unsafe` is used only for vector instructions detected at run time, and to cast byte arrays to
//! vectors of the same size.

use std::sync::LazyLock;

use super::PIECE_ALIGN_BYTES;
use super::field::{ByteMap, FACTORS, TWIST};

/// The low bytes of 32 elements, then their high bytes.
pub(super) type Block = [u8; PIECE_ALIGN_BYTES];
const HALF: usize = PIECE_ALIGN_BYTES / 2;

/// A source, and its factor in each of `N` sums.
pub(super) struct Term<'a, const N: usize> {
    pub(super) piece: &'a [Block],
    pub(super) factors: [&'static ByteMap; N],
}

/// Instructions that this processor has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Kernel(Instructions);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Instructions {
    #[cfg(target_arch = "x86_64")]
    Gfni,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Ssse3,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Plain,
}

pub(super) static FASTEST: LazyLock<Kernel> = LazyLock::new(|| {
    let expected = Kernel(Instructions::Plain).all_products();
    Kernel::all()
        .find(|kernel| kernel.all_products() == expected)
        .expect("plain code is among them")
});

impl Kernel {
    /// The fastest first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        [
            #[cfg(target_arch = "x86_64")]
            (
                Instructions::Gfni,
                is_x86_feature_detected!("gfni") && is_x86_feature_detected!("avx2"),
            ),
            #[cfg(target_arch = "x86_64")]
            (Instructions::Avx2, is_x86_feature_detected!("avx2")),
            #[cfg(target_arch = "x86_64")]
            (Instructions::Ssse3, is_x86_feature_detected!("ssse3")),
            #[cfg(target_arch = "aarch64")]
            (Instructions::Neon, std::arch::is_aarch64_feature_detected!("neon")),
            (Instructions::Plain, true),
        ]
        .into_iter()
        .filter_map(|(instructions, is_there)| is_there.then_some(Self(instructions)))
    }

    /// Overwrites `sums`. They and all pieces are of one length.
    pub(super) fn combine<const N: usize>(self, terms: &[Term<'_, N>], sums: [&mut [Block]; N]) {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: this kernel is made only where the processor has GFNI and AVX2.
            Instructions::Gfni => unsafe { x86::gfni(terms, sums) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: this kernel is made only where the processor has AVX2.
            Instructions::Avx2 => unsafe { x86::avx2(terms, sums) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: this kernel is made only where the processor has SSSE3.
            Instructions::Ssse3 => unsafe { x86::ssse3(terms, sums) },
            #[cfg(target_arch = "aarch64")]
            // SAFETY: this kernel is made only where the processor has NEON.
            Instructions::Neon => unsafe { arm::neon(terms, sums) },
            Instructions::Plain => combine(terms, sums, |a: u8, b| a ^ b, ByteMap::of, |_| {}),
        }
    }

    /// Of every factor with a piece that has every byte as a low one and as a high one.
    fn all_products(self) -> Vec<[Block; 8]> {
        let piece: [Block; 8] =
            std::array::from_fn(|block| std::array::from_fn(|at| (block * HALF + at) as u8));
        let mut products = vec![piece; FACTORS.len()];
        for (product, factor) in products.iter_mut().zip(&*FACTORS) {
            self.combine(&[Term { piece: &piece, factors: [factor] }], [product]);
        }
        products
    }
}

/// Bytes in a register.
trait Vector: Copy {
    fn load(from: &[u8]) -> Self;
    fn store(self, to: &mut [u8]);
}

impl Vector for u8 {
    #[inline]
    fn load(from: &[u8]) -> Self {
        from[0]
    }
    #[inline]
    fn store(self, to: &mut [u8]) {
        to[0] = self;
    }
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
macro_rules! vector {
    ($vector:ty, $bytes:literal) => {
        impl super::Vector for $vector {
            #[inline(always)]
            fn load(from: &[u8]) -> Self {
                let bytes = *from.first_chunk().expect("a whole vector");
                // SAFETY: any bytes of its size are a vector.
                unsafe { std::mem::transmute::<[u8; $bytes], Self>(bytes) }
            }
            #[inline(always)]
            fn store(self, to: &mut [u8]) {
                // SAFETY: a vector is nothing but its bytes.
                let bytes = unsafe { std::mem::transmute::<Self, [u8; $bytes]>(self) };
                to[..$bytes].copy_from_slice(&bytes);
            }
        }
    };
}

/// Inlined, so that it is compiled for the instructions of its caller.
#[inline(always)]
fn combine<V: Vector, const N: usize>(
    terms: &[Term<'_, N>],
    mut sums: [&mut [Block]; N],
    add: impl Fn(V, V) -> V,
    map: impl Fn(&ByteMap, V) -> V,
    prefetch_after: impl Fn(&Block),
) {
    let (twist, zero) = (&*TWIST, V::load(&[0; HALF]));
    for block in 0..sums[0].len() {
        for part in 0..HALF / size_of::<V>() {
            let at = part * size_of::<V>();
            let mut partial = [(zero, zero); N];
            for term in terms {
                let source = &term.piece[block];
                prefetch_after(source);
                let high = V::load(&source[HALF + at..]);
                let low = add(V::load(&source[at..]), map(twist, high));
                for (sum, factor) in partial.iter_mut().zip(&term.factors) {
                    *sum = (add(sum.0, map(factor, low)), add(sum.1, map(factor, high)));
                }
            }
            for (sum, &(low, high)) in sums.iter_mut().zip(&partial) {
                add(low, map(twist, high)).store(&mut sum[block][at..]);
                high.store(&mut sum[block][HALF + at..]);
            }
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(clippy::wildcard_imports, reason = "every instruction used would be a name to import")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{Block, Term, Vector, combine};
    use crate::codec::field::ByteMap;

    /// What a drive has read is in no cache, and the processor does not follow so many pieces by itself.
    const PREFETCH_BYTES: usize = 512;

    vector!(__m128i, 16);
    vector!(__m256i, 32);

    #[inline]
    #[target_feature(enable = "sse")]
    fn prefetch_after(block: &Block) {
        _mm_prefetch::<_MM_HINT_T1>(block.as_ptr().wrapping_add(PREFETCH_BYTES).cast());
    }

    #[target_feature(enable = "gfni,avx2")]
    pub(super) fn gfni<const N: usize>(terms: &[Term<'_, N>], sums: [&mut [Block]; N]) {
        let map = |map: &ByteMap, bytes| {
            _mm256_gf2p8affine_epi64_epi8::<0>(bytes, _mm256_set1_epi64x(map.matrix as i64))
        };
        combine(terms, sums, |a, b| _mm256_xor_si256(a, b), map, |block| prefetch_after(block));
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn avx2<const N: usize>(terms: &[Term<'_, N>], sums: [&mut [Block]; N]) {
        let look_up = |table: &[u8; 16], bytes| {
            let table = _mm256_broadcastsi128_si256(Vector::load(table));
            _mm256_shuffle_epi8(table, _mm256_and_si256(bytes, _mm256_set1_epi8(15)))
        };
        let map = |ByteMap { nibbles: [low, high], .. }: &ByteMap, bytes| {
            _mm256_xor_si256(look_up(low, bytes), look_up(high, _mm256_srli_epi16::<4>(bytes)))
        };
        combine(terms, sums, |a, b| _mm256_xor_si256(a, b), map, |block| prefetch_after(block));
    }

    #[target_feature(enable = "ssse3")]
    pub(super) fn ssse3<const N: usize>(terms: &[Term<'_, N>], sums: [&mut [Block]; N]) {
        let look_up = |table: &[u8; 16], bytes| {
            _mm_shuffle_epi8(Vector::load(table), _mm_and_si128(bytes, _mm_set1_epi8(15)))
        };
        let map = |ByteMap { nibbles: [low, high], .. }: &ByteMap, bytes| {
            _mm_xor_si128(look_up(low, bytes), look_up(high, _mm_srli_epi16::<4>(bytes)))
        };
        combine(terms, sums, |a, b| _mm_xor_si128(a, b), map, |block| prefetch_after(block));
    }
}

#[cfg(target_arch = "aarch64")]
mod arm {
    use std::arch::aarch64::{uint8x16_t, vandq_u8, vdupq_n_u8, veorq_u8, vqtbl1q_u8, vshrq_n_u8};

    use super::{Block, Term, Vector, combine};
    use crate::codec::field::ByteMap;

    vector!(uint8x16_t, 16);

    #[target_feature(enable = "neon")]
    pub(super) fn neon<const N: usize>(terms: &[Term<'_, N>], sums: [&mut [Block]; N]) {
        let map = |ByteMap { nibbles: [low, high], .. }: &ByteMap, bytes| {
            let low = vqtbl1q_u8(Vector::load(low), vandq_u8(bytes, vdupq_n_u8(15)));
            veorq_u8(low, vqtbl1q_u8(Vector::load(high), vshrq_n_u8::<4>(bytes)))
        };
        combine(terms, sums, |a, b| veorq_u8(a, b), map, |_| {});
    }
}
