//! Computes S3 checksums over bytes, and derives a multipart object's checksum from those of its
//! parts: a full-object checksum for the CRCs, which can be combined, or a checksum of the
//! concatenated part checksums (S3's COMPOSITE).
//!
//! Combining follows zlib's `crc32_combine`: the CRC of a concatenation is the first CRC multiplied
//! by x^(8 n), n the length of the second in bytes, plus the second, modulo the polynomial.

use basalt_sets::api::{Algorithm, Checksum, UploadChecksum};
use crc_fast::CrcAlgorithm;
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};

use xxhash_rust::xxh3::Xxh3Default;
use xxhash_rust::xxh64::Xxh64;

/// Computes one checksum over bytes as they pass.
pub enum Hasher {
    Crc32(crc_fast::Digest),
    Crc64(crc_fast::Digest),
    Md5(Md5),
    Sha1(Sha1),
    Sha256(Sha256),
    Sha512(Sha512),
    XxHash64(Xxh64),
    XxHash3(Box<Xxh3Default>),
    XxHash128(Box<Xxh3Default>),
}

impl Hasher {
    pub fn new(algorithm: Algorithm) -> Self {
        let crc = crc_fast::Digest::new;
        match algorithm {
            Algorithm::Crc32 => Self::Crc32(crc(CrcAlgorithm::Crc32IsoHdlc)),
            Algorithm::Crc32c => Self::Crc32(crc(CrcAlgorithm::Crc32Iscsi)),
            Algorithm::Crc64Nvme => Self::Crc64(crc(CrcAlgorithm::Crc64Nvme)),
            Algorithm::Md5 => Self::Md5(Md5::new()),
            Algorithm::Sha1 => Self::Sha1(Sha1::new()),
            Algorithm::Sha256 => Self::Sha256(Sha256::new()),
            Algorithm::Sha512 => Self::Sha512(Sha512::new()),
            Algorithm::XxHash64 => Self::XxHash64(Xxh64::new(0)),
            Algorithm::XxHash3 => Self::XxHash3(Box::default()),
            Algorithm::XxHash128 => Self::XxHash128(Box::default()),
        }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc32(crc) | Self::Crc64(crc) => crc.update(bytes),
            Self::Md5(md5) => md5.update(bytes),
            Self::Sha1(sha1) => sha1.update(bytes),
            Self::Sha256(sha256) => sha256.update(bytes),
            Self::Sha512(sha512) => sha512.update(bytes),
            Self::XxHash64(hash) => hash.update(bytes),
            Self::XxHash3(hash) | Self::XxHash128(hash) => hash.update(bytes),
        }
    }

    /// Numbers are big-endian, as S3 shows them.
    pub fn finish(self) -> Vec<u8> {
        match self {
            Self::Crc32(crc) => crc.finalize().to_be_bytes()[4..].to_vec(),
            Self::Crc64(crc) => crc.finalize().to_be_bytes().to_vec(),
            Self::Md5(md5) => md5.finalize().to_vec(),
            Self::Sha1(sha1) => sha1.finalize().to_vec(),
            Self::Sha256(sha256) => sha256.finalize().to_vec(),
            Self::Sha512(sha512) => sha512.finalize().to_vec(),
            Self::XxHash64(hash) => hash.digest().to_be_bytes().to_vec(),
            Self::XxHash3(hash) => hash.digest().to_be_bytes().to_vec(),
            Self::XxHash128(hash) => hash.digest128().to_be_bytes().to_vec(),
        }
    }
}

/// The object's checksum from its parts' sizes and checksums; `None` if a part has none of the kind.
pub(crate) fn of_parts(kind: UploadChecksum, parts: &[(u64, Vec<Checksum>)]) -> Option<Checksum> {
    let algorithm = kind.algorithm;
    let values: Vec<(u64, &[u8])> = parts
        .iter()
        .map(|(size, kept)| {
            let ours = kept.iter().find(|checksum| checksum.algorithm == algorithm)?;
            Some((*size, ours.value.as_slice()))
        })
        .collect::<Option<_>>()?;
    let value = if kind.composite {
        let all: Vec<u8> = values.iter().flat_map(|(_, value)| value.iter().copied()).collect();
        plain(algorithm, &all)
    } else {
        combined(algorithm, &values)?
    };
    Some(Checksum { algorithm, value, composite: kind.composite })
}

fn plain(algorithm: Algorithm, bytes: &[u8]) -> Vec<u8> {
    let mut hasher = Hasher::new(algorithm);
    hasher.update(bytes);
    hasher.finish()
}

