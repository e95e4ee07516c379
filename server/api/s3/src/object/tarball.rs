//! Extracts an uploaded tarball into one object per file, as S3 Snowball and MinIO do for clients
//! with many small files.
//!
//! Each object is authorized, written and acknowledged like a separate PUT. The tarball is streamed
//! in bounded memory and is not stored; its checksums are verified at the end. Objects written
//! before a failure remain.

mod entries;
#[cfg(test)]
mod fuzz;
mod header;
mod s2;
mod unpacked;
mod writers;

use basalt_encoding::hex::hex_into;
use basalt_engine::record::RecordExtension;
use basalt_notify::events::{Kind, Version};
use basalt_store::{Condition, Error, Put, Source, Tags};
use bytes::Bytes;
use http::header::ETAG;
use http::{HeaderMap, StatusCode};
use http_body::Body;

use super::ObjectApi;
use crate::auth::{PendingAuthorization, Requester};
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::{
    BodyExpectations, ChecksumScope, RequestBody, check_size, checked_size,
};
use crate::protocol::extensions::{EXTRACT_HEADERS, is_true};
use crate::protocol::lock::RequestedLock;
use crate::protocol::operation::refuse_headers;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response, set_checksum_type, set_checksums};
use crate::protocol::{attributes, tagging};
use entries::{BufferedEntry, Entries, Entry, StreamedEntry};
use unpacked::TarStream;
use writers::Writers;

/// The prefixes of option headers; the second is MinIO's.
const OPTIONS: [&str; 2] = ["x-amz-meta-snowball-", "x-amz-meta-minio-snowball-"];
/// Up to this size a file is taken into memory, and written beside others.
const SMALL_BYTES_MAX: u64 = 128 << 10;
/// Small files that are being written, and the entry that is being read.
const ENTRIES_BYTES: u64 = (writers::AT_ONCE_MAX as u64 + 2) * SMALL_BYTES_MAX;

/// The settings shared by all objects of a tarball.
struct ExtractOptions<'a> {
    request: &'a Request,
    bucket: &'a str,
    /// The prefix of all keys: empty, or ending with a slash.
    prefix: String,
    without_folders: bool,
    goes_on: bool,
    /// Metadata, storage class and protection, but where an entry says otherwise.
    headers: HeaderMap,
    tags: Tags,
    /// An error reveals something about the bucket, so only a sender who may write an entry
    /// receives it.
    extension: Result<RecordExtension, S3Error>,
}

