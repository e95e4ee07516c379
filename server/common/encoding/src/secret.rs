//! A secret key in memory, protected from accidental disclosure through `Debug` or serialisation.

use std::fmt;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::rand;

pub const ACCESS_KEY_CHARACTERS: usize = 20;
pub const SECRET_CHARACTERS: usize = 40;
/// Thirty-two, so that five random bits choose one without bias.
const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Generates an unguessable access key or secret key.
pub fn random_text(characters: usize) -> String {
    let mut bytes = vec![0; characters];
    rand::fill(&mut bytes).expect("the kernel provides random numbers");
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

#[derive(Clone, Default)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The plain text, for signing, verifying, and the response to the key's creator.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        verify_slices_are_equal(self.0.as_bytes(), other.0.as_bytes()).is_ok()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
