//! Encrypts and decrypts admin API bodies that hold secrets, with the caller's secret key. The
//! format is that of MinIO's clients: a salt, an algorithm ID, a nonce, then fragments of 16 KiB.
//!
//! Each fragment is bound to its position and to whether it is the last, so a modified, truncated
//! or reordered body is rejected as a whole. Key derivation deliberately takes tens of milliseconds
//! and 64 MiB: run it off the core threads, and only for authenticated callers. The process derives
//! one key at a time, which bounds its memory use.

use std::sync::{Mutex, PoisonError};

use argon2::Argon2;
use aws_lc_rs::aead::{
    AES_256_GCM, Aad, Algorithm, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey,
};
use aws_lc_rs::{pbkdf2, rand};

const SALT_BYTES: usize = 32;
const NONCE_BYTES: usize = 8;
const HEAD_BYTES: usize = SALT_BYTES + 1 + NONCE_BYTES;
const FRAGMENT_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

/// Of PBKDF2.
const ITERATIONS: u32 = 8192;
/// Of Argon2id, in KiB.
const MEMORY_KIB: u32 = 64 << 10;
const LANES: u32 = 4;

/// One of the keys that are large in memory.
static TURN: Mutex<()> = Mutex::new(());

/// The key derivation function and cipher. The discriminants are the wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Suite {
    Argon2Aes = 0,
    Argon2ChaCha = 1,
    Pbkdf2Aes = 2,
}

/// The body was not sealed by this secret, or is not whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the request body is not encrypted with the secret key that signed the request, or was \
     modified in transit"
)]
pub struct DecryptBodyError;

/// Encrypts with the suite that all clients support.
pub fn encrypt_admin_body(secret: &str, plain: &[u8]) -> Vec<u8> {
    let (mut salt, mut nonce) = ([0; SALT_BYTES], [0; NONCE_BYTES]);
    rand::fill(&mut salt)
        .and_then(|()| rand::fill(&mut nonce))
        .expect("the kernel provides random numbers");
    seal_as(Suite::Argon2Aes, secret, (salt, nonce), plain)
}

/// As [`encrypt_admin_body`], with the fastest suite. Salt and nonce are fixed, so the result must never leave
/// this process.
pub fn encrypt_admin_body_fast(secret: &str, plain: &[u8]) -> Vec<u8> {
    seal_as(Suite::Pbkdf2Aes, secret, ([7; SALT_BYTES], [7; NONCE_BYTES]), plain)
}

fn seal_as(
    suite: Suite,
    secret: &str,
    (salt, nonce): ([u8; SALT_BYTES], [u8; NONCE_BYTES]),
    plain: &[u8],
) -> Vec<u8> {
    let cipher = Cipher::new(suite, secret, &salt, nonce);
    let count = plain.len().div_ceil(FRAGMENT_BYTES).max(1);
    let mut body = Vec::with_capacity(HEAD_BYTES + plain.len() + count * TAG_BYTES);
    body.extend_from_slice(&salt);
    body.push(suite as u8);
    body.extend_from_slice(&nonce);
    for place in 1..=count {
        let begin = (place - 1) * FRAGMENT_BYTES;
        let end = plain.len().min(begin + FRAGMENT_BYTES);
        let at = body.len();
        body.extend_from_slice(&plain[begin..end]);
        let (nonce, bound) = (cipher.nonce(place), cipher.bound(place == count));
        let tag = cipher.key.seal_in_place_separate_tag(nonce, bound, &mut body[at..]);
        body.extend_from_slice(tag.expect("a fragment is short").as_ref());
    }
    body
}

/// Decrypts a body in place. Only key derivation needs additional memory.
pub fn decrypt_admin_body(secret: &str, body: Vec<u8>) -> Result<Vec<u8>, DecryptBodyError> {
    let (head, _) = body.split_first_chunk::<HEAD_BYTES>().ok_or(DecryptBodyError)?;
    let (salt, rest) = head.split_first_chunk::<SALT_BYTES>().expect("it is longer");
    let (suite, nonce) = rest.split_first().expect("it is longer");
    let suite = Suite::of(*suite).ok_or(DecryptBodyError)?;
    let nonce = nonce.try_into().expect("the rest of the head");
    if body.len() < HEAD_BYTES + TAG_BYTES {
        return Err(DecryptBodyError);
    }
    let cipher = Cipher::new(suite, secret, salt, nonce);
    open_fragments(&cipher, body, HEAD_BYTES)
}

