//! Finds the buckets that a node creates at its start: those of `DEFAULT_BUCKETS`, and one for each
//! empty folder on a single drive.

use std::sync::Arc;

use basalt_cluster::drives::folders;
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::{Spawn, SpawnBlocking};
use basalt_http::server::{InitialBuckets, Server};
use basalt_s3::bucket::initial::InitialBucket;

use super::{DriveSlot, NodeConfig, Shared};

const VARIABLE: &str = "DEFAULT_BUCKETS";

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
    let variable = config.settings.base_config.environment.get(VARIABLE);
    let list = variable.map_or("", |variable| variable.value);
    let mut buckets: Vec<_> = InitialBucket::parse_list(list).flatten().collect();
    for name in config.sets.iter().flatten().filter_map(DriveSlot::here).flat_map(folders::list) {
        match InitialBucket::of_folder(&name) {
            Some(bucket) => buckets.push(bucket),
            None => tracing::warn!(
                folder = name,
                "an empty folder on the drive is ignored: its name is not a valid bucket name"
            ),
        }
    }
    InitialBuckets::new(buckets)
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
        server.create_buckets(&shared.initial_buckets, remove).await;
    });
}

async fn remove_folder(runtime: &CoreRuntime, config: &NodeConfig, name: &str) {
    let drive = config.sets[0][0].here().expect("only a single drive has folders");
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
