//! The drive supervisor: manages one drive position as its drive is opened, fails, returns or is
//! replaced.
//!
//! The supervisor passes requests to an open drive and otherwise returns "unavailable". It checks
//! the location once a second. It takes the drive offline if the directory was renamed, deleted or
//! overwritten, or if the drive stops responding for no shared cause ([`liveness`]). A drive
//! that returns is reopened; another drive may join the set ([`joining`]). An opened drive serves
//! only after a check that it is not an old copy ([`rollback`]). If the node starts without a read
//! quorum of the set, both checks wait for one ([`quorum_wait`]).

mod accept_queue;
mod damage;
mod in_flight;
mod index_repair;
mod joining;
mod last_shards;
pub mod liveness;
mod metrics;
mod quorum_wait;
pub mod replacement;
mod rollback;
mod scrub;
mod set_replacement;
mod start;

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::drive::{Drive, FastPathResult, PendingReply};
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::{Reply, Request, SetMap};
use basalt_engine::seam::{Moment, Runtime, Storage};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, DeploymentId, DriveId, DriveIndex, SetIndex};
use basalt_store::Store;
use basalt_store::membership::{is_treated_as_voting, map_key};
use futures_util::future::LocalBoxFuture;

use crate::format::{Identity, LocationContents};
use liveness::{DRIVE_CHECK_INTERVAL, RESPONSE_POLL_STEP, StallDetector};
use metrics::{Kind, Meter};
use rollback::{Freshness, RollbackCheck, Screened};

pub use accept_queue::AcceptQueue;
pub use metrics::MeterSnapshot;

/// For how many polls an unresponsive drive keeps its state in memory: one minute.
const POLLS_KEPT: u32 = 240;
const SILENT: &str = "it does not answer";
pub(crate) const HELD: &str =
    "an administrator has taken it offline; `basalt admin drive online` brings it back";
/// A drive that is not closed by then is fenced.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVED: &str = "its pool is removed";

/// A drive location: a directory, a block device, or a simulation of one.
pub trait DriveLocation: 'static {
    type Storage: Storage;
    /// The path, as shown to operators.
    fn name(&self) -> String;
    /// The current contents of the location.
    fn look(&self) -> impl Future<Output = LocationContents>;
    /// Opens the Basalt drive that [`DriveLocation::look`] has found.
    fn open(&self) -> impl Future<Output = Result<Self::Storage, Error>>;
    /// Creates empty storage in a blank location.
    fn create(&self) -> impl Future<Output = Result<Self::Storage, Error>>;
    /// Whether the operator has declared this location's previous drive permanently lost.
    fn is_given_up(&self) -> impl Future<Output = bool>;

    /// Whether the operator has declared its whole erasure set permanently lost.
    fn is_set_given_up(&self) -> impl Future<Output = bool>;
    /// Leaves a notice for earlier releases that they cannot read the drive's format, if the location can hold one.
    fn write_format_notice(&self) {}

    /// Whether an operator has taken the drive offline.
    fn is_held(&self) -> bool;

    /// Lets go of everything at the location, because no drive is open there.
    fn release(&self) -> impl Future<Output = ()> {
        std::future::ready(())
    }

    /// Says that nothing uses the storage of a drive that [is held](Self::is_held).
    fn note_closed(&self) {}

    /// Says that the deployment was taken over from MinIO, before the storage is opened.
    fn note_takeover(&self) {}

    /// The size that the storage can reach once MinIO's files or a reshape's old drive are gone, if the
    /// location has any.
    fn eventual_bytes(&self) -> impl Future<Output = Option<u64>> {
        std::future::ready(None)
    }

    /// Refuses a location to which an existing deployment should not move its data.
    fn check_for_added_pool(&self) -> impl Future<Output = Result<(), Error>> {
        std::future::ready(Ok(()))
    }

    /// Whether the space that a drive reserves here is memory.
    fn is_in_memory(&self) -> impl Future<Output = bool> {
        std::future::ready(false)
    }
}

/// The size parameters of a drive.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Memory for its index.
    pub memory_bytes: u64,
    /// Lengths of its regions other than those that fit its capacity; for simulations.
    pub journal_blocks: Option<BlockCount>,
    pub segment_blocks: Option<BlockCount>,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { memory_bytes: 64 << 20, journal_blocks: None, segment_blocks: None }
    }
}

