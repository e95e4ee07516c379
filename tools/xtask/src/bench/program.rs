//! The programs of a comparison. A program's file name decides how it is started.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, bail, ensure};

use super::Options;
use crate::clients::minio;
use crate::server;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Basalt or MinIO, which have the same command line.
    ErasureCoded,
    SeaweedFs,
    Garage,
    Nginx,
}

pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) is_on_epoll: bool,
}

impl Program {
    pub(super) fn own(options: &Options) -> Result<Self> {
        Ok(Self {
            name: "Basalt".to_owned(),
            kind: Kind::ErasureCoded,
            ..Self::of(options.program()?)
        })
    }

    /// This build, then the programs of `--beside`. A cluster is compared with MinIO by default.
    pub(super) fn all(options: &Options) -> Result<Vec<Self>> {
        if options.epoll {
            let on = |name: &str| {
                Ok(Self {
                    name: name.to_owned(),
                    is_on_epoll: name == "epoll",
                    ..Self::own(options)?
                })
            };
            return ["epoll", "io_uring"].into_iter().map(on).collect();
        }
        let mut all = vec![Self::own(options)?];
        let mut beside = options.beside.clone();
        if beside.is_empty() && options.is_of_cluster() {
            if let Some(remedy) = minio::missing(true) {
                bail!("{remedy}, or name another program with --beside");
            }
            beside.push(minio::newest_program());
        }
        for path in &beside {
            let other = Self::of(std::path::absolute(server::program(Some(path))?)?);
            ensure!(
                all.iter().all(|known| known.name != other.name),
                "two programs are named {}; rename one",
                other.name
            );
            all.push(other);
        }
        Ok(all)
    }

    /// The name and the first line of the program's version text.
    pub(super) fn version(&self) -> Result<String> {
        let argument = match self.kind {
            Kind::ErasureCoded | Kind::Garage => "--version",
            Kind::SeaweedFs => "version",
            Kind::Nginx => "-v",
        };
        let output = Command::new(&self.path).arg(argument).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        // Garage appends a long list of its features.
        let line = text.lines().next().unwrap_or_default();
        Ok(format!("{}: `{}`", self.name, line.split(" [").next().unwrap_or(line)))
    }

    pub(super) fn of(path: PathBuf) -> Self {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (name, kind) = match file.as_str() {
            "minio" => ("MinIO", Kind::ErasureCoded),
            "weed" => ("SeaweedFS", Kind::SeaweedFs),
            "garage" => ("Garage", Kind::Garage),
            name if name.starts_with("weed") => (name, Kind::SeaweedFs),
            name if name.starts_with("nginx") => (name, Kind::Nginx),
            name => (name, Kind::ErasureCoded),
        };
        Self { path, name: name.to_owned(), kind, is_on_epoll: false }
    }
}
