//! One erasure set's copy of a cluster record: how it is read, and replaced by compare-and-swap.

use basalt_engine::drive_key::is_encrypted;
use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{DriveIndex, Key, OperationId, SetIndex, VersionId};
use basalt_net::cross_set::{Copies, CopyState, Members};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;

use super::restore::require_records;
use super::{ClusterRecords, IN_RECORD_BYTES_MAX, StagedValue};
use crate::api::{Body, Condition};
use crate::error::{Error, Result};
use crate::format::copy_state;
use crate::payload::body::refuse_lost;
use crate::register::head::KeyRead;
use crate::register::write::Write;
use crate::sets::ErasureSets;
use crate::span::Span;

#[derive(Clone)]
pub struct SetCopy {
    pub set: SetIndex,
    pub state: CopyState,
    pub(super) read: KeyRead,
}

impl SetCopy {
    pub(super) fn of(set: SetIndex, read: KeyRead) -> Result<Self> {
        let state = match read.live() {
            None => Some(CopyState::default()),
            Some(record) if record.checksums().is_empty() => {
                Some(CopyState::plain(change_id(record.version())))
            }
            Some(record) => copy_state::decode(&record.checksums()),
        };
        Ok(Self { set, state: state.ok_or(Error::Unreadable { set, short_by: 1 })?, read })
    }

    fn of_member(set: SetIndex, read: KeyRead) -> Result<Self> {
        read.epoch.map_or(Ok(()), |epoch| require_records(set, epoch))?;
        Self::of(set, read)
    }

    /// The record, if it holds a value.
    pub(super) fn record(&self) -> Option<&Record> {
        self.read.live().filter(|_| self.state.history.is_live)
    }

    /// The condition that the copy has not changed.
    pub(super) fn unchanged(&self) -> Condition {
        self.read.live().map_or(Condition::Absent, |record| Condition::Record(record.operation()))
    }
}

pub fn states<'a>(sets: &ErasureSets, members: Members, copies: &'a [SetCopy]) -> Copies<'a> {
    let states = copies.iter().map(|copy| (sets.rank(members, copy.set), &copy.state));
    Copies { members, states: states.collect() }
}

pub fn change_id(version: VersionId) -> u64 {
    version.0 as u64
}

/// A value, with the attributes that all its copies share.
#[derive(Clone)]
pub struct Content {
    pub bytes: Bytes,
    /// Whether the bytes are stored as a payload, rather than in the record.
    pub is_payload: bool,
    pub class: u8,
    pub version: VersionId,
    pub modified_ms: u64,
    /// [`Kind::Lost`] if no set has the payload any more.
    pub kind: Kind,
}

impl Content {
    /// The value that `record` describes, without its bytes.
    pub(super) fn lost(record: &Record) -> Self {
        Self {
            bytes: Bytes::new(),
            is_payload: record.metadata().is_empty(),
            class: record.class(),
            version: record.version(),
            modified_ms: record.modified_ms(),
            kind: Kind::Lost,
        }
    }
}

impl ClusterRecords {
    /// A new value that is stored in its record.
    pub fn content(&self, bytes: Bytes) -> Content {
        let (version, modified_ms) =
            (VersionId(self.runtime().random_u128()), self.runtime().wall().0);
        Content { bytes, is_payload: false, class: 0, version, modified_ms, kind: Kind::Data }
    }

    /// A new value that is stored as a payload if it is long.
    pub fn content_by_size(&self, bytes: Bytes) -> Content {
        Content { is_payload: bytes.len() > IN_RECORD_BYTES_MAX, ..self.content(bytes) }
    }

    /// Reads the copy from a read quorum of the set's drives, which vary from read to read.
    pub(crate) fn read_copy<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<SetCopy>> {
        Box::pin(async move {
            let start = self.runtime().random_u64() % self.sets().drive_count(set) as u64;
            let (start, with_payload) = (DriveIndex(start as u8), self.payload_writer.is_some());
            SetCopy::of_member(
                set,
                self.registers.read_head_here(set, key, start, with_payload).await?,
            )
        })
    }

