//! Opens the drives of a rescue, and leaves out those that cannot be opened.

use std::path::Path;

use basalt_cluster::drives::{backup, storage_of};
use basalt_config::error::CommandError;
use basalt_config::memory::directory_cache_bytes;
use basalt_config::topology::capacity;
use basalt_engine::Error;
use basalt_engine::drive::rescue::{RescuedDrive, SearchProgress};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::files::DriveStorage;
use basalt_http::server::Server;
use basalt_rescue::{Finding, GivenDrive, Rescue, Severity, Totals};
use futures_util::{StreamExt, stream};

use super::RescueConfig;
use super::minio::MinioFiles;
use super::progress::Progress;
use super::report::Report;
use crate::node;

/// Each holds its whole journal twice while it opens.
const DRIVES_AT_ONCE: usize = 4;

pub(super) struct Opened {
    pub(super) rescue: Rescue<DriveStorage>,
    pub(super) server: Server,
}

impl Opened {
    pub(super) async fn open(
        runtime: &CoreRuntime,
        config: &RescueConfig,
        report: &Report,
    ) -> Result<Self, CommandError> {
        let minio = MinioFiles::find(runtime, config).await;
        let index_bytes = config.node.index_bytes
            - minio.as_ref().map_or(0, |_| directory_cache_bytes(config.node.index_bytes));
        let open = async |path| (path, open_drive(runtime, Path::new(path), index_bytes).await);
        let mut opening = stream::iter(&config.drives).map(open).buffered(DRIVES_AT_ONCE);
        let (mut given, mut unusable) = (Vec::new(), Vec::new());
        while let Some((path, opened)) = opening.next().await {
            let name = path.display().to_string();
            if backup::is_incomplete(path) {
                let reason = "it is an incomplete backup, which may lack any object";
                report.add(Finding::new(Severity::Doubtful, format!("drive {name}"), reason));
            }
            match opened {
                Ok(drive) => given.push(GivenDrive { name, drive }),
                Err(error) => unusable.push((format!("drive {name}"), cause_of(&name, error)?)),
            }
        }
        if given.is_empty() && minio.is_none() {
            let (drive, cause) = unusable.swap_remove(0);
            return Err(CommandError::machine(
                "none of the drives can be read",
                format!("{drive}: {cause}"),
                "name the directories that contain basalt.data, or the drives' block devices, \
                 as a user who may read them",
            ));
        }
        for (drive, cause) in unusable {
            report.add(Finding::new(Severity::Note, drive, format!("it is left out: {cause}")));
        }

        let deployment = minio.as_ref().map(|it| it.deployment);
        let rescue =
            Rescue::open(runtime.clone().into(), given, deployment, config.node.arena_bytes / 2);
        let rescue = rescue.await.map_err(|several| {
            let remedy = "rescue each deployment by itself";
            CommandError::usage(
                "the drives belong to several deployments",
                several.to_string(),
                remedy,
            )
        })?;
        let server = node::rescue::server(runtime, &config.node, rescue.store());
        let minio_buckets = match minio {
            Some(minio) => minio.attach(runtime, config, rescue.store(), report).await,
            None => {
                super::minio::report_missing(rescue.store(), report).await;
                Vec::new()
            }
        };
        rescue.recover_buckets(&minio_buckets, &|finding| report.add(finding)).await;
        Ok(Self { rescue, server })
    }

    /// Reports what the records show to be lost or doubtful, and counts the rest.
    pub(super) async fn survey(&self, with_versions: bool, report: &Report) -> Totals {
        let progress = Progress::new(self.rescue.store().runtime());
        let show = |Totals { objects, .. }| {
            if progress.is_due() {
                tracing::info!(
                    "checking the records: {objects} objects, {} a second",
                    progress.rate(objects)
                );
            }
        };
        let totals = self.rescue.survey(with_versions, &|finding| report.add(finding), &show).await;
        super::minio::survey(self.rescue.store(), with_versions, (totals, &show), report).await
    }
}

async fn open_drive(
    runtime: &CoreRuntime,
    path: &Path,
    index_bytes: u64,
) -> basalt_engine::Result<RescuedDrive<DriveStorage>> {
    let storage = DriveStorage::open_read_only(runtime, &storage_of(path)).await?;
    let progress = Progress::new(&runtime.clone().into());
    let show = |SearchProgress { searched_bytes, total_bytes }| {
        if progress.is_due() {
            tracing::info!(
                "searching {} for its index: {} of {}, {}",
                path.display(),
                capacity::text(searched_bytes),
                capacity::text(total_bytes),
                progress.speed(searched_bytes, total_bytes - searched_bytes)
            );
        }
    };
    RescuedDrive::open(storage, index_bytes, &show).await
}

/// Why a drive is left out. Fails for an intact drive that this process must not read.
fn cause_of(drive: &str, error: Error) -> Result<String, CommandError> {
    match error {
        Error::InUse { .. } => Err(CommandError::machine(
            format!("drive {drive} is in use"),
            "another process has it open",
            "stop the server first, and name each block device once",
        )),
        Error::LaterFormat { .. } => Err(CommandError::machine(
            format!("drive {drive} cannot be read"),
            error.to_string(),
            "use that release for the rescue",
        )),
        Error::Refused { path, reason, .. } => Ok(format!("{} {reason}", path.display())),
        Error::Unavailable { reason } => Ok(reason.to_owned()),
        _ => Ok(error.to_string()),
    }
}
