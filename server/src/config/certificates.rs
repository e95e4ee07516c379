//! Decides whether a node serves HTTPS. An operator who provides certificates or names their
//! directory expects HTTPS, so a silent fallback to HTTP would expose data.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use basalt_config::confirmation::{LikelyMistake, StartupCheck};
use basalt_config::error::CommandError;
use basalt_config::topology::Topology;
use basalt_config::topology::node_address::Scheme;
use basalt_transport::certificates::{AUTHORITIES, Certificates, TrustRoots};

/// Files of a directory that a message names.
const NAMES_SHOWN: usize = 6;

/// Finds the certificates in the given directory, or else in MinIO's default directory.
pub(super) fn find(
    given: Option<&Path>,
    home: Option<&PathBuf>,
) -> Result<(Option<Certificates>, TrustRoots), CommandError> {
    let default = || home.map(|home| home.join(".minio/certs"));
    if let Some(directory) = given.filter(|directory| !directory.is_dir()) {
        return Err(CommandError::usage(
            format!("there are no certificates in {}", directory.display()),
            "it is not a directory",
            "name the directory that holds public.crt and private.key, or leave --certs-dir out",
        ));
    }
    let directory = given.map(Path::to_path_buf).or_else(default);
    let authorities = directory.as_deref().map_or_else(TrustRoots::default, TrustRoots::of);
    let Some(found) = directory.as_deref().and_then(Certificates::find) else {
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

/// Checks a `--certs-dir` without a key pair. A directory with only CA certificates is accepted.
/// Format 1 builds used an empty one to select HTTP, so it does not stop a node that has formatted
/// drives.
pub(super) fn check_http_is_meant(
    directory: &Path,
    warnings: &mut Vec<String>,
) -> Result<Option<LikelyMistake>, CommandError> {
    let what = format!("there are no public.crt and private.key in {}", directory.display());
    let held = names(directory);
    if held == [AUTHORITIES] && !names(&directory.join(AUTHORITIES)).is_empty() {
        warnings.push(format!("{what}, only CA certificates: HTTP is served, not HTTPS"));
        return Ok(None);
    }
    let is_empty = held.iter().all(|name| name == AUTHORITIES);
    let held = match held.len() {
        0 => "nothing".to_owned(),
        1..=NAMES_SHOWN => held.join(", "),
        _ => format!("{} and more", held[..NAMES_SHOWN].join(", ")),
    };
    let question = CommandError::usage(
        format!("{what}: is plain HTTP intended?"),
        format!("--certs-dir asks for HTTPS, and the directory holds {held}"),
        "put the certificate (fullchain.pem, tls.crt) there as public.crt and its key \
         (privkey.pem, tls.key) as private.key; symbolic links are accepted",
    );
    let matter = StartupCheck::PlainHttp;
    if is_empty {
        Ok(Some(LikelyMistake { matter, question }))
    } else {
        Err(matter.unconfirmed(question))
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
    names.sort_unstable();
    names
}
