//! Orders a move of local files, so that a symbolic link is moved before the file that it leads to.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::Job;
use super::queue::Queue;
use crate::error::Error;
use crate::listing::{Links, Listing};
use crate::location::Location;

#[derive(Default)]
pub(crate) struct Linked {
    /// The links among the sources, by the file or the next link that they name.
    links: BTreeMap<PathBuf, Vec<PathBuf>>,
    waiting: Vec<(PathBuf, Job)>,
}

/// Resolves all but the last segment.
fn place_of(path: &Path) -> Option<PathBuf> {
    Some(fs::canonicalize(Path::new(".").join(path.parent()?)).ok()?.join(path.file_name()?))
}

impl Linked {
    pub(crate) fn among(sources: &[Location], is_recursive: bool) -> Self {
        let mut linked = Self::default();
        for source in sources.iter().filter(|it| it.is_local()) {
            linked.add(Path::new(source.path()));
            if is_recursive {
                let folder = source.as_folder();
                // The listing of the move reports the errors.
                let entries = Listing { links: Links::Keep, ..Listing::RECURSIVE }.of(&folder);
                for link in entries.flatten().filter(|it| !it.is_regular_file) {
                    linked.add(Path::new(folder.join(&link.name).path()));
                }
            }
        }
        linked
    }

    fn add(&mut self, link: &Path) {
        let named = fs::read_link(link).ok().filter(|_| link.is_file());
        if let Some(place) = named.and_then(|it| place_of(&link.parent()?.join(it))) {
            self.links.entry(place).or_default().push(link.to_owned());
        }
    }

    /// Queues the job, now or in [`Self::finish`]. Returns false if the run has ended early.
    pub(crate) fn push(&mut self, queue: &Queue<'_>, job: Job) -> bool {
        let may_wait = !self.links.is_empty() && job.source.is_local();
        let place = may_wait.then(|| place_of(Path::new(job.source_path().path()))).flatten();
        match place.filter(|place| self.links.contains_key(place)) {
            Some(place) => self.waiting.push((place, job)),
            None => return queue.push(job),
        }
        true
    }

    pub(crate) fn finish(self, queue: &Queue<'_>) {
        let Self { links, mut waiting } = self;
        let link_to = |place: &PathBuf| links[place].iter().find(|link| link.is_symlink());
        while !waiting.is_empty() && queue.wait() {
            let ready = Vec::from_iter(waiting.extract_if(.., |it| link_to(&it.0).is_none()));
            if ready.is_empty() {
                break;
            }
            ready.into_iter().for_each(|(_, job)| _ = queue.push(job));
        }
        for (place, job) in waiting {
            let link = link_to(&place).unwrap_or(&place).display();
            let cause = format!("the link `{link}` leads to it, and was not moved");
            let error = Error::new(cause, "move or remove the link, and run the command again");
            queue.report(&Error { what: format!("cannot move `{}`", job.source_path()), ..error });
        }
    }
}