/// Decrypts fragments that have no header, with a key that needs no derivation. MinIO stores its
/// configuration in this form if it has a KMS key.
pub fn decrypt_fragments(
    algorithm: &'static Algorithm,
    key: &[u8; KEY_BYTES],
    nonce: [u8; NONCE_BYTES],
    fragments: Vec<u8>,
) -> Result<Vec<u8>, DecryptBodyError> {
    open_fragments(&Cipher::with_key(algorithm, key, nonce), fragments, 0)
}

fn open_fragments(
    cipher: &Cipher,
    mut body: Vec<u8>,
    start: usize,
) -> Result<Vec<u8>, DecryptBodyError> {
    let (mut read, mut written) = (start, 0);
    for place in 1.. {
        let end = body.len().min(read + FRAGMENT_BYTES + TAG_BYTES);
        let is_last = end == body.len();
        let (nonce, bound) = (cipher.nonce(place), cipher.bound(is_last));
        let opened = cipher.key.open_in_place(nonce, bound, &mut body[read..end]);
        let length = opened.map_err(|_| DecryptBodyError)?.len();
        body.copy_within(read..read + length, written);
        written += length;
        read = end;
        if is_last {
            break;
        }
    }
    body.truncate(written);
    Ok(body)
}

impl Suite {
    fn of(number: u8) -> Option<Self> {
        let all = [Self::Argon2Aes, Self::Argon2ChaCha, Self::Pbkdf2Aes];
        all.into_iter().find(|suite| *suite as u8 == number)
    }

    fn algorithm(self) -> &'static Algorithm {
        match self {
            Self::Argon2Aes | Self::Pbkdf2Aes => &AES_256_GCM,
            Self::Argon2ChaCha => &CHACHA20_POLY1305,
        }
    }

    fn derive(self, secret: &str, salt: &[u8; SALT_BYTES]) -> [u8; KEY_BYTES] {
        let mut key = [0; KEY_BYTES];
        match self {
            Self::Argon2Aes | Self::Argon2ChaCha => {
                let cost = argon2::Params::new(MEMORY_KIB, 1, LANES, Some(KEY_BYTES));
                let cost = cost.expect("within the function's limits");
                let function =
                    Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, cost);
                let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
                let derived = function.hash_password_into(secret.as_bytes(), salt, &mut key);
                derived.expect("within the function's limits");
            }
            Self::Pbkdf2Aes => {
                let iterations = ITERATIONS.try_into().expect("not zero");
                let function = pbkdf2::PBKDF2_HMAC_SHA256;
                pbkdf2::derive(function, iterations, salt, secret.as_bytes(), &mut key);
            }
        }
        key
    }
}

struct Cipher {
    key: LessSafeKey,
    nonce: [u8; NONCE_BYTES],
    /// Of an empty message in place 0: part of what every fragment is bound to.
    first_tag: [u8; TAG_BYTES],
}

impl Cipher {
    fn new(suite: Suite, secret: &str, salt: &[u8; SALT_BYTES], nonce: [u8; NONCE_BYTES]) -> Self {
        Self::with_key(suite.algorithm(), &suite.derive(secret, salt), nonce)
    }

    fn with_key(
        algorithm: &'static Algorithm,
        key: &[u8; KEY_BYTES],
        nonce: [u8; NONCE_BYTES],
    ) -> Self {
        let key = UnboundKey::new(algorithm, key);
        let key = LessSafeKey::new(key.expect("of the right length"));
        let mut cipher = Self { key, nonce, first_tag: [0; TAG_BYTES] };
        let tag = cipher.key.seal_in_place_separate_tag(cipher.nonce(0), Aad::empty(), &mut []);
        cipher.first_tag.copy_from_slice(tag.expect("nothing is short").as_ref());
        cipher
    }

