//! Chooses the drives, listen addresses and certificate directory among their sources.
//!
//! As in MinIO, the file of `--config` overrides flags and variables. Release 0.2.0 ignored
//! `MINIO_CONFIG`, so the file of that variable yields to an existing deployment. The variables of
//! Bitnami's image replace a whole command line, so they apply only if no other source names
//! drives.

use std::path::{Path, PathBuf};

use basalt_cluster::drives::is_first_start;
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::topology::{self, Topology};

use super::file::{self, ConfigFile};
use super::{arguments, bitnami, certificates};
use crate::cli::{GlobalFlags, Server};
use crate::credentials::{self, EnvCredentials};

/// For comparing the paths of drives, which do not depend on it.
const ANY_PORT: u16 = 9000;

pub struct Launch {
    drives: Drives,
    pub address: Option<String>,
    pub console_address: Option<String>,
    pub certs_dir: CertsDir,
    /// The drives come from the variables of Bitnami's image.
    pub(super) is_bitnami: bool,
}

enum Drives {
    Arguments(Vec<String>),
    File(ConfigFile),
}

/// Where certificates are looked for.
pub enum CertsDir {
    /// The operator named it, and probably expects HTTPS.
    Named(PathBuf),
    Default(Option<PathBuf>),
}

impl CertsDir {
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Named(directory) => Some(directory),
            Self::Default(directory) => directory.as_deref(),
        }
    }
}

impl Launch {
    pub fn decide(
        server: &Server,
        global: &GlobalFlags,
        environment: &Environment,
        working_directory: &Path,
        warnings: &mut Vec<String>,
    ) -> Result<Self, CommandError> {
        let given = |flag: &Option<String>, name| {
            let flag = flag.clone().filter(|flag| !flag.is_empty());
            flag.or_else(|| environment.get(name).map(|variable| variable.value.to_owned()))
        };
        let mut address = given(&server.address, "ADDRESS");
        let mut console_address = given(&server.console_address, "CONSOLE_ADDRESS");
        let mut named_certs = global.certs_dir.clone();
        let mut default_certs = server.config_dir.as_deref().map(certificates::in_config_dir);

        let mut is_bitnami = false;
        let mut arguments = arguments::decide(server, environment, working_directory, warnings);
        let is_named =
            !server.drives.is_empty() || environment.first_of(&arguments::VARIABLES).is_some();
        let file = match (
            server.config.as_deref().filter(|path| !path.is_empty()),
            environment.get("CONFIG"),
        ) {
            (Some(path), _) => Some(ConfigFile::read(path.as_ref(), warnings)?),
            (None, None) => None,
            (None, Some(_)) if server.rescue && !server.drives.is_empty() => None,
            (None, Some(variable)) => {
                let path = Path::new(variable.value);
                let file = ConfigFile::read(path, warnings);
                let is_missing = is_named && matches!(path.try_exists(), Ok(false));
                let reason = match is_missing {
                    true => Some("its file does not exist"),
                    false => reason_to_keep(
                        &arguments,
                        file.as_ref().ok(),
                        environment,
                        working_directory,
                    ),
                };
                match reason {
                    None => Some(file?),
                    Some(reason) => {
                        let name = variable.name;
                        warnings.push(format!(
                            "{name} does not replace the drives named elsewhere: {reason}"
                        ));
                        // Ignoring this field could turn HTTPS into HTTP.
                        named_certs = named_certs.or(file.ok().and_then(|file| file.certs_dir));
                        None
                    }
                }
            }
        };

        let drives = if let Some(file) = file {
            if is_named {
                let path = file.path.display();
                warnings.push(format!("the pools in {path} override the drives named elsewhere"));
            }
            address = file.address.clone().or(address);
            console_address = file.console_address.clone().or(console_address);
            named_certs = file.certs_dir.clone().or(named_certs);
            bitnami::warn_if_set(environment, warnings);
            Drives::File(file)
        } else {
            if !arguments.is_empty() {
                bitnami::warn_if_set(environment, warnings);
            } else if let Some(bitnami) = bitnami::CommandLine::of(environment)? {
                is_bitnami = true;
                arguments = bitnami.drives;
                address = address.or(Some(bitnami.address));
                console_address = console_address.or(Some(bitnami.console_address));
                named_certs = named_certs.or(bitnami.named_certs);
                default_certs = default_certs.or(bitnami.default_certs);
            }
            Drives::Arguments(arguments)
        };

        let in_home = || environment.home().map(|home| home.join(".minio/certs"));
        let certs_dir = match named_certs {
            Some(directory) => CertsDir::Named(directory),
            None => CertsDir::Default(default_certs.or_else(in_home)),
        };
        Ok(Self { drives, address, console_address, certs_dir, is_bitnami })
    }

    /// The drives as they are written, before their patterns are expanded.
    pub(crate) fn drive_words(&self) -> Vec<String> {
        match &self.drives {
            Drives::Arguments(arguments) => arguments.clone(),
            Drives::File(file) => {
                let entries = file.pools.iter().flat_map(|pool| &pool.entries);
                entries.map(|entry| entry.value.clone()).collect()
            }
        }
    }

    /// `default_port` is that of drive URLs without one.
    pub(crate) fn topology(
        &self,
        environment: &Environment,
        working_directory: &Path,
        default_port: u16,
    ) -> Result<Topology, CommandError> {
        let set_drives = topology::wanted_set_drives(environment.get("ERASURE_SET_DRIVE_COUNT"))?;
        match &self.drives {
            Drives::Arguments(arguments) => {
                Topology::parse(arguments, set_drives, working_directory, default_port)
            }
            Drives::File(ConfigFile { pools, path, .. }) => {
                Topology::of_lists(pools, set_drives, working_directory, default_port)
                    .map_err(|error| file::locate(path, error))
            }
        }
    }

    /// Unlike the file's other fields, its root credentials yield to the environment.
    pub(super) fn credentials(
        &self,
        environment: &Environment,
    ) -> Result<EnvCredentials, CommandError> {
        let found = credentials::from_environment(environment)?;
        match &self.drives {
            Drives::File(file) if found.credentials.is_none() => {
                credentials::from_environment(&environment.over(file.root_variables()))
            }
            _ => Ok(found),
        }
    }
}

/// Why the drives in `arguments` stay in use although `MINIO_CONFIG` names a file.
fn reason_to_keep(
    arguments: &[String],
    file: Option<&ConfigFile>,
    environment: &Environment,
    working_directory: &Path,
) -> Option<&'static str> {
    let paths =
        |topology: Topology| Vec::from_iter(topology.drives().map(|drive| drive.path.clone()));
    let set_drives =
        topology::wanted_set_drives(environment.get("ERASURE_SET_DRIVE_COUNT")).ok()?;
    let named = paths(Topology::parse(arguments, set_drives, working_directory, ANY_PORT).ok()?);
    if !is_first_start(&named) {
        return Some("they hold a deployment");
    }
    // Formatting a drive of both lists would make the next start choose differently.
    let listed =
        paths(Topology::of_lists(&file?.pools, set_drives, working_directory, ANY_PORT).ok()?);
    listed
        .iter()
        .any(|path| named.contains(path))
        .then_some("its file lists some of the same paths")
}

#[cfg(test)]
mod tests;
