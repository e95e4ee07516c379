//! Installs clients at pinned versions under `target/clients`: once, then they are reused.
//!
//! Versions are pinned in `tools/xtask/clients` (requirements and lock files), and for Go programs
//! in the catalogue. A client whose tools or modules are unavailable is reported as absent, with
//! the reason.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::command;

const LIMIT: Duration = Duration::from_secs(1800);
const COPY_DEPENDENCIES: &str =
    "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies";
/// Where `install.sh` puts the Java of Trino, below `target`. The other clients use the machine's.
const TRINO_JAVA: &str = "toolchains/openjdk-25/bin/java";

pub(crate) enum Origin {
    Python(Python),
    Go(Go),
    /// A client that starts a `program` of the machine's, which Debian has in `package`.
    Beside {
        program: &'static str,
        package: &'static str,
        client: &'static Origin,
    },
    /// A client that runs on Java, and finds the dependencies of a Maven `project` in the folder `maven-PROJECT`.
    Maven {
        project: &'static str,
        client: &'static Origin,
    },
    /// A Java program of ours in one source file. Its version is that of the first dependency of its Maven `project`.
    Java {
        project: &'static str,
        source: &'static str,
    },
    /// A client that starts Trino from the archives in `maven-trino`. Its version is Trino's.
    Trino {
        client: &'static Origin,
    },
    /// Our Go test program for `package`; `part` selects the part to run.
    GoLibrary {
        package: &'static str,
        part: &'static str,
    },
    Node {
        package: &'static str,
        script: &'static str,
    },
    /// A program of ours in a folder of this name, not part of the workspace.
    Cargo {
        package: &'static str,
    },
}

pub(crate) struct Python {
    /// The file of requirements, without its ending; each is an environment of its own, because
    /// some clients want another botocore than others.
    pub(crate) requirements: &'static str,
    /// Of the requirements the one whose version counts.
    pub(crate) package: &'static str,
    pub(crate) program: &'static str,
    pub(crate) script: Option<&'static str>,
}

pub(crate) struct Go {
    pub(crate) module: &'static str,
    pub(crate) version: &'static str,
    pub(crate) main: &'static str,
    pub(crate) program: &'static str,
}

/// A client ready to run.
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    /// Before all others: the script to run.
    pub(crate) arguments: Vec<OsString>,
    pub(crate) version: String,
}

pub(crate) enum Installed {
    Ready(Program),
    /// What is missing on this machine.
    Absent(String),
}

/// The sources of a program, or of something that it is made of, are not to be had.
#[derive(Debug)]
struct NotServed(String);

impl std::fmt::Display for NotServed {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "its modules are not to be had: {}", self.0)
    }
}

impl std::error::Error for NotServed {}

/// A program whose sources are not to be had is absent; one that cannot be built from them has failed.
fn unless_not_served(installed: Result<()>, ready: Program) -> Result<Installed> {
    match installed {
        Ok(()) => Ok(Installed::Ready(ready)),
        Err(error) => match error.downcast::<NotServed>() {
            Ok(missing) => Ok(Installed::Absent(missing.to_string())),
            Err(error) => Err(error),
        },
    }
}

impl Origin {
    pub(crate) fn install(&self) -> Result<Installed> {
        let folder = command::target().join("clients");
        fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
        match self {
            Self::Python(python) => python.install(&folder),
            Self::Beside { program, client, .. } if Path::new(program).is_file() => {
                client.install()
            }
            Self::Beside { program, package, .. } => Ok(Installed::Absent(format!(
                "there is no {program}: install the package {package}"
            ))),
            Self::Maven { project, client } => {
                install_maven(&folder, project, |_| client.install())
            }
            Self::Java { project, source } => install_maven(&folder, project, |pom| {
                let version = first_version(pom)?;
                let (jars, source) = (
                    folder.join(format!("maven-{project}/*")),
                    sources().join("java").join(source),
                );
                let arguments = vec!["-cp".into(), jars.into(), source.into()];
                Ok(Installed::Ready(Program { path: "java".into(), arguments, version }))
            }),
            Self::Trino { client } => install_trino(&folder, client),
            Self::Go(go) => go.install(&folder),
            Self::GoLibrary { package, part } => install_go_library(&folder, package, part),
            Self::Node { package, script } => install_node(&folder, package, script),
            Self::Cargo { package } => install_cargo(&folder, package),
        }
    }
}

