//! Boxes a large future without copying it.

use std::pin::Pin;

/// Like `Box::pin`, but allocates first, which lets the compiler build the future in place.
#[inline]
pub fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
