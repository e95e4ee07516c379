//! The 64 steps of MD5 (RFC 1321), written once for words of any kind: of one stream or of a vector of them.

/// Bytes of a block, of SHA-256 too.
pub(super) const BLOCK: usize = 64;

pub(super) type Block = [u8; BLOCK];
pub(super) type State = [u32; 4];

pub(super) const START: State = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// The constants of the steps: floor(2^32 * |sin(i + 1)|).
#[rustfmt::skip]
pub(super) const SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee,
    0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be,
    0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa,
    0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed,
    0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c,
    0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05,
    0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039,
    0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1,
    0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];

/// The steps from `($a, $b, $c, $d)`, where `$word(at)` is a word of the block, and the module `$ops` has the
/// four mixing functions and `step`. After every four of them `$between` is done, with `$number` a constant
/// that counts from 0 to 15.
macro_rules! steps {
    ($a:ident $b:ident $c:ident $d:ident, $word:ident, $ops:ident) => {
        steps!($a $b $c $d, $word, $ops, NUMBER => {});
    };
    ($a:ident $b:ident $c:ident $d:ident, $($rest:tt)+) => {
        steps!(@round f, [0 1 2 3], 1, 0, [7 12 17 22], $a $b $c $d, $($rest)+);
        steps!(@round g, [4 5 6 7], 5, 1, [5 9 14 20], $a $b $c $d, $($rest)+);
        steps!(@round h, [8 9 10 11], 3, 5, [4 11 16 23], $a $b $c $d, $($rest)+);
        steps!(@round i, [12 13 14 15], 7, 0, [6 10 15 21], $a $b $c $d, $($rest)+);
    };
    (@round $mix:ident, [$($four:literal)+], $times:literal, $plus:literal,
     [$r0:literal $r1:literal $r2:literal $r3:literal],
     $a:ident $b:ident $c:ident $d:ident, $word:ident, $ops:ident,
     $number:ident => $between:expr) => {
        let word = |four: usize, step: usize| $word(((4 * four + step) * $times + $plus) % 16);
        let sine = |four: usize, step: usize| $crate::md5::steps::SINES[4 * four + step];
        // Four steps turn (a, b, c, d) once around.
        $({
            const $number: usize = $four;
            $a = $ops::step($ops::$mix($b, $c, $d), $a, $b, word($number, 0), sine($number, 0), $r0);
            $d = $ops::step($ops::$mix($a, $b, $c), $d, $a, word($number, 1), sine($number, 1), $r1);
            $c = $ops::step($ops::$mix($d, $a, $b), $c, $d, word($number, 2), sine($number, 2), $r2);
            $b = $ops::step($ops::$mix($c, $d, $a), $b, $c, word($number, 3), sine($number, 3), $r3);
            $between;
        })+
    };
}
pub(super) use steps;
