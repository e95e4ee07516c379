//! What the first owner of a node's seats in a set does in the background: settle what is unsettled, sweep
//! uploads that nobody ends and parts of objects that are gone, bring back blank drives; [`super::orphans`] has what
//! operations left behind. Progress goes to the log.
//!
//! A key is settled only after it was seen unsettled at the same slot in two looks a second apart:
//! until then its writer is probably still at it.
//!
//! Where the drives of a set are on several nodes, each node works off what its own drives call
//! unsettled. For a key that other nodes' drives call unsettled as well, one of them begins after a
//! second: the one that has the first of these drives, counted from a place that follows from the key.
//! The others begin after six, should the key still be there. Nothing depends on who settles, or how many do.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request, ScanEntry};
use basalt_engine::seam::{Moment, Runtime};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SET_DRIVES_MAX, SetIndex, Slot};
use basalt_net::mailbox::Mailbox;
use basalt_net::node::NodeIndex;

use crate::object::{Rested, Store};
use crate::settings::adjustable::rest_for;

/// Between two looks at the unsettled sets.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The same, while nothing can be settled because drives are full.
const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(16);
/// Keys that one look takes from a drive.
const LOOK_KEYS: u32 = 2048;
/// For how long a key has to be there until a node works on it that another one should settle.
const OTHERS_AFTER: Duration = Duration::from_secs(6);
/// Between two looks for parts whose objects are gone.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// Between two pages of parts, while there are some whose objects are gone.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// Else so long for each object of a page.
const OBJECT_REST: Duration = Duration::from_millis(100);
/// Uploads are swept so soon after a start, however long the interval: servers are restarted.
const FIRST_UPLOAD_SWEEP: Duration = Duration::from_secs(300);
/// Between two lines about drives that are full.
const FULL_INTERVAL: Duration = Duration::from_secs(600);
/// Between two lines about progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The seats of one set: the node of each position, and which of them are on this one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seats {
    nodes: Vec<NodeIndex>,
    here: NodeIndex,
}

impl Seats {
    /// `nodes` by position; this one is `here`.
    pub fn new(nodes: Vec<NodeIndex>, here: NodeIndex) -> Self {
        assert!((1..=SET_DRIVES_MAX).contains(&nodes.len()));
        assert!(nodes.contains(&here), "nobody looks after a set in which it has no seat");
        Self { nodes, here }
    }

    /// A set whose drives are all on this node.
    pub fn all_here(drives: usize) -> Self {
        Self::new(vec![NodeIndex(0); drives], NodeIndex(0))
    }

    /// The drives of this node.
    pub fn drives(&self) -> DriveSet {
        let drives = (0..).map(DriveIndex).zip(&self.nodes);
        drives.filter(|(_, node)| **node == self.here).map(|(drive, _)| drive).collect()
    }

    pub(super) fn are_all_here(&self) -> bool {
        self.nodes.iter().all(|node| *node == self.here)
    }

    /// Whether the first of `drives`, from the key's own place around the set, is on this node.
    fn has_first(&self, key: &Key, drives: DriveSet) -> bool {
        let count = self.nodes.len();
        let start = (crc64(key.as_bytes()) % count as u64) as usize;
        let mut around = (0..count).map(|step| DriveIndex(((start + step) % count) as u8));
        let first = around.find(|drive| drives.contains(*drive));
        first.is_some_and(|drive| self.nodes[usize::from(drive.0)] == self.here)
    }
}

/// Runs for as long as the core does.
pub async fn settle_forever<M: Mailbox, R: Runtime>(
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
) {
    let mut upkeep = Upkeep::new(store, set, seats);
    let mut rest = LOOK_INTERVAL;
    loop {
        upkeep.store.runtime().clone().sleep(rest).await;
        let look = upkeep.look().await;
        let in_vain = look.full > 0 && look.settled == 0;
        rest = if in_vain { (2 * rest).min(LOOK_INTERVAL_MAX) } else { LOOK_INTERVAL };
    }
}

/// For each owner of a set that has several here, for as long as its core runs. Its hosts go by the map that the core
/// knows, which may serve no request: it asks the drives in turn. And what its compares find to be lost is known to it alone.
pub async fn follow_map_forever<M: Mailbox, R: Runtime>(store: Store<M, R>, set: SetIndex) {
    // A renewal may wait for a drive that hangs.
    store.runtime().spawn(fence_forever(store.clone(), set));
    for drive in (0..store.mailbox().drive_count(set) as u8).map(DriveIndex).cycle() {
        store.runtime().sleep(LOOK_INTERVAL).await;
        store.fetch_map(set, drive).await;
    }
}