impl Python {
    fn install(&self, folder: &Path) -> Result<Installed> {
        let Some(python) = command::find_program("python3") else {
            return Ok(Installed::Absent("there is no python3 on PATH".to_owned()));
        };
        if command::output(Command::new(&python).args(["-c", "import ensurepip, venv"]), LIMIT)
            .is_err()
        {
            return Ok(Installed::Absent("python3 lacks venv: install python3-venv".to_owned()));
        }
        let requirements = sources().join(format!("python/{}.txt", self.requirements));
        let wanted = fs::read_to_string(&requirements)
            .with_context(|| format!("reading {}", requirements.display()))?;
        let venv = folder.join(format!("python-{}", self.requirements));
        once(&venv, &wanted, || {
            command::output(Command::new(&python).args(["-m", "venv"]).arg(&venv), LIMIT)?;
            let mut pip = Command::new(venv.join("bin/python"));
            pip.args(["-m", "pip", "install", "--quiet", "--no-deps", "--requirement"]);
            command::output(pip.arg(&requirements), LIMIT).map(|_| ())
        })?;
        let mut arguments = Vec::new();
        if let Some(script) = self.script {
            // Lines come as they are printed, and no compiled files beside the script.
            arguments.extend(["-u".into(), "-B".into()]);
            arguments.push(sources().join("python").join(script).into_os_string());
        }
        let version = pinned(&wanted, self.package)?;
        Ok(Installed::Ready(Program {
            path: venv.join("bin").join(self.program),
            arguments,
            version,
        }))
    }
}

/// `package==1.2.3` in a file of requirements.
fn pinned(requirements: &str, package: &str) -> Result<String> {
    let mut pins = requirements.lines().filter_map(|line| line.split_once("=="));
    let version = pins.find(|(name, _)| *name == package).map(|(_, version)| version.to_owned());
    version.with_context(|| format!("{package} is not pinned"))
}

fn no_go() -> Installed {
    Installed::Absent("it is built by Go, and there is no `go` on PATH".to_owned())
}

fn find_go() -> Option<PathBuf> {
    let usual = PathBuf::from("/usr/local/go/bin/go");
    command::find_program("go").or(Some(usual).filter(|go| go.is_file()))
}

impl Go {
    /// The module is built where it stands, with the versions that it names itself.
    fn install(&self, folder: &Path) -> Result<Installed> {
        let Some(go) = find_go() else { return Ok(no_go()) };
        let place = folder.join(format!("{}-{}", self.program, self.version));
        let path = place.join(self.program);
        let installed = once(&place, self.version, || {
            let not_served = |error: anyhow::Error| NotServed(format!("{error:#}"));
            let module = format!("{}@{}", self.module, self.version);
            let mut download = Command::new(&go);
            download.args(["mod", "download", "-json", &module]).current_dir(folder);
            let said = command::output(&mut download, LIMIT).map_err(not_served)?;
            let said: serde_json::Value = serde_json::from_slice(&said)?;
            let source = said["Dir"].as_str().context("go mod download names no folder")?;
            // Brings everything that the build needs, and builds nothing.
            let mut list = Command::new(&go);
            list.args(["list", "-mod=readonly", "-deps", self.main]).current_dir(source);
            command::output(&mut list, LIMIT).map_err(not_served)?;
            let mut build = Command::new(&go);
            build.args(["build", "-mod=readonly", "-o"]).arg(&path).arg(self.main);
            command::output(build.current_dir(source), LIMIT).map(|_| ())
        });
        let version = self.version.to_owned();
        unless_not_served(installed, Program { path, arguments: Vec::new(), version })
    }
}