pub struct DriveSupervisor<B: DriveLocation, R: Runtime> {
    location: B,
    runtime: R,
    deployment: DeploymentId,
    /// The set count that its drives must record.
    sets: Cell<SetCount>,
    set: SetIndex,
    position: DriveIndex,
    sizes: Sizes,
    state: RefCell<State<R, B::Storage>>,
    /// The set has had no read quorum since the node started, or is being replaced.
    awaits_quorum: Cell<bool>,
    /// The opening of the drive, if the node has started without waiting for its end.
    late_open: Cell<Option<LocalBoxFuture<'static, ()>>>,
    /// Its pool is removed, and its files are being deleted.
    is_removed: Cell<bool>,
    /// A comparison of this drive with its set is in progress.
    comparing: Cell<bool>,
    /// A drive was open here since the node started.
    was_open: Cell<bool>,
    /// The format notice for earlier releases was written for the open drive.
    has_warned: Cell<bool>,
    /// Since when this node has seen the location empty.
    empty_since: Cell<Option<Moment>>,
    /// The drive that was opened last. Its storage is closed once nothing refers to it.
    last_opened: RefCell<Weak<Drive<R, B::Storage>>>,
    /// The damaged drive that is reread periodically.
    read_again: RefCell<Weak<Drive<R, B::Storage>>>,
    /// The damaged drive that was closed to be salvaged.
    to_salvage: Cell<Option<DriveId>>,
    last_shards: last_shards::LastShards,
    rollback: RollbackCheck,
    /// Corrupt shards are being handed to healing.
    is_reporting: Cell<bool>,
    index_repair: index_repair::IndexRepair,
    set_replacement: set_replacement::SetReplacement,
    silence: in_flight::SilenceSignal,
    meter: Meter,
}

/// How far a request was handled synchronously.
enum Served<R: Runtime, S: Storage> {
    Now(Reply),
    /// The drive has voted on a record, and its reply waits only for the journal.
    Accepted(Rc<Drive<R, S>>, PendingReply),
    Later(LocalBoxFuture<'static, Reply>),
}

enum State<R: Runtime, S: Storage> {
    Open(Rc<Drive<R, S>>),
    /// It does not respond and is not used, but is still open. If it responds, it resumes with its state in memory.
    Silent(Rc<Drive<R, S>>),
    Down(String),
}

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    pub fn new(
        location: B,
        runtime: R,
        deployment: DeploymentId,
        sets: SetCount,
        set: SetIndex,
        position: DriveIndex,
        sizes: Sizes,
    ) -> Rc<Self> {
        if crate::takeover::is_takeover(deployment) {
            location.note_takeover();
        }
        let state = RefCell::new(State::Down("not opened yet".to_owned()));
        Rc::new(Self {
            location,
            runtime,
            deployment,
            sets: Cell::new(sets),
            set,
            position,
            sizes,
            state,
            awaits_quorum: Cell::new(false),
            late_open: Cell::default(),
            is_removed: Cell::new(false),
            comparing: Cell::new(false),
            was_open: Cell::new(false),
            has_warned: Cell::new(false),
            empty_since: Cell::new(None),
            last_opened: RefCell::default(),
            read_again: RefCell::default(),
            to_salvage: Cell::default(),
            last_shards: Default::default(),
            rollback: RollbackCheck::default(),
            is_reporting: Cell::new(false),
            index_repair: Default::default(),
            set_replacement: Default::default(),
            silence: Default::default(),
            meter: Meter::default(),
        })
    }

    pub fn set(&self) -> SetIndex {
        self.set
    }

    /// The drive's path, for messages.
    pub fn name(&self) -> String {
        self.location.name()
    }

    /// Lets the drive record the sets of an added pool. The node must have stopped serving nodes that do
    /// not list them.
    pub fn raise_set_count(&self, SetCount { formed, last_pool, .. }: SetCount) {
        if formed >= self.sets.get().formed {
            self.sets.update(|sets| SetCount { formed, last_pool, ..sets });
        }
    }

    /// Formats the drive as one of the first members of its set, still forming.
    pub async fn found(&self, drive: DriveId, map: SetMap) -> Result<(), Error> {
        let sets = self.sets.get();
        if sets.formed != sets.founded {
            self.location.check_for_added_pool().await?;
        }
        let (level, map) = crate::format::first_map(sets, map);
        self.format(drive, level, map).await
    }

    /// Opens the drive. The caller knows that the deployment is formed, so a drive that a crash
    /// left unmarked is marked now. Otherwise it would be disregarded if all marked drives were
    /// lost.
    pub async fn open(&self) -> Result<(), Error> {
        self.open_under(None, Freshness::Unchecked).await
    }

