//! Builds the command line that the scripts of Bitnami's MinIO image derive from their variables.

use std::path::PathBuf;

use basalt_config::environment::{Environment, Variable};
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;

const DATA_DIR: &str = "/bitnami/minio/data";
const CERTS_DIR: &str = "/certs";
const UNUSED_REASON: &str = "Bitnami's variables apply only if no other drives are named";

/// `SCHEME` is not among them, because `BASALT_SCHEME` applies with any drives.
const VARIABLES: [&str; 6] = [
    "API_PORT_NUMBER",
    "CERTS_DIR",
    "CONSOLE_PORT_NUMBER",
    "DATA_DIR",
    "DISTRIBUTED_MODE_ENABLED",
    "DISTRIBUTED_NODES",
];

pub(super) struct CommandLine {
    pub(super) drives: Vec<String>,
    pub(super) address: String,
    pub(super) console_address: String,
    pub(super) named_certs: Option<PathBuf>,
    pub(super) default_certs: Option<PathBuf>,
}

impl CommandLine {
    /// `None` if the variables name no drives.
    pub(super) fn of(environment: &Environment) -> Result<Option<Self>, CommandError> {
        let value = |name| environment.get(name).map(|variable| variable.value);
        let api_port = port(environment, "API_PORT_NUMBER", 9000)?;
        let scheme = match environment.get("SCHEME") {
            None => "http",
            Some(given) => ["http", "https"]
                .into_iter()
                .find(|scheme| given.value.eq_ignore_ascii_case(scheme))
                .ok_or_else(|| invalid(&given, "it is not a scheme", "set it to http or https"))?,
        };
        let drives = match (distributed_nodes(environment)?, value("DATA_DIR")) {
            (None, None) => return Ok(None),
            (None, Some(directory)) => vec![directory.to_owned()],
            (Some(nodes), directory) => {
                let directory = directory.unwrap_or(DATA_DIR).trim_start_matches('/');
                let url = |node: &str| match nodes.contains("...") {
                    true => format!("{scheme}://{node}"),
                    false => format!("{scheme}://{node}:{api_port}/{directory}"),
                };
                nodes.split([',', ';', ' ']).filter(|node| !node.is_empty()).map(url).collect()
            }
        };
        Ok(Some(Self {
            drives,
            address: format!(":{api_port}"),
            console_address: format!(":{}", port(environment, "CONSOLE_PORT_NUMBER", 9001)?),
            named_certs: value("CERTS_DIR").map(PathBuf::from),
            default_certs: Some(PathBuf::from(CERTS_DIR)).filter(|directory| directory.is_dir()),
        }))
    }
}

/// For a start whose drives come from another source.
pub(super) fn warn_if_set(environment: &Environment, warnings: &mut Vec<String>) {
    let set = VARIABLES.into_iter().filter_map(|name| Some(environment.get(name)?.name));
    let names = Vec::from_iter(set).join(", ");
    if !names.is_empty() {
        warnings.push(format!(
            "set in the environment, but without effect in this release: {names} ({UNUSED_REASON})"
        ));
    }
}

/// The list of nodes, if distributed mode is enabled.
fn distributed_nodes(environment: &Environment) -> Result<Option<&str>, CommandError> {
    let Some(mode) = environment.get("DISTRIBUTED_MODE_ENABLED") else { return Ok(None) };
    match (is_on(mode.value), environment.get("DISTRIBUTED_NODES")) {
        (Ok(false), _) => Ok(None),
        (Ok(true), Some(nodes)) => Ok(Some(nodes.value)),
        (Ok(true), None) => {
            Err(invalid(&mode, "no nodes are named", "list them in MINIO_DISTRIBUTED_NODES"))
        }
        (Err(_), _) => Err(invalid(&mode, "it is neither yes nor no", "set it to yes or no")),
    }
}

fn port(environment: &Environment, name: &str, default: u16) -> Result<u16, CommandError> {
    let Some(variable) = environment.get(name) else { return Ok(default) };
    let port = variable.value.parse();
    port.map_err(|_| invalid(&variable, "it is not a port", "set it to a number from 1 to 65535"))
}

fn invalid(variable: &Variable<'_>, cause: &str, remedy: &str) -> CommandError {
    CommandError::usage(format!("{}={} is not valid", variable.name, variable.value), cause, remedy)
}
