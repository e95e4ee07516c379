//! Handles DeleteObject, DeleteObjects (up to 1,000 keys, one result per key) and force deletes of
//! a whole bucket or prefix.

use std::cell::Cell;
use std::time::Duration;

use basalt_encoding::xml::Writer;
use basalt_engine::seam::Clock;
use basalt_store::{Condition, Deleted, Deletion, Error};
use bytes::Bytes;
use http::StatusCode;

use super::ObjectApi;
use crate::auth::decision::Authorized;
use crate::auth::{
    DECISIONS_AT_ONCE, DELETE, GET, PendingAuthorization, Requester, RequiredPermission,
};
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::names::DELETE_MARKER;
use crate::protocol::attributes::{self, unquoted};
use crate::protocol::body::{BodyExpectations, ChecksumScope, RequestBody};
use crate::protocol::extensions::is_forced;
use crate::protocol::incoming::Incoming;
use crate::protocol::leading_slash;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::{parse_name, requested_version, set_version};
use crate::xml::{self, Element, malformed};

const KEYS_MAX: usize = 1000;
/// Enough for that many longest keys with every byte escaped, each with a version and an ETag.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// The parsed body of DeleteObjects.
#[derive(Debug, PartialEq, Eq)]
struct Deletions {
    quiet: bool,
    entries: Vec<Entry>,
}

#[derive(Debug, PartialEq, Eq)]
struct Entry {
    key: String,
    version: Option<String>,
    /// What is to be deleted, or why it cannot be.
    deletion: Result<Deletion, S3Error>,
}

impl ObjectApi {
    pub(crate) async fn delete_object(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        if is_forced(&request.headers)? {
            let is_of_one =
                ["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"];
            if request.parameter("versionId").is_some()
                || is_of_one.iter().any(|name| request.headers.contains_key(*name))
            {
                let text = "x-minio-force-delete removes every version and cannot be combined \
                    with a versionId or a condition.";
                return Err(S3Error::new(Code::InvalidRequest, text));
            }
            self.auth.refuse_force(request.bucket(), Code::InvalidArgument).await?;
            let removed =
                |deletion: &_, deleted| self.events.announce_deletion(request, deletion, deleted);
            let (requester, bucket) = (authorized.requester(), request.bucket());
            let forced = self.auth.begin_forced(&requester, bucket).await?;
            let may_remove =
                async |deletion: &Deletion| self.auth.may_remove(&forced, deletion).await;
            Box::pin(self.store.objects().delete_folder(
                bucket,
                request.key(),
                &may_remove,
                &removed,
            ))
            .await?;
            forced.outcome()?;
            return Ok(response::empty(StatusCode::NO_CONTENT));
        }
        let condition = attributes::delete_condition(&request.headers)?;
        let version = requested_version(request)?;
        let (key, named) = (request.key().clone(), request.parameter("versionId"));
        let may_bypass_governance =
            self.may_bypass_governance(request, &authorized.requester(), &key, named).await;
        let deletion = Deletion { key, version, condition, may_bypass_governance };
        let deleted = match self.store.objects().delete(request.bucket(), &deletion).await {
            Ok(deleted) => {
                self.events.announce_deletion(request, &deletion, deleted);
                deleted
            }
            // Nothing to delete is a success, whatever it was to match.
            Err(Error::NoSuchKey) => Deleted::absent(version),
            Err(error) => return Err(error.into()),
        };
        let mut answer = response::empty(StatusCode::NO_CONTENT);
        set_version(&mut answer, deleted.version);
        if deleted.marker {
            response::set(&mut answer, DELETE_MARKER, "true");
        }
        Ok(answer)
    }

