//! Deletes listed files, objects, versions and uploads, in batches where the store allows it.

use std::path::Path;

use serde_json::{Value, json};

use crate::deletion;
use crate::error::{Context, Error, Result};
use crate::listing::Subject;
use crate::location::{Location, RemotePath};
use crate::output::{Field, Output};
use crate::remote::xml;

const BATCH_KEYS: usize = 1000;

pub(crate) struct Removed {
    pub(crate) location: Location,
    /// The version that was deleted, or the delete marker that was created.
    pub(crate) version: String,
    pub(crate) is_delete_marker: bool,
}

/// Reports each failure, and continues.
pub(crate) struct Removal<'a> {
    output: &'a Output,
    folder: Location,
    subject: Subject,
    pub(crate) bypasses_governance: bool,
    /// Otherwise a directory is removed with its last file.
    pub(crate) keeps_directories: bool,
    done: &'a dyn Fn(Removed),
    /// Objects of one bucket, with their versions.
    batch: Vec<(RemotePath, Option<String>)>,
}

impl<'a> Removal<'a> {
    pub(crate) fn new(
        output: &'a Output,
        folder: Location,
        subject: Subject,
        done: &'a dyn Fn(Removed),
    ) -> Self {
        let (bypasses_governance, keeps_directories) = (false, false);
        Self {
            output,
            folder,
            subject,
            bypasses_governance,
            keeps_directories,
            done,
            batch: Vec::new(),
        }
    }

    /// `name` is relative to the folder.
    pub(crate) fn add(&mut self, name: &str, version: Option<String>) {
        let path = match self.folder.join(name) {
            Location::Remote(path) => path,
            file => {
                let removed = match self.keeps_directories {
                    true => deletion::remove_requested(Path::new(file.path())).map_err(Error::from),
                    false => remove_file(Path::new(self.folder.path()), name),
                };
                return self.report(file, removed.map(|()| (String::new(), false)));
            }
        };
        // XML cannot carry most control characters.
        if self.subject == Subject::IncompleteUploads || path.key().contains(char::is_control) {
            return self.remove_one(path, version);
        }
        let is_other_bucket = self.batch.first().is_some_and(|it| it.0.bucket() != path.bucket());
        if is_other_bucket || self.batch.len() == BATCH_KEYS {
            self.flush();
        }
        self.batch.push((path, version));
    }

    pub(crate) fn flush(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        let response = match batch.len() {
            0 | 1 => None,
            _ => Some(self.remove_batch(&batch)),
        };
        match response {
            Some(Ok(response)) => self.report_batch(&batch, &response),
            // Some stores lack DeleteObjects.
            Some(Err(error)) if !matches!(error.status(), Some(400 | 405 | 501)) => {
                let what =
                    format!("cannot remove {} objects from `{}` on", batch.len(), batch[0].0);
                self.output.report(&Error { what, ..error });
            }
            _ => batch.into_iter().for_each(|(path, version)| self.remove_one(path, version)),
        }
    }

    fn governance_header(&self) -> Vec<(String, String)> {
        let header = || ("x-amz-bypass-governance-retention".to_owned(), "true".to_owned());
        Vec::from_iter(self.bypasses_governance.then(header))
    }

    fn remove_one(&self, path: RemotePath, version: Option<String>) {
        assert!(!path.key().is_empty(), "a request without a key would delete the bucket");
        let is_upload = self.subject == Subject::IncompleteUploads;
        let call =
            path.call("DELETE").queries(if is_upload { "uploadId" } else { "versionId" }, version);
        let removed = path.remote.send(&call.headers(&self.governance_header())).map(|answer| {
            let version = answer.header("x-amz-version-id").unwrap_or_default().to_owned();
            (version, answer.header("x-amz-delete-marker") == Some("true"))
        });
        self.report(Location::Remote(path), removed);
    }

    fn remove_batch(&self, batch: &[(RemotePath, Option<String>)]) -> Result<Value> {
        let objects = batch.iter().map(|(path, id)| json!({ "Key": path.key(), "VersionId": id }));
        let document = xml::write("Delete", &json!({ "Object": Vec::from_iter(objects) }));
        let call = batch[0].0.bucket_call("POST", "delete").headers(&self.governance_header());
        batch[0].0.remote.document(&call.document(document))
    }

    fn report_batch(&self, batch: &[(RemotePath, Option<String>)], response: &Value) {
        let (first, deleted, failed) = (&batch[0].0, &response["Deleted"], &response["Error"]);
        let location = |item: &Value| {
            Location::Remote(first.with_path(format!("{}/{}", first.bucket(), item["Key"].text())))
        };
        for item in deleted.items() {
            let version = item.get("VersionId").unwrap_or(&item["DeleteMarkerVersionId"]).text();
            self.report(location(item), Ok((version.to_owned(), item["DeleteMarker"] == "true")));
        }
        for item in failed.items() {
            let [code, message] = ["Code", "Message"].map(|name| item[name].text().to_owned());
            self.report(location(item), Err(Error::response(200, code, message)));
        }
    }

    fn report(&self, location: Location, removed: Result<(String, bool)>) {
        let removed = removed.context(|| format!("cannot remove `{location}`"));
        if let Some((version, is_delete_marker)) = self.output.check(removed) {
            (self.done)(Removed { location, version, is_delete_marker });
        }
    }
}

/// Also removes the directories below `root` that become empty.
fn remove_file(root: &Path, name: &str) -> Result<()> {
    deletion::remove_requested(&root.join(name))?;
    let parents = Path::new(name).ancestors().skip(1).filter(|it| !it.as_os_str().is_empty());
    // Stops at the first directory that is not empty.
    let _ = parents
        .into_iter()
        .try_for_each(|parent| deletion::remove_empty_directory(&root.join(parent)));
    Ok(())
}
