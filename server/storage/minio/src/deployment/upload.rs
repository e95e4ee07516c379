//! Finds an unfinished multipart upload and its parts. MinIO records neither its bucket nor its
//! key, so an upload is found only when a client names it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};

use super::{Call, only_drive_failed};
use crate::error::damaged;
use crate::message::DirectoryEntry;
use crate::metadata::{PartRecord, Record, body, json};
use crate::msgpack::{self, Access};
use crate::object::PLAIN_DRIVE;
use crate::path::{self, FS_JSON, SYSTEM_BUCKET};
use crate::quorum::{Metadata, SetVotes, Vote};
use crate::text::from_base64;
use crate::version::{Location, Name};
use crate::{
    Checksum, ChecksumKind, Deployment, DriveId, Error, Kind, Result, Sse, Version, system,
};
use crate::{parse_uuid, uuid_text};

#[derive(Clone, Debug)]
pub struct Upload {
    /// The attributes of the future object, without data.
    pub version: Version,
    /// The algorithm, and whether the object's checksum will be composite.
    pub checksum: Option<(ChecksumKind, bool)>,
    /// By ascending number. Each can be read and decoded like an object.
    pub parts: Vec<(u32, Version)>,
}

impl Deployment {
    pub fn upload(&self, bucket: &str, key: &[u8], upload_id: &str) -> Call<Option<Upload>> {
        let Some(directory) = directory_name(upload_id) else {
            return Box::pin(async { Ok(None) });
        };
        let stored = Name::new(SYSTEM_BUCKET, path::upload_key(bucket, key, &directory).as_bytes());
        let (this, name) = (self.clone(), Name::new(bucket, key));
        match self.layout().kind {
            Kind::Erasure => this.coded_upload(name, stored, self.sets_of(key)).boxed_local(),
            Kind::Plain => this.plain_upload(name, stored).boxed_local(),
        }
    }

