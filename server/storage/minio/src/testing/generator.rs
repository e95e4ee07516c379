//! Writes formatted drives with buckets, versions and uploads. One seed always gives the same files.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::content::Content;
use super::xl_meta::{self, Stored, map, pack};
use super::{MemoryFiles, Put, TestDrives};
use crate::keys::hmac;
use crate::metadata::{Coding, INTERNAL, PartRecord, Record};
use crate::object::PLAIN_DRIVE;
use crate::path::{self, FS_JSON, SYSTEM_BUCKET, XL_META};
use crate::{Deployment, Distribution, DriveId, Keys, Kind, Layout, format, uuid_text};

pub struct Generator {
    pub block_size: u64,
    /// The stored size up to which a single PUT is inline.
    pub inline_limit: u64,
    /// The time of the last write. Each write adds a second.
    pub time_ns: u64,
    layout: Layout,
    keys: Keys,
    drives: BTreeMap<DriveId, MemoryFiles>,
    seed: u64,
    ids: u64,
}

#[derive(Clone, Debug)]
pub struct Written {
    pub id: Option<[u8; 16]>,
    pub time_ns: u64,
    /// As [`crate::Version::etag`] returns it.
    pub etag: ([u8; 16], u32),
    /// The stored bytes of all parts, as a tier has them.
    pub stored: Bytes,
    pub set: u16,
}

impl Written {
    /// The version id as clients see it.
    pub fn id_text(&self) -> String {
        self.id.as_ref().map_or("null".to_owned(), uuid_text)
    }
}

impl Generator {
    pub fn new(seed: u64, layout: Layout, keys: Keys) -> Self {
        let mut generator = Self {
            block_size: 1 << 20,
            inline_limit: 128 << 10,
            time_ns: 1_600_000_000_123_456_789,
            drives: layout.drives().into_iter().map(|id| (id, MemoryFiles::new())).collect(),
            layout,
            keys,
            seed,
            ids: 0,
        };
        generator.format();
        generator
    }

    fn format(&mut self) {
        let (id, mut drives) =
            (uuid_text(&self.layout.deployment), self.layout.drives().into_iter());
        if self.layout.kind == Kind::Plain {
            let json = json!({"version": "1", "format": "fs", "id": id, "fs": {"version": "2"}});
            return self.drives[&PLAIN_DRIVE].write(format::PATH, json.to_string());
        }
        for pool in self.layout.pools.clone() {
            let row = |_| (0..pool.drives_per_set).map(|_| uuid_text(&self.uuid())).collect();
            let sets: Vec<Vec<String>> = (0..pool.sets).map(row).collect();
            let word = if pool.drives_per_set == 1 { "xl-single" } else { "xl" };
            let hash = match pool.distribution {
                Distribution::CrcMod => "CRCMOD",
                Distribution::SipMod => "SIPMOD+PARITY",
            };
            for (this, drive) in sets.iter().flatten().zip(&mut drives) {
                let xl =
                    json!({"version": "3", "this": this, "sets": sets, "distributionAlgo": hash});
                let json = json!({"version": "1", "format": word, "id": id, "xl": xl});
                self.drives[&drive].write(format::PATH, json.to_string());
            }
        }
    }

