//! `stat`

use std::collections::BTreeMap;

use basalt_s3_client::Answer;
use clap::Args;
use serde_json::{Value, json};

use super::anonymous;
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing};
use crate::location::{Location, RemotePath};
use crate::output::{Field, without_empty};
use crate::remote::call::Call;
use crate::session::Session;
use crate::transfer::attributes::is_metadata;
use crate::units::{now_ms, readable_time, size, timestamp};

/// Beside the metadata, the headers that begin with these describe the object.
const SHOWN_HEADERS: [&str; 4] = [
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    "x-amz-tagging-count",
];

#[derive(Args, Debug)]
pub(crate) struct Stat {
    /// A bucket, an object or a local path. With a final slash, the entries of that folder
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Show all objects below the target
    #[arg(long, short)]
    recursive: bool,
    /// Show this version
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "recursive")]
    version_id: Option<String>,
}

impl Stat {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        for target in &self.targets {
            let shown = self.show(session, &session.locate(target)?);
            shown.context(|| format!("cannot stat `{target}`"))?;
        }
        Ok(())
    }

    fn show(&self, session: &Session, location: &Location) -> Result<()> {
        let listing = Listing::new(self.recursive, false, false);
        let is_bucket = |path: &RemotePath| !path.bucket().is_empty() && path.key().is_empty();
        match location {
            Location::Remote(path) if is_bucket(path) && !self.recursive => {
                show_bucket(session, path)
            }
            _ if self.recursive || location.name().is_empty() => {
                let (location, mut is_found) = (location.folder_or_prefix(listing)?, false);
                for entry in listing.of(&location) {
                    let entry = entry?;
                    is_found = true;
                    let path = location.parent().join(&entry.name);
                    match entry.is_folder() {
                        true => show_entry(session, &entry, None),
                        false => drop(show_file(session, &path, &entry.name, None)?),
                    }
                }
                if is_found || location.is_folder(listing)? {
                    Ok(())
                } else {
                    Err(Error::not_found())
                }
            }
            _ if show_file(session, location, location.name(), self.version_id.as_deref())? => {
                Ok(())
            }
            _ if self.version_id.is_none() && location.is_folder(listing)? => {
                show_entry(
                    session,
                    &Entry { name: format!("{}/", location.name()), ..Entry::default() },
                    None,
                );
                Ok(())
            }
            _ => Err(Error::not_found()),
        }
    }
}

/// Returns whether it exists.
fn show_file(
    session: &Session,
    location: &Location,
    name: &str,
    version: Option<&str>,
) -> Result<bool> {
    let found = match location {
        Location::Remote(path) => {
            path.head(version)?.map(|it| (Entry::of_head(String::new(), &it), Some(it)))
        }
        Location::Local(_) => location.file(version)?.map(|entry| (entry, None)),
    };
    let Some((entry, head)) = found else { return Ok(false) };
    show_entry(session, &Entry { name: name.to_owned(), ..entry }, head.as_ref());
    Ok(true)
}

fn show_entry(session: &Session, entry: &Entry, head: Option<&Answer>) {
    let (mut metadata, mut checksums) = (BTreeMap::new(), BTreeMap::new());
    for (name, value) in head.into_iter().flat_map(Answer::headers) {
        let name = name.to_ascii_lowercase();
        match name.strip_prefix("x-amz-checksum-") {
            Some("type") => {}
            Some(algorithm) => drop(checksums.insert(algorithm.to_ascii_uppercase(), value)),
            None if is_metadata(&name) || SHOWN_HEADERS.iter().any(|it| name.starts_with(it)) => {
                metadata.insert(capitalised(&name), value);
            }
            None => {}
        }
    }
    let header = |name| head.and_then(|head| head.header(name)).unwrap_or_default();
    let (version, replication) = (header("x-amz-version-id"), header("x-amz-replication-status"));
    let kind = if entry.is_folder() { "folder" } else { "file" };
    let modified_ms = Some(entry.modified_ms).filter(|ms| *ms > 0).unwrap_or_else(now_ms);
    let mut fields = without_empty(json!({
        "name": entry.name, "lastModified": timestamp(modified_ms), "size": entry.size, "type": kind,
        "metadata": metadata, "checksum": checksums, "versionID": version, "replicationStatus": replication,
    }));
    fields["etag"] = entry.etag.as_str().into();
    let checksums = Vec::from_iter(checksums.iter().map(|(name, value)| format!("{name}:{value}")));
    let mut text = labelled(&[
        ("Name", &entry.name),
        ("Date", &readable_time(modified_ms)),
        ("Size", &size(entry.size)),
        ("ETag", &entry.etag),
        ("VersionID", version),
        ("Type", kind),
        ("Checksum", &checksums.join(" ")),
        ("Replication Status", replication),
    ]);
    text.extend((!metadata.is_empty()).then_some("Metadata  :\n"));
    text.extend(metadata.iter().map(|(name, value)| format!("  {name}: {value}\n")));
    session.output.success(fields, text);
}

fn show_bucket(session: &Session, path: &RemotePath) -> Result<()> {
    let (remote, bucket) = (&path.remote, path.bucket());
    match remote.send(&Call::new("HEAD", bucket, "")) {
        Err(error) if error.status() == Some(404) => {
            return Err(Error::response(
                404,
                "NoSuchBucket".into(),
                "the bucket does not exist".into(),
            ));
        }
        head => head?,
    };
    // The caller need not be allowed to read these.
    let read = |name| remote.document(&path.bucket_call("GET", name)).ok();
    let versioning = read("versioning").map(|it| it["Status"].text().to_owned());
    let lock = read("object-lock").unwrap_or_default();
    let access = anonymous::permission_of(path).ok();
    let access = access.as_deref().map(|it| if it == "private" { "none" } else { it });
    let (lock, location): (&Value, _) = (&lock["ObjectLockEnabled"], remote.region(bucket));
    let fields = json!({
        "name": format!("{bucket}/"), "size": 0, "location": location,
        "Versioning": { "status": versioning }, "ObjectLock": { "enabled": lock.text() }, "Policy": { "type": access },
    });
    let versioning =
        versioning.map(|it| if it.is_empty() { "Un-versioned".to_owned() } else { it });
    let text = labelled(&[
        ("Name", bucket),
        ("Type", "folder"),
        ("Location", &location),
        ("Versioning", &versioning.unwrap_or_default()),
        ("ObjectLock", lock.text()),
        ("Anonymous", access.unwrap_or_default()),
    ]);
    session.output.success(fields, text);
    Ok(())
}

/// One line for each value that is not empty.
fn labelled(lines: &[(&str, &str)]) -> String {
    let lines = lines.iter().filter(|(_, value)| !value.is_empty());
    lines.map(|(label, value)| format!("{label:<10}: {value}\n")).collect()
}

/// `Content-Type`
fn capitalised(header: &str) -> String {
    let words = header.split('-').map(|word| {
        let (first, rest) = word.split_at_checked(1).unwrap_or(("", word));
        first.to_ascii_uppercase() + rest
    });
    Vec::from_iter(words).join("-")
}