    pub(crate) async fn delete_objects(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let PendingAuthorization { requester, payload } = admitted;
        requester.require_any_policy()?;
        let expected = BodyExpectations::new(payload, &request.headers, ChecksumScope::BODY)?;
        if !expected.is_checked() {
            let text = "The request lacks Content-MD5 or an x-amz-checksum of its body.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        let too_long = || xml::too_long(DOCUMENT_BYTES_MAX);
        let document = RequestBody::new(body, watch, expected);
        let document = document.document_within(DOCUMENT_BYTES_MAX, too_long).await?;
        let mut deletions = Deletions::parse(&document)?;
        if self.auth.drops_leading_slash(&request.headers) {
            deletions.entries.iter_mut().for_each(Entry::drop_leading_slash);
        }
        for (index, entry) in deletions.entries.iter_mut().enumerate() {
            if index % DECISIONS_AT_ONCE == DECISIONS_AT_ONCE - 1 && !requester.is_root() {
                self.store.runtime().sleep(Duration::ZERO).await;
            }
            entry.allow(self.check_entry(&requester, request.bucket(), entry).await);
            if let Ok(deletion) = &mut entry.deletion {
                let version = entry.version.as_deref();
                deletion.may_bypass_governance =
                    self.may_bypass_governance(request, &requester, &deletion.key, version).await;
            }
        }
        if let Some(traced) = body.flight.traced() {
            // Strangers do not fill the queue of audits with long documents.
            let (allowed, refused): (Vec<_>, Vec<_>) =
                deletions.entries.iter().partition(|entry| entry.deletion.is_ok());
            for entry in allowed.iter().chain(refused.first()) {
                traced.names(&entry.key, entry.version.as_deref());
            }
        }
        let work = Box::pin(self.delete_entries(request, &requester, &deletions.entries));
        let has_responded = Cell::new(false);
        let head = async || {
            has_responded.set(true);
            Some(response::xml(String::new()))
        };
        let outcomes = match request.keep_alive.during(work, head).await {
            // After status 200, minio-go takes an error document for a result without failures.
            Err(error) if has_responded.get() => deletions.all_failed(&error),
            outcomes => outcomes?,
        };
        Ok(response::xml(deletions.answer(&outcomes)))
    }

    /// Each entry is a deletion of its own, and one with a condition a look at the object as well.
    async fn check_entry(
        &self,
        requester: &Requester,
        bucket: &str,
        entry: &Entry,
    ) -> Result<(), S3Error> {
        let (key, version) = (entry.key.as_bytes(), entry.version.as_deref());
        self.auth
            .check(requester, &RequiredPermission::of_version(DELETE, bucket, key, version))
            .await?;
        if !entry.is_unconditional() {
            self.auth
                .check(requester, &RequiredPermission::of_version(GET, bucket, key, version))
                .await?;
        }
        Ok(())
    }

    /// One outcome for each entry, in order.
    async fn delete_entries(
        &self,
        request: &Request,
        requester: &Requester,
        entries: &[Entry],
    ) -> Result<Vec<Result<Deleted, S3Error>>, S3Error> {
        let valid: Vec<Deletion> =
            entries.iter().filter_map(|entry| entry.deletion.clone().ok()).collect();
        let removed =
            |deletion: &_, deleted| self.events.announce_deletion(request, deletion, deleted);
        // A sender who may delete none of the keys does not learn whether the bucket exists.
        let mut done = match valid.is_empty() && !requester.is_root() {
            true => Vec::new().into_iter(),
            false => self
                .store
                .objects()
                .delete_many(request.bucket(), &valid, &removed)
                .await?
                .into_iter(),
        };
        let outcome = |entry: &Entry| {
            let deletion = entry.deletion.clone()?;
            match done.next().expect("one for each valid entry") {
                // Nothing to delete is a success, whatever it was to match.
                Err(Error::NoSuchKey) => Ok(Deleted::absent(deletion.version)),
                outcome => Ok(outcome?),
            }
        };
        Ok(entries.iter().map(outcome).collect())
    }
}

impl Deletions {
    fn parse(document: &[u8]) -> Result<Self, S3Error> {
        let root = xml::parse_any(document)?;
        if root.name != "Delete" {
            return Err(malformed(&root.name));
        }
        root.allow(&["Quiet", "Object"])?;
        let quiet = root.flag("Quiet") == Ok(Some(true));
        let objects = root.children.iter().filter(|child| child.name == "Object");
        let entries = objects.map(Entry::parse).collect::<Result<Vec<_>, _>>()?;
        if entries.is_empty() || entries.len() > KEYS_MAX {
            return Err(malformed("it must hold 1 to 1000 objects").about_limit());
        }
        Ok(Self { quiet, entries })
    }

    fn all_failed(&self, error: &S3Error) -> Vec<Result<Deleted, S3Error>> {
        let outcome = |entry: &Entry| Err(entry.deletion.as_ref().err().unwrap_or(error).clone());
        self.entries.iter().map(outcome).collect()
    }