    fn uuid(&mut self) -> [u8; 16] {
        self.ids += 1;
        let mut id = xxh3_128_with_seed(&self.ids.to_le_bytes(), self.seed).to_le_bytes();
        (id[6], id[8]) = (id[6] & 0x0f | 0x40, id[8] & 0x3f | 0x80);
        id
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn files(&self, drive: DriveId) -> MemoryFiles {
        self.drives[&drive].clone()
    }

    pub fn drives(&self) -> BTreeMap<DriveId, MemoryFiles> {
        self.drives.clone()
    }

    /// A reader of these drives, which also sees later writes.
    pub fn deployment(&self) -> (Deployment, Rc<TestDrives<MemoryFiles>>) {
        let drives = TestDrives::new(self.drives());
        (Deployment::new(self.layout.clone(), drives.clone(), self.keys.clone()), drives)
    }

    /// Takes one directory for each drive, in the order of the command line.
    pub fn write_to(&self, directories: &[impl AsRef<Path>]) -> io::Result<()> {
        assert_eq!(directories.len(), self.drives.len());
        self.drives
            .values()
            .zip(directories)
            .try_for_each(|(files, to)| files.write_to(to.as_ref()))
    }

    pub fn bucket(&mut self, name: &str) {
        self.bucket_with(name, &[]);
    }

    /// `settings` are members of `.metadata.bin`, such as `VersioningConfigXML`.
    pub fn bucket_with(&mut self, name: &str, settings: &[(&str, &str)]) {
        self.drives.values().for_each(|files| files.create(name.as_bytes(), None, self.time_ns));
        let mut members = vec![("Name", name.into()), ("Created", xl_meta::time(self.time_ns))];
        members.extend(settings.iter().map(|(name, text)| (*name, text.as_bytes().into())));
        let content = [vec![1, 0, 1, 0], pack(map(members))].concat();
        self.system_object(&format!("buckets/{name}/.metadata.bin"), content);
    }

    pub fn system_object(&mut self, key: &str, content: impl Into<Bytes>) {
        self.put(SYSTEM_BUCKET, key, &Put::new(content));
    }

    pub fn put(&mut self, bucket: &str, key: impl AsRef<[u8]>, put: &Put) -> Written {
        let key = key.as_ref();
        let (set, Content { mut record, parts, etag }) = self.prepare(bucket, key, put);
        let (id, time_ns, stored) = (record.id, record.time_ns, Bytes::from(parts.concat()));
        if self.layout.kind == Kind::Plain {
            let (files, is_file) = (self.files(PLAIN_DRIVE), !key.ends_with(b"/"));
            files.create(&path::join(bucket, key), is_file.then(|| stored.clone()), time_ns);
            if is_file && bucket != SYSTEM_BUCKET {
                files.write(path::fs_json(bucket, key), fs_json(&record));
            }
            return Written { id, time_ns, etag, stored, set };
        }
        let is_inline =
            record.has_local_data() && !put.is_multipart && record.stored_size <= self.inline_limit;
        if is_inline {
            record.attributes.internal.insert("inline-data".into(), b"true".into());
        }
        let directory = path::key_directory(bucket, key);
        let local = parts.iter().filter(|_| record.has_local_data());
        let shards: Vec<_> = local.map(|part| xl_meta::shards(part, record.coding)).collect();
        for drive in self.targets(set, put) {
            let shard = usize::from(record.distribution[usize::from(drive.position)]) - 1;
            for (part, shards) in record.parts.iter().zip(&shards).filter(|_| !is_inline) {
                for path in record.part_paths(&directory, part.number) {
                    self.drives[&drive].write(path, shards[shard].clone());
                }
            }
            let inline = shards.first().filter(|_| is_inline).map(|it| it[shard].clone());
            self.replace(drive, &directory, id, Some((record.clone(), inline)));
        }
        Written { id, time_ns, etag, stored, set }
    }

    /// Removes a version from one erasure-coded drive, as a deletion does.
    pub fn remove(
        &self,
        drive: DriveId,
        bucket: &str,
        key: impl AsRef<[u8]>,
        id: Option<[u8; 16]>,
    ) {
        self.replace(drive, &path::key_directory(bucket, key.as_ref()), id, None);
    }

    /// Leaves an unfinished upload with the parts of `put`, and returns its id.
    pub fn upload(&mut self, bucket: &str, key: impl AsRef<[u8]>, put: &Put) -> String {
        let multipart = Put { is_multipart: true, checksum: None, ..put.clone() };
        let (set, Content { mut record, parts, .. }) =
            self.prepare(bucket, key.as_ref(), &multipart);
        let name = uuid_text(&self.uuid());
        let directory = path::join(SYSTEM_BUCKET, path::upload_key(bucket, key.as_ref(), &name));
        let parts = std::mem::take(&mut record.parts).into_iter().zip(parts);
        record.stored_size = 0;
        record.attributes.public.remove("etag");
        record.attributes.internal.remove("actual-size");
        if self.layout.kind == Kind::Plain {
            let files = self.files(PLAIN_DRIVE);
            let write = |name: &str, content| {
                files.create(&path::join(&directory, name), Some(content), record.time_ns);
            };
            write(FS_JSON, fs_json(&record));
            for (PartRecord { number, etag, size, .. }, stored) in parts {
                write(&format!("{number:05}.{etag}.{}", size.unwrap_or(0)), stored);
            }
            return name;
        }
        if let Some(checksum) = &put.checksum {
            let scope = if checksum.is_composite { "COMPOSITE" } else { "FULL_OBJECT" };
            record.attributes.insert("x-minio-multipart-checksum", checksum.kind.name().as_bytes());
            record.attributes.insert("x-minio-multipart-checksum-type", scope.as_bytes());
        }
        for drive in self.layout.drives_of(set) {
            self.replace(drive, &directory, record.id, Some((record.clone(), None)));
        }
        for (index, (part, stored)) in parts.enumerate() {
            let shards = xl_meta::shards(&stored, record.coding);
            let path = record.part_paths(&directory, part.number).remove(0);
            let checksum = put.checksum.as_ref().map(|checksum| {
                (checksum.kind.name(), BASE64_STANDARD.encode(&checksum.parts[index]).into())
            });
            let metadata = pack(map([
                ("e", part.etag.into()),
                ("n", part.number.into()),
                ("s", part.stored_size.into()),
                ("as", part.size.unwrap_or(0).into()),
                ("mt", xl_meta::time(record.time_ns)),
                ("crc", map(checksum)),
            ]));
            for drive in self.targets(set, put) {
                let shard = usize::from(record.distribution[usize::from(drive.position)]) - 1;
                self.drives[&drive].write(&path, shards[shard].clone());
                self.drives[&drive].write([&path[..], b".meta"].concat(), metadata.clone());
            }
        }
        BASE64_URL_SAFE_NO_PAD.encode(format!("{}.{name}", uuid_text(&self.layout.deployment)))
    }

    fn prepare(&mut self, bucket: &str, key: &[u8], put: &Put) -> (u16, Content) {
        self.time_ns += 1_000_000_000;
        let set = self.layout.sets_of(key)[put.pool];
        let width = self.layout.drives_of(set).len();
        let parity = put.parity.unwrap_or((width / 2).min(4));
        let rotation = crc_fast::crc32_iso_hdlc(&path::key_directory(bucket, key)) as usize;
        let object_key = hmac(&[0; 32], &self.uuid());
        let mut content = Content::new(put, bucket, key, &self.keys, object_key);
        content.record = Record {
            id: put.id.or_else(|| put.is_versioned.then(|| self.uuid())),
            time_ns: put.time_ns.unwrap_or(self.time_ns),
            coding: Coding { data: width - parity, parity, block_size: self.block_size },
            distribution: (1..=width).map(|at| ((rotation + at) % width + 1) as u8).collect(),
            data_directory: Some(put.data_directory.unwrap_or(self.uuid())),
            ..content.record
        };
        (set, content)
    }

    fn targets(&self, set: u16, put: &Put) -> Vec<DriveId> {
        let mut drives = self.layout.drives_of(set);
        drives.retain(|drive| put.positions.as_ref().is_none_or(|it| it.contains(&drive.position)));
        drives
    }

    fn replace(&self, drive: DriveId, directory: &[u8], id: Option<[u8; 16]>, new: Option<Stored>) {
        let (files, path) = (&self.drives[&drive], path::join(directory, XL_META));
        let mut versions =
            files.content(&path).map(|file| xl_meta::read(&file)).unwrap_or_default();
        for (old, _) in versions.extract_if(.., |(record, _)| record.id == id) {
            if let Some(data) = &old.data_directory {
                files.remove_tree(path::join(directory, uuid_text(data)));
            }
        }
        versions.splice(..0, new);
        if versions.is_empty() {
            files.remove_file(path);
            files.remove_empty_dir(directory);
        } else {
            files.write(path, xl_meta::write(versions, drive.position.into()));
        }
    }
}

fn fs_json(record: &Record) -> Bytes {
    let mut meta = BTreeMap::new();
    for (prefix, map) in [("", &record.attributes.public), (INTERNAL, &record.attributes.internal)]
    {
        // Plain-file drives are older than checksums.
        for (name, value) in map.iter().filter(|(name, _)| *name != "crc") {
            meta.insert(format!("{prefix}{name}"), String::from_utf8_lossy(value));
        }
    }
    let part = |it: &PartRecord| json!({"number": it.number, "size": it.stored_size, "actualSize": it.size});
    let parts: Vec<_> = record.parts.iter().map(part).collect();
    json!({"version": "1.0.2", "meta": meta, "parts": parts}).to_string().into()
}
