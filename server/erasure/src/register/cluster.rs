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
use basalt_engine::record::Layout;
use basalt_engine::request::SmallShard;
use basalt_engine::units::{Key, OperationId, SetIndex};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Registers;
use super::head::KeyRead;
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
    pub layout: Layout,
    pub md5: [u8; 16],
    /// The payload, if it is sent with the record.
    pub copy: Option<SmallShard>,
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
