//! The bytes of an object on their way out: payload by payload, kept on the drives meanwhile, and decrypted where they
//! are encrypted.

use std::collections::VecDeque;
use std::time::Duration;

use basalt_engine::drive::KEPT_FOR;
use basalt_engine::record::Layout;
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::units::{Key, SetIndex};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, join};

use crate::object::api::{Body, Span};
use crate::object::encryption::Fault;
use crate::object::encryption::packages::{Packages, Unpacking};
use crate::object::error::{Error, Result};
use crate::object::payload::read::{PayloadReader, Turn};
use crate::object::store::Store;

/// Drives that keep payloads for a reader are told so again after this.
const KEEP_AGAIN: Duration = KEPT_FOR.checked_div(3).expect("three is not zero");

/// The bytes of an object as they are read: first what is at hand, then payload by payload. What was begun ends,
/// whatever becomes of the object: drives keep what they gave out a piece of, and are told to keep the other
/// payloads before the first bytes are given out.
pub struct ObjectBody<M: Mailbox, R: Runtime> {
    store: Store<M, R>,
    key: Key,
    pub(super) bytes: Option<Bytes>,
    current: Option<PayloadReader<M, R>>,
    pub(super) later: VecDeque<(Layout, Span)>,
    /// When drives were told last to keep what is still to come. `None`: nothing was read yet.
    kept: Option<Moment>,
    turn: Turn,
    /// Where what is read is encrypted.
    pub(super) unpacking: Option<Box<Unpacking>>,
}

impl<M: Mailbox, R: Runtime> ObjectBody<M, R> {
    /// It takes room in memory as it is read, and waits for it.
    pub(super) fn in_line(mut self) -> Self {
        self.turn.admission = Some(self.store.reading().clone());
        self
    }

    /// It takes none: whoever reads it, to write it elsewhere, waits for room for that.
    #[must_use]
    pub fn past_the_line(self) -> Self {
        Self { turn: Turn::default(), ..self }
    }

    /// Has drives keep all of it, for who begins to read later. Whether it is there.
    pub async fn hold(&mut self) -> bool {
        self.kept = Some(self.store.runtime().now());
        self.later.is_empty() || self.keep().await
    }

    pub(super) fn of(store: &Store<M, R>, key: &Key) -> Self {
        Self {
            store: store.clone(),
            key: key.clone(),
            bytes: None,
            current: None,
            later: VecDeque::new(),
            kept: None,
            turn: Turn::default(),
            unpacking: None,
        }
    }

    /// Has it read what a payload holds of `span`, which begins at byte `start` of the object. Answers how many bytes of
    /// the object it holds in all.
    pub(super) fn add(&mut self, layout: Layout, start: u64, span: Span) -> Result<u64> {
        let packages = self.unpacking.as_ref().map(|_| Packages::of(&layout).ok_or(Fault::Altered));
        let packages = packages.transpose()?;
        let bytes = packages.map_or(layout.bytes, |packages| packages.plain_bytes);
        let (from, to) = (span.start.max(start), span.end.min(start + bytes));
        if from < to {
            let within = Span { start: from - start, end: to - start };
            let stored = match self.unpacking.as_mut().zip(packages) {
                Some((unpacking, packages)) => unpacking.expect(packages, within),
                None => within,
            };
            self.later.push_back((layout, stored));
        }
        Ok(bytes)
    }

    /// Has drives keep what is still to come. Whether it is there.
    fn keep(&self) -> impl Future<Output = bool> + use<M, R> {
        let (payloads, store) = (self.payloads(), self.store.clone());
        async move { store.keep(payloads.into_iter()).await }
    }

    /// Those of which bytes are still to come.
    fn payloads(&self) -> Vec<Layout> {
        let current = self.current.iter().map(|reader| reader.layout().clone());
        current.chain(self.later.iter().map(|(layout, _)| layout.clone())).collect()
    }

    /// For who reads slowly.
    fn keep_again(&mut self) {
        let now = self.store.runtime().now();
        if self.kept.is_some_and(|kept| now.since(kept) >= KEEP_AGAIN) {
            self.kept = Some(now);
            self.store.runtime().spawn(self.keep().map(drop));
        }
    }

    /// The next bytes as they are on the drives.
    async fn next_stored(&mut self) -> Result<Option<Bytes>> {
        if let Some(bytes) = self.bytes.take().filter(|bytes| !bytes.is_empty()) {
            return Ok(Some(bytes));
        }
        self.keep_again();
        loop {
            if let Some(reader) = &mut self.current {
                if let Some(bytes) = reader.next().await? {
                    return Ok(Some(bytes));
                }
                self.current = None;
            }
            let Some((layout, span)) = self.later.pop_front() else { return Ok(None) };
            let (store, key) = (self.store.clone(), self.key.clone());
            self.current = Some(PayloadReader::new(store, key, layout, span, self.turn.clone()));
            // What follows belongs to an answer that has begun.
            self.turn.has_begun = true;
            if self.kept.is_none() {
                return self.first().await;
            }
        }
    }

    /// The first bytes of the first payload, where all others are there as well.
    async fn first(&mut self) -> Result<Option<Bytes>> {
        self.kept = Some(self.store.runtime().now());
        let keeping = match self.later.is_empty() {
            true => Either::Left(std::future::ready(true)),
            false => Either::Right(self.keep()),
        };
        let Some(reader) = &mut self.current else { return Ok(None) };
        let set = SetIndex(reader.layout().set);
        let (first, are_kept) = join(reader.next(), keeping).await;
        let first = first?;
        if are_kept { Ok(first) } else { Err(Error::Unreadable { set, short_by: 1 }) }
    }
}

impl<M: Mailbox, R: Runtime> Body for ObjectBody<M, R> {
    fn keeper(&self) -> Option<Box<dyn Fn()>> {
        let (store, payloads) = (self.store.clone(), self.payloads());
        let keep = move || {
            let (runtime, store, payloads) = (store.runtime(), store.clone(), payloads.clone());
            runtime.spawn(async move {
                store.keep(payloads.into_iter()).await;
            });
        };
        Some(Box::new(keep))
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(unpacking) = &mut self.unpacking
                && let Some(bytes) = unpacking.next()?
            {
                return Ok(Some(bytes));
            }
            match (self.next_stored().await?, &mut self.unpacking) {
                (Some(stored), Some(unpacking)) => unpacking.push(stored),
                (bytes, _) => return Ok(bytes),
            }
        }
    }
}