    /// Reads the copy from all drives of the set, as a write needs it.
    pub(super) fn read_copy_to_write<'a>(
        &'a self,
        set: SetIndex,
        key: &'a Key,
    ) -> LocalBoxFuture<'a, Result<SetCopy>> {
        Box::pin(
            async move { SetCopy::of_member(set, self.registers.read_key_here(set, key).await?) },
        )
    }

    /// Fails if too few drives of the copy's set replied for a write to succeed.
    pub(super) fn require_writable(&self, SetCopy { set, read, .. }: &SetCopy) -> Result<()> {
        match self.sets().quorums(*set).accept.saturating_sub(read.answered.len()) as u32 {
            0 => Ok(()),
            short_by => Err(Error::Unavailable { set: *set, action: "write", short_by }),
        }
    }

    /// The bytes of the value that `record` describes, from any of the copies that have it.
    pub(super) fn load_bytes<'a>(
        &'a self,
        key: &'a Key,
        record: &'a Record,
        copies: &'a [SetCopy],
    ) -> LocalBoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let mut errors = Vec::new();
            for copy in copies {
                if let Some(own) = copy.record().filter(|own| own.version() == record.version()) {
                    match self.bytes_on(key, own, copy).await {
                        Ok(bytes) => return Ok(bytes),
                        Err(error) => errors.push(error),
                    }
                }
            }
            // The value is lost only if every copy is.
            let error = errors.into_iter().min_by_key(|error| matches!(error, Error::Lost { .. }));
            Err(error.expect("the record is that of a copy"))
        })
    }

    async fn bytes_on(&self, key: &Key, record: &Record, copy: &SetCopy) -> Result<Bytes> {
        refuse_lost(copy.set, record)?;
        if record.size() == 0 {
            return Ok(record.metadata());
        }
        let (payload_io, span) =
            (self.registers.payload_io(), Span { start: 0, end: record.size() });
        let mut body = payload_io.plain_body(key, record, copy.read.copy.clone(), span).await?;
        let mut value = BytesMut::new();
        while let Some(bytes) = body.next().await? {
            value.extend_from_slice(&bytes);
        }
        Ok(value.freeze())
    }

    /// Loads the value of each copy, so that the copy can be written again with a new ballot.
    pub async fn load_contents<'a>(
        &self,
        key: &Key,
        copies: &'a [SetCopy],
    ) -> Vec<(&'a SetCopy, Result<Option<Content>>)> {
        let mut loaded: Vec<(&SetCopy, Result<_>)> = Vec::new();
        for copy in copies {
            let content =
                match loaded.iter().find(|(other, _)| other.state.history == copy.state.history) {
                    Some((_, content)) => content.clone(),
                    None => self.load_content(key, copy, copies).await,
                };
            loaded.push((copy, content));
        }
        loaded
    }

    /// Loads the value of `copy`. A permanently lost value is returned as [`Kind::Lost`] rather
    /// than as an error, so that a write can still replace it.
    pub(super) async fn load_content(
        &self,
        key: &Key,
        copy: &SetCopy,
        copies: &[SetCopy],
    ) -> Result<Option<Content>> {
        let Some(record) = copy.record() else { return Ok(None) };
        Ok(Some(match self.load_bytes(key, record, copies).await {
            Err(Error::Lost { .. }) => Content::lost(record),
            bytes => Content { bytes: bytes?, kind: Kind::Data, ..Content::lost(record) },
        }))
    }

    /// Replaces a copy if it has not changed, and returns the operation id of the new one.
    pub(super) fn swap_copy<'a>(
        &'a self,
        key: &'a Key,
        before: &'a SetCopy,
        state: &'a CopyState,
        content: Option<&'a Content>,
    ) -> LocalBoxFuture<'a, Result<OperationId>> {
        Box::pin(async move {
            assert!(state.promised >= before.state.promised, "a promise only rises");
            assert_eq!(state.history.value_id(), content.map(|content| change_id(content.version)));
            let own = before
                .record()
                .filter(|_| before.state.history.value_id() == state.history.value_id());
            let (fields, staged) = match (self.stage_content(key, before, content).await, own) {
                (Err(Error::Full { .. }), Some(own)) => {
                    return self.restate(key, before, state, own.kind()).await;
                }
                // Keep the lost value's remaining shards: they may suffice again when a drive is
                // put back.
                (Ok((fields, _)), Some(_)) if fields.kind == Kind::Lost => {
                    return self.restate(key, before, state, Kind::Lost).await;
                }
                (staged, _) => staged?,
            };
            let fields = Fields { checksums: copy_state::encode(state), ..fields };
            let operation = fields.operation;
            let write =
                StagedValue::write(staged, (key.clone(), fields), before.unchanged(), &before.read);
            // An absent key may have been created and removed again since it was read, so only the
            // very next slot proves that it is unchanged.
            let write =
                if before.read.live().is_none() { write.in_next_slot_only() } else { write };
            self.registers.write_key(before.set, write).await.map(|()| operation)
        })
    }

    /// Changes the consensus state of a copy and reuses its payload.
    async fn restate(
        &self,
        key: &Key,
        before: &SetCopy,
        state: &CopyState,
        kind: Kind,
    ) -> Result<OperationId> {
        let former = before.record().expect("the copy has a value");
        let (operation, checksums) =
            (OperationId(self.runtime().random_u128()), copy_state::encode(state));
        let record = Record::encode(&Fields { operation, kind, checksums, ..former.fields() });
        let write = Write::restated(key.clone(), former, record, &before.read, None);
        self.registers.write_key(before.set, write).await.map(|()| operation)
    }

    /// Stores a value without ballots, or removes the key from the set.
    pub(super) fn write_plain<'a>(
        &'a self,
        key: &'a Key,
        before: &'a SetCopy,
        condition: Condition,
        content: Option<&'a Content>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let write = if content.is_some() {
                let (fields, staged) = self.stage_content(key, before, content).await?;
                StagedValue::write(staged, (key.clone(), fields), condition, &before.read)
            } else {
                Write::tombstone(key.clone(), self.registers.tombstone(), condition, &before.read)
            };
            self.registers.write_key(before.set, write).await
        })
    }

    async fn stage_content(
        &self,
        key: &Key,
        before: &SetCopy,
        content: Option<&Content>,
    ) -> Result<(Fields, Option<StagedValue>)> {
        let blank = self.registers.system_record(Bytes::new()).fields();
        let Some(Content { bytes, is_payload, class, version, modified_ms, kind }) =
            content.cloned()
        else {
            return Ok((blank, None));
        };
        let fields = Fields { class, version, modified_ms, kind, ..blank };
        if !is_payload || bytes.is_empty() {
            return Ok((Fields { metadata: bytes, ..fields }, None));
        }
        assert!(!is_encrypted(key), "the drive key would not cover the payload of {key:?}");
        let writer = self.payload_writer.as_ref().expect("this key's values may be payloads");
        let staged =
            writer.stage_value((before.set, key), fields.operation, bytes, &before.read).await?;
        Ok((fields, Some(staged)))
    }
}
