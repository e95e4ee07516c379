//! The root credentials: read from the environment, or generated at the first start and stored in a
//! file.
//!
//! The file is `.basalt-root-NAME` beside the first drive, where NAME is the drive directory's
//! name, and has mode 0600. It contains two shell assignments, so it can be sourced or used as a
//! unit's environment file. It is never overwritten, and never created in /dev, where a reboot
//! would lose it.
//!
//! In a container, the directory beside a volume is removed with the container and may not be
//! writable. There, each drive that is a volume holds a copy named `.basalt-root`. So does each drive
//! of a user who may not write beside the first. Otherwise the file stays off the drives, because
//! the credentials decrypt the secrets that are stored on them.

pub(crate) mod existing;
pub mod wrapping_keys;

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_cluster::drives::{Drive, ROOT_CREDENTIALS_FILE, device, hung, is_mounted};
use basalt_config::environment::{Environment, Variable, file};
use basalt_config::error::CommandError;
use basalt_config::topology::this_node::HostEnvironment;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

const USER_CHARACTERS_MIN: usize = 3;
const SECRET_CHARACTERS_MIN: usize = 8;
/// Omits 0, 1, l and o, which are easily confused. With 32 characters, five random bits choose one
/// without bias.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// 40 and 160 bits of entropy.
const GENERATED_USER_CHARACTERS: usize = 8;
const GENERATED_SECRET_CHARACTERS: usize = 32;
const USER: &str = "BASALT_ROOT_USER";
const SECRET: &str = "BASALT_ROOT_PASSWORD";
/// MinIO's default, and therefore an attacker's first guess on any server.
const NOTORIOUS: &str = "minioadmin";

#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub secret: String,
    pub origin: Origin,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Environment,
    /// A generated credentials file; `fresh` if this start created it.
    File {
        path: PathBuf,
        fresh: bool,
    },
}

impl Credentials {
    /// For generated credentials: their file, and those of `drives` through which a start finds them.
    pub(crate) fn file_and_drives(&self, drives: &[Drive]) -> Option<(PathBuf, Vec<PathBuf>)> {
        let Origin::File { path, .. } = &self.origin else { return None };
        let has_file = |drive: &PathBuf| {
            file_beside(drive).exists()
                || !hung::is_hung(drive) && drive.join(ROOT_CREDENTIALS_FILE).exists()
        };
        Some((
            path.clone(),
            drives.iter().map(|drive| drive.path.clone()).filter(has_file).collect(),
        ))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials of {} from {:?}", self.user, self.origin)
    }
}

/// The root credentials in the environment.
#[derive(Debug)]
pub struct EnvCredentials {
    pub credentials: Option<Credentials>,
    pub warnings: Vec<String>,
}

pub fn from_environment(environment: &Environment) -> Result<EnvCredentials, CommandError> {
    let user = environment.get_or_file("ROOT_USER")?;
    let secret = environment.get_or_file("ROOT_PASSWORD")?;
    let mut warnings = Vec::new();
    let (user, secret) = match (user, secret) {
        (None, None) => {
            let old = (environment.get("ACCESS_KEY"), environment.get("SECRET_KEY"));
            if let (Some(user), Some(secret)) = &old {
                warnings.push(format!(
                    "{} and {} are deprecated; set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD",
                    user.name, secret.name
                ));
            }
            old
        }
        new => new,
    };
    let (user, secret) = match (user, secret) {
        (None, None) => return Ok(EnvCredentials { credentials: None, warnings }),
        (Some(user), None) => return Err(half(&user.name, "the secret is not")),
        (None, Some(secret)) => return Err(half(&secret.name, "the user name is not")),
        (Some(user), Some(secret)) => (user, secret),
    };
    check(&user, &secret)?;
    if user.value == NOTORIOUS && secret.value == NOTORIOUS {
        warnings.push(format!(
            "the root user is {NOTORIOUS} with the secret {NOTORIOUS}, a well-known default; \
             change it before others can reach this server"
        ));
    }
    let (user, secret) = (user.value.to_owned(), secret.value.to_owned());
    let credentials = Some(Credentials { user, secret, origin: Origin::Environment });
    Ok(EnvCredentials { credentials, warnings })
}

fn half(given: &str, missing: &str) -> CommandError {
    CommandError::usage(
        "the root credentials are incomplete",
        format!("{given} is set, {missing}"),
        "set both BASALT_ROOT_USER and BASALT_ROOT_PASSWORD, or neither",
    )
}

