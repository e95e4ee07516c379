//! `rm`

use std::path::{Component, Path};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;

use crate::deletion;
use crate::error::{Context, Error, Result};
use crate::listing::{Entries, Entry, Links, Listing, Subject};
use crate::location::Location;
use crate::removal::{Removal, Removed};
use crate::session::{Program, Session};
use crate::units::AgeFilter;

#[derive(Args, Debug)]
pub(crate) struct Rm {
    /// Objects or local files; with --recursive, folders
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Delete everything below the target
    #[arg(long, short)]
    recursive: bool,
    /// Confirm --recursive or --versions
    #[arg(long)]
    force: bool,
    /// Allow an ALIAS as the target, and empty all its buckets; or a directory that looks like an alias
    #[arg(long)]
    dangerous: bool,
    /// Delete all versions and delete markers
    #[arg(long)]
    versions: bool,
    /// With --versions, keep the current version
    #[arg(long, requires = "versions")]
    non_current: bool,
    /// Delete this version
    #[arg(long, alias = "vid", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["recursive", "versions", "incomplete"])]
    version_id: Option<String>,
    /// Abort incomplete multipart uploads instead
    #[arg(long, short = 'I', conflicts_with = "versions")]
    incomplete: bool,
    /// Also delete versions under governance retention
    #[arg(long)]
    bypass: bool,
    /// Only print what would be deleted
    #[arg(long, alias = "fake")]
    dry_run: bool,
    #[command(flatten)]
    age: AgeFilter,
}

