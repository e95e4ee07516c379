//! Calls addressed to a node rather than a drive, such as identifying its drives and formatting
//! erasure sets.

use basalt_engine::record::Layout;
use basalt_engine::removed_pools::RemovedPools;
use basalt_engine::request as engine;
use basalt_engine::subset::DriveSet;
use basalt_engine::superblock::SetCount;
use basalt_engine::units::{DeploymentId, DriveId, DriveIndex, Key, OperationId, SetIndex};
use bytes::{Bytes, BytesMut};
use rkyv::{Archive, Serialize};

use super::parts::{Open, SetMap, bytes, key, open_drives, pack_drives, pack_key};
use super::{Body, access, archive};
use crate::node::NodeIndex;
use crate::wire::Malformed;

/// A request to a node, answered with [`CallAnswer`]. A ticket ties [`Call::Format`] and
/// [`Call::Mark`] to the [`Call::Identify`] that they are based on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// Asks for the state of each of the node's drive positions.
    Identify { ticket: u128 },
    /// Formats the node's drives in the sets from `first` on as their initial members, with the
    /// `forming` flag set. Answered when all are done. Earlier sets are already formatted and
    /// unchanged.
    Format {
        ticket: u128,
        deployment: DeploymentId,
        founded_sets: u16,
        /// This index counts the sets of removed pools too, unlike that of [`Call::Mark`].
        first: SetIndex,
        /// The maps of `first` and of each later set.
        maps: Vec<engine::SetMap>,
    },
    /// Clears the `forming` flag on the node's drives, once every drive of the sets from `first` on
    /// is formatted.
    Mark { ticket: u128, deployment: DeploymentId, first: SetIndex },
    /// Asks for the node's status. It is only shown to operators; no decision depends on it.
    Describe,
    /// Shuts the node down gracefully, and optionally restarts it.
    End { restarts: bool },
    /// Polls a live stream for its entries since the cursor `after`.
    Tell { topic: Topic, after: u64 },
    /// Pauses or resumes S3 requests.
    Freeze { is_frozen: bool },
    /// Asks which drive position each of the node's paths serves. A starting node serves none.
    Positions,
    /// A request that concerns MinIO's files on the node's drives.
    Minio(MinioMessage),
    /// Requests a status report for the admin API. A node refuses a name that it does not know.
    Report { name: String },
    /// Asks the node to rebuild shards. Answered with [`CallAnswer::Rebuilt`] when they are
    /// durable.
    Rebuild(RebuildJob),
    /// Asks whether the node is waiting to add a pool.
    Pools,
    /// Asks the node to copy the payloads of an object to the erasure set that its key has moved to.
    /// Answered with [`CallAnswer::Done`] when it has tried.
    Move(Key),
}

/// How a node treats the pools on its command line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Archive, Serialize)]
pub enum PoolState {
    Starting,
    /// The node is serving, and has no pool to add.
    Settled,
    /// The node is serving without its last pools, which are not formatted yet.
    Pending,
    /// The node lists other pools than the caller. The connection gives this answer, not the node.
    OtherPools,
}

/// One payload whose shards are to be rebuilt on those of `drives` that lack them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RebuildJob {
    /// The key and the operation under which the shards are staged.
    pub key: Key,
    pub operation: OperationId,
    pub layout: Layout,
    pub drives: DriveSet,
}

/// A message that `basalt_cluster::takeover` defines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MinioMessage {
    /// JSON.
    pub head: Bytes,
    pub data: Bytes,
}

/// The name of an echo request is this, repeated until it is longer than a jumbo frame.
const ECHO: &str = "echo";
const ECHO_BYTES: usize = 10 << 10;

impl Call {
    /// Tests whether full-sized packets pass in both directions. A node of an earlier release returns
    /// the name in its refusal.
    pub(crate) fn echo() -> Self {
        Self::Report { name: ECHO.repeat(ECHO_BYTES / ECHO.len()) }
    }

    pub(crate) fn is_echo(&self) -> bool {
        matches!(self, Self::Report { name } if name.starts_with(ECHO))
    }

    /// The first message version that has this call.
    pub fn since(&self) -> u8 {
        match self {
            Self::Identify { .. } | Self::Format { .. } | Self::Mark { .. } | Self::Describe => 1,
            Self::End { .. } => 3,
            Self::Pools => super::VERSION_POOL_CHANGES,
            Self::Positions | Self::Minio(_) | Self::Report { .. } => 10,
            Self::Rebuild(_) => 11,
            Self::Move(_) => 14,
            Self::Tell { topic: Topic::Events(_), .. } => 7,
            Self::Tell { .. } | Self::Freeze { .. } => 4,
        }
    }
}

