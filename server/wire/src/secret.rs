//! A secret key in memory. It is told to nobody by accident: not by `Debug`, and in no document.

use std::fmt;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::rand;

pub const ACCESS_KEY_CHARACTERS: usize = 20;
pub const SECRET_CHARACTERS: usize = 40;
/// Thirty-two, so that five random bits choose one without bias.
const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// An access key or a secret that nobody can guess.
pub fn random_text(characters: usize) -> String {
    let mut bytes = vec![0; characters];
    rand::fill(&mut bytes).expect("the kernel has random numbers");
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

#[derive(Clone, Default)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// For whoever verifies or makes a signature, and the answer to whoever made the key.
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