fn combined(algorithm: Algorithm, values: &[(u64, &[u8])]) -> Option<Vec<u8>> {
    let field = match algorithm {
        Algorithm::Crc32 => Field { poly: 0xedb8_8320, width: 32 },
        Algorithm::Crc32c => Field { poly: 0x82f6_3b78, width: 32 },
        Algorithm::Crc64Nvme => Field { poly: 0x9a6c_9329_ac4b_c9b5, width: 64 },
        _ => return None,
    };
    let mut whole = 0;
    for (size, value) in values {
        let value = value.iter().fold(0u64, |number, byte| number << 8 | u64::from(*byte));
        whole = field.multiply(whole, field.power_of_x(8 * u128::from(*size))) ^ value;
    }
    let bytes = whole.to_be_bytes();
    Some(bytes[8 - algorithm.length_bytes()..].to_vec())
}

/// Polynomials over GF(2) modulo a CRC's, bit-reflected: the highest bit is x^0.
#[derive(Clone, Copy)]
struct Field {
    poly: u64,
    width: u32,
}

impl Field {
    fn one(self) -> u64 {
        1 << (self.width - 1)
    }

    fn multiply(self, mut a: u64, mut b: u64) -> u64 {
        let mut product = 0;
        let mut bit = self.one();
        while a != 0 {
            if a & bit != 0 {
                product ^= b;
                a ^= bit;
            }
            bit >>= 1;
            b = if b & 1 == 1 { b >> 1 ^ self.poly } else { b >> 1 };
        }
        product
    }

    /// x to the power `exponent`, by squaring.
    fn power_of_x(self, mut exponent: u128) -> u64 {
        let mut power = self.one();
        let mut square = self.one() >> 1;
        while exponent != 0 {
            if exponent & 1 == 1 {
                power = self.multiply(power, square);
            }
            square = self.multiply(square, square);
            exponent >>= 1;
        }
        power
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_sets::api::BodyDigests;

    #[test]
    fn each_algorithm_yields_its_published_check_value() {
        let expected = [
            (Algorithm::Crc32, "cbf43926"),
            (Algorithm::Crc32c, "e3069283"),
            (Algorithm::Crc64Nvme, "ae8b14860a799888"),
            (Algorithm::Md5, "25f9e794323b453885f5181f1b624d0b"),
            (Algorithm::Sha1, "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
            (Algorithm::Sha256, "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225"),
            (
                Algorithm::Sha512,
                "d9e6762dd1c8eaf6d61b3c6192fc408d4d6d5f1176d0c29169bc24e71c3f274a\
                 d27fcd5811b313d681f7e55ec02d73d499c95455b6b5bb503acf574fba8ffe85",
            ),
            (Algorithm::XxHash64, "8cb841db40e6ae83"),
            (Algorithm::XxHash3, "72dcb18b67a17dff"),
            (Algorithm::XxHash128, "33119477ede5dcd5e9716427681d5860"),
        ];
        assert_eq!(expected.len(), Algorithm::ALL.len());
        for (algorithm, value) in expected {
            let mut hasher = Hasher::new(algorithm);
            hasher.update(b"1234");
            hasher.update(b"56789");
            let hash = hasher.finish();
            let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, value, "{algorithm:?}");
            if let Some(known) = BodyDigests::of(b"123456789").value(algorithm) {
                assert_eq!(known, hash, "{algorithm:?}");
            }
        }
    }

    #[test]
    fn combining_the_parts_gives_the_checksum_of_the_whole() {
        let whole: Vec<u8> = (0..100_003u32).map(|i| (i * 7 + i / 251) as u8).collect();
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
            for cut in [0, 1, 4096, 50_000, 100_002, 100_003] {
                let (one, two) = whole.split_at(cut);
                let part = |bytes: &[u8]| {
                    let value = plain(algorithm, bytes);
                    (bytes.len() as u64, vec![Checksum { algorithm, value, composite: false }])
                };
                let kind = UploadChecksum { algorithm, composite: false };
                let combined = of_parts(kind, &[part(one), part(two)]).expect("combines");
                assert_eq!(combined.value, plain(algorithm, &whole), "{algorithm:?} at {cut}");
            }
        }
    }

    #[test]
    fn a_composite_is_the_checksum_of_the_parts_checksums() {
        let algorithm = Algorithm::Sha256;
        let value = |byte| vec![byte; 32];
        let part = |byte| (1, vec![Checksum { algorithm, value: value(byte), composite: false }]);
        let kind = UploadChecksum { algorithm, composite: true };
        let composite = of_parts(kind, &[part(1), part(2)]).expect("is there");
        assert_eq!(composite.value, plain(algorithm, &[value(1), value(2)].concat()));
        assert!(of_parts(UploadChecksum { composite: false, ..kind }, &[part(1)]).is_none());
    }
}
