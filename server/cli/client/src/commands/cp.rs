//! `cp` and `mv`: decide which sources there are, and what their copies are called.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::Args;

use crate::deletion;
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Links, Listing};
use crate::location::Location;
use crate::session::{Program, Session};
use crate::transfer::Job;
use crate::transfer::links::Linked;
use crate::transfer::overlap::{Overlap, real_path};
use crate::transfer::queue::{self, Queue};
use crate::transfer::special::{is_descriptor, is_standard_output};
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

#[derive(Args, Debug)]
pub(crate) struct Mv {
    /// The sources, and then the target. A source with a final slash stands for the contents of that folder
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<String>,
    /// Move folders with their contents
    #[arg(long, short)]
    recursive: bool,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    options: queue::Options,
}

impl Mv {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let Self { paths, recursive, age, options } = self;
        Cp { paths, recursive, version_id: None, age, options }.transfer(session, true)
    }
}

/// Queues the jobs of one command.
struct Planner<'a> {
    cp: &'a Cp,
    session: &'a Session,
    queue: &'a Queue<'a>,
    target: &'a Location,
    /// The target is a folder, and not the name of the one copy.
    is_folder: bool,
    is_move: bool,
    /// The names of the copies so far, if two sources may have the same.
    names: Option<BTreeSet<String>>,
    /// The local directories that a move empties and removes. `mc` removes none.
    directories: BTreeSet<String>,
    linked: Linked,
}

impl Cp {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        self.transfer(session, false)
    }

    fn transfer(self, session: &Session, is_move: bool) -> Result<()> {
        let mut sources: Vec<Location> =
            self.paths.iter().map(|it| session.locate(it)).collect::<Result<_>>()?;
        self.options.attributes.encryption.check(&Vec::from_iter(&sources))?;
        let target = sources.pop().expect("clap requires two paths");
        session.check_local_target(&target, !sources.iter().all(Location::is_local))?;
        let is_folder = self.is_folder(&target, sources.len())?;
        let mut names = BTreeSet::new();
        let second = sources.iter().find(|source| !names.insert(source.name()));
        if self.recursive {
            check_target(&sources, &target)?;
        } else if let Some(second) = second {
            let cause = format!("`{second}` would replace the copy of another source");
            return Err(Error::usage(cause, "copy it to another name"));
        }
        if let Some(all) =
            sources.iter().find(|it| is_move && (it.is_store() || it.is_root_directory()))
        {
            let cause = format!("`{all}` stands for a whole store or file system");
            return Err(Error::usage(cause, "name a bucket or a directory"));
        }
        let is_contents =
            |source: &Location| !source.is_local() || matches!(source.name(), "" | "." | "..");
        let may_clash = sources.len() > 1 && (second.is_some() || sources.iter().any(is_contents));
        if target.is_local() && is_descriptor(target.path()) && is_standard_output(target.path()) {
            session.output.reserve_for_data();
        }
        let list = |queue: &Queue<'_>| {
            let mut planner = Planner {
                cp: &self,
                session,
                queue,
                target: &target,
                is_folder,
                is_move,
                names: may_clash.then(BTreeSet::new),
                directories: BTreeSet::new(),
                linked: Linked::among(if is_move { &sources } else { &[] }, self.recursive),
            };
            for source in &sources {
                let verb = if is_move { "move" } else { "copy" };
                if let Err(error) =
                    planner.add(source).context(|| format!("cannot {verb} `{source}`"))
                {
                    queue.report(&error);
                }
            }
            planner.linked.finish(queue);
            planner.directories
        };
        let overlap = Overlap::new(&sources, &target, self.recursive);
        queue::run(session, &self.options, overlap, list, |directories| {
            // A directory stays if it still has entries.
            directories
                .iter()
                .rev()
                .for_each(|it| _ = deletion::remove_empty_directory(Path::new(it)));
            Ok(())
        })
    }

    /// With `--recursive` the target is a folder even for one file, so that a script can pass either.
    fn is_folder(&self, target: &Location, sources: usize) -> Result<bool> {
        // A key that may only write can neither list nor read the target.
        if target.name().is_empty() || target.is_folder(Listing::default()).unwrap_or(false) {
            return Ok(true);
        }
        if self.recursive && matches!(target.file(None), Ok(Some(_))) {
            let cause = format!("`{target}` is no folder, and --recursive copies into one");
            return Err(Error::usage(cause, "name a folder, or leave out --recursive"));
        }
        if sources > 1 && !self.recursive {
            let cause = format!("there are several sources, and `{target}` is no folder");
            return Err(Error::usage(cause, "end the target with a slash"));
        }
        Ok(self.recursive)
    }
}