/// A live stream that an operator can subscribe to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    /// Traces of completed requests.
    Traces(TraceStreamFilter),
    /// Log lines.
    Log,
    /// Object and bucket events.
    Events(EventStreamFilter),
}

/// A filter for bucket events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventStreamFilter {
    /// One bit for each event type.
    pub kinds: u64,
    /// A hash of the bucket's name; `None` for all buckets.
    pub bucket: Option<u64>,
}

/// A filter for request traces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceStreamFilter {
    pub s3: bool,
    /// Includes requests to the admin API, monitoring endpoints and STS.
    pub internal: bool,
    pub only_failed: bool,
    pub nanos_min: u64,
}

/// A node's stream entries, and its cursor for the next poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamBatch {
    pub until: u64,
    /// JSON, one document each.
    pub lines: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallAnswer {
    PositionReports(Vec<PositionReport>),
    Done,
    /// The reason, for the operator.
    Refused(String),
    Description(Description),
    StreamBatch(StreamBatch),
    Minio(MinioMessage),
    Positions(Vec<ServedPosition>),
    /// JSON.
    Report(String),
    /// The drives that received a shard.
    Rebuilt(DriveSet),
    Pools(PoolState),
}

/// A path on the command line, and the drive position that it serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServedPosition {
    /// The position, with sets numbered as the command line lists them.
    pub listed: (SetIndex, DriveIndex),
    /// The position, with sets numbered including those of removed pools.
    pub served: (SetIndex, DriveIndex),
}

/// The status that a serving node reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    pub version: String,
    pub up_seconds: u64,
    /// The other nodes that it is connected to.
    pub connected: Vec<NodeIndex>,
}

/// The state of one of the node's drive positions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PositionReport {
    pub set: SetIndex,
    pub position: DriveIndex,
    pub state: PositionState,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PositionState {
    Blank,
    /// A formatted drive and its stored identity.
    Drive {
        drive: DriveId,
        deployment: DeploymentId,
        set: SetIndex,
        position: DriveIndex,
        sets: SetCount,
        forming: bool,
        /// Its set was added, and the earlier sets have recorded that. Older nodes never say so.
        is_confirmed: bool,
        map: engine::SetMap,
    },
    Unusable(String),
}

#[derive(Archive, Serialize)]
enum WireCall {
    Identify { ticket: u128 },
    Format { ticket: u128, deployment: u128, founded_sets: u16, first: u16, maps: Vec<SetMap> },
    Mark { ticket: u128, deployment: u128, first: u16 },
    Describe,
    // Since version 3.
    End { restarts: bool },
    // Since version 4.
    TellTraces { s3: bool, internal: bool, only_failed: bool, nanos_min: u64, after: u64 },
    TellLog { after: u64 },
    Freeze { is_frozen: bool },
    TellEvents { kinds: u64, bucket: Option<u64>, after: u64 },
    // Since version 10.
    Positions,
    Minio { head: Bytes, data: Bytes },
    Report { name: String },
    // Since version 11.
    Rebuild { drives: u16, key: Bytes, layout: Bytes, operation: u128 },
    Pools,
    // Since version 14.
    Move { key: Bytes },
}

#[derive(Archive, Serialize)]
struct Numbered {
    number: u32,
    call: WireCall,
}

#[derive(Archive, Serialize)]
enum WireAnswer {
    PositionReports(Vec<WirePositionReport>),
    Done,
    Refused(String),
    Description {
        version: String,
        up_seconds: u64,
        connected: Vec<u16>,
    },
    // Since version 4.
    StreamBatch {
        until: u64,
        lines: String,
    },
    // Since version 10.
    Positions(Vec<[(u16, u8); 2]>),
    /// With the removed pools that each drive records.
    PositionReportsAfterRemoval(Vec<(WirePositionReport, Vec<u8>)>),
    Minio {
        head: Bytes,
        data: Bytes,
    },
    Report(String),
    // Since version 11.
    Rebuilt(u16),
    Pools(PoolState),
    // Since version 15.
    /// Also with whether each drive is confirmed, and the id of its last pool.
    PositionReportsAfterAddition(Vec<(WirePositionReport, Vec<u8>, (bool, u64))>),
}

