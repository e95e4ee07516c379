//! Every call of a drive on its storage panics, one after the other. The drive is fenced, every request is answered, and
//! everything that the drive acknowledged is there when it is opened again.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::Result;
use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::drive::{Drive, ScrubRate};
use basalt_engine::node_clock::Times;
use basalt_engine::record::Kind;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{
    Clock, Geometry, Moment, Random, Runtime, Spawn, SpawnBlocking, Storage, WriteSync,
};
use basalt_engine::sim::{SimRuntime, SimStorage};
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{BlockCount, BlockIndex, OperationId, PayloadId, Slot};
use futures_util::FutureExt;

use crate::support::{
    audit, check_small, formatted_disk, idle, in_world, key, request, run_buffer, with_drive,
};

/// The simulation with the rules of production: a panic ends only its own task.
#[derive(Clone)]
struct Containing(SimRuntime);

impl Clock for Containing {
    fn now(&self) -> Moment {
        self.0.now()
    }
    fn times(&self) -> Times {
        self.0.times()
    }
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.0.sleep(duration)
    }
}

impl Random for Containing {
    fn random_u64(&self) -> u64 {
        self.0.random_u64()
    }
    fn random_secret(&self) -> [u8; 32] {
        self.0.random_secret()
    }
}

impl Spawn for Containing {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.spawn(AssertUnwindSafe(task).catch_unwind().map(drop));
    }
    fn contains_panics(&self) -> bool {
        true
    }
}

impl SpawnBlocking for Containing {
    async fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        self.0.spawn_blocking(work).await
    }
}

struct Panicking {
    storage: SimStorage,
    calls: Rc<Cell<u64>>,
    at: u64,
}

impl Panicking {
    fn call(&self) -> &SimStorage {
        if self.calls.replace(self.calls.get() + 1) == self.at {
            resume_unwind(Box::new("a defect"));
        }
        &self.storage
    }
}

impl Storage for Panicking {
    fn geometry(&self) -> Geometry {
        self.call().geometry()
    }
    async fn read(&self, at: BlockIndex, buffer: Buffer) -> (Buffer, Result<()>) {
        self.call().read(at, buffer).await
    }
    async fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> Result<()> {
        self.call().write(at, buffer, sync).await
    }
    async fn flush(&self) -> Result<()> {
        self.call().flush().await
    }
    async fn grow(&self, length: BlockCount) -> Result<()> {
        self.call().grow(length).await
    }
    async fn discard(&self, at: BlockIndex, length: BlockCount) -> Result<()> {
        self.call().discard(at, length).await
    }
    async fn probe(&self) -> Result<()> {
        self.call().probe().await
    }
    async fn free(&self) -> Result<BlockCount> {
        self.call().free().await
    }
}

/// Returns the objects that were acknowledged.
async fn work<R: Runtime>(drive: &Rc<Drive<R, Panicking>>, runtime: &R) -> Vec<u128> {
    let mut acknowledged = Vec::new();
    for id in 1..=12 {
        let (key, payload) = (key(&format!("key {id}")), PayloadId(id << 64));
        let reply = drive.handle(request(&key, Slot::first(0), None, Kind::Data, id)).await;
        acknowledged.extend(matches!(reply, Reply::Accepted { .. }).then_some(id));
        let operation = OperationId(id);
        for request in [
            Request::StageOpen { payload, key, operation, length_blocks: 6 },
            Request::StageWrite { payload, run: 0, buffer: run_buffer(payload, 6, 0).into() },
            Request::StageSeal { payload },
            Request::ReadRun { payload, first_block: 0, blocks: 6, keeps: true },
            Request::ReadSmall { payload: PayloadId(1) },
        ] {
            let failed = matches!(drive.handle(request).await, Reply::Failed(_));
            assert!(!failed || drive.fenced().is_some(), "only a fenced drive fails");
        }
        let pace = ScrubRate { bytes_per_second: 1 << 20, pass: Duration::ZERO };
        assert!(drive.scrub(pace).await.is_ok() || drive.fenced().is_some());
    }
    idle(runtime).await;
    acknowledged
}

/// Returns how many calls there were.
fn run<R: Runtime>(at: u64, runtime_of: fn(SimRuntime) -> R) -> u64 {
    let (disk, calls) = (formatted_disk(1), Rc::new(Cell::new(0)));
    let counted = Rc::clone(&calls);
    let acknowledged = in_world(&disk, 2, move |storage, runtime| async move {
        let storage = Panicking { storage, calls: Rc::clone(&counted), at };
        let runtime = runtime_of(runtime);
        let opened = Drive::open_within(runtime.clone(), storage, SetCount::default(), 0).await;
        let Ok(drive) = opened else { return Vec::new() };
        let acknowledged = work(&drive, &runtime).await;
        assert_eq!(drive.fenced().is_some(), at < counted.get(), "call {at} panics");
        acknowledged
    });
    disk.power_cut();
    audit(&disk);
    with_drive(&disk, 2, |drive, _| async move {
        for id in acknowledged {
            check_small(&drive, PayloadId(id), 100).await;
        }
    });
    calls.get()
}

#[test]
fn a_panic_in_any_call_takes_only_the_drive_offline() {
    let calls = run(u64::MAX, Containing);
    assert!(calls > 100, "{calls} calls");
    for at in 0..calls {
        assert!(catch_unwind(|| run(at, Containing)).is_ok(), "where call {at} panics");
    }
}

#[test]
fn in_the_simulation_every_panic_fails_the_run() {
    for at in 0..run(u64::MAX, |runtime| runtime) {
        let panic = catch_unwind(|| run(at, |runtime| runtime)).expect_err("it is not contained");
        assert_eq!(panic.downcast_ref(), Some(&"a defect"), "where call {at} panics");
    }
}
