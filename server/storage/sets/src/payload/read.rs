//! Reads a payload: chooses the shards to request, and falls back to others when they fail.
//!
//! A payload is read in windows ([`Window`]), and the next is prefetched while the current one is
//! sent. If all shards are intact, the drives' buffers become the body without a copy
//! ([`WindowShards`]). A shard that is missing, corrupt or on a slow drive is rebuilt from k others. A
//! corrupt shard is also reported to its drive for healing.
//!
//! A reader whose client is slow drops its windows ([`PayloadReader::release`]). It then starts again
//! with a short window, and its windows grow for as long as the client keeps up.
//!
//! A download takes a window from memory instead if others on its node want it too ([`super::sharing`]).

pub mod early;
pub mod read_copy;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::{DriveSet, ShardSet};
use basalt_engine::units::{DriveIndex, Key, SetIndex};
use basalt_net::lag::Lag;
use bytes::Bytes;

use super::PayloadIo;
use super::admission::{Admission, Permit};
use super::decode::{DecodeBlocker, WindowShards};
use super::sharing::{Download, SharedSlice, WindowGone};
use super::window::{ShardFault, Window};
use crate::error::{Error, Result};
use crate::sets::query::{DriveQuery, HUNG_AFTER, LAST_RESORT};
use crate::span::Span;
use read_copy::ReadCopyRequest;

/// The target size of a window, in object bytes, when memory is scarce. Otherwise a window is a
/// run: one read of each drive, with the checksums.
pub(super) const NARROW_BYTES: u64 = 4 << 20;
/// A growing window is the bytes that the client has taken without a pause, divided by this.
const GROWTH_DIVISOR: u64 = 4;
/// New readers expect a slow client for this long after another one was slow.
const EXPECT_SLOW: Duration = Duration::from_secs(1);
/// This many bytes are verified before any is returned: until then a failure can still be reported as a status.
const FIRST_BYTES: usize = 1 << 20;
/// Each wait for a late drive is this many times as long as the one before.
const LONGER: u32 = 4;
/// After this long a window fails.
const DEADLINE: Duration = Duration::from_secs(20);
/// A timer that is later than this shows that the process was paused, which says nothing about the drives.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(250);
/// After this wait for unresponsive drives, a read gives up a payload that other drives have freed.
const FREED_CHECK_AFTER: Duration = Duration::from_millis(100);

/// Counts the windows read, and those that needed reconstruction.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct WindowCounts {
    pub read: u64,
    /// Windows rebuilt because a shard was missing or corrupt.
    pub rebuilt_missing: u64,
    /// Windows rebuilt although no shard is known to be missing or corrupt.
    pub rebuilt_slow: u64,
    /// Payloads that came from a read copy, and needed no window.
    pub from_read_copies: u64,
    /// Windows that were taken from the read of another download.
    pub shared: u64,
}

impl std::ops::AddAssign for WindowCounts {
    fn add_assign(&mut self, other: Self) {
        self.read += other.read;
        self.rebuilt_missing += other.rebuilt_missing;
        self.rebuilt_slow += other.rebuilt_slow;
        self.from_read_copies += other.from_read_copies;
        self.shared += other.shared;
    }
}

/// Reads bytes `span` of one payload, in order.
pub struct PayloadReader {
    payload_io: PayloadIo,
    /// The key that is being read.
    key: Key,
    layout: Layout,
    /// The bytes of the payload that are not requested yet.
    ahead: Span,
    /// The next byte to return.
    position: u64,
    /// The bytes returned since the windows were last released, by earlier parts too.
    resumed_bytes: Option<u64>,
    /// The window that is being returned, and the one after it.
    current: Option<Requested>,
    following: Option<Requested>,
    download: Option<Rc<Download>>,
    /// A shared window was lost at this byte, so the reader reads the one there itself.
    lost_at: Option<u64>,
    /// Pieces of the current window that were verified in advance.
    ready: VecDeque<Bytes>,
    turn: ReadAdmission,
    /// Shards that were missing or corrupt. They are requested last.
    avoid: ShardSet,
    /// Shards that were reported to their drives as corrupt.
    reported: ShardSet,
    read_copy: Option<Box<ReadCopyRequest>>,
    /// Whether the drives keep the payload for a while after each read.
    keeps: bool,
}