impl Rm {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let targets: Vec<Location> =
            self.targets.iter().map(|it| self.locate(session, it)).collect::<Result<_>>()?;
        if (self.recursive || self.versions) && !self.force && !self.dry_run {
            let cause = "--recursive and --versions can delete much, and that cannot be undone";
            return Err(Error::usage(
                cause,
                "check the result with --dry-run, and then add --force",
            ));
        }
        for target in targets {
            let removed = self.remove(session, &target);
            session.output.check(removed.context(|| format!("cannot remove `{target}`")));
        }
        Ok(())
    }

    fn locate(&self, session: &Session, target: &str) -> Result<Location> {
        let location = session.locate(target)?;
        if location.is_store() && !self.dangerous {
            let cause = format!("`{target}` stands for all its buckets");
            return Err(Error::usage(cause, "name a bucket, or add --dangerous"));
        }
        if location.is_local() && (self.versions || self.incomplete || self.version_id.is_some()) {
            return session.remote_path(target).map(Location::Remote);
        }
        if location.is_local()
            && !self.dangerous
            && is_top_level(target)
            && Path::new(target).is_dir()
        {
            let cause = format!("`{target}` is no alias, but a local directory");
            let remedy = "check the alias and the variables in the argument. To delete the directory, add --dangerous";
            return Err(Error::usage(cause, remedy));
        }
        Ok(location)
    }

    fn remove(&self, session: &Session, target: &Location) -> Result<()> {
        let listing =
            Listing { links: Links::Keep, ..Listing::new(true, self.versions, self.incomplete) };
        let is_link = target.is_local() && Path::new(target.path()).is_symlink();
        // For `mc`, a final slash stands for the contents of a directory.
        let keeps_top = session.program == Program::Mc && target.name().is_empty();
        let target = if self.recursive && !is_link {
            target.folder_or_prefix(listing)?
        } else {
            target.clone()
        };
        let print = |removed: Removed| self.print(session, &removed);
        let mut removal = Removal::new(&session.output, target.parent(), listing.subject, &print);
        removal.bypasses_governance = self.bypass;
        for entry in
            self.entries(session, &target, listing)?.filter_map(|entry| session.output.check(entry))
        {
            if !self.age.allows(entry.modified_ms) || self.non_current && !entry.is_noncurrent {
                continue;
            }
            match self.dry_run {
                false => removal.add(&entry.name, entry.version),
                true => print(Removed {
                    location: target.parent().join(&entry.name),
                    version: entry.version.unwrap_or_default(),
                    is_delete_marker: entry.is_delete_marker,
                }),
            }
        }
        removal.flush();
        if target.is_local() && target.name().is_empty() && !self.dry_run && !keeps_top {
            // The directory stays if it still has entries.
            let _ = deletion::remove_empty_directory(Path::new(target.path()));
        }
        Ok(())
    }

    fn entries(&self, session: &Session, target: &Location, listing: Listing) -> Result<Entries> {
        let name = target.name().to_owned();
        // Only `mc` treats a name that is not a folder as a prefix, which also matches longer names.
        if self.recursive
            && (name.is_empty() || target.is_local() || session.program == Program::Mc)
        {
            return Ok(listing.of(target));
        }
        if matches!(target, Location::Remote(path) if path.key().is_empty()) {
            return Err(Error::new("it is a bucket", "add --recursive --force, or use `rb`"));
        }
        if listing.subject != Subject::Objects {
            let is_of_key =
                move |entry: &Result<Entry>| entry.as_ref().map_or(true, |it| it.name == name);
            let mut entries =
                Listing { is_recursive: false, ..listing }.of(target).filter(is_of_key).peekable();
            // A name without incomplete uploads is normal, unless it was meant as a prefix.
            if entries.peek().is_none()
                && session.program == Program::Basalt
                && (self.versions || self.recursive && listing.has_entries(target)?)
            {
                return Err(match target.is_folder(listing)? {
                    true => Error::new("it is a folder", "add --recursive --force"),
                    false => Error::not_found(),
                });
            }
            return Ok(Box::new(entries));
        }
        // HEAD fails for a delete marker, and for a key that may only delete.
        let unknown = Entry { name, version: self.version_id.clone(), ..Entry::default() };
        let entry = match target.file(self.version_id.as_deref()) {
            Ok(Some(entry)) => Entry { modified_ms: entry.modified_ms, ..unknown },
            Err(error) if matches!(error.status(), Some(400 | 403 | 405)) && !self.age.is_set() => {
                unknown
            }
            Ok(None) if target.is_folder(listing)? => {
                return Err(Error::new("it is a folder", "add --recursive --force"));
            }
            found => return Err(found.err().unwrap_or_else(Error::not_found)),
        };
        Ok(Box::new(std::iter::once(Ok(entry))))
    }

    fn print(&self, session: &Session, Removed { location, version, is_delete_marker }: &Removed) {
        let is_new_marker = *is_delete_marker && !self.versions && self.version_id.is_none();
        let verb = match (self.dry_run, is_new_marker) {
            (true, _) => "Would remove",
            (false, true) => "Created delete marker",
            (false, false) => "Removed",
        };
        let id = if version.is_empty() { String::new() } else { format!(" (versionId={version})") };
        let fields = json!({
            "key": location.to_string(), "deleteMarker": is_delete_marker, "versionID": version, "dryRun": self.dry_run,
        });
        session.output.success(fields, format!("{verb} `{location}`{id}."));
    }
}

/// Whether the path has at most one name, as `"$ALIAS/$BUCKET"` has if either variable is not set.
fn is_top_level(path: &str) -> bool {
    let mut names = Vec::new();
    for component in Path::new(path).components() {
        match (component, names.last()) {
            (Component::ParentDir, Some(Component::Normal(_))) => drop(names.pop()),
            (Component::ParentDir, _) if path.starts_with('/') => {}
            (Component::Normal(_) | Component::ParentDir, _) => names.push(component),
            _ => {}
        }
    }
    names.len() < 2 || names.last() == Some(&Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_fewer_than_two_segments_is_top_level() {
        for path in
            ["/", "//", "/data", "/data/", "a", "a/", "./a", ".", "..", "../..", "a/b/..", "/../a"]
        {
            assert!(is_top_level(path), "{path}");
        }
        for path in ["a/b", "/a/b/", "../a", "a/../b/c"] {
            assert!(!is_top_level(path), "{path}");
        }
    }
}