    fn nonce(&self, place: usize) -> Nonce {
        let place = u32::try_from(place).expect("a body has fewer fragments");
        let mut nonce = [0; 12];
        nonce[..NONCE_BYTES].copy_from_slice(&self.nonce);
        nonce[NONCE_BYTES..].copy_from_slice(&place.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn bound(&self, is_last: bool) -> Aad<[u8; 1 + TAG_BYTES]> {
        let mut bound = [0; 1 + TAG_BYTES];
        bound[0] = if is_last { 0x80 } else { 0 };
        bound[1..].copy_from_slice(&self.first_tag);
        Aad::from(bound)
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    const SECRET: &str = "caller-secret";

    fn plain(length: usize) -> Vec<u8> {
        (0..length).map(|index| (index * 7 + index / 251) as u8).collect()
    }

    fn sealed(suite: Suite, length: usize) -> Vec<u8> {
        let salt = std::array::from_fn(|index| index as u8);
        let nonce = std::array::from_fn(|index| index as u8);
        seal_as(suite, SECRET, (salt, nonce), &plain(length))
    }

    /// Hashes of what another implementation of the format makes of the same salt and nonce.
    #[test]
    fn encrypted_bodies_match_those_of_clients() {
        use Suite::{Argon2Aes, Argon2ChaCha, Pbkdf2Aes};
        for (suite, length, expected) in [
            (Argon2Aes, 0, "94010a25cbad8d1857eea81055a89b710e9e1883878bcaca72797b47c14520cf"),
            (Argon2Aes, 1, "09adb5d8d16a87842503e00f1ddae646f2ac2808b26412eb928d5a023b9a4efc"),
            (Argon2Aes, 40_000, "8c34b925df42bc0969030de3ded16f01474a77b6bba0c5c40edadc7f557dfbb5"),
            (
                Argon2ChaCha,
                16_384,
                "a2261aa908ea9dbd8f38302ca071cdbab3406cd50edee6189e37ca48911e3f20",
            ),
            (
                Argon2ChaCha,
                40_000,
                "d06d461fef25ace2350ddef693abcf8efe4f01bf01a267fa8af704a20c1b7337",
            ),
            (Pbkdf2Aes, 0, "8d591f59b1997fe684683a74d1c0bf1ed2f646db54ba94833f022ffeee963b04"),
            (Pbkdf2Aes, 16_384, "c5e6c6a3eb912f6fd5ed51db95ffe2139668e327b1f192f45e443db98c89549f"),
            (Pbkdf2Aes, 16_385, "3116da9d1eb4d9069c39c4e7b5bd51a67a83daeded08c702d094208dfd996258"),
            (Pbkdf2Aes, 40_000, "cb3b49b91941783418a3d38a72434e62ba488c12481fb2d432d3b63065c81614"),
        ] {
            let body = sealed(suite, length);
            let hash: String = Sha256::digest(&body).iter().map(|b| format!("{b:02x}")).collect();
            assert_eq!(hash, expected, "{suite:?} {length}");
            assert_eq!(decrypt_admin_body(SECRET, body), Ok(plain(length)), "{suite:?} {length}");
        }
    }

    #[test]
    fn each_body_is_encrypted_with_a_new_salt() {
        let (one, other) =
            (encrypt_admin_body(SECRET, b"hello"), encrypt_admin_body(SECRET, b"hello"));
        assert_ne!(one[..SALT_BYTES], other[..SALT_BYTES]);
        assert_eq!(decrypt_admin_body(SECRET, one).as_deref(), Ok(&b"hello"[..]));
        assert_eq!(decrypt_admin_body("another-secret", other), Err(DecryptBodyError));
    }

    #[test]
    fn a_modified_truncated_or_reordered_body_is_refused() {
        let whole = sealed(Suite::Pbkdf2Aes, 40_000);
        assert!(decrypt_admin_body(SECRET, whole.clone()).is_ok());
        let refused = |body: Vec<u8>, what: &str| {
            assert_eq!(decrypt_admin_body(SECRET, body), Err(DecryptBodyError), "{what}");
        };
        let piece = FRAGMENT_BYTES + TAG_BYTES;
        // Salt, suite, nonce, each fragment, the last tag.
        for at in [0, 32, 33, HEAD_BYTES, HEAD_BYTES + piece, whole.len() - 1] {
            let mut touched = whole.clone();
            touched[at] ^= 4;
            refused(touched, &format!("byte {at}"));
        }
        let (head, fragments) = whole.split_at(HEAD_BYTES);
        let parts: Vec<&[u8]> = fragments.chunks(piece).collect();
        let of = |order: &[usize]| {
            let parts = order.iter().flat_map(|&index| parts[index]);
            head.iter().chain(parts).copied().collect::<Vec<u8>>()
        };
        assert_eq!(of(&[0, 1, 2]), whole);
        for order in
            [&[0, 1][..], &[0], &[], &[1, 0, 2], &[0, 2], &[2], &[0, 0, 1, 2], &[0, 1, 2, 2]]
        {
            refused(of(order), &format!("{order:?}"));
        }
        for length in [0, 1, HEAD_BYTES - 1, HEAD_BYTES, HEAD_BYTES + 15, whole.len() - 1] {
            refused(whole[..length].to_vec(), &format!("{length} bytes"));
        }
    }
}
