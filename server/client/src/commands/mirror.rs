//! `mirror`: copies what differs, and then deletes what the source lacks.
//!
//! Invariant: nothing is deleted until both listings and all copies have ended without an error.

use std::io::{BufRead, BufReader, BufWriter, Seek, Write};

use clap::Args;
use serde_json::json;
use tempfile::SpooledTempFile;
use wildmatch::WildMatch;

use super::{bucket, cp};
use crate::compare::{Difference, compare};
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing, Subject};
use crate::location::Location;
use crate::removal::{Removal, Removed};
use crate::session::Session;
use crate::transfer::Job;
use crate::transfer::queue::{self, Queue};
use crate::units::AgeFilter;

/// Further names to delete wait in a temporary file.
const EXTRA_NAMES_BYTES: usize = 16 << 20;

#[derive(Args, Debug)]
pub(crate) struct Mirror {
    /// A local directory, or ALIAS[/BUCKET[/PREFIX]]
    source: String,
    target: String,
    /// Replace what has another size, or is older than its source
    #[arg(long, alias = "force")]
    overwrite: bool,
    /// Delete what the source lacks, after all copies
    #[arg(long)]
    remove: bool,
    /// Only print what would be copied and deleted
    #[arg(long, alias = "fake")]
    dry_run: bool,
    /// Neither copy nor delete names that match, such as "*.tmp"; can be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    options: queue::Options,
    /// This client always retries, continues after an error, and prints a summary.
    #[arg(long, hide = true, aliases = ["skip-errors", "summary"], action = clap::ArgAction::Count)]
    retry: u8,
}

/// The names to delete, as JSON strings on separate lines.
type ExtraNames = BufWriter<SpooledTempFile>;

impl Mirror {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (source, target) =
            (session.locate(&self.source)?.as_folder(), session.locate(&self.target)?.as_folder());
        self.check(session, &source, &target)?;
        if let Location::Remote(store) = &target
            && target.is_store()
            && !self.dry_run
        {
            for folder in
                Listing::default().of(&source).filter_map(|entry| session.output.check(entry))
            {
                if folder.is_folder() && !folder.name.is_empty() {
                    session.output.check(bucket::ensure(&store.with_path(folder.name)));
                }
            }
        }
        let list = |queue: &Queue<'_>| self.queue_differences(session, queue, (&source, &target));
        queue::run(session, &self.options, list, |extra| match extra {
            _ if !self.remove => Ok(()),
            // A failed copy may be a renamed file, whose only copy in the target has the old name.
            Some(extra) if !session.output.has_failed() => {
                self.remove_extra(session, &target, extra)
            }
            _ => {
                let skipped = Error::new(
                    "a listing or a copy has failed",
                    "correct that error, and run the command again",
                );
                Err(skipped).context(|| format!("nothing was removed from `{target}`"))
            }
        })
    }

    fn check(&self, session: &Session, source: &Location, target: &Location) -> Result<()> {
        session.check_local_target(target, !source.is_local())?;
        cp::check_target(std::slice::from_ref(source), target)?;
        if self.remove {
            cp::check_target(std::slice::from_ref(target), source)?;
        }
        if target.is_store() && (self.remove || self.options.attributes.preserve) {
            let cause = "--remove and --preserve need a bucket as the target";
            return Err(Error::usage(cause, "mirror each bucket by itself"));
        }
        // A mistyped source must not look like an empty one.
        let missing = || Error::new("there is no such folder", "check the name and the alias");
        let exists = source.is_folder(Listing::RECURSIVE)?.then_some(()).ok_or_else(missing);
        exists.context(|| format!("cannot mirror `{source}`"))
    }

    /// Returns `None` if a listing has failed.
    fn queue_differences(
        &self,
        session: &Session,
        queue: &Queue<'_>,
        (source, target): (&Location, &Location),
    ) -> Option<ExtraNames> {
        let excluded = Vec::from_iter(self.exclude.iter().map(|pattern| WildMatch::new(pattern)));
        let is_included = |entry: &Entry| {
            !entry.name.is_empty() && !excluded.iter().any(|it| it.matches(&entry.name))
        };
        let mut extra = Some(BufWriter::new(SpooledTempFile::new(EXTRA_NAMES_BYTES)));
        let target_listing = Listing { keeps_links: true, ..Listing::RECURSIVE };
        compare((source, target), target_listing, |difference| {
            let is_wanted =
                |entry: &Entry| is_included(entry) && self.age.allows(entry.modified_ms);
            let entry = match difference {
                Ok(Difference::OnlyInTarget(entry)) if self.remove && is_included(&entry) => {
                    let noted = extra
                        .as_mut()
                        .map_or(Ok(()), |names| writeln!(names, "{}", json!(entry.name)));
                    if let Err(error) = noted.context(|| "cannot write to TMPDIR".to_owned()) {
                        queue.report(&error);
                        extra = None;
                    }
                    return true;
                }
                Ok(Difference::OnlyInSource(entry)) if is_wanted(&entry) => entry,
                Ok(Difference::Size(entry) | Difference::Newer(entry)) if is_wanted(&entry) => {
                    if !self.overwrite {
                        let what = format!("`{}` is not replaced", target.join(&entry.name));
                        queue.warn(&Error {
                            what,
                            ..Error::new("it differs from its source", "add --overwrite")
                        });
                        return true;
                    }
                    entry
                }
                Ok(_) => return true,
                Err(error) => {
                    queue.report(&error);
                    extra = None;
                    return true;
                }
            };
            let name = entry.name.clone();
            let job = Job {
                source: source.clone(),
                entry,
                target: target.clone(),
                name,
                is_named: false,
            };
            if self.dry_run {
                queue::print_copy(session, &job, 0);
            }
            self.dry_run || queue.push(job)
        });
        extra
    }

    fn remove_extra(&self, session: &Session, target: &Location, extra: ExtraNames) -> Result<()> {
        let print = |location: Location| {
            let verb = if self.dry_run { "Would remove" } else { "Removed" };
            let fields = json!({ "source": "", "target": location.to_string(), "size": 0 });
            session.output.success(fields, format!("{verb} `{location}`."));
        };
        let done = |removed: Removed| print(removed.location);
        let mut removal = Removal::new(&session.output, target.clone(), Subject::Objects, &done);
        let mut names = extra.into_inner().map_err(|error| error.into_error())?;
        names.rewind()?;
        for line in BufReader::new(names).lines() {
            let name: String = serde_json::from_str(&line?).map_err(std::io::Error::from)?;
            if self.dry_run { print(target.join(&name)) } else { removal.add(&name, None) }
        }
        removal.flush();
        Ok(())
    }
}
