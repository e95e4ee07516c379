//! Turns a request body into durable shards: hashing, compression, encryption, erasure coding and the writes to
//! drives. A staged payload is invisible until a record that lists it is decided.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Layout;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{OperationId, SetIndex};
use basalt_net::latency::DriveStates;

use crate::api::StorageClass;
use crate::compression::{CompressionCounts, Policy};
use crate::error::{Error, Result};
use crate::handle::Handle;
use crate::payload::admission::Admission;
use crate::payload::layout::{self, Content, LayoutParams};
use crate::payload::{PayloadIo, PayloadState};
use crate::placement::KeyLocation;
use crate::register::head::KeyRead;
use crate::register::{RegisterState, Registers};
use crate::sets::ErasureSets;
use hashing::Hashing;

mod catch_up;
mod encode;
pub mod hashing;
pub mod intake;
pub mod long_writes;
mod open_ended;
mod overflow;
pub mod restage;
mod shards;
pub mod space;
mod spool;
pub mod stage;
mod values;

/// Bodies of unknown size and slow bodies each get an additional budget: the write budget divided by this.
pub(crate) const BUFFER_BUDGET_DIVISOR: u64 = 4;

/// Writes payloads to drives.
pub type Stager = Handle<StagerState>;

/// The layers that [`Stager`] uses, and its state on one core.
pub struct StagerState {
    sets: ErasureSets,
    payload_io: Rc<PayloadState>,
    registers: Rc<RegisterState>,

    write_budget: Admission,
    /// Half of the budget above, so that anonymous clients cannot take all of it.
    anonymous_budget: Admission,
    buffer_budget: Admission,
    /// For the chunks that slow uploads are filling.
    spool_budget: Rc<Admission>,
    /// Limits the part of the write budget that spooled windows take, or queue for.
    replay_budget: Admission,
    /// Counts the uploads that were too slow for the memory that they held.
    interruptions: Cell<u64>,
    hashing: Hashing,
    /// `None` while compression is off.
    compression: RefCell<Option<Policy>>,
    compression_counts: RefCell<CompressionCounts>,
    spaces: space::SpaceCache,
    long_writes: RefCell<long_writes::LongWrites>,
}

impl StagerState {
    pub fn new(
        sets: &ErasureSets,
        payload_io: &Rc<PayloadState>,
        registers: &Rc<RegisterState>,
        budget_bytes: u64,
    ) -> Rc<Self> {
        let write_budget = Admission::for_transfers(budget_bytes);
        Rc::new(Self {
            sets: sets.clone(),
            payload_io: payload_io.clone(),
            registers: registers.clone(),
            anonymous_budget: write_budget.half(),
            buffer_budget: Admission::new(budget_bytes / BUFFER_BUDGET_DIVISOR),
            spool_budget: Rc::new(Admission::new(budget_bytes / BUFFER_BUDGET_DIVISOR)),
            replay_budget: Admission::new(budget_bytes / BUFFER_BUDGET_DIVISOR),
            interruptions: Cell::new(0),
            hashing: Hashing::default(),
            compression: RefCell::default(),
            compression_counts: RefCell::default(),
            spaces: space::SpaceCache::default(),
            long_writes: RefCell::default(),
            write_budget,
        })
    }
}

impl Stager {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.layer(&self.state.payload_io)
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    pub fn admitted_bytes(&self) -> u64 {
        self.state.write_budget.admitted_bytes()
            + self.state.buffer_budget.admitted_bytes()
            + self.state.spool_budget.admitted_bytes()
    }

    /// The memory budget for payload that is written to drives.
    pub fn write_budget(&self) -> &Admission {
        if self.is_anonymous() { &self.state.anonymous_budget } else { &self.state.write_budget }
    }

    /// The memory budget for bytes that are buffered before their layout is known.
    pub fn buffer_budget(&self) -> &Admission {
        &self.state.buffer_budget
    }

    pub fn hashing(&self) -> &Hashing {
        &self.state.hashing
    }