#[derive(Archive, Serialize)]
struct NumberedAnswer {
    number: u32,
    answer: WireAnswer,
}

#[derive(Archive, Serialize)]
struct WirePositionReport {
    set: u16,
    position: u8,
    state: WireStanding,
}

#[derive(Archive, Serialize)]
enum WireStanding {
    Blank,
    Drive {
        drive: u128,
        deployment: u128,
        set: u16,
        position: u8,
        founded_sets: u16,
        formed_sets: u16,
        forming: bool,
        map: SetMap,
    },
    Unusable(String),
}

pub(super) fn pack(number: u32, call: &Call) -> Body {
    let call = match call {
        Call::Identify { ticket } => WireCall::Identify { ticket: *ticket },
        Call::Format { ticket, deployment, founded_sets, first, maps } => WireCall::Format {
            ticket: *ticket,
            deployment: deployment.0,
            founded_sets: *founded_sets,
            first: first.0,
            maps: maps.iter().map(SetMap::from).collect(),
        },
        Call::Mark { ticket, deployment, first } => {
            WireCall::Mark { ticket: *ticket, deployment: deployment.0, first: first.0 }
        }
        Call::Describe => WireCall::Describe,
        Call::Minio(MinioMessage { head, data }) => {
            WireCall::Minio { head: head.clone(), data: data.clone() }
        }
        Call::Positions => WireCall::Positions,
        Call::Pools => WireCall::Pools,
        Call::Move(key) => WireCall::Move { key: pack_key(key) },
        Call::Report { name } => WireCall::Report { name: name.clone() },
        Call::Rebuild(job) => {
            let mut layout = BytesMut::new();
            job.layout.encode_into(&mut layout);
            WireCall::Rebuild {
                drives: pack_drives(job.drives),
                key: pack_key(&job.key),
                layout: layout.freeze(),
                operation: job.operation.0,
            }
        }
        Call::End { restarts } => WireCall::End { restarts: *restarts },
        Call::Freeze { is_frozen } => WireCall::Freeze { is_frozen: *is_frozen },
        Call::Tell { topic: Topic::Events(EventStreamFilter { kinds, bucket }), after } => {
            WireCall::TellEvents { kinds: *kinds, bucket: *bucket, after: *after }
        }
        Call::Tell { topic: Topic::Log, after } => WireCall::TellLog { after: *after },
        Call::Tell { topic: Topic::Traces(wanted), after } => {
            let TraceStreamFilter { s3, internal, only_failed, nanos_min } = *wanted;
            WireCall::TellTraces { s3, internal, only_failed, nanos_min, after: *after }
        }
    };
    archive(&Numbered { number, call })
}

pub(super) fn open(body: &Bytes) -> Result<(u32, Call), Malformed> {
    let numbered = access::<ArchivedNumbered>(body)?;
    let call = match &numbered.call {
        ArchivedWireCall::Identify { ticket } => Call::Identify { ticket: ticket.to_native() },
        ArchivedWireCall::Format { ticket, deployment, founded_sets, first, maps } => {
            Call::Format {
                ticket: ticket.to_native(),
                deployment: DeploymentId(deployment.to_native()),
                founded_sets: founded_sets.to_native(),
                first: SetIndex(first.to_native()),
                maps: maps.open(body)?,
            }
        }
        ArchivedWireCall::Mark { ticket, deployment, first } => Call::Mark {
            ticket: ticket.to_native(),
            deployment: DeploymentId(deployment.to_native()),
            first: SetIndex(first.to_native()),
        },
        ArchivedWireCall::Describe => Call::Describe,
        ArchivedWireCall::Minio { head, data } => {
            Call::Minio(MinioMessage { head: bytes(body, head), data: bytes(body, data) })
        }
        ArchivedWireCall::Positions => Call::Positions,
        ArchivedWireCall::Pools => Call::Pools,
        ArchivedWireCall::Move { key: stored } => Call::Move(key(stored)?),
        ArchivedWireCall::Report { name } => Call::Report { name: name.to_string() },
        ArchivedWireCall::Rebuild { drives, key: stored, layout, operation } => {
            Call::Rebuild(RebuildJob {
                key: key(stored)?,
                operation: OperationId(operation.to_native()),
                layout: Layout::decode(layout).map_err(|malformed| Malformed(malformed.0))?,
                drives: open_drives(drives.to_native()),
            })
        }
        ArchivedWireCall::End { restarts } => Call::End { restarts: *restarts },
        ArchivedWireCall::TellTraces { s3, internal, only_failed, nanos_min, after } => {
            let (s3, internal, only_failed) = (*s3, *internal, *only_failed);
            let wanted =
                TraceStreamFilter { s3, internal, only_failed, nanos_min: nanos_min.to_native() };
            Call::Tell { topic: Topic::Traces(wanted), after: after.to_native() }
        }
        ArchivedWireCall::Freeze { is_frozen } => Call::Freeze { is_frozen: *is_frozen },
        ArchivedWireCall::TellEvents { kinds, bucket, after } => {
            let bucket = bucket.as_ref().map(|bucket| bucket.to_native());
            let awaited = EventStreamFilter { kinds: kinds.to_native(), bucket };
            Call::Tell { topic: Topic::Events(awaited), after: after.to_native() }
        }
        ArchivedWireCall::TellLog { after } => {
            Call::Tell { topic: Topic::Log, after: after.to_native() }
        }
    };
    Ok((numbered.number.to_native(), call))
}

