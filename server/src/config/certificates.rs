//! Decides whether a node serves HTTPS. Charts name a certificate directory even without TLS, so a
//! missing or empty one means HTTP, with a warning. Any other sign that HTTPS is expected stops the
//! start, because a fallback to HTTP would expose data.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use basalt_config::confirmation::StartupCheck;
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::topology::Topology;
use basalt_config::topology::node_address::Scheme;
use basalt_transport::certificates::{AUTHORITIES, Certificates, TrustRoots};

use super::{CertsDir, Launch};

/// Files of a directory that a message names.
const NAMES_SHOWN: usize = 6;

/// MinIO's releases differ in where they look below `--config-dir`: in `certs`, or in itself.
pub(super) fn in_config_dir(directory: &Path) -> PathBuf {
    let below = directory.join("certs");
    let has_pair = |directory: &Path| Certificates::find(directory).is_some();
    if has_pair(&below) || (below.is_dir() && !has_pair(directory)) {
        below
    } else {
        directory.into()
    }
}

pub(super) fn find(
    certs_dir: &CertsDir,
) -> Result<(Option<Certificates>, TrustRoots), CommandError> {
    if let CertsDir::Named(directory) = certs_dir
        && directory.symlink_metadata().is_ok()
        && !directory.is_dir()
    {
        return Err(CommandError::usage(
            format!("there are no certificates in {}", directory.display()),
            "it is not a directory",
            "name the directory that holds public.crt and private.key, or leave --certs-dir out",
        ));
    }
    let authorities = certs_dir.path().map_or_else(TrustRoots::default, TrustRoots::of);
    let Some(found) = certs_dir.path().and_then(Certificates::find) else {
        return Ok((None, authorities));
    };
    found.load().map(|_| (Some(found), authorities)).map_err(|error| {
        let remedy = match barrier(&error.file) {
            Some(path) => format!(
                "run the server as the owner of {}, or give this user read access with chown or \
                 chmod",
                path.display()
            ),
            None => error.remedy.to_owned(),
        };
        CommandError::usage(format!("{} cannot be used", error.file.display()), error.cause, remedy)
    })
}

/// What keeps this user from reading a file: that itself, or a directory above it.
fn barrier(file: &Path) -> Option<&Path> {
    let is_denied = fs::File::open(file).err()?.kind() == ErrorKind::PermissionDenied;
    file.ancestors().find(|path| is_denied && path.symlink_metadata().is_ok())
}

/// Checks that the scheme of the drive URLs agrees with the certificates: clients and peers use the
/// same scheme.
pub(super) fn check_scheme(
    topology: &Topology,
    certificates: Option<&Certificates>,
) -> Result<(), CommandError> {
    let Some(node) = topology.nodes.first() else { return Ok(()) };
    match (node.scheme, certificates) {
        (Scheme::Http, None) | (Scheme::Https, Some(_)) => Ok(()),
        (Scheme::Https, None) => Err(CommandError::usage(
            "the drive URLs use https, but this node cannot serve HTTPS",
            "there is no certificate on this machine",
            "put public.crt and private.key into a directory and name it with --certs-dir, or write \
             http",
        )),
        (Scheme::Http, Some(_)) => Err(CommandError::usage(
            "the drive URLs use http, but this node serves HTTPS",
            "there is a certificate on this machine",
            "write https in every URL, or name a directory without certificates with --certs-dir",
        )),
    }
}

/// Checks a node that has no certificate and will serve HTTP.
pub(super) fn check_http_is_meant(
    Launch { certs_dir, is_bitnami, .. }: &Launch,
    topology: &Topology,
    environment: &Environment,
    warnings: &mut Vec<String>,
) -> Result<(), CommandError> {
    let refusal = |what: String, cause: String| {
        let remedy = "put the certificate (fullchain.pem, tls.crt) into the certificate directory \
                      as public.crt and its key (privkey.pem, tls.key) as private.key; symbolic \
                      links are accepted";
        Err(StartupCheck::PlainHttp.unconfirmed(CommandError::usage(what, cause, remedy)))
    };
    if let Some(scheme) =
        environment.get("SCHEME").filter(|it| it.value.eq_ignore_ascii_case("https"))
    {
        let directory = certs_dir.path().unwrap_or(Path::new("--certs-dir")).display();
        let cause = format!("there are no public.crt and private.key in {directory}");
        if *is_bitnami || scheme.name.starts_with("BASALT_") {
            return refusal(format!("{} asks for HTTPS", scheme.name), cause);
        }
        warnings.push(format!("{} is set to https, but HTTP is served: {cause}", scheme.name));
    }
    let CertsDir::Named(directory) = certs_dir else { return Ok(()) };
    let what = format!("there are no public.crt and private.key in {}", directory.display());
    let held = names(directory);
    if held == [AUTHORITIES] && !names(&directory.join(AUTHORITIES)).is_empty() {
        warnings.push(format!("{what}, only CA certificates: HTTP is served, not HTTPS"));
        return Ok(());
    }
    // Drive URLs have already chosen the scheme.
    if held.iter().all(|name| name == AUTHORITIES || name == "lost+found")
        || !topology.nodes.is_empty()
    {
        warnings.push(format!("{what}: HTTP is served, not HTTPS"));
        return Ok(());
    }
    let held = match held.len() {
        ..=NAMES_SHOWN => held.join(", "),
        _ => format!("{} and more", held[..NAMES_SHOWN].join(", ")),
    };
    let cause = format!("--certs-dir asks for HTTPS, and the directory holds {held}");
    refusal(format!("{what}: is plain HTTP intended?"), cause)
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
    names.sort_unstable();
    names
}
