//! `ls`

use std::path::Path;

use clap::Args;
use serde_json::json;

use crate::error::Result;
use crate::listing::{Entries, Entry, Listing};
use crate::location::Location;
use crate::output::without_empty;
use crate::session::{Program, Session};
use crate::units::{now_ms, readable_time, size, timestamp};

#[derive(Args, Debug)]
pub(crate) struct Ls {
    /// ALIAS[/BUCKET[/PREFIX]] or a local path
    #[arg(value_name = "TARGET", default_value = ".")]
    targets: Vec<String>,
    /// Include the contents of folders
    #[arg(long, short)]
    recursive: bool,
    /// List all versions and delete markers
    #[arg(long)]
    versions: bool,
    /// List incomplete multipart uploads
    #[arg(long, short = 'I', conflicts_with = "versions")]
    incomplete: bool,
    /// End with the number of entries and their size
    #[arg(long)]
    summarize: bool,
}

impl Ls {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let listing = Listing::new(self.recursive, self.versions, self.incomplete);
        for target in &self.targets {
            let location = session.locate(target)?;
            // A policy may allow the listing of a prefix, and not the check for a folder.
            let location = location.folder_or_prefix(listing).unwrap_or(location);
            let (url, mut versions, mut totals) =
                (location.absolute(), Vec::<Entry>::new(), (0, 0));
            for entry in
                entries(session, listing, &location).filter_map(|entry| session.output.check(entry))
            {
                if versions.first().is_some_and(|first| first.name != entry.name) {
                    self.print(session, &url, &std::mem::take(&mut versions));
                }
                if !entry.name.is_empty() {
                    totals = (totals.0 + 1, totals.1 + entry.size);
                    versions.push(entry);
                }
            }
            self.print(session, &url, &versions);
            if let (true, (objects, bytes)) = (self.summarize, totals) {
                let text = format!("\nTotal Size: {}\nTotal Objects: {objects}", size(bytes));
                session.output.print(&json!({ "totalObjects": objects, "totalSize": bytes }), text);
            }
        }
        Ok(())
    }

    /// The versions of one key, the newest first.
    fn print(&self, session: &Session, url: &str, versions: &[Entry]) {
        for (entry, ordinal) in versions.iter().zip((1..=versions.len()).rev()) {
            let Entry { name, storage_class, is_delete_marker, .. } = entry;
            let modified_ms = Some(entry.modified_ms).filter(|ms| *ms > 0).unwrap_or_else(now_ms);
            let version = entry.version.as_ref().filter(|_| self.versions);
            let mut fields = without_empty(json!({
                "type": if entry.is_folder() { "folder" } else { "file" },
                "lastModified": timestamp(modified_ms),
                "size": entry.size,
                "key": name,
                "url": url,
                "versionId": version,
                "versionOrdinal": ordinal,
                "isDeleteMarker": is_delete_marker.then_some(true),
                "storageClass": storage_class,
            }));
            fields["etag"] = entry.etag.as_str().into();
            let operation = if *is_delete_marker { "DEL" } else { "PUT" };
            let version =
                version.map(|id| format!("{id} v{ordinal} {operation}")).unwrap_or_default();
            let columns = [storage_class, &version, name].into_iter().filter(|it| !it.is_empty());
            let columns = Vec::from_iter(columns.map(String::as_str)).join(" ");
            let (time, bytes) = (readable_time(modified_ms), size(entry.size).replace(' ', ""));
            session.output.success(fields, format!("[{time}] {bytes:>6} {columns}"));
        }
    }
}

/// `mc` takes a missing local name for a prefix in its directory. Scripts that wait with `mc ls NAME` rely on that.
fn entries(session: &Session, listing: Listing, location: &Location) -> Entries {
    let is_missing = location.is_local() && !Path::new(location.path()).exists();
    if session.program != Program::Mc || !is_missing || location.name().is_empty() {
        return listing.of(location);
    }
    let prefix = location.name().to_owned();
    let directory = Location::Local(location.absolute()).parent();
    let entries = Listing::default().of(&directory);
    Box::new(
        entries.filter(move |entry| entry.as_ref().map_or(true, |it| it.name.starts_with(&prefix))),
    )
}
