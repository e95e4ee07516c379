//! `mirror`: copies what differs, and then deletes what the source lacks.
//!
//! Invariant: nothing is deleted until both listings and all copies have ended without an error.
//! Only a copy that needs the place of a deleted file comes after that deletion.

mod blocked;
mod buckets;
mod extra;

use std::sync::Arc;

use clap::Args;
use serde_json::json;
use wildmatch::WildMatch;

use super::{bucket, cp};
use crate::compare::{Difference, Purpose, compare};
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Links, Listing, Subject};
use crate::location::Location;
use crate::removal::{Removal, Removed};
use crate::session::{Program, Session};
use crate::transfer::Job;
use crate::transfer::attributes::Attributes;
use crate::transfer::outdated::has_other_attributes;
use crate::transfer::overlap::Overlap;
use crate::transfer::queue::{self, Queue};
use crate::transfer::spelling::{is_stored_plainly, would_replace};
use crate::units::AgeFilter;
use crate::verified::Verified;
use blocked::Blocked;
use extra::Extra;

const TARGET_LISTING: Listing = Listing { links: Links::Keep, ..Listing::RECURSIVE };

#[derive(Args, Debug)]
pub(crate) struct Mirror {
    /// A local directory, or ALIAS[/BUCKET[/PREFIX]]
    source: String,
    target: String,
    /// Replace what differs from its source
    #[arg(long, alias = "force")]
    overwrite: bool,
    /// Delete what the source lacks, after all copies
    #[arg(long)]
    remove: bool,
    /// Only print what would be copied and deleted
    #[arg(long, alias = "fake")]
    dry_run: bool,
    /// Neither copy nor delete names that match, such as "*.tmp"; can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    exclude: Vec<WildMatch>,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    options: queue::Options,
    /// This client always retries, continues after an error, and prints a summary.
    #[arg(long, hide = true, aliases = ["skip-errors", "summary"], action = clap::ArgAction::Count)]
    retry: u8,
}

fn pattern(text: &str) -> std::result::Result<WildMatch, std::convert::Infallible> {
    Ok(WildMatch::new(text))
}

