//! Simulated clients: they call the object layer and record the results.
//!
//! A client outlives the node: when the process dies under a request, its outcome is unknown.

mod bodies;
mod copies;
mod listings;
mod shared;
mod uploads;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Etag;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_store::{Body, Condition, Deletion, Error, Put, Span, StorageClass, Written};
use bytes::{Bytes, BytesMut};
use futures_channel::oneshot;
use futures_util::future::{Either, join_all, select};

use self::bodies::{QUICK, Sent, body, md5, span};
use super::history::{Need, Value};
use super::node::SimStore;
use super::versions::KEEPS;

pub use self::shared::{Name, Shared, Weights, Workload};

/// The time limit for a request under any drive fault, excluding the time to send its body.
const REQUEST_MAX: Duration = Duration::from_secs(400);
/// The most writes with an unknown outcome that `write_all` retries.
const UNKNOWN_MAX: usize = 5;
/// The GETs of a group. They outnumber the nodes, so some use the same one.
const GROUP: usize = 6;
/// A permanent bucket, one that is repeatedly created and deleted, and a versioned one.
pub const BUCKETS: [&str; 3] = ["stays", "comes-and-goes", "keeps-versions"];

/// The outcome of a request.
pub(super) enum Answer<T> {
    Done(Result<T, Error>),
    /// The process died, or the client stopped waiting.
    Lost,
}

impl<T> Answer<T> {
    fn done(&self) -> Option<&T> {
        match self {
            Self::Done(Ok(answer)) => Some(answer),
            Self::Done(Err(_)) | Self::Lost => None,
        }
    }
}

/// One client.
pub struct Client {
    pub number: usize,
    pub runtime: SimRuntime,
    pub prng: Prng,
    pub shared: Rc<Shared>,
    /// Whether the client occasionally gives up on a request after a short timeout.
    pub hasty: bool,
}

impl Client {
    pub async fn run(mut self) {
        for _ in 0..self.shared.options.operations {
            self.pause().await;
            self.operate().await;
        }
    }

    pub(super) async fn pause(&mut self) {
        let pause = self.prng.duration(Duration::ZERO..self.shared.options.pause);
        self.runtime.sleep(pause).await;
    }

    pub(super) async fn operate(&mut self) {
        let weights = self.shared.options.weights.clone();
        let mut bucket = usize::from(self.prng.below(6) == 0 && weights.bucket > 0);
        if weights.versions > 0 && self.prng.below(4) == 0 {
            bucket = KEEPS;
        }
        let keys = self.shared.keys();
        let key = keys[self.prng.index(keys.len())].clone();
        let table = [
            weights.put,
            weights.put_conditional,
            weights.delete,
            weights.get,
            weights.head,
            weights.list,
            weights.multipart,
            weights.bucket,
            weights.versions,
            weights.copy_in_place,
        ];
        let mut drawn = self.prng.below(table.iter().sum());
        let mut choice = 0;
        while drawn >= table[choice] {
            drawn -= table[choice];
            choice += 1;
        }
        self.shared.history.borrow_mut().operations += 1;
        match choice {
            0 => self.put(bucket, key, false).await,
            1 => self.put(bucket, key, true).await,
            2 => self.delete(bucket, key).await,
            3 if self.shared.options.rereads_samples => {
                for _ in 0..2 + self.prng.below(8) {
                    self.get(bucket, key.clone(), true).await;
                }
            }
            3 if self.shared.options.reads_in_groups => self.get_in_group(bucket, key).await,
            3 => self.get(bucket, key, true).await,
            4 => self.get(bucket, key, false).await,
            5 => self.list(bucket).await,
            6 => self.multipart(bucket, key).await,
            7 => self.change_bucket().await,
            8 => self.operate_on_versions().await,
            _ => self.copy_in_place(bucket, key).await,
        }
    }