fn check(user: &Variable<'_>, secret: &Variable<'_>) -> Result<(), CommandError> {
    let too_short = |text: &Variable<'_>, characters_min: usize| {
        CommandError::usage(
            format!("{} is too short", text.name),
            format!("it has fewer than {characters_min} characters"),
            format!("choose one of {characters_min} characters or more"),
        )
    };
    if user.value.chars().count() < USER_CHARACTERS_MIN {
        return Err(too_short(user, USER_CHARACTERS_MIN));
    }
    if secret.value.chars().count() < SECRET_CHARACTERS_MIN {
        return Err(too_short(secret, SECRET_CHARACTERS_MIN));
    }
    if user.value.contains(['=', ',']) {
        return Err(CommandError::usage(
            format!("{} contains = or ,", user.name),
            "both characters are separators in the Authorization header",
            "choose a name without them",
        ));
    }
    Ok(())
}

/// Loads the credentials that this node generated earlier, or generates new ones.
pub fn load_or_generate(
    drives: &[Drive],
    host: HostEnvironment,
) -> Result<Credentials, CommandError> {
    let is_container = host == HostEnvironment::Containers;
    let is_confined = !may_write_beside(&drives[0].path);
    let holds_copy = |drive: &&Drive| {
        drive.is_usable()
            && drive.path.is_dir()
            && (is_confined || is_container && is_mounted(&drive.path))
    };
    let path = |drive: &Drive| drive.path.clone();
    let volumes = Vec::from_iter(drives.iter().filter(holds_copy).map(path));
    let credentials = load_or_generate_on(&Vec::from_iter(drives.iter().map(path)), &volumes)?;
    if let (true, Origin::File { path, .. }) = (is_container, &credentials.origin) {
        let path = path.display();
        tracing::info!(
            "the generated root credentials are in {path}; to get them: docker cp CONTAINER:{path} ."
        );
    }
    Ok(credentials)
}

fn may_write_beside(drive: &Path) -> bool {
    let access = |parent| accessat(CWD, parent, Access::WRITE_OK, AtFlags::EACCESS);
    !matches!(drive.parent().map(access), Some(Err(Errno::ACCESS | Errno::ROFS)))
}

/// `volumes` are the drives that hold a copy, unless the credentials are stored beside a drive.
fn load_or_generate_on(
    drives: &[PathBuf],
    volumes: &[PathBuf],
) -> Result<Credentials, CommandError> {
    let (hung, responding): (Vec<_>, Vec<_>) = drives.iter().partition(|it| hung::is_hung(it));
    // The drives may be in another order than at the first start. If there are files both inside and beside
    // a drive, the one inside is the original.
    let inside = responding.iter().map(|drive| drive.join(ROOT_CREDENTIALS_FILE));
    let inside = Vec::from_iter(inside.filter(|path| path.exists()));
    let beside = drives.iter().map(|drive| file_beside(drive)).find(|path| path.exists());
    let credentials = match (&inside[..], beside, volumes.first(), hung.first()) {
        ([_, ..], beside, ..) => load_copies(&inside, beside.as_deref())?,
        ([], Some(beside), ..) => return load(&beside),
        ([], None, None, _) => return kept_or_made_beside(&drives[0]),
        ([], None, Some(_), Some(hung)) => {
            return Err(CommandError::machine(
                "the generated root credentials cannot be found",
                format!("they may be on {}, which does not respond", hung.display()),
                "make that drive available, or set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD",
            ));
        }
        ([], None, Some(first), None) => kept_or_made(&first.join(ROOT_CREDENTIALS_FILE))?,
    };
    let copies = volumes.iter().map(|drive| drive.join(ROOT_CREDENTIALS_FILE));
    for path in copies.filter(|path| !path.exists()) {
        // A drive that cannot be written does not stop the start. The node reports it when it opens it.
        let _ = store(&credentials, &path);
    }
    Ok(credentials)
}

/// Returns the first usable one of `copies`, and warns about each file that differs from it.
fn load_copies(copies: &[PathBuf], beside: Option<&Path>) -> Result<Credentials, CommandError> {
    let chosen = copies.iter().map(|path| load(path)).reduce(|first, next| match next {
        Ok(_) if first.is_err() => next,
        _ => first,
    });
    let chosen = chosen.expect("there is a copy")?;
    for path in copies.iter().map(PathBuf::as_path).chain(beside) {
        let cause = match load(path) {
            Ok(other) if (&other.user, &other.secret) == (&chosen.user, &chosen.secret) => continue,
            Ok(_) => "it holds other credentials".to_owned(),
            Err(error) => error.cause,
        };
        tracing::warn!(file = %path.display(), cause, "this file of generated root credentials is ignored");
    }
    Ok(chosen)
}