impl Planner<'_> {
    fn add(&mut self, source: &Location) -> Result<()> {
        let is_folder = self.cp.recursive
            && (source.name().is_empty() || source.is_folder(Listing::RECURSIVE)?);
        // A store can have an object and a folder of one name. Some answer HEAD for any folder.
        let file = match source {
            Location::Remote(path)
                if is_folder && !source.name().is_empty() && !path.key().is_empty() =>
            {
                // A key may be limited to what is in the folder.
                let is_denied = |error: &Error| error.status() == Some(403);
                let found = path.listed();
                let found =
                    found.or_else(|it| if is_denied(&it) { source.file(None) } else { Err(it) });
                found.or_else(|it| if is_denied(&it) { Ok(None) } else { Err(it) })?
            }
            _ if is_folder => None,
            _ => source.file(self.cp.version_id.as_deref())?,
        };
        // A prefix also matches other names that begin with it, and users do not expect a move to include those.
        let is_prefix = self.cp.recursive
            && !is_folder
            && !source.is_local()
            && !self.is_move
            && (file.is_none() || self.session.program == Program::Mc);
        if is_prefix {
            return self.add_all(source, "");
        }
        match file {
            Some(entry) => self.add_file(source, entry),
            None if is_folder => {}
            None if source.is_folder(Listing::default()).unwrap_or(false) => {
                return Err(Error::new("it is a folder", "add --recursive"));
            }
            None => return Err(Error::not_found()),
        }
        // A folder without a final slash keeps its name in the target.
        match source.name() {
            _ if !is_folder => Ok(()),
            _ if self.is_move && source.is_local() && Path::new(source.path()).is_symlink() => {
                Err(Error::new("it is a link to a directory", "name that directory"))
            }
            "" | "." | ".." => self.add_all(&source.as_folder(), ""),
            name => self.add_all(&source.as_folder(), &format!("{name}/")),
        }
    }

    fn add_file(&mut self, source: &Location, entry: Entry) {
        let entry = Entry { version: self.cp.version_id.clone(), ..entry };
        let target = match self.is_folder {
            true => self.target.as_folder().join(source.name()),
            false => resolved(self.target, self.session.program),
        };
        let job = Job::new(source.parent(), entry, target.parent(), target.name().to_owned());
        self.push(Job { is_named: !self.is_folder, ..job });
    }

    /// `folder` is the prefix of the copies' names.
    fn add_all(&mut self, source: &Location, folder: &str) -> Result<()> {
        let mut listing = self.session.source_listing();
        if self.is_move {
            listing.links = Links::FollowToFiles;
        }
        let mut is_found = false;
        for entry in listing.of(source) {
            is_found = true;
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    self.queue.report(&error);
                    continue;
                }
            };
            let name = format!("{folder}{}", entry.name);
            // The folder's own object is left out, unless it would stay behind.
            if entry.name.is_empty() && (name.is_empty() || !self.is_move && entry.size == 0) {
                continue;
            }
            if self.is_move && source.is_local() && self.session.program == Program::Basalt {
                let ends = entry.name.match_indices('/').map(|(at, _)| at);
                let parents = ends.chain((!folder.is_empty()).then_some(0));
                self.directories
                    .extend(parents.map(|at| source.join(&entry.name[..at]).path().to_owned()));
            }
            if !self.push(Job::new(source.parent(), entry, self.target.as_folder(), name)) {
                break;
            }
        }
        match is_found {
            true => Ok(()),
            false if !source.is_folder(Listing::RECURSIVE)? => Err(Error::not_found()),
            // A script for `mc` notices an unmounted source this way.
            false if self.session.program == Program::Mc => {
                Err(Error::new("it has no files or objects", "check that it is the right folder"))
            }
            false => Ok(()),
        }
    }

    /// Returns false if the run has ended early.
    fn push(&mut self, job: Job) -> bool {
        if !self.cp.age.allows(job.entry.modified_ms) {
            return true;
        }
        let is_second = self.names.as_mut().is_some_and(|names| !names.insert(job.name.clone()));
        if is_second && !job.entry.is_folder() {
            let what = format!("cannot copy `{}`", job.source_path());
            let cause = format!("another source is copied to `{}`", job.target_path());
            self.queue.report(&Error { what, ..Error::new(cause, "copy it to another name") });
            return true;
        }
        self.linked.push(self.queue, Job { is_move: self.is_move, ..job })
    }
}

/// The file that a named target links to. Replacing the link would leave that file as it is.
/// `mc` replaces a link to a regular file.
fn resolved(target: &Location, program: Program) -> Location {
    let real = target.is_local().then(|| fs::canonicalize(target.path()).ok()).flatten();
    let real = real.filter(|path| program == Program::Basalt || !path.is_file());
    let real =
        real.filter(|_| Path::new(target.path()).is_symlink() && !is_descriptor(target.path()));
    real.and_then(|path| path.to_str().map(str::to_owned))
        .map_or_else(|| target.clone(), Location::Local)
}

/// A listing would find the copies in a target below it, and never end.
pub(super) fn check_target(sources: &[Location], target: &Location) -> Result<()> {
    let folder = |location: &Location| real_path(&location.as_folder());
    match sources.iter().find(|source| folder(target).starts_with(&folder(source))) {
        Some(source) => Err(Error::usage(
            format!("`{target}` is within `{source}`"),
            "choose a target outside it",
        )),
        None => Ok(()),
    }
}