async fn fence_forever<M: Mailbox, R: Runtime>(store: Store<M, R>, set: SetIndex) {
    loop {
        store.runtime().sleep(LOOK_INTERVAL).await;
        if let Err(error) = store.fence_writers_of_the_lost(set).await {
            tracing::debug!(set = set.0, %error, "map not renewed yet");
        }
    }
}

/// Frees the parts of objects that are gone from the drives that a set has here, a page of parts at a
/// time, for as long as the core runs. Where something was freed there is more, and the next page comes soon;
/// where nothing was, it has time.
pub async fn release_relocated_forever<M: Mailbox, R: Runtime>(
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
) {
    let (mut after, mut rest) = (None, SWEEP_INTERVAL);
    loop {
        store.runtime().clone().sleep(rest).await;
        rest = SWEEP_INTERVAL;
        match store.release_relocated(set, seats.drives(), after).await {
            Ok(released) => {
                after = released.next;
                if released.shards > 0 {
                    rest = RELEASE_INTERVAL;
                } else if after.is_some() {
                    rest = (OBJECT_REST * released.objects as u32).clamp(LOOK_INTERVAL, rest);
                }
                if released.shards > 0 {
                    let freed = released.shards;
                    tracing::info!(
                        set = set.0,
                        freed,
                        "freed shards of parts whose objects are gone"
                    );
                }
            }
            Err(error) => tracing::warn!(set = set.0, %error, "parts were not looked through"),
        }
    }
}

/// How long uploads may rest, and how often it is looked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UploadRest {
    pub age: Duration,
    pub interval: Duration,
}

impl Default for UploadRest {
    fn default() -> Self {
        Self { age: Duration::from_secs(24 * 3600), interval: Duration::from_secs(6 * 3600) }
    }
}

/// Ends the uploads of a set that have rested for too long, for as long as the core runs. Of several
/// nodes, the one does it that has the first drive that answers.
pub async fn sweep_uploads_forever<M: Mailbox, R: Runtime>(
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
    setting: impl Fn() -> UploadRest,
) {
    let rest = setting();
    rest_for(store.runtime(), rest.interval.min(FIRST_UPLOAD_SWEEP), || setting() != rest).await;
    loop {
        let rest = setting();
        if !has_first_that_answers(&store, set, &seats).await {
            rest_for(store.runtime(), rest.interval, || setting() != rest).await;
            continue;
        }
        match store.sweep_uploads(set, rest.age).await {
            Ok(swept) if swept.is_nothing() => {}
            Ok(swept) => tracing::info!(
                set = set.0,
                aborted = swept.aborted,
                completed = swept.completed,
                forgotten = swept.forgotten,
                orphaned = swept.orphaned,
                "swept multipart uploads"
            ),
            Err(error) => tracing::warn!(set = set.0, %error, "uploads were not swept"),
        }
        rest_for(store.runtime(), rest.interval, || setting() != rest).await;
    }
}

/// How often drives of a set compare all that they hold.
pub const COMPARE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Settles what the drives of a set hold differently without knowing it, for as long as the core runs. Of
/// several nodes, the one does it that has the first drive that answers.
pub async fn even_out_forever<M: Mailbox, R: Runtime>(
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
    interval: Duration,
) {
    loop {
        store.runtime().clone().sleep(interval).await;
        if !has_first_that_answers(&store, set, &seats).await {
            continue;
        }
        match store.even_out(set).await {
            Ok(0) => tracing::debug!(set = set.0, "all drives of the set hold the same"),
            Ok(keys) => {
                tracing::warn!(
                    set = set.0,
                    keys,
                    "drives held keys differently and did not know; settled"
                );
            }
            Err(error) => {
                tracing::info!(set = set.0, %error, "drives were not compared to the end")
            }
        }
    }
}

/// Whether the first drive of the set that answers is on this node.
pub(super) async fn has_first_that_answers<M: Mailbox, R: Runtime>(
    store: &Store<M, R>,
    set: SetIndex,
    seats: &Seats,
) -> bool {
    if seats.are_all_here() {
        return true;
    }
    let drives = DriveSet::all(store.mailbox().drive_count(set));
    let requests = drives.iter().map(|drive| (drive, Request::Status)).collect();
    let mut replies = store.mailbox().send(set, requests);
    let mut answering = DriveSet::EMPTY;
    while let Some((drive, reply)) = replies.next().await {
        if !matches!(reply, Reply::Failed(_)) {
            answering.insert(drive);
        }
    }
    answering.iter().next().is_some_and(|first| seats.drives().contains(first))
}

/// The settling of one set, window by window over its unsettled keys.
pub struct Upkeep<M: Mailbox, R: Runtime> {
    store: Store<M, R>,
    set: SetIndex,
    seats: Seats,
    /// Where the present window begins.
    after: Option<Key>,
    /// What the last look at this window saw.
    seen: BTreeMap<Key, Seen>,
    /// The drives that answered the last look.
    answering: DriveSet,
    /// Every key was settled as far as the drives that answer allow: until another drive answers,
    /// only keys that these drives themselves lack something of are worked on.
    done_for_these: bool,
    report: Report,
    /// When it was last told that drives are full.
    told_full: Option<Moment>,
}

