//! The admin routes of `basalt backup`, and who may call them. The command drives the backup: it
//! begins one, has each drive verify its shards, lists and reads its extents, ends it, and has the
//! objects [`check`]ed.

pub mod check;
mod names;

use basalt_engine::format::Extent;
use basalt_engine::seam::Clock;
use basalt_engine::snapshot::Verification;
use basalt_engine::units::{BlockCount, BlockIndex, DriveIndex, SetIndex};
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::policy::Action;
use basalt_jobs::{Backup, DriveSnapshot};
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_s3::protocol::target::Query;
use basalt_store::{Result, Store};
use http::HeaderName;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ClusterStatus;
use names::Names;

/// The CRC64-NVME of a response's blocks, and how many of them were unreadable. Both are decimal.
pub const CHECKSUM_HEADER: &str = "x-basalt-crc64";
pub const UNREADABLE_HEADER: &str = "x-basalt-unreadable-blocks";

/// The first block of an extent, and its length in blocks.
pub type Blocks = (u64, u64);

/// A backup that has begun.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub id: u64,
    /// The moment of the snapshots, in milliseconds since 1970.
    pub taken_ms: u64,
    /// In the order of the command line.
    pub drives: Vec<PlannedDrive>,
}

#[derive(Serialize, Deserialize)]
pub struct PlannedDrive {
    pub path: String,
    pub pool: usize,
    pub set: u16,
    pub position: u8,
    /// Why the drive is left out, if it is.
    pub missing: Option<String>,
    pub length_blocks: u64,
    /// The superblock and the journal. They must be read before the other extents are listed.
    pub head: Vec<Blocks>,
}

#[derive(Serialize, Deserialize)]
pub struct ExtentPage {
    pub extents: Vec<Blocks>,
    pub next: Option<u64>,
}

/// How far a drive has verified the shards of its snapshot.
#[derive(Serialize, Deserialize)]
pub struct Verified {
    pub bytes: u64,
    /// Once it has ended: the damaged shards, or why not all were verified.
    pub outcome: Option<std::result::Result<Vec<DamagedShard>, String>>,
}

#[derive(Serialize, Deserialize)]
pub struct DamagedShard {
    /// As in [`check::Checked::judged`].
    pub payload: String,
    /// The name of the version or record that the shard was written for.
    pub name: String,
}

/// A backup holds every object and secret, so only root may take one. While root's access is off, so may an
/// administrator whose rights already give access to all of that.
pub(crate) fn is_allowed(caller: &AdminCaller<'_>, permits_root: bool) -> bool {
    let needed = [Action::SiteReplicationAdd, Action::ExportIam, Action::ConfigUpdate];
    let stands_in = !permits_root && needed.into_iter().all(|action| caller.may(action));
    !caller.is_bound && (caller.is_root || stands_in)
}

impl ClusterStatus {
    pub(super) async fn begin_backup(&self) -> Result<String> {
        let (places, taken_ms) = (&self.overview.places, self.store.runtime().wall().0);
        if self.reshaper.node.prevents_backup() {
            let reason = "a reshape is in progress; see `basalt admin reshape status`. If it was \
                          cancelled, restart the server with its former command line";
            return Err(basalt_store::Error::Backup { reason: reason.into(), is_temporary: false });
        }
        let (backup, drives) = Backup::begin(&self.store).await?;
        let plan = |DriveSnapshot { position: (set, position), taken }| {
            let (length, head) = taken.clone().unwrap_or_default();
            PlannedDrive {
                path: places.drive(set, position).path.clone(),
                pool: places.pool_of(set).0,
                set: set.0,
                position: position.0,
                missing: taken.err(),
                length_blocks: length.0,
                head: blocks_of(&head),
            }
        };
        tracing::info!("a backup has begun");
        let drives = drives.into_iter().map(plan).collect();
        Ok(json!(Plan { id: backup.id, taken_ms, drives }).to_string())
    }
}

