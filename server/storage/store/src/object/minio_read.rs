//! Finds and opens the versions that MinIO wrote.
//!
//! Invariant: what was read from MinIO's files counts only if Basalt's log, read afterwards, still
//! refers to them. Conversion removes files only after it has changed the log.

use std::ops::Range;

use basalt_engine::record::{Fields, Record};
use basalt_engine::units::{Key, VersionId};
use basalt_minio::Version;
use basalt_sets::encryption::RequestedEncryption;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::minio_stub::{Descriptor, MinioStub};
use basalt_sets::format::tier_stub::Stub;
use basalt_sets::payload::body::ObjectBody;
use basalt_sets::payload::minio::{MinioBody, StoredBytes};
use basalt_sets::register::bucket_record::CachedBucket;
use basalt_sets::rules::NS_PER_MS;
use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Objects;
use super::get::{DataLocation, Object};
use crate::Span;
use crate::minio::{awaits_import, records};

/// What a lookup has found out about a version in MinIO's encoding.
#[derive(Clone)]
pub(super) struct MinioData {
    pub stub: MinioStub,
    /// The tier stub, if Basalt has moved the converted payloads to a tier.
    pub tier: Option<Stub>,
    /// MinIO's version, if the key awaits its import. The record is then not stored anywhere.
    pub unimported: Option<Box<Version>>,
}

/// Where a version in MinIO's encoding has its stored bytes.
enum Location {
    Files(Box<Version>),
    Converted(Box<Object>),
}

impl Location {
    /// For a version on MinIO's tier.
    fn has_restored_copy(&self) -> bool {
        match self {
            Self::Files(version) => version.has_local_data,
            Self::Converted(object) => MinioStub::has_restored_copy(&object.record),
        }
    }
}