/// What a look did.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Look {
    pub unsettled: usize,
    pub settled: usize,
    /// Keys that a drive has no room for.
    pub full: usize,
}

/// An unsettled key as former looks at the window saw it.
#[derive(Clone, Copy)]
struct Seen {
    slot: Slot,
    since: Moment,
    /// It was worked on since.
    tried: bool,
}

/// One window of the union of the unsettled sets of the drives here, with what the other drives tell of
/// the same keys.
struct Window {
    keys: BTreeMap<Key, Pending>,
    /// Where the next window begins; `None` at the end.
    next: Option<Key>,
    answering: DriveSet,
}

#[derive(Clone, Copy)]
struct Pending {
    slot: Slot,
    /// Whether a drive that answers lacks the certificate or a shard.
    lacking: bool,
    /// The drives that call it unsettled.
    drives: DriveSet,
}

impl<M: Mailbox, R: Runtime> Upkeep<M, R> {
    pub fn new(store: Store<M, R>, set: SetIndex, seats: Seats) -> Self {
        assert_eq!(seats.nodes.len(), store.mailbox().drive_count(set));
        let report = Report { since: store.runtime().now(), settled: 0 };
        let (seen, answering) = (BTreeMap::new(), DriveSet::EMPTY);
        let (after, done_for_these, told_full) = (None, false, None);
        Self { store, set, seats, after, seen, answering, done_for_these, report, told_full }
    }

    /// Looks once at a window of the unsettled keys and settles what has been there for a while.
    pub async fn look(&mut self) -> Look {
        let window = self.window().await;
        if window.answering != self.answering {
            self.answering = window.answering;
            self.done_for_these = false;
            self.after = None;
        }
        let now = self.store.runtime().now();
        let wanted = |pending: &Pending| pending.lacking || !self.done_for_these;
        let wanted: Vec<(&Key, &Pending)> =
            window.keys.iter().filter(|(_, pending)| wanted(pending)).collect();
        let mut ripe = Vec::new();
        let mut unripe = 0;
        for (key, pending) in wanted {
            match self.stage_of(key, pending, now) {
                Stage::Ripe => ripe.push(key.clone()),
                Stage::Unripe => unripe += 1,
                Stage::Tried => {}
            }
        }
        let Rested { settled, full } = self.store.settle_all(self.set, &ripe).await;
        if let Err(error) = self.store.fence_writers_of_the_lost(self.set).await {
            tracing::debug!(set = self.set.0, %error, "map not renewed yet");
        }
        let look = Look { unsettled: window.keys.len(), settled, full };
        if unripe == 0 {
            let all_answer = self.answering == DriveSet::all(self.seats.nodes.len());
            self.done_for_these |= window.next.is_none() && !all_answer;
            self.after = window.next;
            self.seen.clear();
        } else {
            self.note_seen(window, &ripe, now);
        }
        self.report_progress(look);
        look
    }

    fn stage_of(&self, key: &Key, pending: &Pending, now: Moment) -> Stage {
        let Some(seen) = self.seen.get(key).filter(|seen| seen.slot == pending.slot) else {
            return Stage::Unripe;
        };
        if self.seats.are_all_here() {
            return Stage::Ripe;
        }
        let is_first = self.seats.has_first(key, pending.drives);
        match now.since(seen.since) >= OTHERS_AFTER || is_first {
            _ if seen.tried => Stage::Tried,
            true => Stage::Ripe,
            false => Stage::Unripe,
        }
    }

    fn note_seen(&mut self, window: Window, tried: &[Key], now: Moment) {
        let before = std::mem::take(&mut self.seen);
        let seen = window.keys.into_iter().map(|(key, Pending { slot, .. })| {
            let known = before.get(&key).filter(|seen| seen.slot == slot);
            let known = known.copied().unwrap_or(Seen { slot, since: now, tried: false });
            let tried = known.tried || tried.binary_search(&key).is_ok();
            (key, Seen { tried, ..known })
        });
        self.seen = seen.collect();
    }