fn kept_or_made_beside(first_drive: &Path) -> Result<Credentials, CommandError> {
    if device::is_device_path(first_drive) && device::is_among_devices(first_drive) {
        return Err(CommandError::usage(
            "the root credentials are not set",
            format!(
                "{} is a device, so generated credentials cannot be stored beside it",
                first_drive.display()
            ),
            "set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD",
        ));
    }
    kept_or_made(&file_beside(first_drive))
}

fn kept_or_made(path: &Path) -> Result<Credentials, CommandError> {
    match fs::metadata(path) {
        Ok(_) => load(path),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            make(path).map_err(|error| unusable(path, &error))
        }
        Err(error) => Err(unusable(path, &error)),
    }
}

fn unusable(path: &Path, error: &io::Error) -> CommandError {
    CommandError::machine(
        format!("the root credentials in {} cannot be written or read", path.display()),
        error.to_string(),
        "make its directory writable for the user that the server runs as, or set \
         BASALT_ROOT_USER and BASALT_ROOT_PASSWORD",
    )
}

fn load(path: &Path) -> Result<Credentials, CommandError> {
    let text = fs::read(path).map_err(|error| unusable(path, &error))?;
    let mode = fs::metadata(path).map_err(|error| unusable(path, &error))?.mode() & 0o777;
    // Kubernetes gives the pod's group access to every file on a volume.
    let forbidden = if path.ends_with(ROOT_CREDENTIALS_FILE) { 0o007 } else { 0o077 };
    if mode & forbidden != 0 {
        return Err(CommandError::machine(
            format!("the root credentials in {} are not private", path.display()),
            format!("its mode is {mode:04o}, so others on this machine can read the secret"),
            format!(
                "chmod 600 {}; if others may have read it, delete it and any copies on other drives to generate new credentials",
                path.display()
            ),
        ));
    }
    parse(&text, path).map_err(|cause| {
        CommandError::machine(
            format!("the root credentials in {} cannot be parsed", path.display()),
            cause,
            "restore the file, or delete it and any copies on other drives to generate new credentials",
        )
    })
}

fn file_beside(first_drive: &Path) -> PathBuf {
    let name = first_drive.file_name().unwrap_or_default().to_string_lossy();
    first_drive.with_file_name(format!(".basalt-root-{name}"))
}

fn parse(text: &[u8], path: &Path) -> Result<Credentials, String> {
    let assignments = file::assignments(text)?;
    let value = |name: &str, characters_min| {
        let found = assignments.iter().find(|(assigned, _)| assigned == name);
        let value = found.map(|(_, given)| given.text.clone());
        value.filter(|value| value.len() >= characters_min).ok_or_else(|| {
            format!("it has no line {name}=… with {characters_min} characters or more")
        })
    };
    let (user, secret) = (value(USER, USER_CHARACTERS_MIN)?, value(SECRET, SECRET_CHARACTERS_MIN)?);
    let origin = Origin::File { path: path.to_path_buf(), fresh: false };
    Ok(Credentials { user, secret, origin })
}

fn make(path: &Path) -> io::Result<Credentials> {
    let credentials = Credentials {
        user: format!("root-{}", random_text(GENERATED_USER_CHARACTERS)?),
        secret: random_text(GENERATED_SECRET_CHARACTERS)?,
        origin: Origin::File { path: path.to_path_buf(), fresh: true },
    };
    store(&credentials, path).map(|()| credentials)
}

/// After a crash, the file is complete or missing.
fn store(Credentials { user, secret, .. }: &Credentials, path: &Path) -> io::Result<()> {
    let text = format!("# Root user of a Basalt deployment.\n{USER}={user}\n{SECRET}={secret}\n");
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = PathBuf::from(temporary);
    deletion::remove_file(&temporary, Grounds::OwnFile)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    deletion::replace(&temporary, path, Grounds::OwnFile)?;
    sync_directory(path.parent().unwrap_or(Path::new("/")))
}

fn random_text(characters: usize) -> io::Result<String> {
    let mut bytes = vec![0; characters];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes.into_iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect())
}

#[cfg(test)]
mod tests;
