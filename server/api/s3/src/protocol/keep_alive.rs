//! Lets the handler of a long operation send its response headers early. The HTTP server then
//! sends white space until the result is ready, so that the client's read timeout does not expire.

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use futures_channel::oneshot;
use futures_util::future::select;

use super::response::S3Response;

/// Longer than a request waits for memory or drives, so that those errors keep their status, and
/// shorter than the 30 s after which the AWS SDK for Java gives up.
const DELAY: Duration = Duration::from_secs(25);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The default never sends anything.
#[derive(Default)]
pub struct KeepAlive(Option<Box<Channel>>);

struct Channel {
    runtime: RuntimeHandle,
    due: Moment,
    sender: Cell<Option<oneshot::Sender<S3Response>>>,
}

impl KeepAlive {
    /// For a request that begins now. The receiver gets a response whose body is to be ignored.
    pub fn new(runtime: &RuntimeHandle) -> (Self, oneshot::Receiver<S3Response>) {
        let (sender, receiver) = oneshot::channel();
        let (runtime, due) = (runtime.clone(), runtime.now().plus(DELAY));
        (Self(Some(Box::new(Channel { runtime, due, sender: Some(sender).into() }))), receiver)
    }

    /// Runs `work`. If the request takes long, sends the first headers that `head` returns.
    pub async fn during<T>(
        &self,
        work: impl Future<Output = T> + Unpin,
        head: impl AsyncFn() -> Option<S3Response>,
    ) -> T {
        let Some(Channel { runtime, due, sender }) = self.0.as_deref() else { return work.await };
        let send = pin!(async {
            runtime.sleep(due.since(runtime.now().min(*due))).await;
            let head = loop {
                match Box::pin(head()).await {
                    Some(head) => break head,
                    None => runtime.sleep(RETRY_INTERVAL).await,
                }
            };
            if let Some(sender) = sender.take() {
                drop(sender.send(head));
            }
            pending().await
        });
        select(work, send).await.factor_first().0
    }
}