    /// Runs a request on a random core of a serving node. Returns its start time and outcome.
    pub(super) async fn ask<T: 'static, F: Future<Output = Result<T, Error>> + 'static>(
        &mut self,
        request: impl FnOnce(SimStore) -> F,
    ) -> (Moment, Answer<T>) {
        let node = loop {
            let serving = self.shared.serving();
            match serving.len() {
                0 => self.runtime.sleep(Duration::from_millis(100)).await,
                1 => break serving[0].clone(),
                more => break serving[self.prng.index(more)].clone(),
            }
        };
        let most = REQUEST_MAX + self.shared.options.body_max();
        let patience = match self.hasty && self.prng.below(10) == 0 {
            true => self.prng.duration(Duration::from_millis(100)..Duration::from_secs(5)),
            false => most,
        };
        let core = self.prng.index(node.cores.len());
        let start = self.runtime.now();
        let (sender, receiver) = oneshot::channel();
        if self.shared.options.moves_yield {
            node.stores[core].sets().note_client_request();
        }
        let future = request(node.stores[core].clone());
        node.cores[core].spawn(async move {
            // The client may have stopped waiting.
            let _ = sender.send(future.await);
        });
        let limit = std::pin::pin!(self.runtime.sleep(patience));
        match select(receiver, limit).await {
            Either::Left((Ok(result), _)) => (start, Answer::Done(result)),
            Either::Left((Err(_), _)) => (start, Answer::Lost),
            Either::Right(_) if patience < most => (start, Answer::Lost),
            Either::Right(_) => panic!("a request did not end within {most:?}"),
        }
    }

