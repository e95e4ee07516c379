//! Starts a node from its settings: examines the machine, and creates the directories and
//! credentials of a first start.

use std::path::PathBuf;
use std::sync::Arc;

use basalt_cluster::drives::{self, Drive, DriveRequirements, Loss, RESHAPE_FILE, hung, unmounted};
use basalt_cluster::format::{FormatReason, LayoutMismatch as FormationRefusal};
use basalt_cluster::peers::config::{Cluster, peer_key, topology_hash};
use basalt_cluster::reshape::{Layout, NodeReshape, NodeSettings};
use basalt_cluster::shutdown::ExitAction;
use basalt_config::error::CommandError;
use basalt_config::parse::parse_or_warn;
use basalt_config::topology::this_node::{self, Listening};
use basalt_config::topology::{DriveEndpoint, Topology, wanted_set_drives};
use basalt_config::{confirmation, memory};
use basalt_engine::Error;
use basalt_engine::runtime::StartError;
use basalt_http::server;
use basalt_net::node::NodeIndex;
use basalt_net::wire::handshake::Versions;
use basalt_s3::auth::users;
use basalt_s3::limits::{spool, throttle, timeouts};
use basalt_sets::shared_memory::SharedMemory;
use basalt_settings::{BaseConfig, DynamicConfig};
use sha2::{Digest, Sha256};

use crate::config::{ServerConfig, Settings};
use crate::credentials::Credentials;
use crate::minio::setup::{self, MinioSetup};
use crate::node::{self, DriveSlot, NodeConfig, StartFailure};
use crate::{banner, credentials, machine};

/// Identifies this node, examines its drives and resolves the root credentials. Logs any warnings.
pub fn prepare(mut settings: Settings) -> Result<ServerConfig, CommandError> {
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    let (this, paths) = local_paths(&settings)?;
    let file_max = drives::file_max(&settings.environment)?;
    let mut responding = responding_paths(&settings.topology, &paths)?;
    drives::restored::check(&responding)?;
    let probe = |paths: &[PathBuf]| responding_paths(&settings.topology, paths).map(drop);
    let layout = Layout::given(settings.topology.clone(), this).prepare(&responding, probe)?;
    let (this, given_paths) = (layout.this, paths);
    let paths = layout.topology.located().directories_of(this);
    if layout.topology != settings.topology {
        settings.replace_topology(layout.topology.clone())?;
    }
    if paths != given_paths {
        responding = responding_paths(&settings.topology, &paths)?;
    }
    let is_first_start = drives::is_first_start(&paths);
    if is_first_start {
        check_first_start(&layout, &paths)?;
    }
    let accepts_minio = setup::may_take_over(&settings, &responding, is_first_start)?;
    check_likely_mistakes(&settings, &paths, is_first_start)?;
    node::initial_buckets::check(&settings.environment, is_first_start)?;
    let terms = DriveRequirements {
        allow_buffered: settings.allow_buffered,
        may_be_on_root: true,
        accepts_minio,
        accepts_folders: settings.topology.drives().count() == 1,
        is_shared: false,
    };
    let mut examination = drives::examine_with(&paths, terms)?;
    examination.drives.iter_mut().for_each(|drive| drive.file_max = file_max);
    for warning in &examination.warnings {
        tracing::warn!("{warning}");
    }
    let directories = examination.drives.iter().filter(|drive| !drives::is_previous(&drive.path));
    let directories = Vec::from_iter(directories.cloned());
    for drive in directories.iter().filter(|drive| drive.is_usable()) {
        if let Some(risk) = machine::temporary_volume(&drive.path) {
            tracing::warn!("drive {} can lose its data: {risk}", drive.path.display());
        }
    }
    // Made while the drives are still locked, so that of two first starts only one makes them.
    let credentials = match settings.credentials.clone() {
        Some(given) => given,
        None => credentials::load_or_generate(&directories, settings.surroundings)?,
    };
    let reshape =
        NodeReshape::new(layout, reshape_settings(&settings, &credentials, &directories)?);
    Ok(ServerConfig { reshape, ..server_config(settings, this, examination.drives, credentials) })
}

fn responding_paths(topology: &Topology, paths: &[PathBuf]) -> Result<Vec<PathBuf>, CommandError> {
    // A probe's thread may outlive the start, and must not receive the signal to stop.
    let signals = node::block_signals().map_err(refusal_of)?;
    hung::responding(paths, topology.nodes.len() > 1, || signals.is_pending()).ok_or_else(|| {
        CommandError::machine(
            "the node cannot start",
            "it received a stop signal while it waited for its drives to respond",
            "check dmesg for device errors, and start it again",
        )
    })
}

