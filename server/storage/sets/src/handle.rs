//! The handle through which a layer of the store is used, and the request context that it carries.

use std::rc::Rc;

use basalt_engine::units::SetIndex;

use crate::encryption::RequestedEncryption;
use crate::placement::{KeyLocation, Partition};
use crate::preview::Preview;

/// The keys on which a handle may run protocol steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyScope {
    /// Only system keys, which never move. A new store has this scope.
    System,
    /// The key of one request. Every step fails once `partition` has moved away from `home`.
    Request { partition: Partition, home: SetIndex },
    /// The records that a set holds, even if their partitions have moved.
    Records,
}

/// What a handle does about an interrupted write that it cannot decide.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// The request fails.
    Decided,
    /// The request is repeated as [`Self::Tentative`]. For a GET, HEAD or LIST without conditions.
    Plain,
    /// The write is shown, and the handle cannot write objects.
    Tentative,
}

/// One layer's state on this core, with the context of the request or job that uses it.
///
/// `S` holds the layer's own state and the lower layers that it uses, so it bounds what the layer's
/// methods can reach. Handles of lower layers inherit the context. Cloning does not allocate.
pub struct Handle<S> {
    pub state: Rc<S>,
    scope: KeyScope,
    encryption: Option<Rc<RequestedEncryption>>,
    is_anonymous: bool,
    is_verifying: bool,
    read_mode: ReadMode,
    preview: Option<Rc<Preview>>,
    read_copy_place: Option<KeyLocation>,
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        self.layer(&self.state)
    }
}

impl<S> Handle<S> {
    /// A handle that belongs to no request.
    pub fn root(state: S) -> Self {
        Self::of(Rc::new(state))
    }

    fn of(state: Rc<S>) -> Self {
        Self {
            state,
            scope: KeyScope::System,
            encryption: None,
            is_anonymous: false,
            is_verifying: false,
            read_mode: ReadMode::Decided,
            preview: None,
            read_copy_place: None,
        }
    }

    /// The handle of another layer, with the same context.
    pub fn layer<T>(&self, state: &Rc<T>) -> Handle<T> {
        Handle {
            state: Rc::clone(state),
            scope: self.scope,
            encryption: self.encryption.clone(),
            is_anonymous: self.is_anonymous,
            is_verifying: self.is_verifying,
            read_mode: self.read_mode,
            preview: self.preview.clone(),
            read_copy_place: self.read_copy_place,
        }
    }

    /// A handle without the request's context, such as its SSE-C key, for work that outlives it.
    pub fn detached(&self) -> Self {
        Self::of(Rc::clone(&self.state))
    }

    pub fn with_scope(&self, scope: KeyScope) -> Self {
        Self { scope, ..self.clone() }
    }

    /// A handle for work on the records that a set holds, even if their partitions have moved.
    /// Listings are the only client requests that use it.
    #[must_use]
    pub fn for_records(&self) -> Self {
        self.with_scope(KeyScope::Records)
    }

    /// A handle that applies one request's encryption parameters to its reads and writes.
    #[must_use]
    pub fn with_encryption(&self, requested: Option<RequestedEncryption>) -> Self {
        Self { encryption: requested.map(Rc::new), ..self.clone() }
    }

    /// A handle for one request. If it `is_anonymous`, its object data cannot take all the memory
    /// that signed requests need.
    #[must_use]
    pub fn for_client(self, is_anonymous: bool) -> Self {
        Self { is_anonymous, ..self }
    }

    /// A handle whose reads of objects check what the drives hold, and so use no cached manifest.
    #[must_use]
    pub fn for_verification(self) -> Self {
        Self { is_verifying: true, ..self }
    }

    /// A handle for one write, which offers its expected result to `preview`.
    #[must_use]
    pub fn with_preview(&self, preview: &Rc<Preview>) -> Self {
        Self { preview: Some(Rc::clone(preview)), ..self.clone() }
    }

    /// A handle that sends a read copy of each small payload that it stages to the first drive of `place`.
    #[must_use]
    pub fn with_read_copies_at(self, place: Option<KeyLocation>) -> Self {
        Self { read_copy_place: place, ..self }
    }

    pub(crate) fn read_copy_place(&self) -> Option<KeyLocation> {
        self.read_copy_place
    }

    #[must_use]
    pub fn with_read_mode(&self, read_mode: ReadMode) -> Self {
        Self { read_mode, ..self.clone() }
    }

    pub(crate) fn read_mode(&self) -> ReadMode {
        self.read_mode
    }

    pub fn preview(&self) -> Option<&Preview> {
        self.preview.as_deref()
    }

    pub fn scope(&self) -> KeyScope {
        self.scope
    }

    pub fn requested_encryption(&self) -> Option<&RequestedEncryption> {
        self.encryption.as_deref()
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.is_anonymous
    }

    pub(crate) fn is_verifying(&self) -> bool {
        self.is_verifying
    }
}
