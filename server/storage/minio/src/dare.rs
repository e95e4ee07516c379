//! Decrypts DARE 2.0, the format of MinIO's encrypted objects and sealed keys.

use aws_lc_rs::aead::{
    AES_256_GCM, Aad, Algorithm, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey,
};

pub(crate) const PLAIN_BYTES: u64 = 65_536;
const OVERHEAD: u64 = 32;
pub(crate) const PACKAGE_BYTES: u64 = PLAIN_BYTES + OVERHEAD;
const FINAL: u8 = 0x80;

/// `None` if no stream has that size.
pub(crate) fn plain_size(stored: u64) -> Option<u64> {
    let is_possible = !(1..=OVERHEAD).contains(&(stored % PACKAGE_BYTES));
    is_possible.then(|| stored - OVERHEAD * stored.div_ceil(PACKAGE_BYTES))
}

pub(crate) fn cipher(algorithm: &'static Algorithm, key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(algorithm, key).expect("both ciphers take 32 bytes"))
}

/// Decrypts a whole stream. `None` if the key is wrong or the stream is damaged.
pub(crate) fn decrypt(key: &[u8; 32], stored: &[u8]) -> Option<Vec<u8>> {
    let mut stream = Stream::new(*key, 0, stored.len() as u64);
    let packages = stored.chunks(PACKAGE_BYTES as usize).map(|package| stream.open(package));
    Some(packages.collect::<Option<Vec<_>>>()?.concat())
}

pub(crate) struct Stream {
    key: [u8; 32],
    next: u64,
    packages: u64,
    /// The cipher and the random value of the first package, which all others must share.
    first: Option<(LessSafeKey, [u8; 12])>,
}

impl Stream {
    /// Starts at package `next` of a stream of `stored_size` bytes.
    pub(crate) fn new(key: [u8; 32], next: u64, stored_size: u64) -> Self {
        Self { key, next, packages: stored_size.div_ceil(PACKAGE_BYTES), first: None }
    }

    pub(crate) fn open(&mut self, package: &[u8]) -> Option<Vec<u8>> {
        let (header, rest) = package.split_first_chunk::<4>()?;
        let (&(mut nonce), rest) = rest.split_first_chunk::<12>()?;
        let (encrypted, tag) = rest.split_last_chunk::<16>()?;
        let algorithm = match header {
            [0x20, 0, ..] => &AES_256_GCM,
            [0x20, 1, ..] => &CHACHA20_POLY1305,
            _ => return None,
        };
        let mut random = nonce;
        random[0] &= !FINAL;
        let (key, first) = self.first.get_or_insert_with(|| (cipher(algorithm, &self.key), random));
        if random != *first || (nonce[0] & FINAL != 0) != (self.next + 1 == self.packages) {
            return None;
        }
        for (byte, counter) in nonce[8..].iter_mut().zip(self.next.to_le_bytes()) {
            *byte ^= counter;
        }
        self.next += 1;
        let mut plain = vec![0; encrypted.len()];
        let nonce = Nonce::assume_unique_for_key(nonce);
        key.open_separate_gather(nonce, Aad::from(header), encrypted, tag, &mut plain).ok()?;
        Some(plain)
    }
}