/// Whether a reader is subject to admission, and whether it has started. A started read is not
/// aborted for lack of memory.
#[derive(Clone, Default)]
pub struct ReadAdmission {
    pub admission: Option<Admission>,
    pub has_begun: bool,
}

impl ReadAdmission {
    pub(crate) async fn wait(&self, bytes: u64, clock: &impl Clock) -> Result<Option<Permit>> {
        let Some(admission) = &self.admission else { return Ok(None) };
        match self.has_begun {
            true => Ok(Some(admission.admit_at_last(bytes).await)),
            false => admission.admit(bytes, clock).await.map(Some),
        }
    }

    /// Reserves `bytes` of memory if that is possible without waiting. Without admission, no permit is needed.
    fn at_once(&self, bytes: u64) -> Option<Option<Permit>> {
        match &self.admission {
            Some(admission) => admission.try_admit(bytes).map(Some),
            None => Some(None),
        }
    }
}

enum Requested {
    Own(Box<WindowRead>),
    Shared(SharedSlice),
}

/// A window from its shard requests until it is returned.
struct WindowRead {
    gathered: WindowShards,
    asked: DriveQuery,
    /// Shards that will not arrive; and those of them whose drives may be back shortly.
    failed: ShardSet,
    away: ShardSet,
    /// The shards whose drives have answered, with or without them.
    answered: ShardSet,
    /// The drives whose next reply belongs to the key's lookup ([`early`]).
    in_lookup: DriveSet,
    bytes: u64,
    room: Option<Permit>,
}

/// The shards to request first for a window, and the memory that they take.
struct WindowPlan {
    gathered: WindowShards,
    shards: ShardSet,
    bytes: u64,
}

impl PayloadReader {
    pub fn new(
        payload_io: PayloadIo,
        key: Key,
        layout: Layout,
        span: Span,
        turn: ReadAdmission,
    ) -> Self {
        assert!(span.start <= span.end && span.end <= layout.bytes);
        let (avoid, reported) = (ShardSet::EMPTY, ShardSet::EMPTY);
        Self {
            payload_io,
            key,
            layout,
            ahead: span,
            position: span.start,
            resumed_bytes: None,
            current: None,
            following: None,
            download: None,
            lost_at: None,
            ready: VecDeque::new(),
            turn,
            avoid,
            reported,
            read_copy: None,
            keeps: true,
        }
    }

    /// The reader for the next part of the same response. It continues a slow start.
    pub(super) fn successor(&self, layout: Layout, span: Span) -> Self {
        let turn = ReadAdmission { has_begun: true, ..self.turn.clone() };
        let reader = Self::new(self.payload_io.clone(), self.key.clone(), layout, span, turn);
        Self { resumed_bytes: self.resumed_bytes, ..reader }.of_download(self.download.clone())
    }

    pub(crate) fn without_keeping(self) -> Self {
        Self { keeps: false, ..self }
    }

    pub(super) fn of_download(self, download: Option<Rc<Download>>) -> Self {
        Self { download, ..self }
    }

    /// Whether it may have to request bytes again, because a shared window can be evicted.
    pub(super) fn has_shared_window(&self) -> bool {
        self.current.iter().chain(&self.following).any(|it| matches!(it, Requested::Shared(_)))
    }

    /// Makes the reader ask `drives` last.
    pub(crate) fn avoid(&mut self, drives: DriveSet) {
        self.avoid |= self.layout.shards_on(drives);
    }

    pub(super) fn has_requested_all(&self) -> bool {
        self.ahead.start == self.ahead.end
    }

