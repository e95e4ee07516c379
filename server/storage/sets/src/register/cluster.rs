//! Cluster records: the system keys that belong to the whole deployment, with a copy on every
//! erasure set. This is the I/O shell around [`basalt_net::cross_set`].
//!
//! If only one set holds the records, it stores them without ballots, exactly as release 0.1.0
//! does.

pub mod copy;
mod gather;
mod membership;
mod read;
mod restore;
mod restrictions;
mod revision;
mod scan;
pub mod sync;
mod write;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Fields, Layout, PayloadForm, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::units::{Key, OperationId, SetIndex};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::head::KeyRead;
use super::write::Write;
use crate::api::Condition;
use crate::error::Result;
use crate::handle::KeyScope;
use crate::sets::ErasureSets;

pub use copy::Content;
pub use read::Consistency;
pub use read::RecordRead;
pub(crate) use restrictions::KnownRestrictions;
pub use restrictions::Restrictions;
pub use revision::Revision;
pub use scan::RecordScan;
pub use sync::{SyncCounts, SyncState};
pub(crate) use write::Stored;

/// The size of the longest system value that is stored in its record rather than as a payload.
pub const IN_RECORD_BYTES_MAX: usize = 4 << 10;

/// Reads, changes and repairs cluster records.
#[derive(Clone)]
pub struct ClusterRecords {
    registers: Registers,
    payload_writer: Option<Rc<dyn PayloadWriter>>,
}

/// Stages a value that does not fit in its record. Staging is a layer above the registers.
pub trait PayloadWriter {
    fn stage_value<'a>(
        &'a self,
        at: (SetIndex, &'a Key),
        operation: OperationId,
        value: Bytes,
        before: &'a KeyRead,
    ) -> LocalBoxFuture<'a, Result<StagedValue>>;
}

pub struct StagedValue {
    pub(crate) form: PayloadForm,
    pub(crate) payloads: Vec<Layout>,
    /// The payloads in the manifest, if the record has one.
    pub(crate) listed: Vec<Layout>,
    pub(crate) size: u64,
    pub(crate) md5: [u8; 16],
    /// The payload, if it is sent with the record.
    pub(crate) copy: Option<SmallShard>,
}

impl StagedValue {
    pub(crate) fn of(payloads: Vec<Layout>, size: u64, md5: [u8; 16]) -> Self {
        Self { form: PayloadForm::Inline, payloads, listed: Vec::new(), size, md5, copy: None }
    }

    /// The record with `fields` and this value.
    pub fn record(&self, mut fields: Fields) -> Record {
        fields.etag.md5 = self.md5;
        let (form, payloads, size) = (self.form, self.payloads.clone(), self.size);
        Record::encode(&Fields { form, payloads, size, ..fields })
    }

    /// The write of a record with `fields` and the `staged` value, if it has one.
    pub fn write(
        staged: Option<Self>,
        (key, fields): (Key, Fields),
        condition: Condition,
        before: &KeyRead,
    ) -> Write {
        let Some(staged) = staged else {
            return Write::staged(key, Record::encode(&fields), condition, before, None);
        };
        Write::staged(key, staged.record(fields), condition, before, staged.copy)
            .referring_to(staged.listed)
    }
}

impl ClusterRecords {
    /// Without a `payload_writer`, the result may be used only for keys whose values are never
    /// payloads.
    pub fn new(registers: &Registers, payload_writer: Option<Rc<dyn PayloadWriter>>) -> Self {
        Self { registers: registers.with_scope(KeyScope::System), payload_writer }
    }

    pub fn sets(&self) -> &ErasureSets {
        self.registers.sets()
    }

    fn runtime(&self) -> &RuntimeHandle {
        self.registers.runtime()
    }
}