pub(super) fn pack_answer(version: u8, number: u32, answer: &CallAnswer) -> Body {
    let answer = match answer {
        CallAnswer::PositionReports(reports)
            if version >= super::VERSION_CONFIRMED_SETS
                && reports.iter().any(|it| addition(it) != (false, 0)) =>
        {
            let row = |it| (WirePositionReport::from(it), removed_pools(it).encode(), addition(it));
            WireAnswer::PositionReportsAfterAddition(reports.iter().map(row).collect())
        }
        CallAnswer::Report(json) => WireAnswer::Report(json.clone()),
        CallAnswer::Rebuilt(drives) => WireAnswer::Rebuilt(pack_drives(*drives)),
        CallAnswer::Positions(all) => {
            let pair = |one: &ServedPosition| {
                [one.listed, one.served].map(|(set, drive)| (set.0, drive.0))
            };
            WireAnswer::Positions(all.iter().map(pair).collect())
        }
        CallAnswer::PositionReports(reports)
            if reports.iter().any(|report| !removed_pools(report).is_empty()) =>
        {
            let pair = |report| (WirePositionReport::from(report), removed_pools(report).encode());
            WireAnswer::PositionReportsAfterRemoval(reports.iter().map(pair).collect())
        }
        CallAnswer::PositionReports(reports) => {
            WireAnswer::PositionReports(reports.iter().map(WirePositionReport::from).collect())
        }
        CallAnswer::Done => WireAnswer::Done,
        CallAnswer::Pools(state) => WireAnswer::Pools(*state),
        CallAnswer::Minio(MinioMessage { head, data }) => {
            WireAnswer::Minio { head: head.clone(), data: data.clone() }
        }
        CallAnswer::Refused(reason) => WireAnswer::Refused(reason.clone()),
        CallAnswer::Description(Description { version, up_seconds, connected }) => {
            WireAnswer::Description {
                version: version.clone(),
                up_seconds: *up_seconds,
                connected: connected.iter().map(|node| node.0).collect(),
            }
        }
        CallAnswer::StreamBatch(StreamBatch { until, lines }) => {
            WireAnswer::StreamBatch { until: *until, lines: lines.clone() }
        }
    };
    archive(&NumberedAnswer { number, answer })
}

