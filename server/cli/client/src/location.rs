//! A path on this machine or in a store, and what is at it.
//!
//! Both kinds are strings with `/` between their segments. A *folder* ends with `/`, or is the top of
//! a store, whose entries are the buckets.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fmt, fs, io};

use basalt_s3_client::Answer;

use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing};
use crate::remote::call::Call;
use crate::remote::{Remote, Setting};

#[derive(Clone)]
pub(crate) enum Location {
    Local(String),
    Remote(RemotePath),
}

#[derive(Clone)]
pub(crate) struct RemotePath {
    pub(crate) remote: Arc<Remote>,
    /// `BUCKET/KEY`
    path: String,
}

impl RemotePath {
    pub(crate) fn new(remote: Arc<Remote>, path: String) -> Self {
        Self { remote, path }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(crate) fn with_path(&self, path: String) -> Self {
        Self::new(Arc::clone(&self.remote), path)
    }

    pub(crate) fn bucket(&self) -> &str {
        self.path.split_once('/').map_or(&self.path, |(bucket, _)| bucket)
    }

    pub(crate) fn key(&self) -> &str {
        self.path.split_once('/').map_or("", |(_, key)| key)
    }

    pub(crate) fn url(&self) -> String {
        format!("{}/{}", self.remote.url(), self.path)
    }

    pub(crate) fn call<'a>(&self, method: &'static str) -> Call<'a> {
        Call::new(method, self.bucket(), self.key())
    }

    /// A request for one of the bucket's subresources, such as `policy`.
    pub(crate) fn bucket_call<'a>(&self, method: &'static str, name: &'static str) -> Call<'a> {
        Call::new(method, self.bucket(), "").query(name, "")
    }

    /// One of the bucket's subresources, which a command reads only once.
    pub(crate) fn setting(&self, name: &'static str) -> Setting {
        let read = || match self.remote.document(&self.bucket_call("GET", name)) {
            Err(error) if error.status() == Some(403) || error.is_transient() => Err(error),
            document => Ok(document.ok()),
        };
        let mut known = self.remote.settings.lock().expect("not poisoned");
        known.entry((self.bucket().to_owned(), name)).or_insert_with(read).clone()
    }

    /// `None` if there is no such object.
    pub(crate) fn head(&self, version: Option<&str>) -> Result<Option<Answer>> {
        if self.key().is_empty() {
            return Ok(None);
        }
        let call = self.call("HEAD").queries("versionId", version);
        let answer = match self.remote.send(&call.header("x-amz-checksum-mode", "ENABLED")) {
            Err(error) if error.status() == Some(404) => return Ok(None),
            answer => answer?,
        };
        // In a versioned bucket, SeaweedFS describes a directory as an empty object with an empty ETag.
        let may_be_directory = answer.etag == "\"\""
            && answer.length == Some(0)
            && version.is_none()
            && !self.key().ends_with('/');
        Ok((!may_be_directory || self.listed()?.is_some()).then_some(answer))
    }

    /// The object's entry, if the store lists it under exactly this key.
    pub(crate) fn listed(&self) -> Result<Option<Entry>> {
        let find = |prefix: &Location, name: &str| {
            let mut entries = Listing::default().of(prefix);
            entries.find(|it| it.as_ref().map_or(true, |it| it.name == name)).transpose()
        };
        let location = Location::Remote(self.clone());
        let found = find(&location, location.name());
        // Some stores repeat the empty segments of a prefix. The folder above shows whether they are real.
        if let (Some(at), Ok(Some(_)) | Err(_)) = (self.path.find("//"), &found)
            && find(&location.with_path(self.path[..=at].to_owned()), "/")?.is_none()
        {
            return Ok(None);
        }
        found
    }
}

impl fmt::Display for RemotePath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.remote.alias, self.path)
    }
}

impl Location {
    pub(crate) fn path(&self) -> &str {
        match self {
            Self::Local(path) => path,
            Self::Remote(remote) => remote.path(),
        }
    }

    fn with_path(&self, path: String) -> Self {
        match self {
            Self::Local(_) => Self::Local(path),
            Self::Remote(remote) => Self::Remote(remote.with_path(path)),
        }
    }

    pub(crate) fn is_same_account(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Remote(one), Self::Remote(other))
            if one.remote.is_same_account(&other.remote))
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Local(_))
    }

    /// Whether its store is known to keep keys in a tree of directories.
    pub(crate) fn is_in_tree_store(&self) -> bool {
        matches!(self, Self::Remote(it) if it.remote.has_directories.load(Ordering::Relaxed))
    }

    /// Whether it is an alias without a bucket.
    pub(crate) fn is_store(&self) -> bool {
        !self.is_local() && self.path().is_empty()
    }

    pub(crate) fn is_root_directory(&self) -> bool {
        self.is_local() && fs::canonicalize(self.path()).is_ok_and(|it| it.parent().is_none())
    }

    /// The last segment, which is empty for a folder.
    pub(crate) fn name(&self) -> &str {
        self.path().rsplit('/').next().unwrap_or_default()
    }

    /// The folder that it is, or is in. A listing's names are relative to this.
    pub(crate) fn parent(&self) -> Self {
        self.with_path(self.path()[..self.path().len() - self.name().len()].to_owned())
    }

    pub(crate) fn as_folder(&self) -> Self {
        if self.name().is_empty() { self.clone() } else { self.join("/") }
    }

    pub(crate) fn join(&self, name: &str) -> Self {
        self.with_path(format!("{}{name}", self.path()))
    }

    /// The absolute path or the URL.
    pub(crate) fn absolute(&self) -> String {
        match self {
            Self::Remote(remote) => remote.url(),
            Self::Local(path) if path.starts_with('/') => path.clone(),
            Self::Local(path) => {
                let directory = std::env::current_dir().unwrap_or_default();
                format!("{}/{}", directory.display(), path.strip_prefix("./").unwrap_or(path))
            }
        }
    }

    /// Whether it is a directory, a store, a bucket, or a prefix with entries in `listing`.
    pub(crate) fn is_folder(&self, listing: Listing) -> Result<bool> {
        match self {
            Self::Local(path) => match fs::metadata(path) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    Err(error).context(|| format!("cannot read `{path}`"))
                }
                metadata => Ok(metadata.is_ok_and(|it| it.is_dir())),
            },
            Self::Remote(remote) if remote.key().is_empty() => Ok(true),
            Self::Remote(_) => listing.has_entries(&self.as_folder()),
        }
    }

    /// The folder of this name if there is one. Otherwise a listing treats the last segment as a prefix.
    pub(crate) fn folder_or_prefix(&self, listing: Listing) -> Result<Self> {
        let is_folder = self.name().is_empty() || self.is_folder(listing)?;
        Ok(if is_folder { self.as_folder() } else { self.clone() })
    }

    /// The file or object, if there is one.
    pub(crate) fn file(&self, version: Option<&str>) -> Result<Option<Entry>> {
        let name = self.name().to_owned();
        match self {
            Self::Remote(remote) => Ok(remote.head(version)?.map(|it| Entry::of_head(name, &it))),
            Self::Local(_) if version.is_some() => {
                Err(Error::usage("a local file has no versions", "leave out --version-id"))
            }
            Self::Local(path) => match fs::metadata(path) {
                Ok(metadata) => Ok((!metadata.is_dir()).then(|| Entry::of_file(name, &metadata))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error.into()),
            },
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => out.write_str(path),
            Self::Remote(remote) => remote.fmt(out),
        }
    }
}