/// Refuses the layouts that only an existing deployment can have, on a node that has found none of its drives.
fn check_first_start(layout: &Layout, paths: &[PathBuf]) -> Result<(), CommandError> {
    let Topology { pools, nodes } = &layout.topology;
    match (layout.reshape(), &pools[..]) {
        (Some(plan), _) if nodes.len() < 2 => Err(CommandError::machine(
            "a reshape is in progress, but the drives that hold the data were not found",
            format!("they were at {}", plan.change.former_command_line()),
            format!(
                "mount them. To create a new deployment here instead, delete {RESHAPE_FILE} from each directory"
            ),
        )),
        (None, [first, _, ..])
            if first.drives.len() == 1
                && first.drives[0].node == layout.this
                && Loss::marked_at(&paths[0]).is_none() =>
        {
            Err(CommandError::usage(
                "arguments with and without ellipses are mixed",
                format!(
                    "`{}` would be a pool without parity, which only an existing drive may be",
                    first.argument
                ),
                "write every argument with an ellipsis, such as /mnt/drive{1...4}, or none. If the drive is in use, mount it",
            ))
        }
        _ => Ok(()),
    }
}

fn reshape_settings(
    settings: &Settings,
    credentials: &Credentials,
    directories: &[Drive],
) -> Result<NodeSettings, CommandError> {
    Ok(NodeSettings {
        port: settings.listen.port(),
        set_drives: wanted_set_drives(settings.environment.get("ERASURE_SET_DRIVE_COUNT"))?,
        memory_bytes: memory::given(&settings.environment)?,
        allow_buffered: settings.allow_buffered,
        is_secure: settings.certificates.is_some(),
        generated_credentials: credentials.file_and_drives(directories),
    })
}