    /// Whether the rest cannot be read in one window.
    pub(super) fn has_several_windows(&self) -> bool {
        !self.has_requested_all()
            && Window::first(&self.layout, self.ahead, u64::MAX).span.end < self.ahead.end
    }

    /// Whether it will read from drives after the current window. Only a drive that has served a part
    /// of the payload keeps it unasked, and a later window may need any other.
    pub(super) fn needs_keeping(&self) -> bool {
        self.has_shared_window() || self.following.is_some() || !self.has_requested_all()
    }

    /// The memory of each window that it holds.
    pub(super) fn window_bytes(&self) -> impl Iterator<Item = u64> {
        self.current.iter().chain(&self.following).map(|requested| match requested {
            Requested::Own(reading) => reading.bytes,
            Requested::Shared(slice) => slice.span.end - slice.span.start,
        })
    }

    /// Never true without admission, because nothing would bound the memory.
    pub(super) fn has_plenty_of_memory(&self, bytes: u64) -> bool {
        self.turn.admission.as_ref().is_some_and(|admission| admission.has_plenty(bytes))
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The next bytes; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let bytes = self.next_piece().await?;
        let length = bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        self.position += length;
        self.resumed_bytes = self.resumed_bytes.map(|before| before + length);
        Ok(bytes)
    }

    /// Drops what was read ahead. The drives must keep the payload, because it is read again.
    pub(super) fn release(&mut self) {
        (self.current, self.following, self.ready) = (None, None, VecDeque::new());
        self.read_copy = None;
        (self.ahead.start, self.resumed_bytes) = (self.position, Some(0));
        self.payload_io.state.released_at.set(Some(self.payload_io.runtime().now()));
    }

