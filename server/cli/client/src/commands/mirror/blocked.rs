//! Copies to a target with directories that have to wait for a removal: a file has become a directory,
//! or the reverse.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::compare::{Parents, is_below};
use crate::deletion;
use crate::error::Result;
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::transfer::Job;

/// The jobs that wait for a removal. Jobs and the target's other entries must be added in name order.
#[derive(Default)]
pub(super) struct Blocked {
    /// The blocked jobs, by name.
    jobs: BTreeMap<String, Job>,
    /// The rest of a store's listing may have entries below these.
    undecided: Vec<Job>,
    extra: Parents,
}

impl Blocked {
    /// Returns the jobs that are now known to have nothing in their way.
    pub(super) fn hold(&mut self, job: Job) -> Vec<Job> {
        let is_below_file = || {
            let found = fs::symlink_metadata(job.target_path().path());
            found.is_err_and(|it| it.kind() == ErrorKind::NotADirectory)
        };
        let is_blocked = match job.target.is_local() {
            true => is_below_file() || is_directory(&job),
            false => job.target.is_in_tree_store() && self.extra.has_one_of(&job.name),
        };
        let mut free =
            Vec::from_iter(self.undecided.extract_if(.., |it| !job.name.starts_with(&it.name)));
        if is_blocked {
            self.jobs.insert(job.name.clone(), job);
        } else if job.target.is_in_tree_store() {
            self.undecided.push(job);
        } else {
            free.push(job);
        }
        free
    }

    /// Records an entry that only the target has.
    pub(super) fn note_extra(&mut self, name: &str) {
        self.extra.note(name);
        let above = self.undecided.extract_if(.., |job| is_below(name, &job.name));
        self.jobs.extend(above.map(|job| (job.name.clone(), job)));
    }

    /// Returns the remaining unblocked jobs, once the listings have ended.
    pub(super) fn take_free(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.undecided)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether the target's file `name` is in the way of a job.
    pub(super) fn waits_for(&self, name: &str) -> bool {
        let folder = format!("{name}/");
        self.jobs.range(folder.clone()..).next().is_some_and(|(next, _)| next.starts_with(&folder))
            || name.match_indices('/').any(|(at, _)| self.jobs.contains_key(&name[..at]))
    }

    /// Returns the blocked jobs once the files are removed, and removes the directories that those leave behind.
    pub(super) fn release(self) -> impl Iterator<Item = Job> {
        // The copy reports what is still in its way.
        self.jobs.into_values().inspect(|job| match job.target_path().as_folder() {
            Location::Remote(folder) => _ = remove_empty_folders(&folder),
            _ if is_directory(job) => {
                _ = deletion::remove_empty_tree(Path::new(job.target_path().path()))
            }
            Location::Local(_) => {}
        })
    }
}

/// Returns false at the first object.
fn remove_empty_folders(folder: &RemotePath) -> Result<bool> {
    for entry in Listing::default().of(&Location::Remote(folder.clone())) {
        let entry = entry?;
        let below = folder.with_path(format!("{}{}", folder.path(), entry.name));
        if !entry.is_folder() || !entry.name.is_empty() && !remove_empty_folders(&below)? {
            return Ok(false);
        }
    }
    // A request without a key would delete the bucket.
    Ok(!folder.key().is_empty() && folder.remote.send(&folder.call("DELETE")).is_ok())
}

/// Whether a directory has the name of the job's file, and neither `..` nor a link leads there.
fn is_directory(job: &Job) -> bool {
    let (path, real) = (job.target_path(), |path: &str| fs::canonicalize(path).ok());
    !job.entry.is_folder()
        && !job.name.starts_with('/')
        && Path::new(path.path()).is_dir()
        && real(path.path()) == real(job.target.path()).map(|root| root.join(&job.name))
}