pub(crate) fn check_likely_mistakes(
    settings: &Settings,
    paths: &[PathBuf],
    is_first_start: bool,
) -> Result<(), CommandError> {
    let mut doubts = settings.doubts.clone();
    if is_first_start {
        doubts.extend(unmounted::doubt(paths));
    }
    for warning in confirmation::enforce_checks(doubts, &settings.confirmed, is_first_start)? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// This node, and the paths of its drives.
pub(crate) fn local_paths(settings: &Settings) -> Result<(NodeIndex, Vec<PathBuf>), CommandError> {
    let this = this_node(settings)?;
    let local = settings.topology.drives().filter(|place| place.node == this);
    Ok((this, local.map(|place| place.path.clone()).collect()))
}

pub(crate) fn server_config(
    settings: Settings,
    this: NodeIndex,
    drives: Vec<Drive>,
    credentials: Credentials,
) -> ServerConfig {
    let cluster = (settings.topology.nodes.len() > 1).then(|| Cluster {
        nodes: settings.topology.nodes.clone(),
        this,
        versions: Versions::SUPPORTED,
        topology_hash: topology_hash(&settings.topology, &settings.adjustable.parity),
        topology: Arc::new(settings.topology.clone()),
        parity: settings.adjustable.parity.clone(),
        peer_key: peer_key(&credentials.user, &credentials.secret),
        peer_address: settings.peer_address,
    });
    let wrapping = settings.sealing.wrapping_keys(&credentials);
    ServerConfig {
        minio: MinioSetup::new(&settings, &credentials),
        sets: drive_slots(&settings.topology, this, drives),
        reshape: NodeReshape::new(
            Layout::given(settings.topology.clone(), this),
            NodeSettings::default(),
        ),
        cluster,
        topology: settings.topology,
        credentials,
        wrapping,
        kms: settings.kms,
        users: settings.users,
        listen: settings.listen,
        console: settings.console,
        certificates: settings.certificates,
        authorities: settings.authorities,
        adjustable: settings.adjustable,
        environment: settings.environment,
        takes_version_2: settings.takes_version_2,
        skips_md5: settings.skips_md5,
        public_metrics: settings.public_metrics,
        domains: settings.domains,
        trusted_proxies: settings.trusted_proxies,
        public_url: settings.public_url,
        output: settings.output,
    }
}

fn this_node(settings: &Settings) -> Result<NodeIndex, CommandError> {
    if settings.topology.nodes.is_empty() {
        return Ok(NodeIndex(0));
    }
    let listening = Listening { clients: settings.listen, peers: settings.peer_address };
    this_node::find(&settings.topology, listening, settings.surroundings)
}

/// `drives` are those of `this` node, in the topology's order.
pub fn drive_slots(
    topology: &Topology,
    this: NodeIndex,
    drives: Vec<Drive>,
) -> Vec<Vec<DriveSlot>> {
    let mut drives = drives.into_iter();
    let mut slot = |place: &DriveEndpoint| match place.node == this {
        true => DriveSlot::Here(drives.next().expect("every drive of this node was examined")),
        false => DriveSlot::There(place.node),
    };
    topology.sets().map(|set| set.iter().map(&mut slot).collect()).collect()
}

/// Serves until a stop is requested.
pub fn serve(config: ServerConfig) -> Result<ExitAction, CommandError> {
    let memory = memory_budget(&config)?;
    let node = node_config(&config, memory);
    let announce = move |in_effect: &DynamicConfig| {
        let adjustable = in_effect.clone();
        banner::announce(&ServerConfig { adjustable, ..config.clone() }, memory);
    };
    node::run(node, announce).map_err(refusal_of)
}

pub(crate) fn memory_budget(config: &ServerConfig) -> Result<memory::Budget, CommandError> {
    // Cores share the processors, if these are fewer.
    let number = |text: &str| text.parse().ok().filter(|cores: &u16| *cores > 0);
    let cores =
        parse_or_warn(&config.environment, "CORES", number).unwrap_or_else(machine::default_cores);
    let here = config.sets.iter().flatten().filter(|slot| matches!(slot, DriveSlot::Here(_)));
    let given = memory::given(&config.environment)?;
    let memory = memory::Budget::of(given, machine::usable_memory(), cores, here.count())?;
    if memory.cores < cores {
        tracing::warn!(
            "memory suffices for {} of {cores} cores: raise BASALT_MEMORY to use all",
            memory.cores
        );
    }
    Ok(memory)
}

pub(crate) fn node_config(config: &ServerConfig, memory: memory::Budget) -> NodeConfig {
    let shared_memory = SharedMemory::new(memory.pool_bytes());
    let set_drives = config.sets.iter().map(Vec::len).collect();
    let basis = BaseConfig::new(set_drives, config.environment.clone());
    NodeConfig {
        sets: config.sets.clone(),
        names: names(&config.topology.located()),
        reshape: Arc::clone(&config.reshape),
        pool_arguments: config.topology.pools.iter().map(|pool| pool.argument.clone()).collect(),
        pool_sets: config.topology.pools.iter().map(|pool| pool.sets().len()).collect(),
        cluster: config.cluster.clone(),
        address: config.listen,
        certificates: config.certificates.clone(),
        authorities: config.authorities.clone(),
        cores: memory.cores,
        memory_bytes: memory.bytes,
        connections_bytes: memory.connections_bytes(),
        arena_bytes: memory.arena_bytes,
        index_bytes: memory.index_bytes,
        shared_memory: shared_memory.clone(),
        settings: server::ServerSettings {
            credentials: users::Credentials::new(
                &config.credentials.user,
                &config.credentials.secret,
            ),
            wrapping: config.wrapping.clone(),
            base_config: Arc::new(basis),
            users: config.users.clone(),
            region: config.adjustable.region.clone(),
            takes_version_2: config.takes_version_2,
            skips_md5: config.skips_md5,
            scheme: config.scheme(),
            host_id: host_id(),
            timeouts: timeouts::ConnectionTimeouts::default(),
            request_bytes: memory.request_bytes(),
            admin_memory: basalt_admin::api::AdminMemory::new(memory.import_bytes()),
            spool: spool::Spool::in_temporary_directory(shared_memory),
            throttle: throttle::Throttle::new(
                config.cluster.as_ref().map_or(1, |all| all.nodes.len()),
            ),
            domains: config.domains.clone(),
            trusted_proxies: config.trusted_proxies.clone(),
            public_url: config.public_url.clone(),
            console: config.console.clone(),
            origins: config.adjustable.origins.clone(),
        },
        public_metrics: config.public_metrics,
        adjustable: config.adjustable.clone(),
        minio: config.minio.clone(),
        kms: config.kms.clone(),
    }
}

fn names(topology: &Topology) -> Vec<Vec<String>> {
    let of_set = |set: &[DriveEndpoint]| set.iter().map(|place| topology.name(place)).collect();
    topology.sets().map(of_set).collect()
}

/// Identifies this server in responses without revealing its host name.
fn host_id() -> String {
    let name = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
    Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn refusal_of(failure: StartFailure) -> CommandError {
    let cause = failure.to_string();
    match failure {
        StartFailure::Cores(StartError::Refused(limit)) => {
            CommandError::machine("the cores cannot start", limit.reason, limit.remedy)
        }
        StartFailure::Cores(_) => CommandError::machine(
            "the cores cannot start",
            cause,
            "give the process more memory, threads, processors or open files, as the cause says",
        ),
        StartFailure::Formation(refusal) => CommandError::machine(
            "the drives do not match the formatted layout",
            cause,
            match leaves_data_unreachable(&refusal) {
                true => format!(
                    "{}. As a last resort, {}",
                    formation_remedy(&refusal),
                    basalt_cluster::LAST_RESORT
                ),
                false => formation_remedy(&refusal).to_owned(),
            },
        ),
        StartFailure::Drive { drive, error: Error::Refused { reason, remedy, .. } } => {
            CommandError::machine(format!("{drive} cannot be formatted"), reason, remedy)
        }
        StartFailure::Drive { drive, error: Error::Full { free_bytes, .. } } => {
            CommandError::machine(
                format!("{drive} cannot be formatted"),
                format!("its volume has only {} MiB free for it", free_bytes >> 20),
                "free or add space: each drive needs at least 40 MiB",
            )
        }
        StartFailure::Drive { drive, error } => CommandError::machine(
            format!("{drive} cannot be formatted"),
            error.to_string(),
            "check the drive and its file system (see dmesg for device errors)",
        ),
        StartFailure::Address { address, .. } => CommandError::machine(
            format!("cannot serve on {address}"),
            cause,
            "stop the process that uses the port, or choose another address with --address",
        ),
        StartFailure::CoreFailed(_) => CommandError::machine(
            "the node stopped unexpectedly",
            cause,
            "this is a defect: start it again, and report the log lines before this one",
        ),
        StartFailure::Takeover(refusal) => refusal,
        StartFailure::Signals(_) | StartFailure::Thread(_) => CommandError::machine(
            "the node cannot start",
            cause,
            "check the limits of the process (ulimit -a)",
        ),
    }
}

/// Whether the drives may have objects that no command line can serve. A refused new pool has none.
fn leaves_data_unreachable(refusal: &FormationRefusal) -> bool {
    !matches!(
        refusal,
        FormationRefusal::NotAllBlank { occasion: FormatReason::NewPool, .. }
            | FormationRefusal::WrongPosition { .. }
            | FormationRefusal::TooFewToAdd { .. }
            | FormationRefusal::AfterBackup { .. }
            | FormationRefusal::OtherPool { .. }
    )
}

fn formation_remedy(refusal: &FormationRefusal) -> &'static str {
    match refusal {
        FormationRefusal::NotAllBlank { occasion: FormatReason::FirstStart, .. } => {
            "fix that drive. If the drives were in use before, keep their contents: the server \
             assumes a first start only because none of them can be read"
        }
        FormationRefusal::NotAllBlank { occasion: FormatReason::NewPool, .. } => {
            "name unused drives for the new pool, or start without the pool. Its directories must \
             exist. During a reshape, the former command line starts without it"
        }
        FormationRefusal::WrongPosition { .. } => {
            "leave the existing arguments unchanged, and append one argument with the drives of \
             the new pool. To change the drives of a pool, use `basalt admin reshape`"
        }
        FormationRefusal::TooFewToAdd { .. } => {
            "make the drives of that set available, or start without the new pool until they are"
        }
        FormationRefusal::FewerSets { .. } | FormationRefusal::OtherOrder { .. } => {
            "name every pool in the order in which they were added, beginning with those of the \
             first start. Leave a pool out only after `mc admin decommission status` shows it \
             as complete. After a restore, use the command line from the time of the backup. To \
             change the drives of a pool, use `basalt admin reshape`"
        }
        FormationRefusal::AfterBackup { .. } => {
            "restore every drive of the backup, and start every node with the command line from \
             its time. The restored drives need nothing from the later pool. Empty its drives before you add them again, or first \
             copy their objects out with `basalt export`"
        }
        FormationRefusal::OtherPool { .. } => {
            "name the pool that was added since the restore. Empty the other pool's drives before \
             you add them again, or first copy their objects out with `basalt export`"
        }
        FormationRefusal::Uncounted { .. } => {
            "if that set is new, start once without its pool, on all drives, and add it afterwards; \
             if it is not, put its drives back"
        }
        FormationRefusal::SeveralDeployments { .. } => {
            "name the drives of one deployment only, in the order in which they were formatted"
        }
        FormationRefusal::OtherSetSize { .. } => {
            "name the drives of each pool as when it was formatted, with the same \
             BASALT_ERASURE_SET_DRIVE_COUNT if that was set. After a restore, that is the command \
             line from the time of the backup. Then change a pool's drives with \
             `basalt admin reshape`, or add new drives as a separate pool, in an argument after the others"
        }
    }
}