impl ObjectApi {
    pub(crate) async fn put_tarball<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let PendingAuthorization { requester, payload } = admitted;
        requester.require_any_policy()?;
        self.store_to_write(&request.headers)?;
        let extension = async {
            let extension = self.requested_extension(request.bucket(), &request.headers).await?;
            self.auth.check_acl(request.bucket(), &request.headers).await.map(|()| extension)
        };
        let plan = ExtractOptions::of(request, extension.await)?;
        if requester.is_root() {
            plan.extension()?;
        }
        let expected = BodyExpectations::new(payload, &request.headers, ChecksumScope::BODY)?;
        checked_size(&expected)?;
        let body = RequestBody::new(body, watch, expected);
        let mut unpacked = TarStream::new(body, self.store.runtime().clone());
        watch.reserve(ENTRIES_BYTES + unpacked.decoder_bytes().await?).await?;
        let mut entries = Entries::new(unpacked);
        self.write_entries(&requester, &plan, &mut entries).await?;
        let (md5, checksums) = entries.finish()?;
        let mut etag = String::new();
        hex_into(&md5, &mut etag);
        let mut answer = response::empty(StatusCode::OK);
        response::set(&mut answer, ETAG, &format!("\"{etag}\""));
        set_checksums(&mut answer, &checksums, 0);
        set_checksum_type(&mut answer, &checksums);
        Ok(answer)
    }

    /// Small files are written beside each other, while more of the tarball arrives.
    async fn write_entries<S: Source>(
        &self,
        requester: &Requester,
        plan: &ExtractOptions<'_>,
        entries: &mut Entries<S>,
    ) -> Result<(), S3Error> {
        let mut writers = Writers::new(plan.goes_on);
        let (mut is_any_allowed, mut denial) = (false, None);
        let outcome = async {
            while let Some(entry) = writers.beside(entries.next()).await? {
                writers.check()?;
                let put = match self.planned(requester, plan, &entry).await {
                    Ok(Some(put)) => put,
                    Ok(None) => continue,
                    Err(failure) => {
                        if failure.code == Code::AccessDenied {
                            denial.get_or_insert_with(|| failure.clone());
                        }
                        writers.ended(&entry.name, Err(failure));
                        continue;
                    }
                };
                is_any_allowed = true;
                plan.extension()?;
                let key = put.key.clone();
                writers.make_room(&key).await;
                if put.size <= SMALL_BYTES_MAX {
                    let mut content = BufferedEntry(writers.beside(entries.whole()).await?);
                    writers.begin(key, async move {
                        self.write_entry(plan, put, &mut content).await.map_err(S3Error::from)
                    });
                    continue;
                }
                match writers.beside(self.write_entry(plan, put, &mut StreamedEntry(entries))).await
                {
                    // The tarball itself failed.
                    Err(Error::Body(fault)) => return Err(fault.into()),
                    outcome => writers.ended(&key, outcome.map_err(S3Error::from)),
                }
            }
            Ok::<(), S3Error>(())
        };
        let outcome = outcome.await;
        // Whatever happened, what was begun is ended.
        writers.finish().await;
        outcome.and_then(|()| writers.check())?;
        // Ignoring errors is no success for a sender who may write nothing.
        match denial {
            _ if is_any_allowed => Ok(()),
            Some(denial) => Err(denial),
            None => {
                let target = (plan.bucket, &plan.request.key()[..]);
                self.auth.check_write(requester, target, &plan.headers, &plan.tags).await?;
                plan.extension().map(drop)
            }
        }
    }

    async fn write_entry(
        &self,
        plan: &ExtractOptions<'_>,
        put: Put,
        content: &mut impl Source,
    ) -> Result<(), Error> {
        let (Request { event_context, headers, .. }, key) = (plan.request, put.key.clone());
        let (what, class) = ((Kind::Put, plan.bucket, &key[..]), put.class);
        let metadata = if self.events.is_wanted(event_context, what) {
            put.metadata.clone()
        } else {
            Vec::new()
        };
        let store = self.store_to_write(headers).expect("that was checked at the beginning");
        let store = store.for_client(plan.request.is_anonymous);
        let extension = plan.extension().expect("that was checked before the first entry").clone();
        let written = store.objects().put_extended(put, extension, content).await?;
        let replacement = self.events.replacement(event_context, what, &written).await;
        self.events.announce_of((event_context, headers), what, || {
            replacement.unwrap_or_else(|| Version::written(&written, class, metadata))
        });
        Ok(())
    }

    /// What is to be written for an entry, if anything, and if it may be.
    async fn planned(
        &self,
        requester: &Requester,
        plan: &ExtractOptions<'_>,
        entry: &Entry,
    ) -> Result<Option<Put>, S3Error> {
        if entry.is_folder && plan.without_folders {
            return Ok(None);
        }
        let Some(key) = plan.key(entry)? else { return Ok(None) };
        check_size(entry.size)?;
        let headers = plan.headers(entry)?;
        self.auth
            .check_write(requester, (plan.bucket, key.as_bytes()), &headers, &plan.tags)
            .await?;
        Ok(Some(Put {
            bucket: plan.bucket.to_owned(),
            key: Bytes::from(key),
            size: entry.size,
            class: attributes::storage_class(&headers)?,
            metadata: attributes::metadata(&headers, self.auth.compat.get())?,
            tags: plan.tags.clone(),
            condition: Condition::None,
        }))
    }
}

