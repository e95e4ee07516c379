//! Tags of an object that is there. The version stays what it is, with its time and its payload;
//! its record is decided anew with other tags.

use basalt_engine::record::{Fields, Kind, Layout, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::seam::Runtime;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, OperationId, PayloadId};
use basalt_net::mailbox::Mailbox;
use bytes::{Bytes, BytesMut};

use super::api::{Body, Span, StorageClass, Tags, Versioning};
use super::error::{Error, Result};
use super::home::Home;
use super::key::asking::STEP_DEADLINE;
use super::key::register::Write;
use super::metadata::{decode_metadata, encode_metadata};
use super::payload::layout;
use super::store::Store;
use super::version::VersionName;

/// Times that tags are set anew because the object was overwritten in between.
const ATTEMPTS: u32 = 64;

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// Replaces all tags of the key's object, or of that version of it, whose name it answers where
    /// versions are kept.
    pub async fn set_tags(
        &self,
        bucket: &str,
        key: &Bytes,
        name: Option<VersionName>,
        tags: &Tags,
    ) -> Result<Option<VersionName>> {
        let found = self.bucket(bucket).await?;
        let object = Key::new(Keyspace::Objects, found.incarnation, key);
        let keeps_versions = found.versioning != Versioning::Unset;
        let tag = async |home: Home<M, R>| {
            home.set_tags_at_home(&object, keeps_versions, name, tags).await
        };
        self.at_home_to_write(bucket, key, tag).await
    }
}

impl<M: Mailbox, R: Runtime> Home<M, R> {
    async fn set_tags_at_home(
        &self,
        key: &Key,
        keeps_versions: bool,
        name: Option<VersionName>,
        tags: &Tags,
    ) -> Result<Option<VersionName>> {
        let place = self.place;
        // Drives that do not answer are not waited for once more.
        let patience = self.runtime().now().plus(STEP_DEADLINE);
        let mut unread = None;
        for _ in 0..ATTEMPTS {
            let head = self.read_head(place.set, key, place.first_drive, true).await?;
            let version = match name {
                None => self.current_version(place.set, key, &head, true).await?,
                Some(name) => self.version_named(place.set, key, &head, name, true).await?,
            };
            let missing = if name.is_some() { Error::NoSuchVersion } else { Error::NoSuchKey };
            let version = version.ok_or(missing)?;
            let marker = version.name();
            if version.record.kind() == Kind::Marker {
                let modified_ms = version.record.modified_ms();
                return Err(match name {
                    Some(_) => Error::IsMarker { marker, modified_ms },
                    None => Error::Deleted { marker },
                });
            }
            let shown = (keeps_versions || version.record.lineage().is_some()).then_some(marker);
            // Where the version stands: its archive, or the key of which it is the head.
            let (at, before) = match &version.archived {
                Some(archived) => (version.which.archive(key), archived),
                None => (key.clone(), &head),
            };
            let record = &version.record;
            let (metadata, _) = decode_metadata(record.metadata()).unwrap_or_default();
            let mut fields = Fields {
                operation: OperationId(self.runtime().random_u128()),
                metadata: encode_metadata(&metadata, tags),
                lineage: record.lineage().map(|lineage| version.which.described_anew(lineage)),
                ..record.fields()
            };
            let copy = version.copy.clone();
            let copy = match self.travelling(&at, record, copy, &mut fields.payloads).await {
                // Its bytes go soon after it was overwritten or described anew.
                Err(Error::Unreadable { .. }) if unread != Some(record.operation()) => {
                    unread = Some(record.operation());
                    continue;
                }
                copy => copy?,
            };
            let write = Write::restated(at, record, Record::encode(&fields), before, copy);
            match self.write_key(place.set, write).await {
                // It was overwritten or described anew, or the version has moved to its archive.
                Err(Error::PreconditionFailed | Error::NoSuchKey) => {}
                // Others went first, and nobody can tell any more whether these tags were there in between. Whoever
                // asked would only ask again.
                Err(Error::Unknown { is_full: false, .. }) if self.runtime().now() < patience => {}
                outcome => return outcome.map(|()| shown),
            }
        }
        Err(Error::Busy)
    }

    /// A payload that travels with its record travels again, as a payload of its own: the copies of
    /// the former one go with the former record.
    async fn travelling(
        &self,
        key: &Key,
        record: &Record,
        copy: Option<Bytes>,
        payloads: &mut [Layout],
    ) -> Result<Option<SmallShard>> {
        let Some(layout) = payloads.first_mut().filter(|layout| layout.is_co_staged()) else {
            return Ok(None);
        };
        let mut body = self.body(key, record, copy, Span { start: 0, end: record.size() }).await?;
        let mut bytes = BytesMut::new();
        while let Some(piece) = body.next().await? {
            bytes.extend_from_slice(&piece);
        }
        let (payload, place) = (PayloadId(self.runtime().random_u128()), self.place);
        *layout = match layout.set == place.set.0 {
            true => Layout { payload, ..layout.clone() },
            // The key has moved, and its copies have not.
            false => {
                let class = StorageClass::from_stored(record.class());
                let everybody = DriveSet::all(self.drive_count(place.set));
                layout::choose(
                    payload,
                    layout.bytes,
                    layout.part,
                    self.spread(place, class, everybody)?,
                )
            }
        };
        Ok(Some(SmallShard::copy(layout.payload, bytes.freeze())))
    }
}
