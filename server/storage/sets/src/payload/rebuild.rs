//! Rebuilds a payload's missing shards in one pass, a few runs at a time in bounded memory, from any k shards
//! that are intact in each range. Intact ranges of the shards being replaced count too, so shards
//! that are corrupt in different places can heal each other.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::checksum::{self, RUN_BLOCKS};
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request, SmallShard};
use basalt_engine::seam::Clock;
use basalt_engine::subset::{DriveSet, ShardSet};
use basalt_engine::units::{BLOCK_BYTES, BlockCount, DriveIndex, Key, OperationId, SetIndex};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};

use super::PayloadIo;
use super::layout::checksum_shard;
use super::window::{ShardFault, Window, rebuild};
use crate::error::{Error, Result};
use crate::shared_memory::{Account, Lease};

/// How long the drives may take for one step.
const STEP_DEADLINE: Duration = Duration::from_secs(20);
/// After this long, further drives are read because some of the first are late.
const OTHERS_AFTER: Duration = Duration::from_secs(1);

/// The runs of one payload that are read and written at the same time, if there is memory.
pub(super) const RUNS_IN_FLIGHT: usize = 2;

/// Makes shards of `layout` durable on the drives that lack them. Returns the result for each drive.
pub(crate) async fn rebuild_shards(
    payload_io: &PayloadIo,
    memory: &Account,
    key: &Key,
    operation: OperationId,
    layout: &Layout,
    lacking: &[(DriveIndex, usize)],
) -> Vec<(DriveIndex, Result<()>)> {
    let wanted = lacking.iter().map(|&(drive, shard)| RebuildTarget::new(drive, shard));
    let (wanted, lame) = (wanted.collect(), Cell::new(ShardSet::EMPTY));
    let rebuild = Rebuild { payload_io, key, layout, wanted, lame };
    match layout.is_small() {
        true => rebuild.whole(memory, operation).await,
        false => rebuild.run_by_run(memory, operation).await,
    }
    rebuild.outcomes()
}

/// Writes one run of the open, unsealed shards on `lacking`, read from `sources` if they answer.
/// Returns the result for each drive.
pub(crate) async fn rebuild_run(
    payload_io: &PayloadIo,
    key: &Key,
    layout: &Layout,
    run: u64,
    sources: DriveSet,
    lacking: DriveSet,
) -> Vec<(DriveIndex, Result<()>)> {
    // After a restart every write in flight may do this at once, so its memory must be admitted.
    let shards = usize::from(layout.data_shards) + 2 * lacking.len();
    let bytes = (Window::run(layout, run).shard_bytes() * shards) as u64;
    let _room = match payload_io.read_budget().admit(bytes, payload_io.runtime()).await {
        Ok(room) => room,
        Err(error) => return lacking.iter().map(|drive| (drive, Err(error.clone()))).collect(),
    };
    let shard_on = |drive: DriveIndex| layout.shard_of(drive.0).expect("the layout names it");
    let wanted = lacking.iter().map(|drive| RebuildTarget::new(drive, shard_on(drive)));
    let lame = Cell::new((layout.drives() - sources).iter().map(shard_on).collect());
    let rebuild = Rebuild { payload_io, key, layout, wanted: wanted.collect(), lame };
    rebuild.one_run(run).await;
    rebuild.outcomes()
}

struct Rebuild<'a> {
    payload_io: &'a PayloadIo,
    key: &'a Key,
    layout: &'a Layout,
    wanted: Vec<RebuildTarget>,
    /// Shards that were late or missing before. They are read last.
    lame: Cell<ShardSet>,
}

/// A shard and the drive that is to get it.
struct RebuildTarget {
    drive: DriveIndex,
    shard: usize,
    /// Why the drive will not get the shard.
    failed: OnceCell<Error>,
}

impl RebuildTarget {
    fn new(drive: DriveIndex, shard: usize) -> Self {
        Self { drive, shard, failed: OnceCell::new() }
    }
}

