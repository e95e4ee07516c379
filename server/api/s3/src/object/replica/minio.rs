//! Interprets what is special about MinIO as a sender: its checksum headers, its null versions and
//! its deletes of delete markers.

use basalt_encoding::date;
use basalt_engine::record::{Etag, ExternalVersionId};
use basalt_sets::api::{ListVersions, ListedObject, ListedVersion};
use basalt_sets::format::replication_status::VersionReplication;
use basalt_sets::rules::replication::uuid;
use basalt_store::{Algorithm, Error, UploadChecksum, VersionName};
use http::HeaderMap;
use md5::{Digest, Md5};

use crate::error::S3Error;
use crate::object::ObjectApi;
use crate::protocol::operation::Operation;
use crate::protocol::replication::{ETAG, MODIFIED, STATE, is_marker, is_replication};
use crate::protocol::request::Request;
use crate::protocol::{checksum, encryption};

const VERSIONS_PER_PAGE: u32 = 250;
const CHECKSUM_ALGORITHM: &str = "x-amz-checksum-algorithm";

/// Whether a request replicates from MinIO, or from release 0.1.0, which uses the same headers.
pub(crate) fn is_sender(headers: &HeaderMap) -> bool {
    is_replication(headers) && !headers.contains_key(STATE)
}

/// The ID under which another store's null version is kept, because this store may have its own.
/// `identity` is the version's ETag if the replica keeps it as stated, and otherwise its time.
pub(super) fn id_of_null(key: &[u8], identity: &str) -> ExternalVersionId {
    let sum = Md5::new().chain_update(key).chain_update(identity).finalize();
    let id = uuid(u128::from_be_bytes(sum.into()));
    ExternalVersionId::new(id.as_bytes()).expect("a UUID is short, and ASCII")
}

/// The identity that a request gives its null version.
pub(super) fn identity_of_null(request: &Request) -> &str {
    let is_kept = |text: &&str| {
        parse_etag(text).is_some_and(|etag| etag.parts == 0)
            // It carries no time.
            || request.operation == Operation::CreateUpload
    };
    request.header(ETAG).filter(is_kept).or(request.header(MODIFIED)).unwrap_or_default()
}

/// The original's ETag. Under SSE-KMS, MinIO's is not the MD5 of the data.
pub(crate) fn original_etag(request: &Request) -> Option<Etag> {
    let text = request.header(ETAG)?;
    // For an empty or compressed version it sends the encrypted form, of which its clients see the end.
    let is_kms = request.header(encryption::ALGORITHM) == Some(encryption::KMS);
    parse_etag(text).or_else(|| parse_etag(text.get(64..).filter(|_| is_kms)?))
}

fn parse_etag(text: &str) -> Option<Etag> {
    let (digits, parts) = text.split_once('-').unwrap_or((text, "0"));
    let md5 = u128::from_str_radix(digits, 16).ok()?.to_be_bytes();
    Some(Etag { md5, parts: parts.parse().ok()? }).filter(|etag| etag.to_string() == text)
}

/// The checksum of a multipart replica. MinIO states the original's value instead of an algorithm,
/// and may call a full-object checksum composite, so only the number of parts tells the type.
pub(crate) fn upload_checksum(headers: &HeaderMap) -> Result<Option<UploadChecksum>, S3Error> {
    if headers.contains_key(CHECKSUM_ALGORITHM) {
        return checksum::of_upload(headers);
    }
    Ok(checksum::stated(headers)?.map(|(algorithm, value)| UploadChecksum {
        algorithm,
        composite: match algorithm {
            Algorithm::Crc32 | Algorithm::Crc32c => value.contains('-'),
            other => other != Algorithm::Crc64Nvme,
        },
    }))
}

/// The headers without a composite checksum, if they have one. MinIO's copy of a multipart object
/// has one part, but keeps its source's checksum, which does not fit the copy.
pub(super) fn without_composite_checksum(headers: &HeaderMap) -> Option<HeaderMap> {
    let (algorithm, _) = checksum::stated(headers).ok()?.filter(|(_, text)| text.contains('-'))?;
    let mut rest = headers.clone();
    rest.remove(checksum::header_name(algorithm));
    Some(rest)
}

/// A replica that a request from MinIO may refer to.
pub(super) struct Replica {
    pub name: VersionName,
    pub is_marker: bool,
    pub modified_ms: u64,
}

fn is_replica_of_null(object: &ListedObject, name: VersionName) -> bool {
    let state = VersionReplication::of(object.kept.clone());
    let time = date::precise_ns(state.stamps.time_ns(object.modified_ms));
    let time =
        format!("{}Z", time.trim_end_matches('Z').trim_end_matches('0').trim_end_matches('.'));
    let names = [object.etag.to_string(), time]
        .map(|identity| VersionName::Foreign(id_of_null(&object.key, &identity)));
    // On drives that were taken over from a MinIO target, such a replica is the null version itself.
    state.is_replica && (name == VersionName::Null || names.contains(&name))
}

impl ObjectApi {
    /// The replicas of the sender's null version: several if it was overwritten there.
    pub(super) async fn replicas_of_null(&self, request: &Request) -> Result<Vec<Replica>, Error> {
        let (mut replicas, mut after) = (Vec::new(), None);
        loop {
            let (bucket, prefix) = (request.bucket().to_owned(), request.key().clone());
            let list =
                ListVersions { bucket, prefix, delimiter: None, after, limit: VERSIONS_PER_PAGE };
            let page = self.store.lister().list_versions(list).await?;
            for entry in page.entries {
                let ListedVersion::Version { object, name, is_marker, .. } = entry else {
                    continue;
                };
                if object.key != request.key() {
                    return Ok(replicas);
                }
                if is_replica_of_null(&object, name) {
                    replicas.push(Replica { name, is_marker, modified_ms: object.modified_ms });
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(replicas);
            }
        }
    }

    /// The versions that a delete request from MinIO removes. It spares those that were written after it.
    ///
    /// MinIO deletes a delete marker with the request that created it, except for a later time.
    pub(super) async fn versions_deleted_by_minio(
        &self,
        request: &Request,
        name: VersionName,
    ) -> Result<Vec<VersionName>, Error> {
        let sent_ms = request.header(MODIFIED).and_then(date::parse_iso);
        let candidates = match name {
            VersionName::Null => self.replicas_of_null(request).await?,
            _ if !is_marker(request) => return Ok(vec![name]),
            _ => match self.store.objects().head(request.bucket(), request.key(), Some(name)).await
            {
                Err(Error::IsMarker { modified_ms, .. }) => {
                    vec![Replica { name, is_marker: true, modified_ms }]
                }
                Ok(_) | Err(Error::NoSuchVersion) => Vec::new(),
                Err(error) => return Err(error),
            },
        };
        let is_deleted = |replica: &Replica| match is_marker(request) {
            true => replica.is_marker && sent_ms.is_some_and(|ms| replica.modified_ms < ms),
            false => sent_ms.is_none_or(|ms| replica.modified_ms <= ms),
        };
        Ok(candidates.into_iter().filter(is_deleted).map(|replica| replica.name).collect())
    }
}
