//! Runs the concurrent object writes of a tarball.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::error::S3Error;

pub(super) const AT_ONCE_MAX: usize = 16;

pub(super) struct Writers<'a> {
    writing: FuturesUnordered<LocalBoxFuture<'a, (Bytes, Result<(), S3Error>)>>,
    keys: Vec<Bytes>,
    /// Objects that cannot be written are left out.
    goes_on: bool,
    /// The first, where they are not.
    failure: Option<S3Error>,
}

impl<'a> Writers<'a> {
    pub(super) fn new(goes_on: bool) -> Self {
        Self { writing: FuturesUnordered::new(), keys: Vec::new(), goes_on, failure: None }
    }

    /// Fails where an object could not be written.
    pub(super) fn check(&mut self) -> Result<(), S3Error> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Writes an object, for which there is room, while the caller does something else.
    pub(super) fn begin(
        &mut self,
        key: Bytes,
        write: impl Future<Output = Result<(), S3Error>> + 'a,
    ) {
        self.keys.push(key.clone());
        self.writing.push(Box::pin(async move { (key, write.await) }));
    }

    /// Does `work` while objects are written.
    pub(super) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|task| {
            while let Poll::Ready(Some((key, outcome))) = self.writing.poll_next_unpin(task) {
                self.ends(&key, outcome);
            }
            work.as_mut().poll(task)
        })
        .await
    }

    /// Waits until another object can be begun. Of two with one key the later one has to be written last.
    pub(super) async fn make_room(&mut self, key: &Bytes) {
        while self.writing.len() >= AT_ONCE_MAX || self.keys.contains(key) {
            self.one_ends().await;
        }
    }

    /// Waits until all have been written.
    pub(super) async fn finish(&mut self) {
        while !self.writing.is_empty() {
            self.one_ends().await;
        }
    }

    async fn one_ends(&mut self) {
        if let Some((key, outcome)) = self.writing.next().await {
            self.ends(&key, outcome);
        }
    }

    fn ends(&mut self, key: &Bytes, outcome: Result<(), S3Error>) {
        self.keys.retain(|one| one != key);
        self.ended(key, outcome);
    }

    /// Takes note of what became of an entry.
    pub(super) fn ended(&mut self, name: &[u8], outcome: Result<(), S3Error>) {
        let Err(failure) = outcome else { return };
        let name = String::from_utf8_lossy(name);
        if self.goes_on {
            tracing::info!(%name, message = %failure.message, "left out an entry of a tarball");
        } else if self.failure.is_none() {
            self.failure = Some(failure.with("Key", name));
        }
    }
}
