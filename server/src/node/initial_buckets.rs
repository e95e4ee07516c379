//! Finds the buckets that a node creates at its start: those of `DEFAULT_BUCKETS`, and one for each
//! empty folder on a single drive. Containers' start-up hooks make such folders a little later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::drives::{Drive, State, folders};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::parse::{is_on, parse_or_warn};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::{Clock, Spawn, SpawnBlocking};
use basalt_http::server::{InitialBuckets, Server};
use basalt_s3::bucket::initial::InitialBucket;

use super::{DriveSlot, NodeConfig, Shared};

const VARIABLE: &str = "DEFAULT_BUCKETS";
/// How long after the start, and how often, the drive is checked for new folders.
const WATCH_DURATION: Duration = Duration::from_mins(5);
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// A wrong entry fails a first start. Later it is skipped, because existing data must be served.
pub(crate) fn check(environment: &Environment, is_first_start: bool) -> Result<(), CommandError> {
    let Some(variable) = environment.get(VARIABLE) else { return Ok(()) };
    for cause in InitialBucket::parse_list(variable.value).filter_map(Result::err) {
        if is_first_start {
            return Err(CommandError::usage(
                format!("{}={} is not valid", variable.name, variable.value),
                cause,
                "write NAME or NAME:POLICY, separated by commas. A name has 3 to 63 characters from \
                 a-z, 0-9, '-' and '.'. A policy is none, download, upload or public",
            ));
        }
        tracing::error!("an entry of {} is skipped: {cause}", variable.name);
    }
    Ok(())
}

/// The variable's buckets come first, so that their policies apply. This call blocks.
pub(super) fn find(config: &NodeConfig) -> Arc<InitialBuckets> {
    let environment = &config.settings.base_config.environment;
    let list = environment.get(VARIABLE).map_or("", |variable| variable.value);
    let drives = || config.sets.iter().flatten().filter_map(DriveSlot::here);
    let of_folders = drives().flat_map(folders::list).filter_map(|name| bucket_of(&name));
    let buckets = InitialBucket::parse_list(list).flatten().chain(of_folders);
    let buckets = InitialBuckets::new(buckets.collect());
    if parse_or_warn(environment, "COMPAT_ON_FIRST_START", |text| is_on(text).ok()) == Some(true)
        && drives().all(|drive| drive.state == State::Blank)
    {
        buckets.set_compat_first();
    }
    buckets
}

fn bucket_of(folder: &str) -> Option<InitialBucket> {
    let bucket = InitialBucket::of_folder(folder);
    if bucket.is_none() {
        tracing::warn!(
            folder,
            "an empty folder on the drive is ignored: its name is not a valid bucket name"
        );
    }
    bucket
}

/// Makes this core's requests wait for the buckets. The first core creates them.
pub(super) fn start(runtime: &CoreRuntime, shared: &Arc<Shared>, server: &Server) {
    server.expect_buckets(Arc::clone(&shared.initial_buckets));
    if runtime.core() != CoreId(0) {
        return;
    }
    let (core, shared, server) = (runtime.clone(), Arc::clone(shared), server.clone());
    runtime.spawn(async move {
        let remove = async |name: &str| remove_folder(&core, &shared.config, name).await;
        server.create_buckets(&shared.initial_buckets, &remove).await;
        if let Some(drive) = only_drive(&shared.config) {
            let create = async |bucket| {
                server.create_buckets(&InitialBuckets::new(vec![bucket]), &remove).await;
            };
            watch_folders(&core, drive, &shared.initial_buckets, create).await;
        }
    });
}

/// Calls `create` once for each folder that is empty at two successive checks. A folder that
/// someone is about to fill is therefore left alone.
async fn watch_folders(
    runtime: &CoreRuntime,
    drive: &Drive,
    initial: &InitialBuckets,
    create: impl AsyncFn(InitialBucket),
) {
    let deadline = runtime.now().plus(WATCH_DURATION);
    let mut handled = BTreeSet::from_iter(initial.names().map(str::to_owned));
    let mut previous = Vec::new();
    while runtime.now() < deadline {
        runtime.sleep(WATCH_INTERVAL).await;
        let drive = drive.clone();
        let found = runtime.spawn_blocking(move || folders::list(&drive)).await.unwrap_or_default();
        for name in found.iter().filter(|name| previous.contains(*name)) {
            if let Some(bucket) = InitialBucket::of_folder(name)
                && handled.insert(name.clone())
            {
                create(bucket).await;
            }
        }
        previous = found;
    }
}

fn only_drive(config: &NodeConfig) -> Option<&Drive> {
    config.sets.iter().flatten().filter_map(DriveSlot::here).find(|it| it.terms.accepts_folders)
}

async fn remove_folder(runtime: &CoreRuntime, config: &NodeConfig, name: &str) {
    let drive = only_drive(config).expect("only a single drive has folders");
    let (path, folder) = (drive.path.clone(), name.to_owned());
    let removed = runtime.spawn_blocking(move || folders::remove(&path, &folder)).await;
    if let Err(error) = removed.flatten() {
        tracing::warn!(
            folder = name,
            %error,
            "cannot remove the folder of a bucket; if the bucket is deleted, the next start creates it again"
        );
    }
}
