//! Boxes a large future without copying it.

use std::pin::Pin;

/// Like `Box::pin(make())`, which builds the future on the stack and then copies all of it, although
/// only its arguments are initialised. Allocating first lets the compiler build it in the box.
#[inline(always)]
pub fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
