//! The buckets of a rescue: their names, the sets that their keys are assigned to, and substitutes
//! for lost bucket records.

use std::collections::BTreeMap;

use basalt_engine::index::list::behind_all;
use basalt_engine::record::{Fields, Kind, PayloadForm, Record};
use basalt_engine::seam::Storage;
use basalt_engine::units::{
    DeploymentId, Incarnation, KEY_PREFIX_BYTES, Key, Keyspace, OperationId, SetIndex, Slot,
    VersionId,
};
use basalt_sets::format::bucket::{State, Value};
use basalt_sets::placement::assignment::Assignment;
use basalt_sets::placement::partition;
use basalt_sets::register::bucket_record::NAME_PREFIX;
use basalt_sets::register::routing::assignment_key;
use basalt_sets::version::archived_in;
use basalt_store::{Versioning, bucket_key, incarnation_of};
use bytes::Bytes;

use crate::listing::Cursor;
use crate::records::{Choice, Records};
use crate::report::{Finding, Severity};

#[derive(Default)]
pub(crate) struct Buckets {
    pub(crate) names: BTreeMap<Incarnation, String>,
    assignment: Option<Assignment>,
    recovered: BTreeMap<Key, Record>,
}

impl Buckets {
    /// The set that an object's key or version key is assigned to.
    pub(crate) fn home(&self, deployment: DeploymentId, key: &Key) -> Option<SetIndex> {
        let object = match key.space() {
            Keyspace::Objects => key.clone(),
            Keyspace::Versions => archived_in(key)?.0,
            Keyspace::System | Keyspace::Uploads | Keyspace::Parts => return None,
        };
        let name =
            self.names.get(&key.bucket()).filter(|name| **name != lost_name(key.bucket()))?;
        Some(self.assignment.as_ref()?.set(partition(deployment, name, object.name())))
    }

    pub(crate) fn recovered_keys(&self) -> Vec<Key> {
        self.recovered.keys().cloned().collect()
    }

    pub(crate) fn recovered(&self, key: &Key) -> Option<Choice> {
        let (record, slot) = (self.recovered.get(key)?.clone(), Slot::first(1));
        Some(Choice { set: SetIndex(0), slot, record, flaw: None, is_on_current_drive: true })
    }

    fn recover(&mut self, name: &str, incarnation: Incarnation) {
        let value = Value {
            incarnation,
            created_ms: 0,
            state: State::Open,
            // It shows the versions that there are, and needs none.
            versioning: Versioning::Suspended,
            exempt: Default::default(),
            quota_bytes: None,
            lock: None,
            rules: None,
            replication: None,
            encryption: None,
            training: None,
        };
        let id = u128::from(incarnation.0);
        let record = Record::encode(&Fields {
            operation: OperationId(id),
            version: VersionId(id),
            kind: Kind::Data,
            class: 0,
            incarnation: Incarnation::default(),
            lineage: None,
            modified_ms: 0,
            size: 0,
            etag: Default::default(),
            form: PayloadForm::None,
            payloads: Vec::new(),
            checksums: Bytes::new(),
            metadata: value.encode(),
            extension: Default::default(),
        });
        self.recovered.insert(bucket_key(name), record);
        self.names.insert(incarnation, name.to_owned());
    }
}

fn lost_name(incarnation: Incarnation) -> String {
    format!("lost-bucket-{:016x}", incarnation.0)
}

impl<S: Storage> Records<S> {
    pub(crate) async fn load_buckets(&self) {
        let mut records = Cursor::new(self, bucket_key(""));
        while let Some(page) = records.next_page().await {
            for (key, choice) in page.into_iter().filter(|(_, it)| it.record.kind().is_live()) {
                let name = String::from_utf8_lossy(&key.name()[NAME_PREFIX.len()..]).into_owned();
                self.buckets
                    .borrow_mut()
                    .names
                    .extend(incarnation_of(&choice.record).zip(Some(name)));
            }
        }
        let key = assignment_key();
        let stored = self.choose_stored(&key, &self.drives.states(&key).await).await;
        let stored = stored.and_then(|it| Assignment::decode(it.record.metadata()));
        self.buckets.borrow_mut().assignment =
            stored.or_else(|| Some(Assignment::founded(self.drives.founded_sets)));
    }

    /// Adds a bucket of MinIO, unless a drive has a record of that name.
    pub(crate) async fn recover_named(
        &self,
        name: &str,
        incarnation: Incarnation,
        report: &dyn Fn(Finding),
    ) {
        if self.look_up(&bucket_key(name)).await.is_none() {
            self.buckets.borrow_mut().recover(name, incarnation);
            let reason =
                "no drive has its record, so it is served from MinIO's files without its settings";
            report(Finding::new(Severity::Doubtful, format!("bucket {name}"), reason));
        }
    }

    /// Adds a bucket for each incarnation that has objects and no record. On intact drives, such
    /// objects are the remains of a deleted bucket.
    pub(crate) async fn recover_unnamed(&self, report: &dyn Fn(Finding)) {
        for space in [Keyspace::Objects, Keyspace::Versions].map(|space| [space as u8]) {
            let mut from = space.to_vec();
            while self.drives.may_lack_records() {
                let page = self.drives.page(&from, &space, 1).await;
                let Some(first) = page.keys.into_keys().next().or(page.end) else { break };
                from = behind_all(&first.as_bytes()[..KEY_PREFIX_BYTES]).to_vec();
                let incarnation = first.bucket();
                let is_named = self.buckets.borrow().names.contains_key(&incarnation);
                if !is_named && self.has_objects(incarnation).await {
                    let name = lost_name(incarnation);
                    self.buckets.borrow_mut().recover(&name, incarnation);
                    let reason = "these objects belong to a bucket whose record is lost, or that was deleted";
                    report(Finding::new(Severity::Doubtful, format!("bucket {name}"), reason));
                }
            }
        }
    }

    async fn has_objects(&self, bucket: Incarnation) -> bool {
        let mut objects = Cursor::new(self, Key::new(Keyspace::Objects, bucket, b""));
        while let Some(page) = objects.next_page().await {
            let has_versions = |kind: Kind| kind.is_version() || kind == Kind::Removed;
            if page.iter().any(|(_, choice)| has_versions(choice.record.kind())) {
                return true;
            }
        }
        false
    }
}
