//! Performs takeover calls on this node's drives. Each drive has its own threads, so a hung drive
//! blocks neither a core nor another drive.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::thread_pool::PoolClient;
use basalt_engine::seam::Clock;
use basalt_minio::{Reply, Request};
use basalt_net::mailbox::Replies;
use basalt_net::node::NodeIndex;
use basalt_net::service::Service;
use basalt_net::wire::message::{self, CallAnswer, MinioMessage, RequestBatch};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::calls::{self, Answer, Call, Conclusion, DriveFiles, Failure, Outcome};
use super::description::{KeyFingerprint, Slot};
use super::drive::LocalDrive;
use super::gate::{Admission, Gate};
use super::marker::Marker;
use super::removal;
use super::space::DriveSpace;
use super::survey::{self, Found, NodeSurvey};
use crate::drives::Drive;

const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Removing thousands of files from a busy hard disk takes minutes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// After a timeout, a drive gets no requests for this long, or until one completes.
const BACK_OFF: Duration = Duration::from_secs(60);
const WRITES_TIMEOUT: Duration = Duration::from_secs(20);
const WRITES_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the process is doing, which limits the calls that it accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// `basalt minio check`, which writes nothing.
    Checking,
    Starting,
    Running,
}

/// The state that the cores of a node share.
pub struct Node {
    mode: Mode,
    drives: BTreeMap<Slot, Arc<LocalDrive>>,
    master_keys: Vec<KeyFingerprint>,
    /// Set once a running node knows MinIO's layout. Its stage is that of the start.
    pub takeover: OnceLock<Arc<Marker>>,
    pub conclusion: OnceLock<Conclusion>,
    pub gate: Arc<Gate>,
}

impl Node {
    pub fn new(
        mode: Mode,
        drives: impl Iterator<Item = (Slot, Drive)>,
        master_keys: Vec<KeyFingerprint>,
        cache_bytes: usize,
    ) -> Arc<Self> {
        let is_check = mode == Mode::Checking;
        Arc::new(Self {
            mode,
            drives: drives
                .map(|(slot, it)| {
                    (slot, Arc::new(LocalDrive::new(slot, it, cache_bytes, is_check)))
                })
                .collect(),
            master_keys,
            takeover: OnceLock::new(),
            conclusion: OnceLock::new(),
            gate: Arc::default(),
        })
    }
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

/// One core's access to the node's drives.
#[derive(Clone)]
pub struct LocalService {
    pub node: Arc<Node>,
    pub(super) runtime: CoreRuntime,
    threads: PoolClient,
}

impl LocalService {
    pub fn new(runtime: &CoreRuntime, node: Arc<Node>) -> Self {
        Self { node, runtime: runtime.clone(), threads: PoolClient::new(runtime) }
    }

    /// Answers a peer.
    pub fn answer(&self, message: MinioMessage) -> LocalBoxFuture<'static, CallAnswer> {
        let service = self.clone();
        Box::pin(async move {
            let outcome = match serde_json::from_slice(&message.head) {
                Ok(call) => service.perform(call, message.data).await,
                Err(_) => Err(Failure::Unsupported),
            };
            CallAnswer::Minio(calls::pack_outcome(outcome))
        })
    }

    pub(super) async fn perform(&self, call: Call, data: Bytes) -> Outcome {
        match (call, self.node.mode) {
            (Call::Survey, _) => return Ok((Answer::Survey(self.survey().await), Bytes::new())),
            (Call::Space, Mode::Running) => {
                return Ok((Answer::Space(self.space().await?), Bytes::new()));
            }
            (Call::Files, Mode::Running) => {
                return Ok((Answer::Files(self.files().await?), Bytes::new()));
            }
            (Call::Audit, Mode::Checking) => {
                let found = self.node.drives.values().flat_map(|it| it.files.files().obstacles());
                return Ok((Answer::Audit(found.collect()), Bytes::new()));
            }
            (Call::Preview(slot), Mode::Checking | Mode::Starting)
            | (Call::Read(slot), Mode::Running) => {
                let request = Request::decode(data).map_err(Failure::of)?;
                return Ok((Answer::Done, self.read(slot, request).await?.encode()));
            }
            (Call::Conclude(conclusion), Mode::Checking | Mode::Starting) => {
                self.node.conclusion.get_or_init(|| conclusion);
            }
            (Call::Fence(marker), Mode::Starting) => {
                self.write_all(move |drive| drive.fence(&marker)).await?;
            }
            (Call::RemoveKeys(slot), Mode::Running) => {
                let keys = removal::decode(data).ok_or_else(|| Failure::of("invalid file list"))?;
                let takeover = self.takeover()?;
                let remove = move |drive: &LocalDrive| {
                    drive.remove(&takeover, |path| removal::remove_keys(path, &keys))
                };
                self.run(slot, Access::Write, remove).await?;
            }
            (Call::RemoveEmptyDirectories(slot), Mode::Running) => {
                let takeover = self.takeover()?;
                let remove = move |it: &LocalDrive| {
                    it.remove(&takeover, |path| removal::remove_empty_directories(path, &data))
                };
                self.run(slot, Access::Write, remove).await?;
            }
            (Call::RemoveUploads(slot), Mode::Running) => {
                let takeover = self.takeover()?;
                let remove = move |it: &LocalDrive| it.remove(&takeover, removal::remove_uploads);
                self.run(slot, Access::Write, remove).await?;
            }
            (Call::Mark(stage), Mode::Running) => {
                let takeover = self.takeover()?;
                self.write_all(move |drive| drive.mark(&takeover, stage)).await?;
            }
            (Call::StopWrites, Mode::Running) => self.stop_writes().await?,
            (_, Mode::Running) => return Err(Failure::of("the node has already started")),
            (_, Mode::Checking | Mode::Starting) => return Err(not_serving()),
        }
        Ok((Answer::Done, Bytes::new()))
    }