fn install_go_library(folder: &Path, package: &str, part: &str) -> Result<Installed> {
    let Some(go) = find_go() else { return Ok(no_go()) };
    let (source, path) = (sources().join("go"), folder.join("go").join("use_go"));
    println!("building the client of {package}");
    let mut build = Command::new(&go);
    build.args(["build", "-mod=readonly", "-o"]).arg(&path).arg(".").current_dir(&source);
    command::output(&mut build, LIMIT)?;
    let manifest = fs::read_to_string(source.join("go.mod"))?;
    let mut pins = manifest.lines().filter_map(|line| line.trim().split_once(' '));
    let version = match pins.find(|(name, _)| *name == package) {
        Some((_, version)) => version.to_owned(),
        // What belongs to Go has its version.
        None => {
            let mut version = Command::new(go);
            version.args(["env", "GOVERSION"]).current_dir(source);
            String::from_utf8(command::output(&mut version, LIMIT)?)?.trim().to_owned()
        }
    };
    Ok(Installed::Ready(Program { path, arguments: vec![part.into()], version }))
}

fn install_node(folder: &Path, package: &str, script: &str) -> Result<Installed> {
    let (Some(node), Some(npm)) = (command::find_program("node"), command::find_program("npm"))
    else {
        return Ok(Installed::Absent("there is no node and npm on PATH".to_owned()));
    };
    let (source, place) = (sources().join("node"), folder.join("node"));
    let manifest = fs::read_to_string(source.join("package.json"))?;
    let lock = fs::read_to_string(source.join("package-lock.json"))?;
    once(&place, &lock, || {
        fs::write(place.join("package.json"), &manifest)?;
        fs::write(place.join("package-lock.json"), &lock)?;
        let mut install = Command::new(npm);
        install.args(["ci", "--ignore-scripts"]).current_dir(&place);
        command::output(&mut install, LIMIT).map(|_| ())
    })?;
    // Beside its packages, because Node looks for them from where the script stands.
    let copy = place.join(script);
    fs::copy(source.join(script), &copy)?;
    let manifest: serde_json::Value = serde_json::from_str(&manifest)?;
    let version = manifest["dependencies"][package].as_str().context("package.json")?.to_owned();
    Ok(Installed::Ready(Program { path: node, arguments: vec![copy.into_os_string()], version }))
}

/// Copies the project's dependencies, and then calls `client` with the text of its POM.
fn install_maven(
    folder: &Path,
    project: &str,
    client: impl FnOnce(&str) -> Result<Installed>,
) -> Result<Installed> {
    let (Some(_), Some(mvn)) = (command::find_program("java"), command::find_program("mvn")) else {
        return Ok(Installed::Absent("it needs java and mvn on PATH".to_owned()));
    };
    let pom = sources().join(format!("maven/{project}.xml"));
    let place = folder.join(format!("maven-{project}"));
    let text = fs::read_to_string(&pom)?;
    once(&place, &text, || {
        let mut copy = Command::new(mvn);
        copy.args(["--batch-mode", "--quiet", "--file"]).arg(&pom);
        copy.args([COPY_DEPENDENCIES, "-DincludeScope=runtime"]);
        copy.arg(format!("-DoutputDirectory={}", place.display()));
        command::output(&mut copy, LIMIT).map(|_| ())
    })?;
    client(&text)
}

/// The version of a POM's first dependency.
fn first_version(pom: &str) -> Result<String> {
    let version = pom.split("<version>").nth(2).and_then(|rest| rest.split_once('<'));
    Ok(version.context("the project has no dependency")?.0.to_owned())
}

