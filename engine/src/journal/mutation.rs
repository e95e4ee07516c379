//! A mutation: encoded journal entries that become durable together.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::acceptor::KeyState;
use crate::format::Entry;
use crate::units::Key;

/// Most mutations are shorter, without their payload.
const USUAL_BYTES: usize = 512;
/// Buffers that a journal keeps for reuse: 128 KiB at most.
const SPARES_MAX: usize = 256;

#[derive(Default, Debug)]
pub(crate) struct Mutation {
    encoded: Vec<u8>,
    /// Small payloads and their offsets in `encoded`. They are copied only once, into the batch.
    trailing: SmallVec<(usize, Bytes), 1>,
}

impl Mutation {
    pub(crate) fn push(&mut self, entry: &Entry) {
        entry.encode_into(self.buffer());
        if let Some(trailing) = entry.trailing() {
            self.trailing.push((self.encoded.len(), trailing.clone()));
        }
    }

    pub(crate) fn push_key_set(&mut self, key: &Key, state: &KeyState) {
        Entry::encode_key_set(key, state, self.buffer());
    }

    fn buffer(&mut self) -> &mut Vec<u8> {
        if self.is_empty() {
            self.encoded.reserve_exact(USUAL_BYTES);
        }
        &mut self.encoded
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len() + self.trailing.iter().map(|(_, bytes)| bytes.len()).sum::<usize>()
    }

    #[inline]
    pub(super) fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let mut from = 0;
        let pairs = self.trailing.iter().flat_map(move |(at, bytes)| {
            [&self.encoded[std::mem::replace(&mut from, *at)..*at], &bytes[..]]
        });
        pairs.chain([&self.encoded[self.trailing.last().map_or(0, |(at, _)| *at)..]])
    }
}

/// The buffers of written mutations.
#[derive(Default)]
pub(super) struct SpareBuffers(Vec<Vec<u8>>);

impl SpareBuffers {
    #[inline]
    pub(super) fn new_mutation(&mut self) -> Mutation {
        Mutation { encoded: self.0.pop().unwrap_or_default(), trailing: SmallVec::new() }
    }

    pub(super) fn reuse(&mut self, Mutation { mut encoded, .. }: Mutation) {
        if encoded.capacity() <= USUAL_BYTES && self.0.len() < SPARES_MAX {
            encoded.clear();
            self.0.push(encoded);
        }
    }
}
