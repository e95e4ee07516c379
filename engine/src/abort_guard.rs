//! A drop guard that notifies waiters when their work ends prematurely in a panic.

/// Does `otherwise` when it is dropped before the work is done.
pub struct AbortGuard<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> AbortGuard<F> {
    pub fn new(otherwise: F) -> Self {
        Self(Some(otherwise))
    }

    pub fn done(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for AbortGuard<F> {
    fn drop(&mut self) {
        if let Some(otherwise) = self.0.take() {
            otherwise();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn the_guard_notifies_on_a_panic_and_not_on_completion() {
        let notified = Cell::new(0);
        let tell = || notified.set(notified.get() + 1);
        AbortGuard::new(tell).done();
        assert_eq!(notified.get(), 0);
        let work = AssertUnwindSafe(|| {
            let _unfinished = AbortGuard::new(tell);
            std::panic::resume_unwind(Box::new("in the middle"));
        });
        assert!(catch_unwind(work).is_err());
        assert_eq!(notified.get(), 1);
    }
}
