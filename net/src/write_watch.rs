//! Tells a background task that its own core's drives have been sent a write, so that the task needs
//! no frequent polling. A watch is only a hint: the write may fail, and a drive may miss a write.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use basalt_engine::request::Request;
use basalt_engine::units::{Key, SetIndex};
use futures_channel::mpsc;
use futures_util::StreamExt;

/// The watches of one core.
#[derive(Default)]
pub struct WriteWatches(RefCell<Vec<Watched>>);

struct Watched {
    set: SetIndex,
    prefix: Key,
    sender: mpsc::Sender<()>,
}

pub struct WriteWatch {
    writes: mpsc::Receiver<()>,
    watches: Weak<WriteWatches>,
}

impl WriteWatches {
    /// Watches the keys of `set` that begin with `prefix`.
    pub fn watch(self: &Rc<Self>, set: SetIndex, prefix: Key) -> WriteWatch {
        let (sender, writes) = mpsc::channel(0);
        self.0.borrow_mut().push(Watched { set, prefix, sender });
        WriteWatch { writes, watches: Rc::downgrade(self) }
    }

    /// Called with each request to a drive of this core.
    #[inline]
    pub fn observe(&self, set: SetIndex, request: &Request) {
        let Request::Accept { key, .. } = request else { return };
        for watched in self.0.borrow_mut().iter_mut() {
            if watched.set == set && key.as_bytes().starts_with(watched.prefix.as_bytes()) {
                // A full channel reports a write already.
                let _ = watched.sender.try_send(());
            }
        }
    }
}

impl WriteWatch {
    /// Waits for a write, unless there was one since the last call.
    pub async fn written(&mut self) {
        if self.writes.next().await.is_none() {
            std::future::pending().await
        }
    }
}

impl Drop for WriteWatch {
    fn drop(&mut self) {
        self.writes.close();
        if let Some(watches) = self.watches.upgrade() {
            watches.0.borrow_mut().retain(|watched| !watched.sender.is_closed());
        }
    }
}