impl Rebuild<'_> {
    fn outcomes(self) -> Vec<(DriveIndex, Result<()>)> {
        let became =
            |RebuildTarget { drive, failed, .. }| (drive, failed.into_inner().map_or(Ok(()), Err));
        self.wanted.into_iter().map(became).collect()
    }

    /// Waits for the memory of the shards that are read, and of two copies of each rebuilt one.
    async fn reserve(&self, memory: &Account, window: Window) -> Lease {
        let shards = usize::from(self.layout.data_shards) + 2 * self.wanted.len();
        memory.reserve((window.shard_bytes() * shards) as u64).await
    }

    async fn whole(&self, memory: &Account, operation: OperationId) {
        let layout = self.layout;
        let _memory = self.reserve(memory, Window::whole_shard(layout)).await;
        let shards = self.read(Window::whole_shard(layout)).await;
        self.have_done(|shard| {
            let bytes = shards[shard].clone().expect("it was read for this");
            let checksum =
                checksum::small_shard(layout.payload, checksum_shard(layout, shard), &bytes);
            Request::StageSmall {
                payload: layout.payload,
                key: self.key.clone(),
                operation,
                shard: SmallShard { checksum, bytes },
            }
        })
        .await;
    }

    async fn run_by_run(&self, memory: &Account, operation: OperationId) {
        let (layout, payload) = (self.layout, self.layout.payload);
        let length_blocks = layout.shard_blocks().0;
        let key = self.key;
        if length_blocks <= RUN_BLOCKS {
            let _memory = self.reserve(memory, Window::run(layout, 0)).await;
            let stage =
                |buffer| Request::StageWhole { payload, key: key.clone(), operation, buffer };
            return self.stage_run(0, stage).await;
        }
        self.have_done(|_| Request::StageOpen {
            payload,
            key: key.clone(),
            operation,
            length_blocks,
        })
        .await;
        let runs = (0..length_blocks.div_ceil(RUN_BLOCKS)).take_while(|_| self.open().count() > 0);
        let rebuild = |run| async move {
            let _memory = self.reserve(memory, Window::run(layout, run)).await;
            self.one_run(run).await;
        };
        stream::iter(runs).for_each_concurrent(RUNS_IN_FLIGHT, rebuild).await;
        self.have_done(|_| Request::StageSeal { payload }).await;
    }

    async fn one_run(&self, run: u64) {
        let payload = self.layout.payload;
        self.stage_run(run, |buffer| Request::StageWrite { payload, run, buffer }).await;
    }

    async fn stage_run(&self, run: u64, request: impl Fn(SharedBuffer) -> Request) {
        let (layout, payload) = (self.layout, self.layout.payload);
        let shards = self.read(Window::run(layout, run)).await;
        self.have_done(|shard| {
            let bytes = shards[shard].as_ref().expect("it was read for this");
            let blocks = BlockCount(1 + BlockCount::covering(bytes.len() as u64).0);
            let mut buffer = Buffer::zeroed(blocks);
            buffer[BLOCK_BYTES..BLOCK_BYTES + bytes.len()].copy_from_slice(bytes);
            checksum::seal_run(&mut buffer, payload, checksum_shard(layout, shard), run);
            request(buffer.into())
        })
        .await;
    }

    /// The window's bytes of every shard that is still wanted, by shard. A target whose bytes
    /// cannot be obtained is marked as failed.
    async fn read(&self, window: Window) -> Vec<Option<Bytes>> {
        let mut shards = vec![None; self.layout.shards()];
        let (sound, unanswered) = self.read_sound(window, &mut shards).await;
        let lacking = self.open().map(|wanted| wanted.shard);
        let lacking: ShardSet = lacking.filter(|shard| shards[*shard].is_none()).collect();
        let needed = usize::from(self.layout.data_shards);
        if sound >= needed {
            let rebuilt = rebuild(self.layout, &shards, lacking, window.shard_bytes());
            for (shard, bytes) in rebuilt {
                // A small shard stays in its drive's memory for a while, and must not pin a core's buffer.
                let is_kept = self.layout.is_small();
                shards[shard] = Some(if is_kept { Bytes::copy_from_slice(&bytes) } else { bytes });
            }
            return shards;
        }
        // A drive that does not answer may hold a needed shard, so the payload is not lost.
        let set = SetIndex(self.layout.set);
        let short_by = u32::try_from(needed - sound).expect("at most sixteen");
        let error = match unanswered.is_empty() {
            true => Error::Unreadable { set, short_by },
            false => Error::unknown(set),
        };
        for wanted in self.wanted.iter().filter(|wanted| lacking.contains(wanted.shard)) {
            wanted.failed.get_or_init(|| error.clone());
        }
        shards
    }

    /// Reads shards until it has k. Returns the number of intact shards, and the shards whose drives did not reply.
    async fn read_sound(&self, window: Window, shards: &mut [Option<Bytes>]) -> (usize, ShardSet) {
        let set = SetIndex(self.layout.set);
        let (layout, payload_io) = (self.layout, self.payload_io);
        let clock = payload_io.runtime();
        let send = |sources: Vec<usize>| {
            let request = |shard: usize| (layout.drive_of(shard), window.request(layout));
            let requests = sources.into_iter().map(request).collect();
            payload_io.sets().send_as_load(<dyn Mailbox>::send, set, requests)
        };
        // Healing alone can congest hard disks, and only the clients would give way.
        payload_io.sets().wait_for_room(set).await;
        let (first, others) = self.sources();
        let mut unanswered: ShardSet = first.iter().copied().collect();
        let (mut replies, mut others) = (send(first), Some(others));
        let mut deadline = clock.now().plus(payload_io.sets().timeout(set, OTHERS_AFTER));
        let mut sound = 0;
        while sound < usize::from(layout.data_shards) {
            let Some((drive, reply)) = payload_io.sets().next_before(&mut replies, deadline).await
            else {
                let Some(others) = others.take() else { break };
                self.lame.update(|lame| lame | unanswered);
                unanswered |= others.iter().copied().collect();
                replies = replies.and(send(others));
                deadline = clock.now().plus(STEP_DEADLINE);
                continue;
            };
            let Some(shard) = layout.shard_of(drive.0) else { continue };
            unanswered.remove(shard);
            match window.verify(layout, shard, reply) {
                Ok(bytes) => {
                    shards[shard] = Some(bytes);
                    sound += 1;
                }
                Err(ShardFault::Wrong) if !self.is_wanted(shard) => {
                    payload_io.sets().report_wrong_shard(self.key, set, drive, layout.payload);
                }
                Err(ShardFault::Missing) => self.lame.update(|lame| lame | ShardSet::one(shard)),
                Err(ShardFault::Wrong) => {}
            }
        }
        (sound, unanswered)
    }

    /// The k shards to read first, preferably not those being rebuilt, and all other shards.
    fn sources(&self) -> (Vec<usize>, Vec<usize>) {
        let set = SetIndex(self.layout.set);
        let backed_off = self.payload_io.sets().backed_off(set);
        let preference = |shard: &usize| {
            let drive = self.layout.drive_of(*shard);
            let is_away = self.payload_io.sets().mailbox().remote_node(set, drive).is_some();
            let is_lame = self.lame.get().contains(*shard) || backed_off.contains(drive);
            (self.is_wanted(*shard), is_lame, is_away)
        };
        let mut first: Vec<usize> = (0..self.layout.shards()).collect();
        first.sort_by_key(preference);
        let others = first.split_off(usize::from(self.layout.data_shards));
        (first, others)
    }

    fn is_wanted(&self, shard: usize) -> bool {
        self.wanted.iter().any(|wanted| wanted.shard == shard)
    }

    fn open(&self) -> impl Iterator<Item = &RebuildTarget> {
        self.wanted.iter().filter(|wanted| wanted.failed.get().is_none())
    }

    /// Runs one step on the drives that are still to get their shards. A drive that does not
    /// confirm it is marked as failed.
    async fn have_done(&self, request: impl Fn(usize) -> Request) {
        let set = SetIndex(self.layout.set);
        let requests: Vec<_> =
            self.open().map(|wanted| (wanted.drive, request(wanted.shard))).collect();
        let asked: DriveSet = requests.iter().map(|(drive, _)| *drive).collect();
        let mut replies = self.payload_io.sets().mailbox().send(set, requests);
        let deadline = self.payload_io.runtime().now().plus(STEP_DEADLINE);
        let (mut done, mut full) = (DriveSet::EMPTY, DriveSet::EMPTY);
        while let Some((drive, reply)) =
            self.payload_io.sets().next_before(&mut replies, deadline).await
        {
            match reply {
                Reply::Done => done.insert(drive),
                Reply::Failed(basalt_engine::Error::Full { .. }) => full.insert(drive),
                _ => {}
            }
        }
        for RebuildTarget { drive, failed, .. } in &self.wanted {
            if (asked - done).contains(*drive) {
                failed.get_or_init(|| match full.contains(*drive) {
                    true => Error::Full { set },
                    false => {
                        Error::Unavailable { set, action: "store a rebuilt shard", short_by: 1 }
                    }
                });
            }
        }
    }
}