    /// The layout parameters of a new payload, given which drives just answered.
    pub fn layout_params(
        &self,
        place: KeyLocation,
        class: StorageClass,
        answered: DriveSet,
    ) -> Result<LayoutParams> {
        let (parity, states) =
            (self.sets().parity(place.set, class), self.sets().drive_states(place.set));
        // Otherwise the payload would be coded twice, or fail.
        let without_full = DriveStates { failed: states.failed | states.full, ..states };
        if self.avoids_full_drives(place.set, states.full)
            && let Ok(params) =
                self.layout_params_for(place, parity, answered - states.full, &without_full)
        {
            return Ok(params);
        }
        self.layout_params_for(place, parity, answered, &states)
    }

    /// A node whose drives are all full counts as a dead one. If more of the other drives are full than
    /// there is parity, the set counts as full.
    fn avoids_full_drives(&self, set: SetIndex, full: DriveSet) -> bool {
        if full.is_empty() {
            return false;
        }
        self.sets().recheck_full_drives(set);
        let nodes = self.sets().failure_domains(set);
        let whole_node =
            full.iter().map(|drive| nodes.node_of(drive)).find(|it| it.is_subset(full));
        let others = full - whole_node.unwrap_or_default();
        others.len() <= self.sets().parity(set, StorageClass::Standard).into()
    }

    fn layout_params_for(
        &self,
        KeyLocation { set, first_drive }: KeyLocation,
        parity: u8,
        answered: DriveSet,
        states: &DriveStates,
    ) -> Result<LayoutParams> {
        let drives = u8::try_from(self.sets().drive_count(set)).expect("at most sixteen");
        let nodes = self.sets().refresh_failure_domains(set);
        let width = nodes.width(parity, answered, states).ok_or_else(|| {
            let short_by = self.sets().quorums(set).accept.saturating_sub(answered.len()).max(1);
            Error::Unavailable { set, action: "write new objects", short_by: short_by as u32 }
        })?;
        Ok(LayoutParams { set, drives, parity, width, first_drive: first_drive.0, nodes })
    }

    /// The layout with `parity` on all drives of the set. Fails unless they all take writes promptly.
    pub fn full_width_layout(
        &self,
        operation: OperationId,
        place: KeyLocation,
        parity: u8,
        content: Content,
    ) -> Result<Layout> {
        let (set, states) = (place.set, self.sets().drive_states(place.set));
        let all = DriveSet::all(self.sets().drive_count(set));
        let offline = states.failed | (all - self.sets().voting_drives(set));
        if !offline.is_empty() {
            let short_by = offline.len() as u32;
            return Err(Error::Unavailable { set, action: "code objects again", short_by });
        }
        self.sets().recheck_full_drives(set);
        let impaired = states.slow | states.full;
        if !impaired.is_empty() {
            return Err(Error::slow_or_full(set, impaired.len()));
        }
        let spread = self.layout_params_for(place, parity, all, &states)?;
        Ok(layout::choose(layout::payload_of(operation), content, spread))
    }

    /// The layout of the payload of `operation`, given which drives just answered; `None` for an
    /// empty body.
    pub fn layout(
        &self,
        operation: OperationId,
        place: KeyLocation,
        class: StorageClass,
        content: Content,
        seen: &KeyRead,
    ) -> Result<Option<Layout>> {
        self.layout_within(operation, place, class, (content, u8::MAX), seen)
    }

    /// As [`Self::layout`], with at most `data_shards_max` data shards.
    pub fn layout_within(
        &self,
        operation: OperationId,
        place: KeyLocation,
        class: StorageClass,
        (content, data_shards_max): (Content, u8),
        seen: &KeyRead,
    ) -> Result<Option<Layout>> {
        if content.bytes == 0 {
            return Ok(None);
        }
        let mut spread = self.layout_params(place, class, seen.answered)?;
        spread.width.data = spread.width.data.min(data_shards_max);
        Ok(Some(layout::choose(layout::payload_of(operation), content, spread)))
    }
}