impl Objects {
    /// Looks up a key that awaited its import. Returns `None` if it was imported meanwhile.
    pub(super) fn object_in_minio<'a>(
        &'a self,
        (bucket, known): (&'a str, CachedBucket),
        key: &'a Key,
        name: Option<VersionName>,
    ) -> LocalBoxFuture<'a, Result<Option<Object>>> {
        Box::pin(async move {
            let minio = self.minio();
            let found = minio.deployment()?.lookup(bucket, key.name()).await;
            if !awaits_import(&minio.read_log(bucket, key.name()).await?) {
                return Ok(None);
            }
            let missing = if name.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey };
            if found.is_err() && !minio.is_unconverted().await? {
                return Err(missing);
            }
            let is_wanted = |one: &Version| name.is_none_or(|name| name == records::name_of(one));
            let version = found?.versions.into_iter().find(is_wanted).ok_or(missing)?;
            let own_name = records::name_of(&version);
            if version.is_marker {
                let (marker, modified_ms) = (own_name, version.time_ns / NS_PER_MS);
                return Err(match name {
                    Some(_) => Error::IsMarker { marker, modified_ms },
                    None => Error::Deleted { marker },
                });
            }
            minio.deployment()?.unlock(std::slice::from_ref(&version)).await?;
            let keys = minio.deployment()?.keys();
            let name = (known.keeps_versions || version.id.is_some()).then_some(own_name);
            let record = Record::encode(&records::fields_of((bucket, key.name()), &version, keys)?);
            let mut object = Object::new(key.clone(), name, record, None);
            if let DataLocation::Minio(data) = &mut object.location {
                data.unimported = Some(Box::new(version));
            }
            Ok(Some(object))
        })
    }

    /// Adds the checksums that MinIO encrypted with the request's SSE-C key.
    pub(super) fn with_customer_checksums(
        &self,
        mut object: Object,
    ) -> LocalBoxFuture<'_, Result<Object>> {
        Box::pin(async move {
            let Some(RequestedEncryption::Customer(customer)) = self.requested_encryption() else {
                return Ok(object);
            };
            let DataLocation::Minio(data) = &object.location else { return Ok(object) };
            let envelope = data.stub.envelope(&object.name_bytes());
            let Some(key) = envelope.and_then(|envelope| envelope.open(&customer.0)) else {
                return Ok(object);
            };
            let Some(descriptor) = self.descriptor(&self.locate(&object, data).await?).await?
            else {
                return Ok(object);
            };
            let (encoding, etag) = (&descriptor.encoding, object.record.etag());
            let checksums = records::encoded_checksums(encoding, Some(key.bytes()), etag);
            object.record = Record::encode(&Fields { checksums, ..object.record.fields() });
            Ok(object)
        })
    }

    /// The part table of a version with a stub.
    pub(super) fn minio_part_table<'a>(
        &'a self,
        object: &'a Object,
        data: &'a MinioData,
    ) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            let location = self.locate(object, data).await?;
            match (self.descriptor(&location).await?, &location) {
                (Some(descriptor), _) => {
                    let key = self.object_key(object, &data.stub, &location).await?;
                    Ok(Some(records::part_table(&descriptor.encoding, key.as_ref())))
                }
                (None, Location::Converted(plain)) => self.part_table(plain).await,
                (None, Location::Files(_)) => unreachable!("the files have the descriptor"),
            }
        })
    }

    pub(super) fn minio_body<'a>(
        &'a self,
        object: &'a Object,
        data: &'a MinioData,
        span: Span,
    ) -> LocalBoxFuture<'a, Result<ObjectBody>> {
        Box::pin(async move {
            let location = self.locate(object, data).await?;
            let descriptor = match (self.descriptor(&location).await?, &location) {
                (Some(descriptor), _) => descriptor,
                (None, Location::Converted(plain)) => return self.raw_body(plain, span).await,
                (None, Location::Files(_)) => unreachable!("the files have the descriptor"),
            };
            let key = self.object_key(object, &data.stub, &location).await?;
            let (stored, decoder) =
                descriptor.encoding.decoder(key.as_ref(), span.start..span.end)?;
            let tier = data.stub.tier.clone().map(|tier| (tier, descriptor.tier_object));
            let source = match (tier.clone().filter(|_| !location.has_restored_copy()), location) {
                (Some((tier, name)), _) => StoredBytes::Tier { tier, name },
                (None, Location::Converted(object)) => StoredBytes::Payloads(Box::new(
                    self.stored_bytes(&object, stored.clone()).await?,
                )),
                (None, Location::Files(version)) => {
                    let (this, at) = (self.clone(), VersionAt::of(object, &data.stub.bucket));
                    let is_on_tier = tier.is_some();
                    let converted = Box::new(move |range| -> LocalBoxFuture<'static, _> {
                        let (this, at) = (this.clone(), at.clone());
                        Box::pin(async move {
                            let Some(object) = this.converted(&at).await? else { return Ok(None) };
                            if is_on_tier && !MinioStub::has_restored_copy(&object.record) {
                                return Ok(None);
                            }
                            this.stored_bytes(&object, range).await.map(Some)
                        })
                    });
                    let deployment = self.minio().deployment()?.clone();
                    StoredBytes::Files { deployment, version, converted, tier }
                }
            };
            let body = ObjectBody::of(&self.payload_io(), &object.key);
            Ok(body.in_minio_encoding(MinioBody::new(source, stored, decoder)))
        })
    }

    async fn locate(&self, object: &Object, data: &MinioData) -> Result<Location> {
        if data.stub.converted.is_some() {
            return Ok(Location::Converted(Box::new(object.clone())));
        }
        if let Some(version) = &data.unimported {
            return Ok(Location::Files(version.clone()));
        }
        let at = VersionAt::of(object, &data.stub.bucket);
        let found = self.minio().deployment()?.lookup(&at.bucket, &at.key).await;
        let is_it = |one: &Version| records::version_id((&at.bucket, &at.key), one) == at.id;
        let failure = match found.map(|found| found.versions.into_iter().find(is_it)) {
            Ok(Some(version)) => return Ok(Location::Files(Box::new(version))),
            Ok(None) => basalt_minio::Error::Damaged("too few drives have the version".to_owned()),
            Err(error) => error,
        };
        Ok(Location::Converted(Box::new(self.converted(&at).await?.ok_or(failure)?)))
    }

    /// Reads a version again after its files have failed. `None` if it still needs them.
    async fn converted(&self, at: &VersionAt) -> Result<Option<Object>> {
        let objects = self.with_encryption(None);
        match objects.object(&at.bucket, &at.key, Some(at.name), true).await {
            Ok(now) if now.record.version() == at.id => {
                Ok((!MinioStub::needs_files(&now.record.extension())).then_some(now))
            }
            // A request that has sent nothing yet starts again after this error.
            Ok(_) | Err(Error::NoSuchVersion | Error::IsMarker { .. }) => {
                let set = self.registers().place(&at.bucket, &at.key).set;
                Err(Error::Unreadable { set, short_by: 1 })
            }
            Err(error) => Err(error),
        }
    }

    /// `None` if the version was converted to plain payloads.
    async fn descriptor(&self, location: &Location) -> Result<Option<Descriptor>> {
        let object = match location {
            Location::Files(version) => return Ok(Some(Descriptor::of(version))),
            Location::Converted(object) => object,
        };
        self.stored_descriptor(object).await
    }

    /// The descriptor in the payloads of a converted version, if it has one.
    pub async fn stored_descriptor(&self, object: &Object) -> Result<Option<Descriptor>> {
        let end @ 1.. = descriptor_bytes(object) else { return Ok(None) };
        let body = self.raw_body(object, Span { start: 0, end }).await?;
        Ok(Some(Descriptor::decode(body.collect().await?)?))
    }

    async fn object_key(
        &self,
        object: &Object,
        stub: &MinioStub,
        location: &Location,
    ) -> Result<Option<[u8; 32]>> {
        let envelope = match location {
            _ if stub.sealed_key.is_some() => stub.envelope(&object.name_bytes()),
            Location::Files(version) => {
                let minio = self.minio();
                minio.deployment()?.unlock(std::slice::from_ref(&**version)).await?;
                return Ok(version.object_key(minio.deployment()?.keys())?);
            }
            Location::Converted(now) => {
                MinioStub::of(&now.record.extension()).and_then(|stub| stub.converted?.object_key)
            }
        };
        let Some(envelope) = envelope else { return Ok(None) };
        let encryption = stub.encryption.as_ref().unwrap_or(envelope.encryption());
        Ok(Some(*self.keyring().unwrap_key_of(&envelope, encryption).await?.bytes()))
    }

    /// The object key with which a GET decrypts a converted SSE-S3 or SSE-KMS version.
    pub async fn converted_key(&self, object: &Object) -> Result<Option<[u8; 32]>> {
        let DataLocation::Minio(data) = &object.location else { return Ok(None) };
        self.object_key(object, &data.stub, &Location::Converted(Box::new(object.clone()))).await
    }

    /// A range of the bytes that MinIO stored, from a converted version.
    async fn stored_bytes(&self, object: &Object, range: Range<u64>) -> Result<ObjectBody> {
        let offset = descriptor_bytes(object);
        self.raw_body(object, Span { start: offset + range.start, end: offset + range.end }).await
    }

    /// A span of a converted version's payloads, without decoding.
    pub async fn raw_body(&self, object: &Object, span: Span) -> Result<ObjectBody> {
        let (Object { key, record, copy, .. }, payload_io) = (object, self.payload_io());
        match object.tier_stub().cloned() {
            Some(stub) => ObjectBody::of(&payload_io, key).on_tier(record, stub, span).await,
            None => payload_io.plain_body(key, record, copy.clone(), span).await,
        }
    }
}

fn descriptor_bytes(object: &Object) -> u64 {
    let converted = MinioStub::of(&object.record.extension()).and_then(|stub| stub.converted);
    converted.map_or(0, |converted| converted.descriptor_bytes)
}

/// Identifies a version whether or not it is converted.
#[derive(Clone)]
struct VersionAt {
    bucket: String,
    key: Bytes,
    name: VersionName,
    id: VersionId,
}

impl VersionAt {
    fn of(object: &Object, bucket: &str) -> Self {
        let (name, id) = (object.name.unwrap_or(VersionName::Null), object.record.version());
        Self { bucket: bucket.to_owned(), key: object.name_bytes(), name, id }
    }
}
