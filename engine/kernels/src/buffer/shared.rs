//! Immutable buffers with several owners, and the lookup of a buffer by a slice of it.
//!
//! hyper and the peer link pass borrowed slices to a socket, but a zero-copy send must own the
//! memory until the kernel is done with it. Each thread therefore keeps weak references, by address,
//! to the large buffers that it has turned into [`Bytes`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::Buffer;
use crate::units::BlockCount;

/// Smaller buffers are not indexed, so sockets always copy them.
const INDEXED_BYTES_MIN: usize = 64 << 10;
/// Entries of freed buffers are not pruned while the index is shorter than this.
const PRUNE_LENGTH_MIN: usize = 64;

thread_local! {
    static INDEX: RefCell<AddressIndex> = RefCell::default();
}

/// An immutable buffer with several readers, such as a drive write and a concurrent hash.
#[derive(Clone, Debug)]
pub struct SharedBuffer(Arc<Buffer>);

impl SharedBuffer {
    #[inline]
    pub fn length_blocks(&self) -> BlockCount {
        self.0.length_blocks()
    }

    /// The contents, as bytes that keep the buffer alive. This thread's sockets can send them
    /// without a copy.
    pub fn bytes(&self) -> Bytes {
        if self.len() >= INDEXED_BYTES_MIN {
            INDEX.with_borrow_mut(|index| index.insert(&self.0));
        }
        Bytes::from_owner(self.clone())
    }

    /// The buffer that `slice` lies in, if it is large and this thread called [`Self::bytes`] on it.
    #[inline]
    pub fn containing(slice: &[u8]) -> Option<Self> {
        let nearest = INDEX.with_borrow_mut(|index| index.at_or_before(slice.as_ptr().addr()));
        nearest.map(Self).filter(|buffer| buffer.encloses(slice))
    }

    /// Whether `slice` is part of this buffer's memory.
    #[inline]
    pub fn encloses(&self, slice: &[u8]) -> bool {
        let (outer, inner) = (self.as_ptr_range(), slice.as_ptr_range());
        outer.start <= inner.start && inner.end <= outer.end
    }
}

impl From<Buffer> for SharedBuffer {
    #[inline]
    fn from(buffer: Buffer) -> Self {
        Self(Arc::new(buffer))
    }
}

impl Deref for SharedBuffer {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for SharedBuffer {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Buffers by their start address. Any thread may free a buffer, so its entry is removed lazily.
#[derive(Default)]
struct AddressIndex {
    buffers: BTreeMap<usize, Weak<Buffer>>,
    prune_length: usize,
}

impl AddressIndex {
    fn insert(&mut self, buffer: &Arc<Buffer>) {
        if self.buffers.len() >= self.prune_length {
            self.buffers.retain(|_, buffer| buffer.strong_count() > 0);
            self.prune_length = PRUNE_LENGTH_MIN.max(2 * self.buffers.len());
        }
        self.buffers.insert(buffer.as_ptr().addr(), Arc::downgrade(buffer));
    }

    fn at_or_before(&mut self, address: usize) -> Option<Arc<Buffer>> {
        loop {
            let (&start, buffer) = self.buffers.range(..=address).next_back()?;
            if let Some(buffer) = buffer.upgrade() {
                return Some(buffer);
            }
            self.buffers.remove(&start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::Arena;

    #[test]
    fn a_slice_leads_only_to_the_live_shared_buffer_around_it() {
        let arena = Arena::map(1, || {}).expect("memory");
        let take = |blocks| arena.take(BlockCount(blocks)).expect("room");
        let start_of = |slice: &[u8]| SharedBuffer::containing(slice).map(|found| found.as_ptr());
        let [first, second, third] = [(); 3].map(|()| SharedBuffer::from(take(16)).bytes());
        assert_eq!(start_of(&second[100..]), Some(second.as_ptr()));

        let address = second.as_ptr();
        drop(second);
        let mutable = take(16);
        assert_eq!((mutable.as_ptr(), start_of(&mutable)), (address, None));

        drop((first, mutable, third));
        let across_all = SharedBuffer::from(take(64)).bytes();
        assert_eq!(start_of(&across_all[200_000..]), Some(across_all.as_ptr()));
    }
}