pub(super) fn open_answer(body: &Bytes) -> Result<(u32, CallAnswer), Malformed> {
    let numbered = access::<ArchivedNumberedAnswer>(body)?;
    let answer = match &numbered.answer {
        ArchivedWireAnswer::PositionReports(reports) => {
            CallAnswer::PositionReports(reports.open(body)?)
        }
        ArchivedWireAnswer::PositionReportsAfterRemoval(pairs) => {
            let reports = pairs.iter().map(|it| completed(it.0.open(body)?, &it.1, (false, 0)));
            CallAnswer::PositionReports(reports.collect::<Result<_, Malformed>>()?)
        }
        ArchivedWireAnswer::PositionReportsAfterAddition(rows) => {
            let reports = rows
                .iter()
                .map(|it| completed(it.0.open(body)?, &it.1, (it.2.0, it.2.1.to_native())));
            CallAnswer::PositionReports(reports.collect::<Result<_, Malformed>>()?)
        }
        ArchivedWireAnswer::Report(json) => CallAnswer::Report(json.to_string()),
        ArchivedWireAnswer::Rebuilt(drives) => CallAnswer::Rebuilt(open_drives(drives.to_native())),
        ArchivedWireAnswer::Positions(pairs) => {
            let all = pairs.iter().map(|pair| {
                let [listed, served] =
                    pair.each_ref().map(|at| (SetIndex(at.0.to_native()), DriveIndex(at.1)));
                ServedPosition { listed, served }
            });
            CallAnswer::Positions(all.collect())
        }
        ArchivedWireAnswer::Done => CallAnswer::Done,
        ArchivedWireAnswer::Pools(state) => CallAnswer::Pools(match state {
            ArchivedPoolState::Starting => PoolState::Starting,
            ArchivedPoolState::Settled => PoolState::Settled,
            ArchivedPoolState::Pending => PoolState::Pending,
            ArchivedPoolState::OtherPools => PoolState::OtherPools,
        }),
        ArchivedWireAnswer::Minio { head, data } => {
            CallAnswer::Minio(MinioMessage { head: bytes(body, head), data: bytes(body, data) })
        }
        ArchivedWireAnswer::Refused(reason) => CallAnswer::Refused(reason.as_str().to_owned()),
        ArchivedWireAnswer::Description { version, up_seconds, connected } => {
            CallAnswer::Description(Description {
                version: version.as_str().to_owned(),
                up_seconds: up_seconds.to_native(),
                connected: connected.iter().map(|node| NodeIndex(node.to_native())).collect(),
            })
        }
        ArchivedWireAnswer::StreamBatch { until, lines } => CallAnswer::StreamBatch(StreamBatch {
            until: until.to_native(),
            lines: lines.as_str().to_owned(),
        }),
    };
    Ok((numbered.number.to_native(), answer))
}

impl From<&PositionReport> for WirePositionReport {
    fn from(report: &PositionReport) -> Self {
        let state = match &report.state {
            PositionState::Blank => WireStanding::Blank,
            PositionState::Drive {
                drive, deployment, set, position, sets, forming, map, ..
            } => WireStanding::Drive {
                drive: drive.0,
                deployment: deployment.0,
                set: set.0,
                position: position.0,
                founded_sets: sets.founded,
                formed_sets: sets.formed,
                forming: *forming,
                map: SetMap::from(map),
            },
            PositionState::Unusable(reason) => WireStanding::Unusable(reason.clone()),
        };
        Self { set: report.set.0, position: report.position.0, state }
    }
}

impl Open for ArchivedWirePositionReport {
    type Meaning = PositionReport;
    fn open(&self, body: &Bytes) -> Result<PositionReport, Malformed> {
        let state = match &self.state {
            ArchivedWireStanding::Blank => PositionState::Blank,
            ArchivedWireStanding::Drive {
                drive,
                deployment,
                set,
                position,
                founded_sets,
                formed_sets,
                forming,
                map,
            } => PositionState::Drive {
                drive: DriveId(drive.to_native()),
                deployment: DeploymentId(deployment.to_native()),
                set: SetIndex(set.to_native()),
                position: DriveIndex(*position),
                sets: SetCount::new(founded_sets.to_native(), formed_sets.to_native()),
                forming: *forming,
                is_confirmed: false,
                map: map.open(body)?,
            },
            ArchivedWireStanding::Unusable(reason) => {
                PositionState::Unusable(reason.as_str().to_owned())
            }
        };
        let (set, position) = (SetIndex(self.set.to_native()), DriveIndex(self.position));
        Ok(PositionReport { set, position, state })
    }
}

fn removed_pools(report: &PositionReport) -> RemovedPools {
    match &report.state {
        PositionState::Drive { sets, .. } => sets.removed,
        PositionState::Blank | PositionState::Unusable(_) => RemovedPools::default(),
    }
}

fn addition(report: &PositionReport) -> (bool, u64) {
    match &report.state {
        PositionState::Drive { is_confirmed, sets, .. } => (*is_confirmed, sets.last_pool),
        PositionState::Blank | PositionState::Unusable(_) => (false, 0),
    }
}

/// Adds the fields that later versions send beside a report.
fn completed(
    mut report: PositionReport,
    removed: &[u8],
    addition: (bool, u64),
) -> Result<PositionReport, Malformed> {
    if let PositionState::Drive { sets, is_confirmed, .. } = &mut report.state {
        sets.removed = RemovedPools::decode(removed).ok_or(Malformed("removed pools"))?;
        (*is_confirmed, sets.last_pool) = addition;
    }
    Ok(report)
}
