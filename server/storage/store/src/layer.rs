//! The handle through which a layer of this crate is used.

use std::ops::Deref;
use std::rc::Rc;

use basalt_sets::encryption::RequestedEncryption;
use basalt_sets::error::Error;
use basalt_sets::handle::{Handle, KeyScope, ReadMode};
use basalt_sets::preview::Preview;

/// A [`Handle`] to which this crate can add methods. Those below are documented there.
pub struct Layer<S>(Handle<S>);

impl<S> Clone for Layer<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> Deref for Layer<S> {
    type Target = Handle<S>;

    fn deref(&self) -> &Handle<S> {
        &self.0
    }
}

impl<S> Layer<S> {
    pub(crate) fn root(state: S) -> Self {
        Self(Handle::root(state))
    }

    pub(crate) fn layer<T>(&self, state: &Rc<T>) -> Layer<T> {
        Layer(self.0.layer(state))
    }

    /// As [`Self::layer`], for a layer of `basalt-sets`.
    pub(crate) fn lower_layer<T>(&self, state: &Rc<T>) -> Handle<T> {
        self.0.layer(state)
    }

    pub(crate) fn detached(&self) -> Self {
        Self(self.0.detached())
    }

    #[must_use]
    pub fn with_scope(&self, scope: KeyScope) -> Self {
        Self(self.0.with_scope(scope))
    }

    #[must_use]
    pub fn for_records(&self) -> Self {
        Self(self.0.for_records())
    }

    #[must_use]
    pub fn with_encryption(&self, requested: Option<RequestedEncryption>) -> Self {
        Self(self.0.with_encryption(requested))
    }

    #[must_use]
    pub fn for_client(self, is_anonymous: bool) -> Self {
        Self(self.0.for_client(is_anonymous))
    }

    #[must_use]
    pub fn for_verification(self) -> Self {
        Self(self.0.for_verification())
    }

    /// A handle with [`ReadMode::Plain`].
    #[must_use]
    pub fn for_plain_read(&self) -> Self {
        Self(self.0.with_read_mode(ReadMode::Plain))
    }

    /// Fails with `error` unless the read can be repeated.
    pub(crate) fn tentative_after(&self, error: Error) -> Result<Self, Error> {
        self.0.tentative_after(&error).map(Self).ok_or(error)
    }

    #[must_use]
    pub fn with_preview(&self, preview: &Rc<Preview>) -> Self {
        Self(self.0.with_preview(preview))
    }
}
