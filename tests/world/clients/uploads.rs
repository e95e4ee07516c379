//! Multipart uploads, including abandoned ones.

use md5::Digest;
use std::time::Duration;

use basalt_engine::record::{Etag, PAYLOADS_INLINE_MAX};
use basalt_engine::seam::Clock;
use basalt_store::{CompletionClaims, Condition, Error, NewUpload, PartName};
use bytes::Bytes;
use md5::Md5;

use super::bodies::md5;
use super::{Answer, BUCKETS, Client, Name};
use crate::history::Need;
use crate::versions::KEEPS;

impl Client {
    /// Uploads one part, two, or enough to need a manifest. The upload is then completed (with
    /// retries), aborted or abandoned.
    pub(crate) async fn multipart(&mut self, bucket: usize, key: Bytes) {
        let name = key.clone();
        let class = self.class();
        let (_, answer) = self
            .ask(move |store| async move {
                let new = NewUpload { class, ..NewUpload::default() };
                store.uploads().create(BUCKETS[bucket], &name, new).await
            })
            .await;
        let Answer::Done(Ok(id)) = answer else { return };
        let mut parts = Vec::new();
        let mut digests = Md5::new();
        let mut bodies = Vec::new();
        let sizes = match self.prng.below(8) {
            0 if self.shared.options.bytes_max >= 1 << 20 => vec![5 << 20, self.size()],
            1 | 2 => (0..PAYLOADS_INLINE_MAX + 1).map(|_| self.size().clamp(1, 20_000)).collect(),
            _ => vec![self.size()],
        };
        for (index, size) in sizes.into_iter().enumerate() {
            let number = index as u32 + 1;
            let (body_number, bytes) = self.draw_body(size);
            let digest = md5(&bytes);
            let mut sent = self.sent(bytes);
            let (part_key, part_id) = (key.clone(), id.clone());
            let (_, answer) = self
                .ask(move |store| async move {
                    let bucket = BUCKETS[bucket];
                    store
                        .uploads()
                        .put_part(bucket, &part_key, &part_id, number, size, &mut sent)
                        .await
                })
                .await;
            let Answer::Done(Ok(_)) = answer else {
                return self.abort(bucket, key, id).await;
            };
            digests.update(digest);
            bodies.push((body_number, size));
            let etag = Etag { md5: digest, parts: 0 }.to_string();
            parts.push(PartName { number, etag, checksums: Vec::new() });
        }
        if self.shared.options.upload_expiry.is_some() && self.prng.coin() {
            return;
        }
        if self.prng.below(4) == 0 {
            return self.abort(bucket, key, id).await;
        }
        let etag = Etag { md5: digests.finalize().into(), parts: parts.len() as u32 }.to_string();
        let value = self.shared.value(&etag, Some(bodies));
        self.complete(bucket, key, id, parts, value).await;
    }

    async fn abort(&mut self, bucket: usize, key: Bytes, id: String) {
        self.ask(
            move |store| async move { store.uploads().abort(BUCKETS[bucket], &key, &id).await },
        )
        .await;
    }

    async fn complete(
        &mut self,
        bucket: usize,
        key: Bytes,
        id: String,
        parts: Vec<PartName>,
        value: u16,
    ) {
        let client = format!("client {} completes an upload", self.number);
        let (mut began, mut is_unknown) = (None, false);
        for _ in 0..4 {
            let (name, id, parts) = (key.clone(), id.clone(), parts.clone());
            let observer = self.shared.observer.clone();
            let (start, answer) = self
                .ask(move |store| async move {
                    let bucket = BUCKETS[bucket];
                    let claims = CompletionClaims::default();
                    let condition = Condition::None;
                    let uploads = store.uploads();
                    let written =
                        uploads.complete(bucket, &name, &id, &parts, condition, &claims).await;
                    written.inspect(|written| observer.acknowledged(written.version))
                })
                .await;
            let began = *began.get_or_insert(start);
            let register = Name::Key(bucket, key.clone());
            let end = self.runtime.now();
            is_unknown |= matches!(answer, Answer::Lost | Answer::Done(Err(Error::Unknown { .. })));
            if bucket == KEEPS {
                let name = answer.done().and_then(|written| written.name);
                self.note_version(&key, began, Some(value), name);
            }
            match answer {
                Answer::Done(Ok(_)) => {
                    return self.shared.with(&register, |r| {
                        r.write(began, Some(end), Need::Anything, Some(value), client);
                    });
                }
                Answer::Done(Err(_)) | Answer::Lost if self.prng.below(5) > 0 => {
                    self.runtime.sleep(Duration::from_millis(500)).await;
                }
                Answer::Done(Err(_)) | Answer::Lost => break,
            }
        }
        if !is_unknown {
            // As SDKs do. After definite errors, the object must not appear even then.
            return self.abort(bucket, key, id).await;
        }
        let register = Name::Key(bucket, key);
        let began = began.expect("tried once at least");
        self.shared.with(&register, |r| {
            r.write(began, None, Need::Anything, Some(value), client);
        });
    }
}