    /// As [`Self::ask`], but also checks that enough shards are durable at the moment when the
    /// write succeeds (I7).
    async fn ask_write<F: Future<Output = Result<Written, Error>> + 'static>(
        &mut self,
        put: &Put,
        request: impl FnOnce(SimStore) -> F,
    ) -> (Moment, Answer<Written>) {
        let observer = self.shared.observer.clone();
        let (bucket, key, is_conditional) =
            (put.bucket.clone(), put.key.clone(), put.condition != Condition::None);
        self.ask(move |store| {
            let written = request(store.clone());
            async move {
                let written = observer.put((&store, &bucket, &key), written).await?;
                assert!(
                    !(is_conditional && written.is_replaced),
                    "I5: a conditional PUT is replaced"
                );
                Ok(written)
            }
        })
        .await
    }

    pub(super) async fn put(&mut self, bucket: usize, key: Bytes, conditional: bool) {
        let size = self.size();
        let (number, bytes) = self.draw_body(size);
        let etag = Etag { md5: md5(&bytes), parts: 0 }.to_string();
        let value = self.shared.value(&etag, Some(vec![(number, size)]));
        let (condition, need) = match conditional {
            true => self.condition(bucket, &key).await,
            false => (Condition::None, Need::Anything),
        };
        let client = format!("client {} put {size} bytes if {condition:?}", self.number);
        let mut sent = self.sent(bytes);
        let put = Put {
            bucket: BUCKETS[bucket].to_owned(),
            key: key.clone(),
            size,
            class: self.class(),
            metadata: vec![("x-amz-meta-n".to_owned(), number.to_string())],
            tags: Vec::new(),
            condition: condition.clone(),
        };
        let shared = self.shared.clone();
        let (start, answer) = self
            .ask_write(&put.clone(), move |store| async move {
                let before = store.stager().compression_counts().input_bytes;
                let written = store.objects().put(put, &mut sent).await?;
                let is_compressed = store.stager().compression_counts().input_bytes > before;
                shared.compressed.update(|count| count + u64::from(is_compressed));
                Ok(written)
            })
            .await;
        if let Answer::Done(Ok(written)) = &answer {
            assert_eq!(written.etag.to_string(), etag);
        }
        if bucket == KEEPS {
            let name = answer.done().and_then(|written| written.name);
            self.note_version(&key, start, Some(value), name);
        }
        self.note_write(start, answer, (bucket, key), condition, need, Some(value), client);
    }

    fn class(&mut self) -> StorageClass {
        match self.prng.below(5) {
            0 if self.shared.options.reduced_redundancy => StorageClass::ReducedRedundancy,
            _ => StorageClass::Standard,
        }
    }

    /// Draws a condition that is likely to hold, such as the ETag from a fresh HEAD.
    async fn condition(&mut self, bucket: usize, key: &Bytes) -> (Condition, Need) {
        match self.prng.below(4) {
            0 => (Condition::Absent, Need::Is(None)),
            1 => (Condition::Present, Need::Present),
            _ => match self.look(bucket, key.clone()).await {
                Some(etag) => {
                    let value = self.shared.value(&etag, None);
                    (Condition::Matches(etag), Need::Is(Some(value)))
                }
                None => (Condition::Absent, Need::Is(None)),
            },
        }
    }

    async fn look(&mut self, bucket: usize, key: Bytes) -> Option<String> {
        let (_, answer) = self
            .ask(
                move |store| async move { store.objects().head(BUCKETS[bucket], &key, None).await },
            )
            .await;
        match answer {
            Answer::Done(Ok(info)) => Some(info.etag.to_string()),
            _ => None,
        }
    }

    pub(super) async fn delete(&mut self, bucket: usize, key: Bytes) {
        let (condition, need) = match self.prng.below(4) {
            0 => self.condition(bucket, &key).await,
            _ => (Condition::None, Need::Anything),
        };
        // A DELETE that requires the key to be absent would have no effect.
        let (condition, need) = match condition {
            Condition::Absent => (Condition::None, Need::Anything),
            _ => (condition, need),
        };
        let client = format!("client {} delete if {condition:?}", self.number);
        let deletion = Deletion {
            key: key.clone(),
            version: None,
            condition: condition.clone(),
            may_bypass_governance: false,
        };
        let (start, answer) =
            self.ask(move |store| async move {
                store.objects().delete(BUCKETS[bucket], &deletion).await
            })
            .await;
        if bucket == KEEPS {
            let name = answer.done().and_then(|deleted| deleted.version);
            self.note_version(&key, start, None, name);
        }
        self.note_write(start, answer, (bucket, key), condition, need, None, client);
    }

    #[expect(clippy::too_many_arguments, reason = "everything that is known of one write")]
    fn note_write<T>(
        &mut self,
        start: Moment,
        answer: Answer<T>,
        (bucket, key): (usize, Bytes),
        condition: Condition,
        need: Need,
        value: Value,
        client: String,
    ) {
        let end = self.runtime.now();
        let name = Name::Key(bucket, key);
        let shared = self.shared.clone();
        let failed = match (&condition, need) {
            (Condition::Absent, _) => Some(Need::Present),
            (Condition::Matches(_), Need::Is(Some(value))) => Some(Need::Differs(value)),
            _ => None,
        };
        match answer {
            Answer::Lost | Answer::Done(Err(Error::Unknown { .. })) => {
                shared.unknown.set(shared.unknown.get() + 1);
                shared.with(&name, |r| r.write(start, None, need, value, client));
            }
            Answer::Done(Ok(_)) => {
                shared.with(&name, |r| r.write(start, Some(end), need, value, client));
                self.note_bucket(bucket, start, Need::Present, "a write succeeded");
            }
            Answer::Done(Err(Error::PreconditionFailed)) => {
                let seen = failed.expect("only these conditions fail so");
                shared.with(&name, |r| r.read(start, end, seen, format!("{client}: condition")));
            }
            Answer::Done(Err(Error::NoSuchKey)) => {
                shared.with(&name, |r| r.read(start, end, Need::Is(None), client));
            }
            // The write had no effect, and never will. A refusal does not prove that the bucket is
            // deleted: a closing bucket refuses new objects, but may still be reopened.
            Answer::Done(Err(_)) => {}
        }
    }

    fn note_bucket(&mut self, bucket: usize, start: Moment, need: Need, what: &str) {
        let end = self.runtime.now();
        let client = format!("client {}: {what}", self.number);
        if bucket == 1 {
            self.shared.with(&Name::Bucket(1), |r| r.read(start, end, need, client));
        }
    }

    async fn get_in_group(&mut self, bucket: usize, key: Bytes) {
        let member = |_| {
            let (runtime, shared, key) = (self.runtime.clone(), self.shared.clone(), key.clone());
            let mut member = Self { runtime, prng: self.prng.fork(), shared, ..*self };
            async move {
                let delay = member.prng.duration(Duration::ZERO..Duration::from_millis(5));
                member.runtime.sleep(delay).await;
                member.get(bucket, key, true).await;
            }
        };
        join_all((0..GROUP).map(member)).await;
    }

    async fn get(&mut self, bucket: usize, key: Bytes, with_body: bool) {
        let name = key.clone();
        let mut draw = (self.prng.next_u64(), self.prng.next_u64(), self.prng.below(3));
        if self.shared.options.rereads_samples && self.prng.below(8) > 0 {
            draw.2 = bodies::WHOLE;
        }
        let shared = Rc::clone(&self.shared);
        let is_slow = !self.shared.options.rest_max.is_zero();
        let (start, answer) = self
            .ask(move |store| async move {
                if !with_body {
                    let info = store.objects().head(BUCKETS[bucket], &name, None).await?;
                    return Ok((info.etag.to_string(), info.size, None));
                }
                let mut asked = None;
                let select = |info: &basalt_store::ObjectInfo| {
                    asked = Some(span(info.size, draw));
                    asked
                };
                let (info, body) =
                    store.objects().download(BUCKETS[bucket], &name, None, select).await?;
                let mut body = body.expect("a span was asked for");
                let mut bytes = BytesMut::new();
                let mut whole = Ok(());
                let hits = || store.payload_io().windows().from_read_copies;
                let (hits_before, shared_before) = (hits(), store.payload_io().windows().shared);
                loop {
                    match body.next().await {
                        Ok(Some(piece)) => {
                            if bytes.is_empty() && hits() > hits_before {
                                shared.read_copy_hits.update(|hits| hits + 1);
                            }
                            bytes.extend_from_slice(&piece);
                            if is_slow && (draw.0 ^ bytes.len() as u64).is_multiple_of(3) {
                                body.release().await;
                                store.runtime().sleep(Duration::from_millis(200)).await;
                            }
                        }
                        Ok(None) => break,
                        Err(error) => {
                            whole = Err(error);
                            break;
                        }
                    }
                }
                let has_shared = store.payload_io().windows().shared > shared_before;
                shared.shared_reads.update(|count| count + u64::from(has_shared));
                let span = asked.expect("asked above");
                Ok((info.etag.to_string(), info.size, Some((span, bytes.freeze(), whole))))
            })
            .await;
        let end = self.runtime.now();
        let client = format!("client {} get", self.number);
        let register = Name::Key(bucket, key);
        match answer {
            Answer::Done(Ok((etag, size, body))) => {
                let value = self.shared.value(&etag, None);
                self.check_body(value, size, body);
                let need = Need::Is(Some(value));
                self.shared.with(&register, |r| r.read(start, end, need, client));
                self.note_bucket(bucket, start, Need::Present, "a read succeeded");
            }
            Answer::Done(Err(
                error @ (Error::NoSuchKey | Error::NoSuchBucket | Error::Deleted { .. }),
            )) => {
                let need = Need::Is(None);
                self.shared.with(&register, |r| r.read(start, end, need, client));
                if error == Error::NoSuchBucket {
                    self.note_bucket(bucket, start, Need::Is(None), "a read found no bucket");
                }
            }
            Answer::Done(Err(_)) | Answer::Lost => {}
        }
    }

    pub(super) fn check_body(
        &self,
        value: u16,
        size: u64,
        read: Option<(Span, Bytes, Result<(), Error>)>,
    ) {
        let known = self.shared.history.borrow().bodies[usize::from(value)].clone();
        let Some(parts) = known else { return };
        let expected_size: u64 = parts.iter().map(|(_, size)| size).sum();
        assert_eq!(size, expected_size, "the size of value {value}");
        let Some((span, bytes, whole)) = read else { return };
        let parts: Vec<Bytes> =
            parts.into_iter().map(|(number, size)| body(number, size)).collect();
        let expected = parts.concat();
        let expected = &expected[span.start as usize..span.end as usize];
        assert!(bytes.len() <= expected.len(), "more bytes than asked for");
        assert!(bytes[..] == expected[..bytes.len()], "wrong bytes of value {value} in {span:?}");
        assert!(whole.is_err() || bytes.len() == expected.len(), "a body ended early");
    }

    async fn change_bucket(&mut self) {
        let name = Name::Bucket(1);
        if self.prng.coin() {
            let client = format!("client {} creates the bucket", self.number);
            let (start, answer) =
                self.ask(|store| async move { store.buckets().create(BUCKETS[1]).await }).await;
            let end = self.runtime.now();
            let there = Some(1);
            self.shared.with(&name, |r| match answer {
                Answer::Done(Ok(_)) => r.write(start, Some(end), Need::Is(None), there, client),
                Answer::Done(Err(Error::BucketExists)) => r.read(start, end, Need::Present, client),
                Answer::Lost | Answer::Done(Err(Error::Unknown { .. })) => {
                    r.write(start, None, Need::Is(None), there, client);
                }
                Answer::Done(Err(_)) => {}
            });
            return;
        }
        let client = format!("client {} deletes the bucket", self.number);
        let (start, answer) =
            self.ask(|store| async move { store.buckets().delete(BUCKETS[1]).await }).await;
        let end = self.runtime.now();
        let emptied = matches!(answer, Answer::Done(Ok(())));
        self.shared.with(&name, |r| match answer {
            Answer::Done(Ok(())) => r.write(start, Some(end), Need::Present, None, client),
            Answer::Done(Err(Error::NoSuchBucket)) => r.read(start, end, Need::Is(None), client),
            Answer::Done(Err(Error::BucketNotEmpty)) => r.read(start, end, Need::Present, client),
            Answer::Lost | Answer::Done(Err(Error::Unknown { .. })) => {
                r.write(start, None, Need::Present, None, client);
            }
            Answer::Done(Err(_)) => {}
        });
        if emptied {
            for key in self.shared.keys() {
                let client = format!("client {} deleted the bucket", self.number);
                let name = Name::Key(1, key);
                self.shared.with(&name, |r| r.read(start, end, Need::Is(None), client));
            }
        }
    }

    /// Writes every key of the permanent bucket. Enough drives are online, so each write must
    /// succeed.
    ///
    /// A write's outcome may be unknown if its key starts to move to another set meanwhile. The
    /// client then retries.
    pub async fn write_all(mut self) {
        let may_be_unknown =
            self.shared.serving().iter().any(|node| node.stores[0].sets().has_grown());
        let mut keys = VecDeque::from(self.shared.keys());
        let mut unknown = 0;
        while let Some(key) = keys.pop_front() {
            let size = self.size();
            let (number, bytes) = self.draw_body(size);
            let etag = Etag { md5: md5(&bytes), parts: 0 }.to_string();
            let value = self.shared.value(&etag, Some(vec![(number, size)]));
            let mut sent = Sent {
                bytes,
                piece: 65_536,
                runtime: self.runtime.clone(),
                breaks: false,
                rest: QUICK,
            };
            let put = Put {
                bucket: BUCKETS[0].to_owned(),
                key: key.clone(),
                size,
                class: StorageClass::Standard,
                metadata: Vec::new(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            let (start, answer) = self
                .ask_write(&put.clone(), move |store| async move {
                    store.objects().put(put, &mut sent).await
                })
                .await;
            match &answer {
                Answer::Done(Err(Error::Unknown { .. }))
                    if may_be_unknown && unknown < UNKNOWN_MAX =>
                {
                    unknown += 1;
                    keys.push_front(key.clone());
                }
                Answer::Done(Err(error)) => {
                    panic!("with fewer drives gone than there is parity, a write fails: {error}")
                }
                Answer::Done(Ok(_)) | Answer::Lost => {}
            }
            let client = format!("client {} has to be able to write", self.number);
            let register = (0, key);
            let none = Condition::None;
            self.note_write(start, answer, register, none, Need::Anything, Some(value), client);
        }
    }

    /// Reads everything once more after the faults. Every read must succeed.
    pub async fn read_all(mut self) {
        for (bucket, bucket_name) in BUCKETS.into_iter().enumerate() {
            for key in self.shared.keys() {
                let name = key.clone();
                let (_, answer) = self
                    .ask(move |store| async move {
                        match store.objects().head(bucket_name, &name, None).await {
                            // The invariant checker verifies that a lost version was never
                            // acknowledged.
                            Ok(_)
                            | Err(
                                Error::NoSuchKey
                                | Error::NoSuchBucket
                                | Error::Deleted { .. }
                                | Error::Lost { .. },
                            ) => {}
                            Err(error) => panic!("after the storm, {name:?} answers {error}"),
                        }
                        let select = |info: &basalt_store::ObjectInfo| {
                            Some(Span { start: 0, end: info.size })
                        };
                        // Unlike a download, this uses no read copy, which could hide lost shards.
                        let found = store.objects().get(bucket_name, &name, None, select).await;
                        let Ok((_, Some(mut body))) = found else { return Ok(()) };
                        while body.next().await.expect("every byte is readable").is_some() {}
                        Ok(())
                    })
                    .await;
                assert!(matches!(answer, Answer::Done(Ok(()))));
                self.get(bucket, key, true).await;
            }
            self.list(bucket).await;
        }
        self.check_versions().await;
    }
}