    /// The uploads to a key of which a drive has a directory. Each comes with the two ids that
    /// [`Self::upload`] accepts, first the one that current releases of MinIO give out.
    pub fn upload_ids(&self, bucket: &str, key: &[u8]) -> LocalBoxFuture<'_, Vec<[String; 2]>> {
        let stored = path::join(SYSTEM_BUCKET, path::upload_key(bucket, key, ""));
        let directory = stored.slice(..stored.len() - 1);
        let drives = self.sets_of(key).into_iter().flat_map(|set| self.drives_of(set));
        let asked = join_all(drives.map(|drive| self.ask_directory(drive, directory.clone())));
        Box::pin(async move {
            let entries = asked.await.into_iter().flatten().flat_map(|(entries, _)| entries);
            let names =
                entries.filter_map(|entry| directory_name(str::from_utf8(&entry.name).ok()?));
            let ids = |name: String| {
                let deployment = uuid_text(&self.layout().deployment);
                let encoded = BASE64_URL_SAFE_NO_PAD.encode(format!("{deployment}.{name}"));
                if self.layout().kind == Kind::Plain { [name, encoded] } else { [encoded, name] }
            };
            BTreeSet::from_iter(names).into_iter().map(ids).collect()
        })
    }

    /// Whether the set has files of an upload. They stay when Basalt completes or aborts it.
    pub async fn has_uploads(&self, set: u16) -> Result<bool> {
        Ok(!system::list_in(self, "multipart/", Some(set)).await?.is_empty())
    }

    /// The encryption of every upload, or why it is unreadable, by its directory in `.minio.sys`.
    pub async fn uploads(&self) -> Result<BTreeMap<String, Result<Option<Sse>>>> {
        let mut found = BTreeMap::new();
        for set in 0..self.set_count() {
            for (path, _) in system::list_in(self, "multipart/", Some(set)).await? {
                let directory = path.split('/').take(3).collect::<Vec<_>>().join("/");
                if found.contains_key(&directory) {
                    continue;
                }
                let (this, stored) = (self.clone(), Name::new(SYSTEM_BUCKET, directory.as_bytes()));
                let upload = match self.layout().kind {
                    Kind::Erasure => this.coded_upload(stored.clone(), stored, vec![set]).await,
                    Kind::Plain => this.plain_upload(stored.clone(), stored).await,
                };
                if let Some(upload) = upload.transpose() {
                    found
                        .insert(directory, upload.map(|upload| upload.version.encoding.encryption));
                }
            }
        }
        Ok(found)
    }

    async fn coded_upload(
        self,
        name: Arc<Name>,
        stored: Arc<Name>,
        sets: Vec<u16>,
    ) -> Result<Option<Upload>> {
        let object = self.clone().find(stored.clone(), sets, true).await?;
        let Some(Version { record, location: Location::Shards(set), .. }) = object.versions.first()
        else {
            return Ok(None);
        };
        let ask = |drive| self.parts_on(drive, set, record);
        let drives = join_all(self.drives_of(set.set).into_iter().map(ask)).await;
        let others = drives.iter().map(|(other, _)| other.clone());
        let others = SetVotes { set: set.set, name: stored, votes: others.collect() };
        others.exclude_unseen_writes()?;
        let mut parts = BTreeMap::<u32, SetVotes>::new();
        for (position, (_, votes)) in drives.into_iter().enumerate() {
            for (number, vote) in votes {
                parts.entry(number).or_insert_with(|| others.clone()).votes[position] = vote;
            }
        }
        let mut upload = Upload::new(name, record, Location::Shards(set.clone()))?;
        for (number, votes) in parts {
            if let Some(part) = votes.decide()?.counted.pop() {
                upload.add(number, part, Location::Shards(Arc::new(votes)))?;
            }
        }
        Ok(Some(upload))
    }

    /// A drive's vote on the parts that it lacks, and on each part that it has.
    async fn parts_on(
        &self,
        drive: DriveId,
        set: &SetVotes,
        upload: &Record,
    ) -> (Vote, Vec<(u32, Vote)>) {
        let present = |record| {
            Vote::Present(Metadata { records: vec![Arc::new(record)], ..Metadata::default() })
        };
        let mut directory = set.name.directory();
        if let Some(id) = &upload.data_directory {
            directory = path::join(directory, uuid_text(id));
        }
        let (entries, is_healing) = match self.ask_directory(drive, directory).await {
            Ok(reply) => reply,
            Err(error) => return (Vote::failed(&error), Vec::new()),
        };
        let mut votes = Vec::new();
        // Until 2022-07 the upload's own metadata listed the parts.
        for own in set.votes[usize::from(drive.position)].records() {
            let record = |part: &PartRecord| part_record(own, part.clone(), own.time_ns);
            votes.extend(own.parts.iter().map(|part| (part.number, present(record(part)))));
        }
        for entry in entries {
            let name = String::from_utf8_lossy(&entry.name);
            let number = name.strip_prefix("part.").and_then(|rest| rest.strip_suffix(".meta"));
            let Some(number) = number.and_then(|number| number.parse().ok()) else { continue };
            let vote =
                parse_part(upload, number, &entry.content).map(present).unwrap_or_else(|| {
                    Vote::Unreadable(Error::Unsupported(format!(
                        "{name} is damaged or from a release before 2024-08; start the upload again"
                    )))
                });
            votes.push((number, vote));
        }
        (Vote::lacking(is_healing), votes)
    }

    async fn plain_upload(self, name: Arc<Name>, stored: Arc<Name>) -> Result<Option<Upload>> {
        let directory = stored.directory();
        let listed = self.ask_directory(PLAIN_DRIVE, directory.clone()).await;
        let (mut entries, _) = listed.map_err(only_drive_failed)?;
        let Some(file) = entries.iter().find(|entry| entry.name == FS_JSON) else {
            return Ok(None);
        };
        let record = json::fs_json(&file.content);
        let record = record.ok_or_else(|| damaged("the upload's fs.json is malformed"))?;
        let record = Record { time_ns: file.time_ns, ..record };
        let mut upload = Upload::new(name, &record, Location::File(directory.clone()))?;
        // A part that was uploaded twice has two files, of which the later one counts.
        entries.sort_by_key(|entry| entry.time_ns);
        let parts = entries.iter().filter_map(|entry| Some((plain_part(entry)?, entry)));
        for (number, (part, entry)) in BTreeMap::from_iter(parts.map(|it| (it.0.number, it))) {
            let location = Location::File(path::join(&directory, &entry.name));
            upload.add(number, Arc::new(part_record(&record, part, entry.time_ns)), location)?;
        }
        Ok(Some(upload))
    }
}