/// Serves an `operation` of a backup that has begun.
pub(crate) async fn serve(
    store: &Store,
    operation: &str,
    query: &Query,
) -> std::result::Result<S3Response, S3Error> {
    let backup = Backup::of(store, number(query, "id")?);
    let drive = || {
        Ok::<_, S3Error>((SetIndex(number(query, "set")?), DriveIndex(number(query, "position")?)))
    };
    match operation {
        "renew" => backup.renew().await,
        "end" => backup.end().await,
        "check" => return Ok(response::json(json!(check::page(store, query).await?).to_string())),
        "check-version" => {
            return Ok(response::json(json!(check::part(store, query).await?).to_string()));
        }
        "verify" => {
            let verified = describe(store, backup.verify(drive()?).await?).await;
            return Ok(response::json(json!(verified).to_string()));
        }
        "extents" => {
            let (extents, next) =
                backup.extents(drive()?, BlockIndex(number(query, "from")?)).await?;
            let page = ExtentPage { extents: blocks_of(&extents), next: next.map(|at| at.0) };
            return Ok(response::json(json!(page).to_string()));
        }
        "read" => {
            let listed =
                serde_json::from_str::<Vec<Blocks>>(query.get("extents").unwrap_or_default());
            let extent =
                |(start, length)| Extent { start: BlockIndex(start), length: BlockCount(length) };
            let extents = listed.map_err(|_| invalid("extents"))?.into_iter().map(extent).collect();
            let (bytes, unreadable) = backup.read(drive()?, extents).await?;
            let checksum = basalt_engine::checksum::crc64(&bytes);
            let mut response = S3Response::new(S3ResponseBody::whole(bytes.into()));
            for (name, value) in [(CHECKSUM_HEADER, checksum), (UNREADABLE_HEADER, unreadable)] {
                response::set(&mut response, HeaderName::from_static(name), &value.to_string());
            }
            return Ok(response);
        }
        _ => return Err(S3Error::not_implemented(&format!("The backup operation {operation}"))),
    }
    Ok(response::json("null"))
}

async fn describe(store: &Store, Verification { bytes, outcome }: Verification) -> Verified {
    let outcome = match outcome {
        None => None,
        Some(Err(error)) => Some(Err(error.to_string())),
        Some(Ok(damaged)) => {
            let names = Names::load(store).await;
            let shards = damaged.iter().map(|(payload, key)| DamagedShard {
                payload: payload.to_string(),
                name: names.of(key),
            });
            Some(Ok(shards.collect()))
        }
    };
    Verified { bytes, outcome }
}

fn blocks_of(extents: &[Extent]) -> Vec<Blocks> {
    extents.iter().map(|extent| (extent.start.0, extent.length.0)).collect()
}

fn number<T: std::str::FromStr>(query: &Query, name: &str) -> std::result::Result<T, S3Error> {
    query.get(name).and_then(|text| text.parse().ok()).ok_or_else(|| invalid(name))
}

fn invalid(name: &str) -> S3Error {
    S3Error::new(Code::InvalidArgument, format!("The parameter {name} is missing or invalid."))
}

#[cfg(test)]
mod tests {
    use basalt_iam::policy::Verdict;

    use super::*;

    #[test]
    fn a_full_administrator_may_take_backups_only_while_root_access_is_off() {
        let allowed = |lacks: Option<Action>, is_bound, permits_root| {
            let verdict = |action, _| match Some(action) == lacks {
                true => Verdict::Silent,
                false => Verdict::Allowed,
            };
            let (access_key, user, federated_user, verdict) = ("key", "user", None, &verdict);
            let caller =
                AdminCaller { access_key, user, federated_user, is_root: false, is_bound, verdict };
            is_allowed(&caller, permits_root)
        };
        assert!(allowed(None, false, false));
        assert!(!allowed(None, false, true) && !allowed(None, true, false));
        for action in [Action::SiteReplicationAdd, Action::ExportIam, Action::ConfigUpdate] {
            assert!(!allowed(Some(action), false, false), "{action}");
        }
    }
}
