//! Copies to a local target that have to wait for a removal: a file has become a directory, or the
//! reverse.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::deletion;
use crate::transfer::Job;

/// By their names.
#[derive(Default)]
pub(super) struct Blocked(BTreeMap<String, Job>);

impl Blocked {
    /// Returns the job if nothing is in its way.
    pub(super) fn hold(&mut self, job: Job) -> Option<Job> {
        let is_below_file = || {
            let found = fs::symlink_metadata(job.target_path().path());
            found.is_err_and(|it| it.kind() == ErrorKind::NotADirectory)
        };
        if !job.target.is_local() || !(is_below_file() || is_directory(&job)) {
            return Some(job);
        }
        self.0.insert(job.name.clone(), job);
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the target's file `name` is in the way of a job.
    pub(super) fn waits_for(&self, name: &str) -> bool {
        let folder = format!("{name}/");
        self.0.range(folder.clone()..).next().is_some_and(|(next, _)| next.starts_with(&folder))
            || name.match_indices('/').any(|(at, _)| self.0.contains_key(&name[..at]))
    }

    /// For the time after the removal of the files. It removes the directories that they leave.
    pub(super) fn release(self) -> impl Iterator<Item = Job> {
        self.0.into_values().inspect(|job| {
            if is_directory(job) {
                // The copy reports what is still in its way.
                let _ = deletion::remove_empty_tree(Path::new(job.target_path().path()));
            }
        })
    }
}

/// Whether a directory has the name of the job's file, and neither `..` nor a link leads there.
fn is_directory(job: &Job) -> bool {
    let (path, real) = (job.target_path(), |path: &str| fs::canonicalize(path).ok());
    !job.entry.is_folder()
        && !job.name.starts_with('/')
        && Path::new(path.path()).is_dir()
        && real(path.path()) == real(job.target.path()).map(|root| root.join(&job.name))
}
