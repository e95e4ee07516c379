//! Commits a body that a client has sent. If the key has moved to another erasure set while the body
//! arrived, the payload is copied there, because only the client could send it again. The first copy
//! becomes an ordinary orphan. A payload that was staged on another set gets its overflow record first.

use basalt_engine::record::{Fields, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{Keyspace, OperationId, SetIndex};
use basalt_net::reader::Head;
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::upload::upload_key;
use basalt_sets::payload::layout::Content;
use basalt_sets::register::part_groups::adopt;
use basalt_sets::register::write::Write;
use basalt_sets::staging::restage::FromDrives;
use basalt_sets::staging::stage::{BytesSource, stage};

use super::Objects;
use super::routed::RoutedKey;

impl Objects {
    /// Decides the record of an object or part, whose key was routed to `set`.
    pub(crate) async fn commit_staged(
        &self,
        (bucket, object): (&str, &[u8]),
        set: SetIndex,
        write: Write,
    ) -> Result<Option<Head>> {
        let (_, record, copy) = write.contents();
        // If a node fails and leaves too few copies, they are placed on other nodes.
        let may_move_copies = copy.is_some()
            && (self.sets().failure_domains(set))
                .has_critical_node(&record.payload(0), self.sets().quorums(set));
        let spare =
            (self.sets().may_rebalance() || may_move_copies).then(|| Box::new(write.clone()));
        match (self.decide_staged(set, write).await, spare) {
            (Err(error @ (Error::Moved | Error::Unavailable { .. })), Some(write))
                if error == Error::Moved || may_move_copies =>
            {
                let again = async |home: RoutedKey| home.stage_and_commit(&write).await;
                Box::pin(self.run_when_open(bucket, object, again)).await
            }
            (decided, _) => decided,
        }
    }

    async fn decide_staged(&self, set: SetIndex, mut write: Write) -> Result<Option<Head>> {
        let (key, record, _) = write.contents();
        let elsewhere = record.payloads().next().filter(|layout| layout.set != set.0);
        if let Some(layout) = elsewhere {
            self.registers().keep_overflow((set, key), layout).await?;
            write = write.overflowing();
        }
        self.registers().write_key_at(set, write).await
    }
}

impl RoutedKey {
    async fn stage_and_commit(&self, write: &Write) -> Result<Option<Head>> {
        let ((key, record, copy), stager) = (write.contents(), self.stager());
        let before = self.registers().read_key(self.place.set, key).await?;
        let operation = OperationId(self.runtime().random_u128());
        let (mut fields, mut new_copy) = (Fields { operation, ..record.fields() }, None);
        if let Some(first) = record.payloads().next() {
            let class = StorageClass::from_stored(record.class());
            let layout =
                stager.layout(operation, self.place, class, Content::of(&first), &before)?;
            let mut layout =
                stager.with_room(key, class, layout).await?.expect("a payload is not empty");
            if key.space() == Keyspace::Parts
                && let Some(upload) = upload_key(key)
            {
                layout = adopt(&upload, layout);
            }
            let staged = match copy {
                Some(copy) => {
                    stage(
                        &stager,
                        key,
                        operation,
                        layout,
                        &mut BytesSource::new(copy.bytes.clone()),
                    )
                    .await
                }
                None => {
                    stage(
                        &stager,
                        key,
                        operation,
                        layout,
                        &mut FromDrives::new(&stager, key, &first),
                    )
                    .await
                }
            };
            let staged = staged.map_err(|error| match error {
                Error::Body(_) => Error::Unreadable { set: SetIndex(first.set), short_by: 1 },
                error => error,
            })?;
            fields.operation = staged.operation;
            (fields.payloads, new_copy) = (staged.layout.into_iter().collect(), staged.copy);
        }
        let write = write.with_contents(Record::encode(&fields), new_copy, before);
        self.objects().decide_staged(self.place.set, write).await
    }
}
