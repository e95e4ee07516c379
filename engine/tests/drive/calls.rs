//! Fails each storage call in turn: once, several times or permanently. The drive must answer every
//! request, return no wrong data and keep every acknowledged write.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::drive::Drive;
use basalt_engine::record::Kind;
use basalt_engine::request::{Certificate, Reply, Request};
use basalt_engine::seam::{Geometry, Storage, WriteSync};
use basalt_engine::sim::{SimRuntime, SimStorage};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, BlockIndex, OperationId, PayloadId, Slot};
use basalt_engine::{Error, Result};

use crate::support::{
    audit, check_run, check_small, digest, formatted_disk, in_world, key, list_all, make_former,
    put_ok, request, run_buffer, with_drive,
};

struct Failing {
    storage: SimStorage,
    calls: Rc<Cell<u64>>,
    failing: Range<u64>,
}

impl Failing {
    /// Every other call that fails has its effect all the same.
    async fn call<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let number = self.calls.replace(self.calls.get() + 1);
        if !self.failing.contains(&number) {
            return call.await;
        }
        if number % 2 == self.failing.end % 4 / 2 {
            call.await?;
        }
        Err(Error::Io { operation: "a call", at: BlockIndex(0), errno: 5 })
    }
}

impl Storage for Failing {
    fn geometry(&self) -> Geometry {
        self.storage.geometry()
    }
    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        let (mut buffer, result) = self.storage.read(at, buffer).await;
        let result = self.call(async { result }).await.inspect_err(|_| buffer.fill(0xee));
        (buffer, result)
    }
    async fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> Result<()> {
        self.call(async { self.storage.write(at, buffer, sync).await }).await
    }
    async fn flush(&self) -> Result<()> {
        self.call(async { self.storage.flush().await }).await
    }
    async fn grow(&self, length: BlockCount) -> Result<()> {
        self.call(async { self.storage.grow(length).await }).await
    }
    async fn discard(&self, at: BlockIndex, length: BlockCount) -> Result<()> {
        self.call(async { self.storage.discard(at, length).await }).await
    }
    async fn probe(&self) -> Result<()> {
        self.call(async { self.storage.probe().await }).await
    }
    async fn free(&self) -> Result<BlockCount> {
        self.call(async { self.storage.free().await }).await
    }
}

const SHARD_BLOCKS: u64 = 6;

/// What was acknowledged: the last slot and operation of each key, and the shards that were kept.
#[derive(Default)]
struct Acknowledged {
    heads: BTreeMap<String, Certificate>,
    shards: Vec<PayloadId>,
}

async fn work(drive: &Rc<Drive<SimRuntime, Failing>>, acknowledged: &mut Acknowledged) {
    for id in 1..=32 {
        let (name, operation) = (format!("key {}", id % 23), OperationId(id));
        let (key, base) = (key(&name), acknowledged.heads.get(&name).copied());
        let slot = base.map_or(Slot::first(0), |base| base.slot.next());
        if let Reply::Accepted { .. } =
            drive.handle(request(&key, slot, base, Kind::Data, id)).await
        {
            let (key, certificate) = (key.clone(), Certificate { slot, operation });
            acknowledged.heads.insert(name, certificate);
            drive
                .handle(Request::Certify { key, certificate, settled: true, listed: vec![] })
                .await;
        }
        if id % 3 == 0 {
            let (payload, length_blocks) = (PayloadId(id << 64), SHARD_BLOCKS);
            drive.handle(Request::StageOpen { payload, key, operation, length_blocks }).await;
            let buffer = run_buffer(payload, SHARD_BLOCKS, 0).into();
            drive.handle(Request::StageWrite { payload, run: 0, buffer }).await;
            match drive.handle(Request::StageSeal { payload }).await {
                Reply::Done if id % 12 == 3 => acknowledged.shards.push(payload),
                _ => drop(drive.handle(Request::Discard { payload }).await),
            }
        }
        // What comes of these shows in what the drive has in the end.
        let _ = match id {
            14 => drive.upgrade_legacy_format().await,
            29 => drive.compact().await,
            31 => drive.verify_index().await,
            _ if id % 6 == 0 => drive.checkpoint().await,
            _ => Ok(()),
        };
    }
    if let Reply::Listed(page) = drive.handle(Request::List(list_all(100))).await {
        assert!(page.entries.len() > acknowledged.heads.len(), "a listing leaves out keys");
    }
    let _ = drive.close().await;
}

/// Says how many calls there were.
fn run(failing: Range<u64>) -> u64 {
    let (disk, calls) = (formatted_disk(1), Rc::new(Cell::new(0)));
    make_former(&disk);
    with_drive(&disk, 1, |drive, _| async move {
        put_ok(&drive, "before", 1000).await;
        drive.close().await.expect("the disk is well");
    });
    let counted = Rc::clone(&calls);
    let acknowledged = in_world(&disk, 2, |storage, runtime| async move {
        let (storage, mut acknowledged) =
            (Failing { storage, calls: counted, failing }, Acknowledged::default());
        if let Ok(drive) = Drive::open_within(runtime, storage, SetCount::default(), 0).await {
            work(&drive, &mut acknowledged).await;
        }
        acknowledged
    });
    disk.power_cut();
    audit(&disk);
    with_drive(&disk, 2, |drive, _| async move {
        check_small(&drive, PayloadId(1000), 100).await;
        for (name, head) in acknowledged.heads {
            let slots = digest(&drive, &key(&name)).await.slots;
            assert!(slots.iter().any(|known| known.slot == head.slot), "{name}: {slots:?}");
            check_small(&drive, PayloadId(head.operation.0), 100).await;
        }
        for payload in acknowledged.shards {
            check_run(&drive, payload, SHARD_BLOCKS).await;
        }
    });
    calls.get()
}

#[test]
#[ignore = "slow"]
fn no_data_is_lost_when_any_storage_call_fails() {
    let calls = run(0..0);
    assert!(calls > 300, "{calls} calls");
    for (first, count) in (0..calls).flat_map(|first| [1, 3, 1 << 40].map(|count| (first, count))) {
        let ran = std::panic::catch_unwind(|| run(first..first + count));
        assert!(ran.is_ok(), "where {count} calls fail from number {first} on");
    }
}
