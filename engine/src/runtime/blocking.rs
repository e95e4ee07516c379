//! Runs blocking calls on separate threads, such as file system calls outside a drive's ring. A
//! hung file system then blocks that thread and not a core.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TryRecvError, sync_channel};
use std::task::Poll;
use std::{io, thread};

use super::affinity::exclude_cpu;
use super::doorbell::Doorbell;
use super::doorbell::DoorbellWaiters;

/// Runs `work` on a new thread, on the calling core's CPU.
pub(super) async fn run<T: Send + 'static>(
    waiters: &DoorbellWaiters,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    on_thread(waiters, "blocking".to_owned(), |report| {
        // The caller may have stopped waiting.
        let _ = report.send(work());
    })
    .await
}

/// Runs `work` on a new thread, on any CPU but `cpu` if there is another.
pub(super) async fn run_on_other_cpu<T: Send + 'static>(
    waiters: &DoorbellWaiters,
    cpu: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (go, is_moved) = sync_channel::<()>(0);
    let (thread, answer) = begin(waiters, "compute".to_owned(), move |report| {
        let _ = is_moved.recv();
        drop(report.send(work()));
    })?;
    exclude_cpu(&thread, cpu);
    drop((go, thread));
    answer.await
}

/// The channel that returns a thread's result to the waiting core.
pub struct ResultSender<T> {
    /// `None` once it was used.
    sender: Option<SyncSender<T>>,
    home: Arc<Doorbell>,
}

impl<T> ResultSender<T> {
    /// Returns the result as an error if the caller has stopped waiting.
    pub fn send(mut self, answer: T) -> Result<(), T> {
        let sender = self.sender.take().expect("used once");
        let sent = sender.send(answer).map_err(|refused| refused.0);
        self.home.ring();
        sent
    }
}

impl<T> Drop for ResultSender<T> {
    fn drop(&mut self) {
        if self.sender.take().is_some() {
            self.home.ring(); // There will be no answer, which has to be noticed as well.
        }
    }
}

/// Starts a thread and waits for its result. The thread may keep running afterwards.
pub(super) async fn on_thread<T: Send + 'static>(
    waiters: &DoorbellWaiters,
    name: String,
    body: impl FnOnce(ResultSender<T>) + Send + 'static,
) -> io::Result<T> {
    // It stays on the processor of its core: to wake it costs least there.
    let (_, answer) = begin(waiters, name, body)?;
    answer.await
}

fn begin<T: Send + 'static>(
    waiters: &DoorbellWaiters,
    name: String,
    body: impl FnOnce(ResultSender<T>) + Send + 'static,
) -> io::Result<(thread::JoinHandle<()>, impl Future<Output = io::Result<T>>)> {
    let (report, answer) = channel(waiters);
    Ok((thread::Builder::new().name(name).spawn(move || body(report))?, answer))
}

pub(super) fn channel<T>(
    waiters: &DoorbellWaiters,
) -> (ResultSender<T>, impl Future<Output = io::Result<T>>) {
    let (sender, receiver) = sync_channel(1);
    let report = ResultSender { sender: Some(sender), home: waiters.doorbell() };
    let answer = poll_fn(move |context| {
        // First say that we wait, then look: an answer that comes in between is not missed.
        waiters.register(context.waker());
        match receiver.try_recv() {
            Ok(answer) => Poll::Ready(Ok(answer)),
            Err(TryRecvError::Empty) => Poll::Pending,
            Err(TryRecvError::Disconnected) => {
                Poll::Ready(Err(io::Error::other("its thread panicked")))
            }
        }
    });
    (report, answer)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use futures_util::FutureExt;

    use crate::runtime::tests::on_one_core;
    use crate::seam::{Clock, SpawnBlocking};

    /// Were it made on the core, this test would not end.
    #[test]
    fn a_hung_blocking_call_does_not_block_the_core() {
        on_one_core(|runtime| async move {
            let (release, released) = channel();
            let mut hanging = Box::pin(runtime.spawn_blocking(move || released.recv()));
            assert!((&mut hanging).now_or_never().is_none());
            assert_eq!(runtime.spawn_blocking(|| 7).await.expect("a thread"), 7);
            runtime.sleep(std::time::Duration::from_millis(1)).await;
            release.send("thawed").expect("it still waits");
            assert_eq!(hanging.await.expect("a thread"), Ok("thawed"));
        });
    }

    #[test]
    fn a_call_that_panics_is_an_error() {
        let ended = on_one_core(|runtime| async move {
            runtime.spawn_blocking(|| panic!("on purpose")).await.map_err(|error| error.to_string())
        });
        assert_eq!(ended, Err::<(), _>("its thread panicked".to_owned()));
    }
}
