//! `basalt server --rescue` and `basalt export`: both open drives read-only and read them through
//! the store of a [`basalt_rescue::Rescue`], on one core.

mod export;
mod minio;
mod opening;
mod progress;
mod report;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};

use basalt_config::error::CommandError;
use basalt_config::memory::{self, Budget};
use basalt_engine::runtime::thread_pool::ThreadPool;
use basalt_engine::runtime::{CoreRuntime, Options, start};
use basalt_net::node::NodeIndex;
use futures_util::future::{Either, join, select};

use crate::config::Settings;
use crate::credentials::{Credentials, existing};
use crate::node::{self, NodeConfig};
use crate::start::refusal_of;
use crate::{cli, machine};
use opening::Opened;
use report::Report;

/// For MinIO's files and the files of an export.
const FILE_THREADS: usize = 32;

/// Everything that is decided before the core starts.
struct RescueConfig {
    drives: Vec<PathBuf>,
    node: NodeConfig,
    file_threads: Arc<ThreadPool>,
}

impl RescueConfig {
    fn new(settings: Settings, credentials: Credentials) -> Result<Self, CommandError> {
        for warning in &settings.warnings {
            tracing::warn!("{warning}");
        }
        let (drives, given) =
            (settings.rescued_drives.clone(), memory::given(&settings.environment)?);
        let memory = Budget::of(given, machine::usable_memory(), 1, drives.len())?;
        let config = crate::start::server_config(settings, NodeIndex(0), Vec::new(), credentials);
        let node = crate::start::node_config(&config, memory);
        Ok(Self { drives, node, file_threads: ThreadPool::new("rescue-files", FILE_THREADS) })
    }

    /// Runs `work` on a core, and waits for its outcome.
    fn run(
        self,
        work: impl AsyncFnOnce(CoreRuntime, Self) -> Result<(), CommandError> + Send + 'static,
    ) -> Result<(), CommandError> {
        let (options, (sender, receiver)) =
            (Options::new(1, self.node.arena_bytes), mpsc::channel());
        let task = Arc::new(Mutex::new(Some((work, self, sender))));
        let running = start(&options, move |runtime| {
            let task = task.lock().expect("no core panicked here").take();
            let (work, config, sender) = task.expect("there is one core");
            // The receiver waits for exactly this.
            async move { drop(sender.send(work(runtime, config).await)) }
        });
        let running = running.map_err(|error| refusal_of(error.into()))?;
        running.join().map_err(|failure| refusal_of(failure.into()))?;
        receiver.recv().expect("a core that ended well has answered")
    }
}

/// Serves until a stop signal, and prints the report meanwhile.
pub fn serve(settings: Settings) -> Result<(), CommandError> {
    let credentials = match settings.credentials.clone() {
        Some(given) => given,
        None => existing::generated(&settings.rescued_drives)?,
    };
    let signals = node::block_signals().map_err(refusal_of)?;
    node::check_address(settings.listen).map_err(refusal_of)?;
    let report = Report::on_standard_output(settings.output.json);
    RescueConfig::new(settings, credentials)?.run(async move |runtime, config| {
        let opening = pin!(Opened::open(&runtime, &config, &report));
        let opened = match select(opening, pin!(signals.arrived(&runtime))).await {
            Either::Left((opened, _)) => opened?,
            Either::Right(_) => return Ok(()),
        };
        let serving = node::rescue::listen(&runtime, &config.node, opened.server.clone(), &signals);
        let serving = serving.map_err(refusal_of)?;
        let url = format!("{}://{}", config.node.settings.scheme, config.node.address);
        tracing::info!("serving a rescue at {url}: read-only, and for the root user alone");
        let survey = async {
            let totals = opened.survey(true, &report).await;
            tracing::info!(
                "the report is complete, except for corrupt data that only a read finds: {} \
                 object versions can be listed; {}",
                totals.objects,
                report.summary()
            );
            std::future::pending::<()>().await;
        };
        let add = |finding| report.add(finding);
        select(pin!(serving), pin!(join(survey, opened.rescue.watch_reads(&add)))).await;
        Ok(())
    })
}

/// Fails if the report names anything that is lost, doubtful or not exported.
pub fn export(settings: Settings, options: &cli::Export) -> Result<(), CommandError> {
    let credentials = settings.credentials.clone().map_or_else(existing::random, Ok)?;
    let prepared = export::Prepared::new(options, &settings.rescued_drives, settings.output.json)?;
    RescueConfig::new(settings, credentials)?
        .run(async move |runtime, config| prepared.run(&runtime, &config).await)
}