    pub(super) async fn read(&self, slot: Slot, request: Request) -> Result<Reply, Failure> {
        let takeover = (self.node.mode == Mode::Running).then(|| self.takeover()).transpose()?;
        let read = move |drive: &LocalDrive| match takeover {
            Some(takeover) => drive.read(&takeover, request),
            None => Ok(drive.files.serve(request)?),
        };
        self.run(slot, Access::Read, read).await
    }

    fn takeover(&self) -> Result<Arc<Marker>, Failure> {
        self.node.takeover.get().cloned().ok_or_else(not_serving)
    }

    async fn survey(&self) -> NodeSurvey {
        let is_takeover = self.node.mode == Mode::Starting;
        let examine = move |drive: &LocalDrive| Ok(survey::examine(&drive.location, is_takeover));
        let drives = self.node.drives.keys().map(async |slot| {
            let found = self.run(*slot, Access::Read, examine).await;
            (*slot, found.unwrap_or_else(|failure| Found::unreadable(&failure)))
        });
        NodeSurvey { drives: join_all(drives).await, master_keys: self.node.master_keys.clone() }
    }

    async fn space(&self) -> Result<Vec<(Slot, DriveSpace)>, Failure> {
        let measure = |drive: &LocalDrive| DriveSpace::of(&drive.location).map_err(Failure::of);
        let drives = self.node.drives.keys().map(async |slot| {
            self.run(*slot, Access::Read, measure).await.map(|space| (*slot, space))
        });
        join_all(drives).await.into_iter().collect()
    }

    async fn files(&self) -> Result<Vec<(Slot, DriveFiles)>, Failure> {
        let takeover = self.takeover()?;
        let measure = move |drive: &LocalDrive| drive.measure(&takeover);
        let drives = self.node.drives.keys().map(async |slot| {
            self.run(*slot, Access::Read, measure.clone()).await.map(|files| (*slot, files))
        });
        Ok(join_all(drives).await.into_iter().flatten().collect())
    }

    async fn stop_writes(&self) -> Result<(), Failure> {
        let (gate, deadline) = (&self.node.gate, self.runtime.now().plus(WRITES_TIMEOUT));
        gate.advance(Admission::Reads);
        while let writes @ 1.. = gate.writes_in_flight() {
            if self.runtime.now() >= deadline {
                return Err(Failure::Failed(format!("{writes} writes are still in flight")));
            }
            self.runtime.sleep(WRITES_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs `work` on every drive, and names all that failed.
    async fn write_all(
        &self,
        work: impl FnOnce(&LocalDrive) -> Result<(), Failure> + Clone + Send + 'static,
    ) -> Result<(), Failure> {
        let all = self.node.drives.keys().map(|slot| self.run(*slot, Access::Write, work.clone()));
        let failures = join_all(all).await.into_iter().filter_map(Result::err);
        let failures: Vec<_> = failures.map(|failure| failure.to_string()).collect();
        if failures.is_empty() { Ok(()) } else { Err(Failure::Failed(failures.join("; "))) }
    }

    async fn run<T: Send + 'static>(
        &self,
        slot: Slot,
        access: Access,
        work: impl FnOnce(&LocalDrive) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let drive = self.node.drives.get(&slot);
        let drive = drive.ok_or_else(|| Failure::of("the drive is on another node"))?;
        let path = drive.location.path.display();
        let failed = |reason: &str| Err(Failure::Failed(format!("{path}: {reason}")));
        if self.runtime.now().0 < drive.suspended_until.load(Relaxed) {
            return failed("it does not respond");
        }
        let (pool, timeout) = match access {
            Access::Read => (&drive.readers, READ_TIMEOUT),
            Access::Write => (&drive.writers, WRITE_TIMEOUT),
        };
        let shared = Arc::clone(drive);
        let running = pin!(self.threads.run(pool, move || {
            let outcome = work(&shared);
            shared.suspended_until.store(0, Relaxed);
            outcome
        }));
        match self.runtime.timeout(timeout, running).await {
            Some(outcome) => match outcome.map_err(Failure::of).flatten() {
                Err(Failure::Failed(reason)) => failed(&reason),
                outcome => outcome,
            },
            None => {
                if drive.suspended_until.swap(self.runtime.now().plus(BACK_OFF).0, Relaxed) == 0 {
                    tracing::warn!(drive = %path, "access to MinIO's files timed out; check dmesg for device errors");
                }
                failed("it does not respond")
            }
        }
    }
}

/// All that `basalt minio check` offers to peers.
impl Service for LocalService {
    fn ask(&self, _: RequestBatch) -> Replies {
        Replies::expect(0).1
    }

    fn call(&self, _: NodeIndex, call: message::Call) -> LocalBoxFuture<'static, CallAnswer> {
        match call {
            message::Call::Minio(message) => self.answer(message),
            _ => {
                Box::pin(async { CallAnswer::Refused("this is a check, not a server".to_owned()) })
            }
        }
    }
}

fn not_serving() -> Failure {
    Failure::of("the node is starting")
}