impl Mirror {
    pub(crate) fn run(mut self, session: &Session) -> Result<()> {
        let (source, target) =
            (session.locate(&self.source)?.as_folder(), session.locate(&self.target)?.as_folder());
        self.check(session, &source, &target)?;
        if let Location::Remote(store) = &target
            && target.is_store()
            && !self.dry_run
        {
            for folder in Listing::default().of(&source).flatten() {
                if folder.is_folder() && !folder.name.is_empty() && !self.excludes(&folder.name) {
                    let to = store.with_path(folder.name.clone());
                    match source.join(&folder.name) {
                        Location::Remote(from)
                            if source.is_store() && self.options.attributes.preserve =>
                        {
                            let created = buckets::create_like(session, &to, &from).context(|| {
                                format!("cannot copy the settings of `{from}` to `{to}`, so its objects are left out")
                            });
                            if session.output.check(created).is_none() {
                                self.exclude.push(WildMatch::new(&format!("{}*", folder.name)));
                            }
                        }
                        _ => _ = session.output.check(bucket::ensure(&to, false)),
                    }
                }
            }
        }
        let demands = self.compared_attributes().map(|it| format!("{it:?}")).unwrap_or_default();
        let verified = Verified::open(&session.aliases, demands).map(Arc::new);
        let list = |queue: &Queue<'_>| {
            self.queue_differences(session, queue, (&source, &target), verified)
        };
        let overlap = Overlap::new(std::slice::from_ref(&source), &target, true);
        queue::run(session, &self.options, overlap, list, |extra| match extra {
            _ if !self.remove => Ok(()),
            // A failed copy may be a renamed file, whose only copy in the target has the old name.
            Some(extra) if !session.output.has_failed() => {
                self.remove_extra(session, (&source, &target), extra)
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
        self.options.attributes.encryption.check(&[source, target])?;
        cp::check_target(std::slice::from_ref(source), target)?;
        if self.remove {
            cp::check_target(std::slice::from_ref(target), source)?;
            // Unset variables in "$ALIAS/$BUCKET" produce the targets that are refused here.
            if target.is_store() && !source.is_store() {
                let cause = format!("--remove would empty every other bucket of `{target}`");
                return Err(Error::usage(cause, "name a bucket as the target"));
            }
            if let Some(root) = [source, target].into_iter().find(|it| it.is_root_directory()) {
                let cause = format!("`{root}` is the root directory");
                return Err(Error::usage(cause, "name a bucket or another directory"));
            }
        }
        // A mistyped source must not look like an empty one.
        let missing = || Error::new("there is no such folder", "check the name and the alias");
        let exists = source.is_folder(Listing::RECURSIVE)?.then_some(()).ok_or_else(missing);
        exists.context(|| format!("cannot mirror `{source}`"))
    }

    fn compared_attributes(&self) -> Option<&Attributes> {
        Some(&self.options.attributes).filter(|it| it.preserve && self.overwrite)
    }

    fn excludes(&self, name: &str) -> bool {
        self.exclude.iter().any(|pattern| pattern.matches(name))
    }

    /// Whether a pattern names the file or directory that could not be listed.
    fn excuses(&self, error: &Error) -> bool {
        let name = error.unlisted.trim_end_matches('/');
        !name.is_empty() && (self.excludes(name) || self.excludes(&format!("{name}/")))
    }

    /// Returns `None` if a listing has failed.
    fn queue_differences(
        &self,
        session: &Session,
        queue: &Queue<'_>,
        (source, target): (&Location, &Location),
        record: Option<Arc<Verified>>,
    ) -> Option<Extra> {
        let verified = record.as_deref();
        let is_included = |entry: &Entry| !entry.name.is_empty() && !self.excludes(&entry.name);
        let is_wanted = |entry: &Entry| is_included(entry) && self.age.allows(entry.modified_ms);
        let mut extra = self.remove.then(Extra::new);
        let sides = ((source, session.source_listing()), (target, TARGET_LISTING));
        let attributes = self.compared_attributes();
        // Otherwise the next run does not compare the attributes of an unchanged source.
        let is_trusted_later = attributes.is_none() || source.is_local();
        let lacks_attributes = |name: &str| {
            attributes
                .is_some_and(|it| has_other_attributes(it, &source.join(name), &target.join(name)))
        };
        let mut blocked = Blocked::default();
        let purpose = Purpose { overwrites: self.overwrite, verifies: false, attributes, verified };
        compare(sides.0, sides.1, is_wanted, purpose, |difference| {
            if let (Ok(Difference::OnlyInSource(entry)), Some(extra)) = (&difference, &mut extra) {
                extra.keep_other_spellings(target, &entry.name);
            }
            let entry = match difference {
                Ok(Difference::OnlyInTarget(entry)) if is_included(&entry) => {
                    blocked.note_extra(&entry.name);
                    if let Some(Err(error)) = extra.as_mut().map(|extra| extra.add(&entry)) {
                        queue.report(&error);
                        extra = None;
                    }
                    return true;
                }
                Ok(Difference::OnlyInSource(entry))
                    if is_stored_plainly(target, &entry) && !lacks_attributes(&entry.name) =>
                {
                    return true;
                }
                Ok(Difference::OnlyInSource(entry))
                    if is_wanted(&entry)
                        && (self.overwrite || !would_replace(source, target, &entry.name)) =>
                {
                    entry
                }
                // The folder's own object.
                Ok(Difference::OnlyInSource(entry))
                    if entry.name.is_empty()
                        && matches!(target, Location::Remote(it) if !it.key().is_empty()) =>
                {
                    entry
                }
                Ok(
                    Difference::Size(entry)
                    | Difference::Content(entry)
                    | Difference::OnlyInSource(entry),
                ) if is_wanted(&entry) => {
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
                Err(error) if self.excuses(&error) => {
                    extra.iter_mut().for_each(|extra| extra.keep_folder(&error.unlisted));
                    return true;
                }
                Err(error) => {
                    queue.report(&error);
                    extra = None;
                    return true;
                }
            };
            let name = entry.name.clone();
            let job = Job {
                is_trusted_later,
                verified: record.clone(),
                ..Job::new(source.clone(), entry, target.clone(), name)
            };
            if self.dry_run {
                queue::print_copy(session, &job, 0);
                return true;
            }
            extra.iter_mut().for_each(Extra::note_copy);
            match self.overwrite && self.remove {
                true => blocked.hold(job).into_iter().all(|job| queue.push(job)),
                false => queue.push(job),
            }
        });
        blocked.take_free().into_iter().all(|job| queue.push(job));
        if !blocked.is_empty() && queue.wait() && !session.output.has_failed() {
            extra = extra.and_then(|extra| {
                let rest = extra.split(|name| blocked.waits_for(name)).and_then(|[first, rest]| {
                    self.remove_extra(session, (source, target), first).map(|()| rest)
                });
                rest.inspect_err(|error| queue.report(error)).ok()
            });
        }
        blocked.release().all(|job| queue.push(job));
        extra
    }

    fn remove_extra(
        &self,
        session: &Session,
        (source, target): (&Location, &Location),
        extra: Extra,
    ) -> Result<()> {
        let print = |location: Location| {
            let verb = if self.dry_run { "Would remove" } else { "Removed" };
            let fields = json!({ "source": "", "target": location.to_string(), "size": 0 });
            session.output.success(fields, format!("{verb} `{location}`."));
        };
        let surplus = buckets::only_in_target(source, target, |name| self.excludes(name))?;
        let done = |removed: Removed| print(removed.location);
        let mut removal = Removal::new(&session.output, target.clone(), Subject::Objects, &done);
        removal.keeps_directories = session.program == Program::Mc;
        let outcome = extra.for_each_absent((source, target), |name| {
            if self.dry_run { print(target.join(name)) } else { removal.add(name, None) }
        });
        removal.flush();
        outcome?;
        for bucket in surplus {
            if self.dry_run || buckets::remove_if_empty(session, &bucket) {
                print(Location::Remote(bucket));
            }
        }
        Ok(())
    }
}