fn install_trino(folder: &Path, client: &Origin) -> Result<Installed> {
    if !command::target().join(TRINO_JAVA).is_file() {
        let reason = "it needs Java 25: run tools/xtask/install.sh --full";
        return Ok(Installed::Absent(reason.to_owned()));
    }
    install_maven(folder, "trino", |pom| {
        let mut installed = client.install()?;
        if let Installed::Ready(program) = &mut installed {
            program.version = first_version(pom)?;
        }
        Ok(installed)
    })
}

fn install_cargo(folder: &Path, package: &str) -> Result<Installed> {
    let (source, target) = (sources().join(package), folder.join(package));
    let mut build = command::cargo();
    build.args(["build", "--quiet", "--release", "--locked", "--examples", "--manifest-path"]);
    build.arg(source.join("Cargo.toml")).arg("--target-dir").arg(&target);
    println!("building the client of {package}");
    command::output(&mut build, LIMIT)?;
    let manifest = fs::read_to_string(source.join("Cargo.toml"))?;
    let line = manifest.lines().find(|line| line.starts_with(&format!("{package} = ")));
    let version = line.and_then(|line| line.split('"').nth(1)).context("the version's pin")?;
    Ok(Installed::Ready(Program {
        path: target.join("release/examples").join(format!("use_{package}")),
        arguments: Vec::new(),
        version: version.trim_start_matches('=').to_owned(),
    }))
}

/// Files of the clients' side: scripts, requirements, lock files.
fn sources() -> PathBuf {
    command::repository().join("tools/xtask/clients")
}

/// Installs into a folder. The stamp is written last and names the versions, so an interrupted or
/// outdated installation is redone.
fn once(place: &Path, wanted: &str, fill: impl FnOnce() -> Result<()>) -> Result<()> {
    let stamp = place.join("installed");
    if fs::read_to_string(&stamp).is_ok_and(|found| found == wanted) {
        return Ok(());
    }
    println!("installing into {}", place.display());
    if place.exists() {
        fs::remove_dir_all(place).with_context(|| format!("emptying {}", place.display()))?;
    }
    fs::create_dir_all(place)?;
    fill()?;
    ensure!(place.is_dir(), "{} was not made", place.display());
    fs::write(&stamp, wanted).with_context(|| format!("writing {}", stamp.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_is_made_again_for_other_versions_and_after_a_failure() {
        let folder = tempfile::tempdir().expect("a folder");
        let place = folder.path().join("tool");
        let mut made = 0;
        let mut install = |wanted: &str, works: bool| {
            let outcome = once(&place, wanted, || {
                made += 1;
                ensure!(works, "broken");
                Ok(())
            });
            (outcome.is_ok(), made)
        };
        assert_eq!(install("1", false), (false, 1));
        assert_eq!(install("1", true), (true, 2));
        assert_eq!(install("1", true), (true, 2));
        assert_eq!(install("2", true), (true, 3));
    }

    #[test]
    fn an_unavailable_package_is_absent_and_any_other_install_error_is_a_failure() {
        let program = || Program { path: PathBuf::new(), arguments: vec![], version: "1".into() };
        let missing = anyhow::Error::from(NotServed("403".to_owned()));
        let absent = unless_not_served(Err(missing), program()).expect("no failure");
        assert!(matches!(absent, Installed::Absent(reason) if reason.ends_with("had: 403")));
        assert!(unless_not_served(Err(anyhow::anyhow!("broken")), program()).is_err());
        let ready = unless_not_served(Ok(()), program()).expect("ready");
        assert!(matches!(ready, Installed::Ready(_)));
    }

    #[test]
    fn a_pinned_version_is_looked_up_by_the_exact_package_name() {
        let requirements = "minio-extra==9\nminio==7.2.20\n";
        assert_eq!(pinned(requirements, "minio").expect("pinned"), "7.2.20");
        assert!(pinned(requirements, "boto3").is_err());
    }
}