    /// As [`Self::open`]; the drive installs the map before it answers any request.
    async fn open_under(&self, map: Option<SetMap>, freshness: Freshness) -> Result<(), Error> {
        let storage = self.location.open().await?;
        let drive = Drive::open_within(
            self.runtime.clone(),
            storage,
            self.sets.get(),
            self.sizes.memory_bytes,
        )
        .await?;
        if drive.damaged().is_none() && drive.is_forming() {
            drive.mark_formed().await?;
        }
        if let Some(map) = map {
            drive.rejoin(map).await?;
        }
        if let Err(error) = self.check_not_removed() {
            drive.fence(error.clone());
            return Err(error);
        }
        if drive.map().epoch == crate::lost_set::WAITING {
            self.awaits_quorum.set(true);
        }
        if drive.map().drive_count() > 1 && drive.payload_count() > 0 {
            drive.expect_readers();
        }
        self.was_open.set(true);
        self.has_warned.set(false);
        self.write_format_notice(&drive);
        self.rollback.reset(freshness);
        self.last_opened.replace(Rc::downgrade(&drive));
        *self.state.borrow_mut() = State::Open(drive);
        Ok(())
    }

    fn write_format_notice(&self, drive: &Drive<R, B::Storage>) {
        if !drive.keeps_legacy_format() && !self.has_warned.replace(true) {
            self.location.write_format_notice();
        }
    }

    /// The feature level that the open drive proves. In a takeover that release 0.2.0 coordinates,
    /// drives have format 6 before their sets have generations.
    pub fn level(&self) -> FeatureLevel {
        let drive = self.drive().filter(|drive| drive.map().generation > 0);
        drive.map_or(FeatureLevel::Initial, |drive| drive.level())
    }

    /// The map that the open drive knows.
    pub fn map(&self) -> Option<SetMap> {
        self.drive().map(|drive| drive.map())
    }

    /// The location's contents, as reported to starting peers.
    pub async fn location_contents(&self) -> LocationContents {
        match self.drive() {
            Some(drive) => LocationContents::Ours(Identity {
                drive: drive.id(),
                deployment: self.deployment,
                set: self.set,
                position: self.position,
                sets: self.sets.get(),
                forming: drive.is_forming(),
                is_confirmed: self.sets.get().is_added(self.set) && !drive.is_provisional(),
                map: drive.map(),
            }),
            None => self.location.look().await,
        }
    }

    pub async fn handle(self: Rc<Self>, request: Request) -> Reply {
        match self.serve(request) {
            Served::Now(reply) => reply,
            Served::Accepted(drive, pending) => {
                let _waits = self.meter.waits(Kind::Journal, &self.runtime);
                self.reply_or_fail(self.finish(&drive, pending)).await
            }
            Served::Later(reply) => self.run_or_fail(reply).await,
        }
    }

    /// Answers a request synchronously if it need not wait.
    #[inline]
    fn serve(self: &Rc<Self>, mut request: Request) -> Served<R, B::Storage> {
        let unavailable =
            |reason| Served::Now(self.meter.answered(Reply::Failed(Error::Unavailable { reason })));
        let Some(drive) = self.drive() else {
            return match self.holds(&request) {
                true => Served::Later(Box::pin(Rc::clone(self).handle_after_rebuild(request))),
                false => unavailable("the drive is offline"),
            };
        };
        if self.is_candidate(&drive) && !asks_a_candidate(self.set, self.position, &request) {
            return unavailable("the drive has not joined its set");
        }
        if let Request::RecordSetCount { formed, last_pool } = &mut request {
            let known = self.sets.get();
            if *formed > known.formed {
                return unavailable("its node has not added the pool yet");
            }
            *last_pool = if *formed == known.formed { known.last_pool } else { 0 };
        }
        match self.screen(&drive, &mut request) {
            Screened::Serve => {}
            Screened::Refuse(reason) => return unavailable(reason),
            Screened::Wait(checked) => {
                let this = Rc::clone(self);
                return Served::Later(Box::pin(async move {
                    let _ = checked.await;
                    this.handle(request).await
                }));
            }
        }
        let is_change = rollback::is_change(&request);
        if is_change {
            self.rollback.note_change();
        }
        match drive.begin(&request) {
            FastPathResult::Answered(reply) => Served::Now(self.meter.answered(reply)),
            FastPathResult::Until(pending) if is_change && pending.waits_only_for_journal() => {
                Served::Accepted(drive, pending)
            }
            FastPathResult::Until(pending) => {
                let (this, kind) = (Rc::clone(self), Kind::of(&request));
                Served::Later(Box::pin(async move {
                    let _waits = this.meter.waits(kind, &this.runtime);
                    this.finish(&drive, pending).await
                }))
            }
            FastPathResult::Later => Served::Later(Rc::clone(self).serve_later(drive, request)),
        }
    }

