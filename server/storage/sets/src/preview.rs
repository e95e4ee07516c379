//! Tells the caller of a long write what the result will be, so that it can send its response
//! headers before the write ends.
//!
//! Invariant: a write that succeeds has the version ID that was announced.

use std::cell::{Cell, RefCell};

use crate::encryption::envelope::Envelope;
use crate::version::VersionName;
use crate::{Tags, Written};

/// What is known of a version before its write returns.
#[derive(Default)]
pub struct Expected {
    pub name: Option<VersionName>,
    pub envelope: Option<Envelope>,
    /// What lifecycle rules select by.
    pub size_and_tags: Option<(u64, Tags)>,
}

impl From<Written> for Expected {
    fn from(Written { name, envelope, size, tags, .. }: Written) -> Self {
        Self { name, envelope, size_and_tags: Some((size, tags)) }
    }
}

/// Shared by one write and its caller, through [`crate::Handle::with_preview`].
#[derive(Default)]
pub struct Preview {
    expected: RefCell<Option<Expected>>,
    is_announced: Cell<bool>,
}

impl Preview {
    /// Binds the write to its expected result. Returns `None` while that is not known.
    pub fn announce(&self) -> Option<Expected> {
        self.expected.take().inspect(|_| self.is_announced.set(true))
    }

    pub fn offer(&self, expected: Expected) {
        self.expected.replace(Some(expected));
    }

    /// Ends the offer, and returns whether it was announced.
    pub fn withdraw(&self) -> bool {
        self.expected.take();
        self.is_announced.get()
    }
}
