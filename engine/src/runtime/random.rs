//! Random numbers: the kernel's for secrets, and a fast generator per core for everything else.

use std::cell::Cell;

pub(super) fn kernel_random() -> std::io::Result<[u8; 32]> {
    let mut bytes = [0u8; 32];
    // SAFETY: `bytes` is valid for 32 bytes of writing.
    let length = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if length == 32 { Ok(bytes) } else { Err(std::io::Error::last_os_error()) }
}

/// xoshiro256++, seeded by the kernel: fast, and good for ids and jitter. Not for secrets.
pub(super) struct Generator {
    state: Cell<[u64; 4]>,
}

impl Generator {
    pub(super) fn from_kernel() -> std::io::Result<Self> {
        let seed = kernel_random()?;
        let mut state = [0u64; 4];
        for (word, bytes) in state.iter_mut().zip(seed.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        // Avoid the all-zero state, the only one in which the generator gets stuck.
        state[0] |= 1;
        Ok(Self { state: Cell::new(state) })
    }

    pub(super) fn next(&self) -> u64 {
        let mut state = self.state.get();
        let result = state[0].wrapping_add(state[3]).rotate_left(23).wrapping_add(state[0]);
        let shifted = state[1] << 17;
        state[2] ^= state[0];
        state[3] ^= state[1];
        state[1] ^= state[2];
        state[0] ^= state[3];
        state[2] ^= shifted;
        state[3] = state[3].rotate_left(45);
        self.state.set(state);
        result
    }
}