    /// What the drives here call unsettled; where there is anything, the others are asked as well.
    async fn window(&self) -> Window {
        let mut window = Window { keys: BTreeMap::new(), next: None, answering: DriveSet::EMPTY };
        let here = self.seats.drives();
        self.ask(&mut window, here).await;
        if let Some(next) = &window.next {
            window.keys.retain(|key, _| key <= next);
        }
        let elsewhere = DriveSet::all(self.seats.nodes.len()) - here;
        if window.keys.is_empty() {
            // Nobody has asked them: let that not look like a change.
            window.answering |= self.answering & elsewhere;
        } else if !elsewhere.is_empty() {
            let mut others =
                Window { keys: BTreeMap::new(), next: None, answering: DriveSet::EMPTY };
            self.ask(&mut others, elsewhere).await;
            window.answering |= others.answering;
            for (key, other) in others.keys {
                if let Some(pending) = window.keys.get_mut(&key) {
                    pending.slot = pending.slot.max(other.slot);
                    pending.lacking |= other.lacking;
                    pending.drives |= other.drives;
                }
            }
        }
        window
    }

    async fn ask(&self, window: &mut Window, drives: DriveSet) {
        let request = || Request::Unsettled { after: self.after.clone(), limit: LOOK_KEYS };
        let requests = drives.iter().map(|drive| (drive, request())).collect();
        let mut replies = self.store.mailbox().send(self.set, requests);
        while let Some((drive, reply)) = replies.next().await {
            let Reply::Scanned { entries, more } = reply else { continue };
            window.answering.insert(drive);
            if let Some(last) = entries.last().filter(|_| more) {
                let next = window.next.take().map_or(last.key.clone(), |n| n.min(last.key.clone()));
                window.next = Some(next);
            }
            for entry in entries {
                window.add(drive, entry);
            }
        }
    }

    fn report_progress(&mut self, look: Look) {
        self.report.settled += look.settled;
        let now = self.store.runtime().now();
        if look.full > 0 && self.told_full.is_none_or(|told| now.since(told) >= FULL_INTERVAL) {
            self.told_full = Some(now);
            tracing::warn!(
                set = self.set.0,
                records = look.full,
                "records lack redundancy because drives are full: delete objects, or give the drives \
                 more room"
            );
        }
        let elapsed = now.since(self.report.since);
        if elapsed < REPORT_INTERVAL || self.report.settled == 0 {
            if self.report.settled == 0 {
                self.report.since = now;
            }
            return;
        }
        let per_second = self.report.settled as f64 / elapsed.as_secs_f64();
        let eta_s = look.unsettled as f64 / per_second.max(1.0);
        tracing::info!(
            set = self.set.0,
            settled = self.report.settled,
            left = look.unsettled,
            per_second = per_second as u64,
            eta_s = eta_s as u64,
            "bringing records back to full redundancy"
        );
        self.report = Report { since: now, settled: 0 };
    }
}

/// What a look makes of a key.
enum Stage {
    /// Its writer, or another node, is probably still at it.
    Unripe,
    Ripe,
    /// More cannot be done in this walk.
    Tried,
}

impl Window {
    fn add(&mut self, drive: DriveIndex, entry: ScanEntry) {
        let lacking = !entry.certified || !entry.has_shards;
        let new = Pending { slot: entry.slot, lacking: false, drives: DriveSet::EMPTY };
        let pending = self.keys.entry(entry.key).or_insert(new);
        pending.drives.insert(drive);
        pending.slot = pending.slot.max(entry.slot);
        pending.lacking |= lacking;
    }
}

struct Report {
    since: Moment,
    settled: usize,
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{Incarnation, Keyspace};

    use super::*;

    fn seats(here: u16) -> Seats {
        Seats::new([0, 1, 2, 0, 1, 2].map(NodeIndex).to_vec(), NodeIndex(here))
    }

    #[test]
    fn one_node_begins_with_a_key_whichever_drives_call_it_unsettled() {
        for number in 0..100u64 {
            let key = Key::new(Keyspace::Objects, Incarnation(1), &number.to_le_bytes());
            for some in 1..1 << 6 {
                let drives =
                    (0..6).filter(|drive| some >> drive & 1 == 1).map(DriveIndex).collect();
                let first = (0..3).filter(|here| seats(*here).has_first(&key, drives));
                assert_eq!(first.count(), 1, "{key:?} of {drives:?}");
            }
        }
    }

    #[test]
    fn keys_begin_on_all_nodes() {
        let keys = (0..300u64)
            .map(|number| Key::new(Keyspace::Objects, Incarnation(1), &number.to_le_bytes()));
        let mut begun = [0; 3];
        for key in keys {
            for (here, begun) in begun.iter_mut().enumerate() {
                *begun += usize::from(seats(here as u16).has_first(&key, DriveSet::all(6)));
            }
        }
        assert!(begun.iter().all(|begun| *begun > 50), "{begun:?}");
    }

    #[test]
    fn the_seats_of_a_node_are_its_own() {
        assert_eq!(seats(1).drives(), [1, 4].map(DriveIndex).into_iter().collect());
        assert!(!seats(1).are_all_here());
        assert!(Seats::all_here(4).are_all_here());
        assert_eq!(Seats::all_here(4).drives(), DriveSet::all(4));
    }
}