    #[inline(never)]
    fn serve_later(
        self: Rc<Self>,
        drive: Rc<Drive<R, B::Storage>>,
        request: Request,
    ) -> LocalBoxFuture<'static, Reply> {
        let (kind, is_change) = (Kind::of(&request), rollback::is_change(&request));
        Box::pin(async move {
            let _waits = self.meter.waits(kind, &self.runtime);
            let reply = self.meter.answered(drive.handle_later(request).await);
            // The watermark may have been raised while the request waited for its turn.
            if is_change {
                self.rollback.note_change();
            }
            self.fence_if_failed(&drive);
            reply
        })
    }

    async fn finish(&self, drive: &Rc<Drive<R, B::Storage>>, pending: PendingReply) -> Reply {
        let reply = self.meter.answered(drive.finish(pending).await);
        self.fence_if_failed(drive);
        reply
    }

    pub fn measured(&self) -> MeterSnapshot {
        self.meter.read(self.runtime.now())
    }

    fn fence_if_failed(&self, drive: &Rc<Drive<R, B::Storage>>) {
        if let Some(error) = drive.fenced() {
            self.fence(drive, &error.to_string());
        }
    }

    /// Closes the drive cleanly: all writes are durable, and nothing is left to replay.
    pub async fn close(&self) {
        match self.state.replace(State::Down("the node is stopping".to_owned())) {
            State::Open(drive) => {
                if let Err(error) = drive.close().await {
                    tracing::warn!(drive = self.location.name(), %error, "drive was not closed cleanly");
                }
            }
            State::Silent(drive) => {
                drive.fence(Error::Unavailable { reason: "the node is stopping" })
            }
            State::Down(_) => {}
        }
    }

    /// Ends the supervision of a drive whose pool is removed. Nothing is opened or formatted here afterwards.
    pub fn remove(&self) {
        self.is_removed.set(true);
        if let State::Open(drive) | State::Silent(drive) =
            self.state.replace(State::Down(REMOVED.to_owned()))
        {
            drive.fence(Error::Unavailable { reason: REMOVED });
        }
    }

    fn check_not_removed(&self) -> Result<(), Error> {
        if self.is_removed.get() { Err(Error::Unavailable { reason: REMOVED }) } else { Ok(()) }
    }

    /// The drive, while it is open and answers.
    pub fn drive(&self) -> Option<Rc<Drive<R, B::Storage>>> {
        match &*self.state.borrow() {
            State::Open(drive) => Some(drive.clone()),
            State::Silent(_) | State::Down(_) => None,
        }
    }

    pub fn offline_reason(&self) -> Option<String> {
        match &*self.state.borrow() {
            State::Open(_) => None,
            State::Silent(_) => Some(SILENT.to_owned()),
            State::Down(reason) => Some(reason.clone()),
        }
    }

    /// Whether the drive is formatted but in no map yet.
    fn is_candidate(&self, drive: &Drive<R, B::Storage>) -> bool {
        !drive.is_in_its_map(self.position)
    }

    /// Supervises the location while the core runs. `stalls` is shared by the node. `grace_period` is
    /// the grace period after start-up in which an empty location may still be mounted and damage
    /// may prove transient.
    pub async fn watch(
        self: Rc<Self>,
        store: Store,
        grace_period: Duration,
        stalls: StallDetector,
    ) {
        if let Some(opening) = self.late_open.take() {
            opening.await;
        }
        if self.awaits_quorum.get() {
            Box::pin(self.await_quorum(&store, grace_period, &stalls)).await;
        }
        self.runtime.spawn(self.clone().guard_against_rollback(store.clone()));
        loop {
            if self.awaits_quorum.get() {
                Box::pin(self.await_quorum(&store, grace_period, &stalls)).await;
            }
            self.runtime.sleep(DRIVE_CHECK_INTERVAL).await;
            if self.is_removed.get() {
                return stalls.leave(self.set_position());
            }
            if self.location.is_held() {
                stalls.leave(self.set_position());
                Box::pin(self.stay_offline()).await;
                continue;
            }
            self.fence_if_of_lost_set(&store).await;
            self.restore_records(&store);
            self.report_corrupt_shards(&store);
            self.review_last_shards(&store);
            self.repair_index(&store, grace_period).await;
            match self.drive() {
                Some(drive) => self.watch_open(&drive, &store, grace_period, &stalls).await,
                None => {
                    stalls.leave(self.set_position());
                    self.watch_down(&store, grace_period).await;
                }
            }
            self.release_if_down().await;
        }
    }

    /// Closes the drive for an operator.
    async fn stay_offline(&self) {
        if let State::Open(drive) | State::Silent(drive) =
            self.state.replace(State::Down(HELD.to_owned()))
        {
            // An orderly close only shortens the next opening.
            self.runtime.timeout(CLOSE_TIMEOUT, drive.close()).await;
            drive.fence(Error::Unavailable { reason: "the drive was taken offline" });
        }
        self.location.release().await;
        if self.last_opened.borrow().strong_count() == 0 {
            self.location.note_closed();
        }
    }

    async fn release_if_down(&self) {
        if matches!(*self.state.borrow(), State::Down(_)) {
            self.location.release().await;
        }
    }

    fn set_position(&self) -> (SetIndex, DriveIndex) {
        (self.set, self.position)
    }

    async fn watch_open(
        self: &Rc<Self>,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        grace_period: Duration,
        stalls: &StallDetector,
    ) {
        self.write_format_notice(drive);
        store.sets().learn_stored_level(self.level());
        drive.raise_level(store.sets().level());
        drive.allow_read_copies(store.payload_io().has_read_copies());
        match self.probe(drive, stalls).await {
            Ok(()) if drive.damaged().is_some() => self.recover_damaged(drive, store, grace_period),
            Ok(()) if self.rollback.is_out_of_date() => {
                if let Err(reason) = self.demote(drive, store).await {
                    self.warn_not_demoted(reason);
                }
            }
            Ok(()) if self.rollback.is_unchecked() || self.rollback.has_diverged() => {}
            Ok(()) if self.is_candidate(drive) => {
                if let Err(error) = self.join(drive.id(), store).await {
                    tracing::warn!(drive = self.location.name(), %error, "drive cannot join its set yet");
                }
            }
            Ok(()) => self.promote_learner(drive, store),
            Err(reason) => {
                stalls.leave(self.set_position());
                self.fence(drive, &reason);
            }
        }
    }

    /// Checks that the drive is present and responds.
    async fn probe(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        stalls: &StallDetector,
    ) -> Result<(), String> {
        let mut probe = std::pin::pin!(drive.probe());
        loop {
            let slept = self.runtime.now();
            if let Some(probed) = self.runtime.timeout(RESPONSE_POLL_STEP, probe.as_mut()).await {
                let silent = stalls.ended(self.set_position(), self.runtime.now());
                if let Some(silent) = silent.filter(|_| probed.is_ok()) {
                    tracing::warn!(
                        drive = self.location.name(),
                        set = self.set.0,
                        silent_ms = silent.as_millis() as u64,
                        "several drives responded slowly; a shared controller or volume may be \
                         busy"
                    );
                }
                return probed.map_err(|error| error.to_string());
            }
            stalls.note_transfers(self.set_position(), self.meter.take_queued_transfers());
            if stalls.goes_on(self.set_position(), slept, self.runtime.now()) {
                break;
            }
        }
        stalls.leave(self.set_position());
        self.wait_out(drive, probe).await
    }

    /// Stops using an unresponsive drive until it responds. It then resumes without being reopened, if
    /// that is safe: it stayed open, all its writes have arrived, and no other process has written to it.
    async fn wait_out(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        probe: Pin<&mut impl Future<Output = Result<(), Error>>>,
    ) -> Result<(), String> {
        if !self.has(drive) {
            return Err(SILENT.to_owned());
        }
        let mut answer = std::pin::pin!(async {
            probe.await?;
            drive.is_untouched().await
        });
        *self.state.borrow_mut() = State::Silent(drive.clone());
        self.silence.raise();
        self.meter.count_timeout();
        self.log_fenced(SILENT);
        for _ in 0..POLLS_KEPT {
            let Some(answered) = self.runtime.timeout(RESPONSE_POLL_STEP, answer.as_mut()).await
            else {
                continue;
            };
            if !answered.map_err(|error| error.to_string())? {
                return Err("it was written to while it did not answer".to_owned());
            }
            if !self.has(drive) {
                break;
            }
            *self.state.borrow_mut() = State::Open(drive.clone());
            tracing::info!(drive = self.location.name(), set = self.set.0, "drive is back online");
            return Ok(());
        }
        Err(SILENT.to_owned())
    }

    fn has(&self, drive: &Rc<Drive<R, B::Storage>>) -> bool {
        match &*self.state.borrow() {
            State::Open(used) | State::Silent(used) => Rc::ptr_eq(used, drive),
            State::Down(_) => false,
        }
    }

    /// Stops using a failed drive. Its state in memory is dropped; its stored data stays.
    fn fence(&self, drive: &Rc<Drive<R, B::Storage>>, reason: &str) {
        let was_open = matches!(&*self.state.borrow(), State::Open(_));
        if self.retire(drive, reason) && was_open {
            self.log_fenced(reason);
        }
    }

    /// Ends the use of a drive, if it is the one that is used here.
    fn retire(&self, drive: &Rc<Drive<R, B::Storage>>, reason: &str) -> bool {
        let is_here = self.has(drive);
        if is_here {
            *self.state.borrow_mut() = State::Down(reason.to_owned());
            drive.fence(Error::Unavailable { reason: "the drive was taken offline" });
        }
        is_here
    }

    fn log_fenced(&self, reason: &str) {
        tracing::error!(
            drive = self.location.name(),
            set = self.set.0,
            position = self.position.0,
            reason,
            "drive fenced (taken offline) until it recovers or is replaced by an empty drive"
        );
    }

    async fn watch_down(&self, store: &Store, grace_period: Duration) {
        let found = self.location.look().await;
        let now = self.runtime.now();
        let since = self.empty_since.get().filter(|_| found == LocationContents::Blank);
        self.empty_since.set((found == LocationContents::Blank).then(|| since.unwrap_or(now)));
        let result = match found {
            LocationContents::Unusable(reason) => Err(reason),
            LocationContents::Ours(identity) => self.take_back(&identity, store).await,
            LocationContents::Blank if self.location.is_set_given_up().await => {
                self.format_for_new_set(store).await
            }
            LocationContents::Blank => {
                let empty_for = since.map_or(Duration::ZERO, |since| now.since(since));
                self.format_replacement(empty_for, grace_period, store).await
            }
            LocationContents::Unreached => unreachable!("a bay looks at what is here"),
        };
        if let Err(reason) = result {
            self.note_down(reason);
        }
    }

    /// Logs once why the drive stays offline.
    pub fn note_down(&self, reason: String) {
        let mut state = self.state.borrow_mut();
        if matches!(&*state, State::Down(known) if *known == reason) || self.is_removed.get() {
            return;
        }
        tracing::warn!(
            drive = self.location.name(),
            set = self.set.0,
            position = self.position.0,
            reason,
            "drive stays offline"
        );
        *state = State::Down(reason);
    }
}