    fn answer(&self, outcomes: &[Result<Deleted, S3Error>]) -> String {
        let mut xml = Writer::s3("DeleteResult");
        for (entry, outcome) in self.entries.iter().zip(outcomes) {
            match outcome {
                Ok(_) if self.quiet => {}
                Ok(deleted) => xml.element("Deleted", |xml| {
                    entry.name(xml);
                    if let Some(version) = deleted.version.filter(|_| deleted.marker) {
                        xml.flag("DeleteMarker", true);
                        xml.text("DeleteMarkerVersionId", &version.to_string());
                    }
                }),
                Err(failure) => xml.element("Error", |xml| {
                    entry.name(xml);
                    xml.text("Code", failure.code.name());
                    xml.text("Message", &failure.text());
                }),
            }
        }
        xml.finish()
    }
}

impl Entry {
    fn parse(object: &Element) -> Result<Self, S3Error> {
        object.allow(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?;
        let key = object.child_text("Key").filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| malformed("an object without a key"))?.to_owned();
        let version = object.child_text("VersionId").filter(|version| !version.is_empty());
        let deletion = Self::deletion(object, &key, version);
        Ok(Self { key, version: version.map(str::to_owned), deletion })
    }

    fn drop_leading_slash(&mut self) {
        match leading_slash::normalized(&self.key) {
            Ok(key) => self.key = key,
            Err(error) => self.deletion = Err(error),
        }
        if let Ok(deletion) = &mut self.deletion {
            deletion.key = self.key.clone().into();
        }
    }

    fn deletion(object: &Element, key: &str, version: Option<&str>) -> Result<Deletion, S3Error> {
        check_key(key.as_bytes())?;
        let version = version.map(parse_name).transpose()?;
        if object.child("LastModifiedTime").is_some() || object.child("Size").is_some() {
            return Err(S3Error::not_implemented(
                "A conditional delete by modification time or size",
            ));
        }
        let condition = match object.child_text("ETag") {
            None => Condition::None,
            Some("*") => Condition::Present,
            Some(etag) => Condition::Matches(unquoted(etag).to_owned()),
        };
        Ok(Deletion {
            key: Bytes::copy_from_slice(key.as_bytes()),
            version,
            condition,
            may_bypass_governance: false,
        })
    }

    fn is_unconditional(&self) -> bool {
        self.deletion.as_ref().is_ok_and(|deletion| deletion.condition == Condition::None)
    }

    /// What may not be done is not looked at any further.
    fn allow(&mut self, allowed: Result<(), S3Error>) {
        if let Err(failure) = allowed {
            self.deletion = Err(failure);
        }
    }

    fn name(&self, xml: &mut Writer) {
        xml.text("Key", &self.key);
        if let Some(version) = &self.version {
            xml.text("VersionId", version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_names_its_keys() {
        let document = b"<Delete xmlns='x'><Quiet>true</Quiet><Object><Key>a&amp;b</Key></Object>\
            <Object><Key> c </Key><ETag>\"e\"</ETag></Object>\
            <Object><Key>d</Key><VersionId>v1</VersionId></Object></Delete>";
        let deletion = Deletions::parse(document).expect("parses");
        assert!(deletion.quiet);
        let keys: Vec<_> = deletion.entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(keys, ["a&b", " c ", "d"]);
        let condition = |entry: &Entry| entry.deletion.clone().map(|deletion| deletion.condition);
        assert_eq!(condition(&deletion.entries[0]), Ok(Condition::None));
        assert_eq!(condition(&deletion.entries[1]), Ok(Condition::Matches("e".to_owned())));
        assert!(deletion.entries[2].deletion.is_err());
        let no_key = S3Error::new(Code::AccessDenied, "No.");
        assert_eq!(
            deletion.answer(&deletion.all_failed(&no_key)).matches("<Error><Key>").count(),
            3
        );
        let answer =
            deletion.answer(&[Ok(Deleted::default()), Err(no_key), Ok(Deleted::default())]);
        assert!(!answer.contains("<Deleted>"), "{answer}");
        assert!(answer.contains("<Error><Key> c </Key><Code>AccessDenied</Code>"), "{answer}");
    }

    #[test]
    fn a_deletion_has_one_to_a_thousand_keys() {
        let objects = |count: usize| {
            format!("<Delete>{}</Delete>", "<Object><Key>k</Key></Object>".repeat(count))
        };
        assert!(Deletions::parse(objects(1000).as_bytes()).is_ok());
        for count in [0, 1001] {
            assert!(Deletions::parse(objects(count).as_bytes()).is_err(), "{count}");
        }
        for document in [
            "<Delete><Object/></Delete>",
            "<Delete><Object><Key/></Object></Delete>",
            "<Delete><Object><Key>k</Key><Other/></Object></Delete>",
            "<Deletes><Object><Key>k</Key></Object></Deletes>",
        ] {
            assert!(Deletions::parse(document.as_bytes()).is_err(), "{document}");
        }
    }
}
