//! `cp`: decides which sources there are, and what their copies are called.

use std::collections::BTreeSet;
use std::fs;

use clap::Args;

use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing};
use crate::location::Location;
use crate::session::Session;
use crate::transfer::Job;
use crate::transfer::queue::{self, Queue};
use crate::units::AgeFilter;

#[derive(Args, Debug)]
pub(crate) struct Cp {
    /// The sources, and then the target. A source with a final slash stands for the contents of that folder
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<String>,
    /// Copy folders with their contents
    #[arg(long, short)]
    recursive: bool,
    /// Copy this version
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "recursive")]
    version_id: Option<String>,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    options: queue::Options,
}

impl Cp {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let mut sources: Vec<Location> =
            self.paths.iter().map(|it| session.locate(it)).collect::<Result<_>>()?;
        let target = sources.pop().expect("clap requires two paths");
        session.check_local_target(&target, !sources.iter().all(Location::is_local))?;
        // A key that may only write cannot list the target.
        let is_folder =
            target.name().is_empty() || target.is_folder(Listing::default()).unwrap_or(false);
        if sources.len() > 1 && !is_folder && !self.recursive {
            let cause = format!("there are several sources, and `{target}` is no folder");
            return Err(Error::usage(cause, "end the target with a slash"));
        }
        let mut names = BTreeSet::new();
        if self.recursive {
            check_target(&sources, &target)?;
        } else if let Some(second) = sources.iter().find(|source| !names.insert(source.name())) {
            let cause = format!("`{second}` would replace the copy of another source");
            return Err(Error::usage(cause, "copy it to another name"));
        }
        let list = |queue: &Queue<'_>| {
            for source in &sources {
                let queued = self.queue(queue, source, &target, is_folder || sources.len() > 1);
                if let Err(error) = queued.context(|| format!("cannot copy `{source}`")) {
                    queue.report(&error);
                }
            }
        };
        queue::run(session, &self.options, list, Ok)
    }

    fn queue(
        &self,
        queue: &Queue<'_>,
        source: &Location,
        target: &Location,
        is_folder: bool,
    ) -> Result<()> {
        let is_source_folder =
            self.recursive && (source.name().is_empty() || source.is_folder(Listing::RECURSIVE)?);
        if !is_source_folder && let Some(entry) = source.file(self.version_id.as_deref())? {
            let entry = Entry { version: self.version_id.clone(), ..entry };
            let target =
                if is_folder { target.as_folder().join(source.name()) } else { resolved(target) };
            let (name, target) = (target.name().to_owned(), target.parent());
            if self.age.allows(entry.modified_ms) {
                queue.push(Job {
                    source: source.parent(),
                    entry,
                    target,
                    name,
                    is_named: !is_folder,
                });
            }
            return Ok(());
        }
        if !self.recursive {
            let is_folder = source.is_folder(Listing::default()).unwrap_or(false);
            return Err(if is_folder {
                Error::new("it is a folder", "add --recursive")
            } else {
                Error::not_found()
            });
        }
        // A folder without a final slash keeps its name in the target.
        let (source, folder_name) = match source.name() {
            _ if !is_source_folder => (source.clone(), String::new()),
            "" | "." | ".." => (source.as_folder(), String::new()),
            name => (source.as_folder(), format!("{name}/")),
        };
        let mut is_found = false;
        for entry in Listing::RECURSIVE.of(&source) {
            is_found = true;
            match entry {
                Err(error) => queue.report(&error),
                Ok(entry) if entry.name.is_empty() || !self.age.allows(entry.modified_ms) => {}
                Ok(entry) => {
                    let (name, target) =
                        (format!("{folder_name}{}", entry.name), target.as_folder());
                    if !queue.push(Job {
                        source: source.parent(),
                        entry,
                        target,
                        name,
                        is_named: false,
                    }) {
                        break;
                    }
                }
            }
        }
        if is_found || source.is_folder(Listing::RECURSIVE)? {
            Ok(())
        } else {
            Err(Error::not_found())
        }
    }
}

/// The file that a named target links to. Replacing the link would leave that file as it is.
fn resolved(target: &Location) -> Location {
    let real = target.is_local().then(|| fs::canonicalize(target.path()).ok()).flatten();
    let real = real.filter(|_| std::path::Path::new(target.path()).is_symlink());
    real.and_then(|path| path.to_str().map(str::to_owned))
        .map_or_else(|| target.clone(), Location::Local)
}

/// A listing would find the copies in a target below it, and never end.
pub(super) fn check_target(sources: &[Location], target: &Location) -> Result<()> {
    let folder = |location: &Location| match location {
        Location::Remote(_) => location.as_folder().absolute(),
        Location::Local(_) => {
            let path = std::path::PathBuf::from(location.absolute());
            let real = path.ancestors().find_map(|known| {
                Some(fs::canonicalize(known).ok()?.join(path.strip_prefix(known).ok()?))
            });
            real.unwrap_or_else(|| path.clone()).join("").display().to_string()
        }
    };
    match sources.iter().find(|source| folder(target).starts_with(&folder(source))) {
        Some(source) => Err(Error::usage(
            format!("`{target}` is within `{source}`"),
            "choose a target outside it",
        )),
        None => Ok(()),
    }
}