impl Upload {
    fn new(name: Arc<Name>, record: &Record, location: Location) -> Result<Self> {
        let attribute = |name| record.attributes.text(name);
        let kind = attribute("x-minio-multipart-checksum").and_then(ChecksumKind::named);
        let is_full = attribute("x-minio-multipart-checksum-type") == Some("FULL_OBJECT");
        let checksum = kind.map(|kind| (kind, !is_full && kind != ChecksumKind::Crc64Nvme));
        let record = Record { parts: Vec::new(), stored_size: 0, ..record.clone() };
        Ok(Self {
            version: Version::new(name, record.into(), location)?,
            checksum,
            parts: Vec::new(),
        })
    }

    fn add(&mut self, number: u32, record: Arc<Record>, location: Location) -> Result<()> {
        let mut part = Version::new(self.version.name.clone(), record, location)?;
        part.encoding.check_sizes()?;
        part.encoding.are_checksums_encrypted = false;
        self.parts.push((number, part));
        Ok(())
    }
}

/// An upload id is the directory's name, or base64 of `DEPLOYMENT.NAME`.
fn directory_name(upload_id: &str) -> Option<String> {
    let is_name = |name: &str| {
        let (id, time) = name.split_once('x').unwrap_or((name, "0"));
        parse_uuid(id).is_some() && time.len() <= 20 && time.parse::<u64>().is_ok()
    };
    if is_name(upload_id) {
        return Some(upload_id.to_owned());
    }
    let decoded = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(upload_id).ok()?).ok()?;
    Some(decoded.split_once('.')?.1.to_owned()).filter(|name| is_name(name))
}

/// Describes a part as an object of its own.
fn part_record(upload: &Record, part: PartRecord, time_ns: u64) -> Record {
    let mut record = Record {
        time_ns,
        stored_size: part.stored_size,
        distribution: upload.distribution.clone(),
        parts: Vec::new(),
        attributes: Default::default(),
        ..*upload
    };
    record.attributes.internal.clone_from(&upload.attributes.internal);
    for name in ["actual-size", "crc", "inline-data"] {
        record.attributes.internal.remove(name);
    }
    record.attributes.insert("etag", part.etag.as_bytes());
    record.parts.push(part);
    record
}

fn parse_part(upload: &Record, number: u32, bytes: &[u8]) -> Option<Record> {
    let value = msgpack::parse(bytes)?;
    let part = body::part(&value).filter(|part| part.number == number)?;
    let mut record = part_record(upload, part, value.member("mt").time_ns()?);
    let checksums = record.attributes.internal.entry("crc".to_owned()).or_default();
    for (name, value) in value.member("crc").members()? {
        let (kind, value) = (ChecksumKind::named(name.text()?)?, from_base64(value.text()?)?);
        Checksum::whole(kind, value).write(checksums);
    }
    Some(record)
}

/// The file of a part is named `NUMBER.ETAG.SIZE`.
fn plain_part(entry: &DirectoryEntry) -> Option<PartRecord> {
    let mut fields = str::from_utf8(&entry.name).ok()?.split('.');
    Some(PartRecord {
        number: fields.next()?.parse().ok()?,
        etag: fields.next()?.to_owned(),
        size: fields.next().and_then(|size| size.parse().ok()),
        stored_size: entry.size,
        ..PartRecord::default()
    })
}