    /// The limit of the next window while the client has not shown that it is fast.
    fn slow_start_bytes(&self) -> Option<u64> {
        let taken = self.resumed_bytes.map(|bytes| bytes / GROWTH_DIVISOR);
        let first = || {
            let budget = self.turn.admission.as_ref().filter(|_| !self.turn.has_begun)?;
            let since =
                self.payload_io.runtime().now().since(self.payload_io.state.released_at.get()?);
            (since < EXPECT_SLOW && !budget.has_plenty(2 * NARROW_BYTES))
                .then_some(FIRST_BYTES as u64)
        };
        taken.filter(|bytes| *bytes < FIRST_BYTES as u64).or_else(first)
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>> {
        if self.awaits_read_copy() {
            Box::pin(self.receive_read_copy()).await;
        }
        if let Some(bytes) = self.ready.pop_front() {
            return Ok(Some(bytes));
        }
        loop {
            let mut requested = match self.current.take() {
                Some(requested) => requested,
                None => match self.next_window().await? {
                    Some(requested) => requested,
                    None => return Ok(None),
                },
            };
            let bytes = match &mut requested {
                Requested::Own(reading) => self.next_of_own(reading).await?,
                Requested::Shared(slice) => slice.next().await.unwrap_or_else(|WindowGone| {
                    (self.following, self.lost_at) = (None, Some(self.position));
                    self.ahead.start = self.position;
                    None
                }),
            };
            if bytes.is_some() {
                (self.current, self.turn.has_begun) = (Some(requested), true);
                return Ok(bytes);
            }
        }
    }

    async fn next_of_own(&mut self, reading: &mut WindowRead) -> Result<Option<Bytes>> {
        let Some(bytes) = self.next_of(reading).await? else { return Ok(None) };
        let mut verified = bytes.len();
        while !self.turn.has_begun
            && verified < FIRST_BYTES
            && let Some(more) = self.next_of(reading).await?
        {
            verified += more.len();
            self.ready.push_back(more);
        }
        self.offer_read_copy(&bytes);
        Ok(Some(bytes))
    }

    async fn next_of(&mut self, reading: &mut WindowRead) -> Result<Option<Bytes>> {
        let was_whole = reading.gathered.rebuilt.is_empty();
        let bytes = loop {
            match reading.gathered.next(&self.layout) {
                Ok(bytes) => break bytes,
                Err(DecodeBlocker::Wrong(shard)) => self.give_up_shard(shard, ShardFault::Wrong),
                Err(DecodeBlocker::Short) => self.gather(reading).await?,
            }
        };
        if was_whole && !reading.gathered.rebuilt.is_empty() {
            let missing = self.avoid | self.shards_that(Lag::failing);
            self.payload_io.count_windows(|counts| {
                match reading.gathered.rebuilt.is_disjoint(missing) {
                    true => counts.rebuilt_slow += 1,
                    false => counts.rebuilt_missing += 1,
                }
            });
        }
        Ok(bytes)
    }

    /// Returns the next window, and prefetches the one after it if there is memory. It holds no
    /// memory while it waits for some.
    async fn next_window(&mut self) -> Result<Option<Requested>> {
        if self.following.is_none()
            && !self.join_shared_window()
            && let Some(window) = self.window_ahead()
            && let Err(bytes) = self.try_begin(window)
        {
            let room = self.turn.wait(bytes, self.payload_io.runtime()).await?;
            if self.has_to_queue(window) {
                self.payload_io.sets().wait_for_room(self.set()).await;
            }
            // Plan again, because other drives may have become suspect during the wait.
            self.begin(self.plan(window), room);
        }
        let next = self.following.take();
        self.prefetch(true);
        // The shards are requested first, or an overwrite could free them during the wait.
        if next.is_some() && self.download.is_some() && self.slow_start_bytes().is_none() {
            self.payload_io.wait_behind_peers().await;
        }
        Ok(next)
    }

    /// Requests the following window, unless the client may be slow or memory is short. Returns whether it did.
    /// Unless it `may_hold_memory`, it takes only a shared window.
    pub(super) fn prefetch(&mut self, may_hold_memory: bool) -> bool {
        self.following.is_none()
            && self.slow_start_bytes().is_none()
            && (self.join_shared_window()
                || may_hold_memory
                    && self.window_ahead().is_some_and(|window| self.try_begin(window).is_ok()))
    }

    /// Makes a shared window the following one, and returns whether there is one.
    fn join_shared_window(&mut self) -> bool {
        let Some(download) = self.download.as_ref().filter(|_| {
            !self.has_requested_all()
                && !self.layout.is_small()
                && self.lost_at != Some(self.ahead.start)
        }) else {
            return false;
        };
        let (payload, may_read) = ((&self.key, &self.layout), self.slow_start_bytes().is_none());
        let Some(slice) = download.join(&self.payload_io, payload, self.ahead, may_read) else {
            return false;
        };
        self.ahead.start = slice.span.end;
        self.following = Some(Requested::Shared(slice));
        true
    }

    fn window_ahead(&self) -> Option<Window> {
        if self.has_requested_all() {
            return None;
        }
        if let Some(bytes) = self.slow_start_bytes() {
            return Some(Window::first(&self.layout, self.ahead, bytes));
        }
        let run = Window::first(&self.layout, self.ahead, u64::MAX);
        Some(match self.has_plenty_of_memory(run.bytes(&self.layout)) {
            true => run,
            false => Window::first(&self.layout, self.ahead, NARROW_BYTES),
        })
    }

    fn plan(&self, window: Window) -> WindowPlan {
        let mut gathered = WindowShards::new(&self.layout, window);
        let doubtful = self.avoid | self.shards_that(Lag::lagging);
        let shards = self.first_choice(gathered.wanted, doubtful);
        if shards != gathered.wanted {
            gathered.prepare_rebuild(&self.layout, gathered.wanted & doubtful);
        }
        WindowPlan { bytes: gathered.bytes_of(&self.layout, shards), gathered, shards }
    }

    /// Fails with the memory that the window needs, if that is not available at once or the set is overloaded.
    fn try_begin(&mut self, window: Window) -> std::result::Result<(), u64> {
        let plan = self.plan(window);
        if self.has_to_queue(window) {
            return Err(plan.bytes);
        }
        let room = self.turn.at_once(plan.bytes).ok_or(plan.bytes)?;
        self.begin(plan, room);
        Ok(())
    }

    /// Whether the set is too busy for `window`. Only the reads of clients wait.
    fn has_to_queue(&self, Window { shard, .. }: Window) -> bool {
        self.turn.admission.is_some()
            && !self.payload_io.sets().has_room_to_read(self.set(), shard.end - shard.start)
    }

    fn begin(&mut self, WindowPlan { gathered, shards, bytes }: WindowPlan, room: Option<Permit>) {
        self.ahead.start = gathered.window.span.end;
        self.payload_io.count_windows(|counts| counts.read += 1);
        let asked = self.ask(&gathered, shards);
        self.following = Some(Requested::Own(Box::new(WindowRead {
            gathered,
            asked,
            failed: ShardSet::EMPTY,
            away: ShardSet::EMPTY,
            answered: ShardSet::EMPTY,
            in_lookup: DriveSet::EMPTY,
            bytes,
            room,
        })));
    }

    /// The shards to request for `wanted`: other shards, if a wanted one is doubtful and k others are not.
    fn first_choice(&self, wanted: ShardSet, doubtful: ShardSet) -> ShardSet {
        if wanted.is_disjoint(doubtful) {
            return wanted;
        }
        let others = self.likeliest(self.every(), usize::from(self.layout.data_shards));
        if !others.is_disjoint(doubtful) && wanted.is_disjoint(self.avoid) {
            return wanted;
        }
        let now = self.payload_io.runtime().now();
        others | ((wanted - self.avoid) & self.shards_that(|lag| lag.to_try(now)))
    }

    /// `count` of the shards `among`, preferring those that are likely to arrive.
    fn likeliest(&self, among: ShardSet, count: usize) -> ShardSet {
        let (sound, lagging) = (among - self.avoid, self.shards_that(Lag::lagging));
        let classes = [sound - lagging, sound & lagging, among & self.avoid];
        classes.into_iter().flat_map(ShardSet::iter).take(count).collect()
    }

    fn every(&self) -> ShardSet {
        ShardSet::all(self.layout.shards())
    }

    fn shards_that(&self, are: impl FnOnce(&Lag) -> DriveSet) -> ShardSet {
        self.layout.shards_on(self.payload_io.sets().lag(self.set(), are))
    }

    fn set(&self) -> SetIndex {
        SetIndex(self.layout.set)
    }

    fn ask(&self, window: &WindowShards, shards: ShardSet) -> DriveQuery {
        self.payload_io.sets().ask(self.set(), self.requests(window, shards))
    }

    fn requests(&self, window: &WindowShards, shards: ShardSet) -> Vec<(DriveIndex, Request)> {
        let request =
            |shard| window.window_of(&self.layout, shard).request_keeping(&self.layout, self.keeps);
        shards.iter().map(|shard| (self.layout.drive_of(shard), request(shard))).collect()
    }

    /// Waits until the wanted shards are there, or k of any.
    async fn gather(&mut self, reading: &mut WindowRead) -> Result<()> {
        let wanted = reading.gathered.wanted;
        let needed = usize::from(self.layout.data_shards);
        let began = self.payload_io.runtime().now();
        let ends = began.plus(DEADLINE);
        // The drives that have had all the time since then to reply.
        let mut suspects = reading.asked.open;
        let (mut since, mut patience) = (began, self.payload_io.sets().late_after(&reading.asked));
        // Shards that are no longer expected, regardless of the state of their drives.
        let mut overdue = ShardSet::EMPTY;
        // On an overloaded set, shards that are only late are replaced if the budget for extra requests allows it.
        let mut is_paid = false;
        let mut insists = false;
        // The drives that the last wait was for.
        let mut awaited = DriveSet::EMPTY;
        loop {
            while let Some((drive, reply)) = reading.asked.try_next() {
                self.take(reading, drive, reply);
            }
            let usable = reading.gathered.usable();
            let can_rebuild = |lacking| reading.gathered.can_rebuild(&self.layout, lacking);
            if wanted.is_subset(usable) || usable.len() >= needed && can_rebuild(wanted - usable) {
                return Ok(());
            }
            let short_by = needed.saturating_sub(usable.len()).max(1) as u32;
            let unreadable = Error::Unreadable { set: self.set(), short_by };
            let coming = self.layout.shards_on(reading.asked.open);
            let expected = usable | (coming - overdue - self.shards_that(Lag::lagging));
            let others = self.every() - reading.gathered.came() - reading.failed - coming;
            // If only the wanted shards were requested, they may be fewer than k, and too few blocks of each.
            let lacking = wanted - expected;
            let needs_more = expected.len() < needed && !others.is_empty();
            if !lacking.is_empty() && (needs_more || !can_rebuild(lacking)) {
                let more = self.likeliest(others, needed.saturating_sub(expected.len()));
                let sets = self.payload_io.sets();
                let is_optional =
                    lacking.is_subset(coming - overdue) && sets.is_overloaded(self.set());
                is_paid = is_paid || !is_optional || sets.may_ask_extra(more.len());
                if is_paid {
                    self.ask_for_rebuild(reading, lacking, more);
                    since = self.payload_io.runtime().now();
                    continue;
                }
            }
            if coming.is_empty() {
                if reading.away.is_empty() || std::mem::replace(&mut insists, true) {
                    return Err(unreadable);
                }
                // The read would fail without the unreachable drives. Retry them, since they may be back shortly.
                let away = std::mem::replace(&mut reading.away, ShardSet::EMPTY);
                let requests = self.requests(&reading.gathered, away);
                let waits = is_worth_waiting(needed, usable, away, reading.answered)
                    && (self.turn.has_begun || !self.is_being_freed(away & reading.answered).await);
                let sets = self.payload_io.sets();
                reading.asked = match waits {
                    true => sets.send_required(self.set(), requests),
                    false => sets.ask(self.set(), requests),
                };
                continue;
            }
            let until = since.plus(patience.min(LAST_RESORT)).min(ends);
            let hung_at = began.plus(HUNG_AFTER);
            let until = if since < hung_at { until.min(hung_at) } else { until };
            let answer = self.payload_io.sets().next_answer(&mut reading.asked, until).await;
            let now = self.payload_io.runtime().now();
            if now.since(until) > TIMER_DELAY_MAX {
                suspects = DriveSet::EMPTY;
            }
            match answer {
                Some((drive, reply)) => self.take(reading, drive, reply),
                None if now >= ends && self.payload_io.sets().is_overloaded(self.set()) => {
                    return Err(Error::Overloaded);
                }
                None if now >= ends => return Err(unreadable),
                // No request is outstanding.
                None if now < until => {
                    coming.iter().for_each(|shard| self.fail(reading, shard, ShardFault::Missing));
                    reading.answered -= coming;
                    reading.asked.open = DriveSet::EMPTY;
                }
                None => {
                    match reading.asked.open.is_subset(awaited) {
                        true => self.payload_io.sets().note_waited_again(&reading.asked, since),
                        false => self.payload_io.sets().note_waited(&reading.asked, since),
                    }
                    awaited = reading.asked.open;
                    let late_after = self.payload_io.sets().late_after(&reading.asked);
                    // One read may be stuck while its drive answers all others.
                    let waited = now.since(began);
                    let hung_after = self.payload_io.sets().read_timeout(self.set(), HUNG_AFTER);
                    if waited >= (late_after * LONGER * LONGER).clamp(LAST_RESORT, hung_after) {
                        overdue |= coming;
                    }
                    if waited >= hung_after {
                        self.payload_io.sets().note_hung_reads(&reading.asked, suspects);
                    }
                    let (sets, lacked) = (self.payload_io.sets(), reading.away & reading.answered);
                    if waited >= FREED_CHECK_AFTER
                        && !self.turn.has_begun
                        && reading.asked.open.is_subset(sets.unresponsive_drives(self.set()))
                        && !sets.is_overloaded(self.set())
                        && self.is_being_freed(lacked).await
                    {
                        return Err(unreadable);
                    }
                    (since, patience) = (now, late_after.max(patience.saturating_mul(LONGER)));
                }
            }
        }
    }

    /// Whether drives lack these shards because the key has a later record. Drives free a payload one by one.
    /// A read that has begun cannot turn to that record, and its payload is kept.
    async fn is_being_freed(&self, lacked: ShardSet) -> bool {
        let drives = lacked.iter().map(|shard| self.layout.drive_of(shard)).collect();
        let sets = self.payload_io.sets();
        !lacked.is_empty()
            && Box::pin(sets.is_superseded((self.set(), drives), &self.key, self.layout.payload))
                .await
    }

    /// Requests `more` shards, and again those of which too little was requested to rebuild `lacking`.
    fn ask_for_rebuild(&self, reading: &mut WindowRead, lacking: ShardSet, more: ShardSet) {
        let (came, coming) = (reading.gathered.came(), self.layout.shards_on(reading.asked.open));
        let short = reading.gathered.prepare_rebuild(&self.layout, lacking);
        let shards = more | (short & came);
        let bytes = reading.gathered.bytes_of(&self.layout, came | coming | more);
        if let Some(room) = &mut reading.room {
            room.overdraw(bytes.saturating_sub(reading.bytes));
        }
        reading.bytes = reading.bytes.max(bytes);
        match short.is_disjoint(coming) {
            true => reading.asked.add(self.ask(&reading.gathered, shards)),
            // Outstanding requests are replaced, because a reply does not say which blocks it holds.
            false => reading.asked = self.ask(&reading.gathered, shards | coming),
        }
    }

    fn take(&mut self, reading: &mut WindowRead, drive: DriveIndex, reply: Reply) {
        let Some(reply) = reading.shard_reply(drive, reply, self.layout.payload) else { return };
        let Some(shard) = self.layout.shard_of(drive.0) else { return };
        match reply {
            Reply::Failed(basalt_engine::Error::Unavailable { .. }) => {
                reading.answered.remove(shard)
            }
            _ => reading.answered.insert(shard),
        }
        match reading.gathered.window_of(&self.layout, shard).take(&self.layout, shard, reply) {
            Ok(came) => reading.gathered.add(shard, came),
            Err(fault) => self.fail(reading, shard, fault),
        }
    }

    fn fail(&mut self, reading: &mut WindowRead, shard: usize, fault: ShardFault) {
        reading.failed.insert(shard);
        if fault == ShardFault::Missing {
            reading.away.insert(shard);
        }
        self.give_up_shard(shard, fault);
    }

    fn give_up_shard(&mut self, shard: usize, fault: ShardFault) {
        self.avoid.insert(shard);
        if fault == ShardFault::Wrong && !self.reported.contains(shard) {
            self.reported.insert(shard);
            let drive = self.layout.drive_of(shard);
            self.payload_io.sets().report_wrong_shard(
                &self.key,
                self.set(),
                drive,
                self.layout.payload,
            );
        }
    }
}

/// Whether a read with too few `usable` shards should wait for the nodes of those that are `away`. A
/// payload that the other drives lack has been freed, and the caller must look for its successor.
fn is_worth_waiting(needed: usize, usable: ShardSet, away: ShardSet, answered: ShardSet) -> bool {
    let (lacked, unreached) = ((away & answered).len(), (away - answered).len());
    usable.len() + unreached >= needed && (!usable.is_empty() || lacked <= unreached)
}
