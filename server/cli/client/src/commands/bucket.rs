//! `mb` and `rb`.

use std::fs;

use clap::Args;
use serde_json::{Value, json};

use super::versioning;
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing, Subject};
use crate::location::{Location, RemotePath};
use crate::remote::call::Call;
use crate::remote::{DEFAULT_REGION, xml};
use crate::removal::Removal;
use crate::session::{Program, Session};

#[derive(Args, Default, Debug)]
pub(crate) struct Mb {
    /// ALIAS/BUCKET, ALIAS/BUCKET/FOLDER or a local directory
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Succeed if the bucket exists
    #[arg(long, short = 'p')]
    ignore_existing: bool,
    /// Enable object lock, and with it versioning
    #[arg(long, short = 'l')]
    with_lock: bool,
    /// Enable versioning
    #[arg(long)]
    with_versioning: bool,
    /// The bucket's region [default: the server's]
    #[arg(long)]
    region: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Rb {
    /// ALIAS/BUCKET
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Also delete all objects and versions, and succeed if the bucket does not exist
    #[arg(long)]
    force: bool,
    /// With --force, allow an ALIAS as the target, and delete all its buckets
    #[arg(long, requires = "force")]
    dangerous: bool,
}

impl Mb {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        for target in &self.targets {
            let location = session.locate(target)?;
            session.check_local_target(&location, false)?;
            let noun = if location.is_local() { "Local directory" } else { "Bucket" };
            let created = match location {
                Location::Local(path) => fs::create_dir_all(path).map_err(Error::from),
                Location::Remote(_) => {
                    let path = session.in_bucket(target)?;
                    self.create(&path).and_then(|()| self.check_lock(session, &path))
                }
            };
            if session
                .output
                .check(created.context(|| format!("cannot create `{target}`")))
                .is_some()
            {
                let text = format!("{noun} created successfully `{target}`.");
                session.output.success(json!({ "bucket": target, "region": "" }), text);
            }
        }
        Ok(())
    }

    /// An existing bucket keeps its settings, and some stores ignore the request for a lock.
    fn check_lock(&self, session: &Session, path: &RemotePath) -> Result<()> {
        let is_enabled = |lock: Value| lock["ObjectLockEnabled"] == "Enabled";
        // A key that may create a bucket need not be allowed to read its lock.
        if !self.with_lock
            || !path.setting("object-lock").is_ok_and(|it| !it.is_some_and(is_enabled))
        {
            return Ok(());
        }
        let unlocked = Error::new(
            format!("the bucket `{}` exists, but has no object lock", path.bucket()),
            "create a bucket of another name, in a store that supports object lock",
        );
        if session.program == Program::Basalt {
            return Err(unlocked);
        }
        session.output.warn(&unlocked);
        Ok(())
    }

    fn create(&self, path: &RemotePath) -> Result<()> {
        let (remote, bucket, folder) = (&path.remote, path.bucket(), path.key().trim_matches('/'));
        let mut call = Call::new("PUT", bucket, "");
        self.region.iter().for_each(|region| _ = remote.set_region(bucket, region));
        let region = remote.region(bucket);
        if region != DEFAULT_REGION {
            let content = json!({ "LocationConstraint": region });
            call = call.document(xml::write("CreateBucketConfiguration", &content));
        }
        if self.with_lock {
            call = call.header("x-amz-bucket-object-lock-enabled", true);
        }
        let may_exist = self.ignore_existing || !folder.is_empty();
        let exists = || remote.send(&Call::new("HEAD", bucket, "")).is_ok();
        match remote.send(&call) {
            Err(error) if may_exist && error.code() == "BucketAlreadyOwnedByYou" => {}
            // A key that may use a bucket need not be allowed to create it.
            Err(error) if may_exist && matches!(error.status(), Some(403 | 409)) && exists() => {}
            created => drop(created?),
        }
        if !folder.is_empty() {
            remote.send(&Call::new("PUT", bucket, &format!("{folder}/")))?;
        }
        if self.with_versioning {
            versioning::put(path, &json!({ "Status": "Enabled" }))?;
        }
        Ok(())
    }
}

/// Creates the bucket of `path` unless it exists.
pub(super) fn ensure(path: &RemotePath, with_lock: bool) -> Result<()> {
    let created = Mb { ignore_existing: true, with_lock, ..Mb::default() }.create(path);
    created.context(|| format!("cannot create `{path}`"))
}

impl Rb {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let mut buckets = Vec::new();
        for target in &self.targets {
            let path = session.remote_path(target)?;
            if !path.bucket().is_empty() {
                buckets.push(session.bucket(target)?);
            } else if self.dangerous {
                for bucket in Listing::default().of(&Location::Remote(path.clone())) {
                    buckets.push(path.with_path(bucket?.name));
                }
            } else {
                let cause = format!("`{target}` stands for all its buckets");
                return Err(Error::usage(cause, "name a bucket, or add --force --dangerous"));
            }
        }
        for bucket in buckets {
            let name = bucket.to_string().trim_end_matches('/').to_owned();
            match self.remove(session, &bucket).context(|| format!("cannot remove `{name}`")) {
                Ok(()) => session
                    .output
                    .success(json!({ "bucket": name }), format!("Removed `{name}` successfully.")),
                Err(error) if self.force && error.code() == "NoSuchBucket" => {}
                Err(error) => session.output.report(&error),
            }
        }
        Ok(())
    }

    fn remove(&self, session: &Session, bucket: &RemotePath) -> Result<()> {
        if self.force {
            match empty(session, bucket, Subject::Versions) {
                Err(error) if error.status() == Some(501) => {
                    empty(session, bucket, Subject::Objects)
                }
                emptied => emptied,
            }?;
        }
        delete_if_empty(bucket)
    }
}

/// Some stores delete a bucket with all its objects, so this looks for one first. Only the store can
/// tell whether a listed folder is an object, and only it can check for a key that may not list.
pub(super) fn delete_if_empty(bucket: &RemotePath) -> Result<()> {
    let folder = Location::Remote(bucket.clone()).as_folder();
    let is_data = |it: &Entry| !it.is_delete_marker && (!it.is_folder() || it.size > 0);
    for subject in [Subject::Objects, Subject::Versions] {
        let mut entries = Listing { subject, ..Listing::RECURSIVE }.of(&folder);
        match entries.find(|it| it.as_ref().map_or(true, is_data)) {
            None => {}
            Some(Err(error)) if matches!(error.status(), Some(403 | 501)) => {}
            Some(Err(error)) => return Err(Error { what: String::new(), ..error }),
            Some(Ok(_)) => {
                let cause = "The bucket is not empty.".to_owned();
                return Err(Error::response(409, "BucketNotEmpty".to_owned(), cause));
            }
        }
    }
    bucket.remote.send(&bucket.call("DELETE")).map(drop)
}

fn empty(session: &Session, bucket: &RemotePath, subject: Subject) -> Result<()> {
    let folder = Location::Remote(bucket.clone()).as_folder();
    let mut removal = Removal::new(&session.output, folder.clone(), subject, &drop);
    for entry in (Listing { subject, ..Listing::RECURSIVE }).of(&folder) {
        let entry = entry?;
        removal.add(&entry.name, entry.version);
    }
    removal.flush();
    Ok(())
}
