//! Simulated copies of an object onto its own key.

use basalt_engine::seam::Clock;
use basalt_store::{Condition, InPlaceCopy, Put};
use bytes::Bytes;

use super::{Answer, BUCKETS, Client, Name};
use crate::history::Need;

impl Client {
    /// Copies an object onto its own key. That keeps the key's value, so the history records a
    /// read. If the copy revived an older value, or lost the payloads that it reuses, later reads
    /// would fail the checks.
    pub(super) async fn copy_in_place(&mut self, bucket: usize, key: Bytes) {
        let (name, number) = (key.clone(), self.number);
        let (start, answer) = self
            .ask(move |store| async move {
                let source = store.objects().head(BUCKETS[bucket], &name, None).await?;
                let put = Put {
                    bucket: BUCKETS[bucket].to_owned(),
                    key: name,
                    size: source.size,
                    class: source.class,
                    metadata: vec![("x-amz-meta-copied-by".to_owned(), number.to_string())],
                    tags: Vec::new(),
                    condition: Condition::None,
                };
                store.objects().copy_in_place(&source, &put).await
            })
            .await;
        if let Answer::Done(Ok(InPlaceCopy::Written(written))) = answer {
            let need = Need::Is(Some(self.shared.value(&written.etag.to_string(), None)));
            let (end, client) = (self.runtime.now(), format!("client {number} copies in place"));
            self.shared.with(&Name::Key(bucket, key), |r| r.read(start, end, need, client));
        }
    }
}