impl<'a> ExtractOptions<'a> {
    fn of(
        request: &'a Request,
        extension: Result<RecordExtension, S3Error>,
    ) -> Result<Self, S3Error> {
        let headers = &request.headers;
        if attributes::write_condition(headers)? != Condition::None {
            return Err(S3Error::not_implemented("A conditional write with tarball extraction"));
        }
        let option = |name: &str| {
            let mut named = OPTIONS.iter().map(|beginning| format!("{beginning}{name}"));
            named.find(|name| headers.contains_key(name))
        };
        let is_set = |name| option(name).is_some_and(|name| is_true(headers, &name));
        let prefix = match option("prefix") {
            None => String::new(),
            Some(name) => {
                let value = String::from_utf8_lossy(headers[&name].as_bytes());
                let path = inner_path(&value).ok_or_else(|| {
                    S3Error::argument(&name, &*value, "The prefix points outside the bucket.")
                })?;
                if path.is_empty() { path } else { path + "/" }
            }
        };
        // What else is said of the tarball, as its type, is not said of the objects.
        let is_theirs = |name: &str| {
            let is_asking =
                EXTRACT_HEADERS.contains(&name) || OPTIONS.iter().any(|one| name.starts_with(one));
            (name.starts_with("x-amz-meta-") && !is_asking)
                || name == "x-amz-storage-class"
                || name.starts_with("x-amz-object-lock-")
        };
        let theirs = headers.iter().filter(|(name, _)| is_theirs(name.as_str()));
        Ok(Self {
            request,
            bucket: request.bucket(),
            prefix,
            without_folders: is_set("ignore-dirs"),
            goes_on: is_set("ignore-errors"),
            headers: theirs.map(|(name, value)| (name.clone(), value.clone())).collect(),
            tags: tagging::of_headers(headers)?,
            extension,
        })
    }

    fn extension(&self) -> Result<&RecordExtension, S3Error> {
        self.extension.as_ref().map_err(S3Error::clone)
    }

    /// The key of an entry's object; `None` where it is the folder that holds all others.
    fn key(&self, entry: &Entry) -> Result<Option<String>, S3Error> {
        let name = std::str::from_utf8(&entry.name).ok().filter(|name| !name.contains('\0'));
        let name = name.ok_or_else(|| {
            S3Error::new(Code::InvalidRequest, "The tarball has a name that is not UTF-8.")
        })?;
        let path = inner_path(name).ok_or_else(|| {
            let text = format!("The tarball entry '{name}' points outside the tarball.");
            S3Error::new(Code::InvalidRequest, text)
        })?;
        if path.is_empty() {
            return Ok(None);
        }
        let end = if entry.is_folder { "/" } else { "" };
        let key = format!("{}{path}{end}", self.prefix);
        check_key(key.as_bytes())?;
        Ok(Some(key))
    }

    /// The headers that a PUT of this object alone would have.
    fn headers(&self, entry: &Entry) -> Result<HeaderMap, S3Error> {
        let own = &entry.records.headers;
        refuse_headers(own)?;
        if RequestedLock::of(own)? != RequestedLock::default() {
            return Err(S3Error::not_implemented(
                "A tarball entry with its own retention or legal hold",
            ));
        }
        if crate::protocol::encryption::has_encryption_headers(own) {
            return Err(S3Error::not_implemented(
                "A tarball entry with its own encryption settings",
            ));
        }
        if own.contains_key("x-amz-tagging") || entry.records.names_version {
            let text = "A tarball entry with tags or a version ID";
            return Err(S3Error::not_implemented(text));
        }
        let mut headers = self.headers.clone();
        for (name, value) in own {
            headers.insert(name, value.clone());
        }
        Ok(headers)
    }
}

/// A path without what leads nowhere; `None` where it leads out.
fn inner_path(path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}