/// Whether a candidate serves `request`. It takes part only in the decision about the map that admits it. It does not
/// know what its predecessor has accepted, so it promises nothing to a proposer that would mistake it for that drive.
fn asks_a_candidate(set: SetIndex, position: DriveIndex, request: &Request) -> bool {
    match request {
        Request::Accept { key, ballot, .. } => !ballot.is_fast() && *key == map_key(set),
        Request::Prepare { key, ballot, .. } => {
            !is_treated_as_voting(*ballot, position) && *key == map_key(set)
        }
        Request::Learn { key, .. } | Request::Certify { key, .. } => *key == map_key(set),
        Request::InstallMap { .. } | Request::Status => true,
        // Shards have checksums, and a drive that returns may have some that no other drive has.
        Request::ReadRun { .. } | Request::ReadSmall { .. } => true,
        request => rollback::reads_watermark(request),
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::subset::DriveSet;
    use basalt_engine::units::{Ballot, Epoch, Slot};
    use basalt_store::proposer_of_map;

    use super::*;

    #[test]
    fn a_candidate_drive_promises_only_to_a_proposer_that_knows_it_as_a_candidate() {
        let (set, all) = (SetIndex(0), DriveSet::all(16));
        for (known, random) in all.iter().zip([0, u64::MAX].into_iter().cycle()) {
            let ballot =
                Ballot { round: 1, proposer: proposer_of_map(random, all - DriveSet::one(known)) };
            let (epoch, key, slot) = (Epoch(1), map_key(set), Slot::first(1));
            let prepare = Request::Prepare { epoch, key, slot, ballot, base: None };
            for position in all.iter() {
                assert_eq!(asks_a_candidate(set, position, &prepare), position == known);
            }
        }
    }
}
