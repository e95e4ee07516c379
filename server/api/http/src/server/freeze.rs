//! Suspends S3 requests on one core while an administrator has frozen the service.

use std::cell::RefCell;

use futures_channel::oneshot::{Receiver, Sender, channel};
use futures_util::FutureExt;
use futures_util::future::Shared;

#[derive(Default)]
pub(super) struct FreezeGate(RefCell<Option<Frozen>>);

struct Frozen {
    /// Dropped when requests go on, which ends the wait of all of them.
    _thaw: Sender<()>,
    thawed: Shared<Receiver<()>>,
}

impl FreezeGate {
    pub(super) fn set(&self, is_frozen: bool) {
        let mut frozen = self.0.borrow_mut();
        match is_frozen {
            true if frozen.is_some() => {}
            true => {
                let (thaw, thawed) = channel();
                *frozen = Some(Frozen { _thaw: thaw, thawed: thawed.shared() });
            }
            false => *frozen = None,
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits until the service is not frozen.
    pub(super) async fn passes(&self) {
        let thawed = self.0.borrow().as_ref().map(|frozen| frozen.thawed.clone());
        if let Some(thawed) = thawed {
            // The end of the sender is what is waited for.
            let _ = thawed.await;
        }
    }
}
