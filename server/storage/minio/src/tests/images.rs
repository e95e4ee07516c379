//! Compares the reader with drives that MinIO wrote. `BASALT_MINIO_IMAGES` names the directory of
//! their archives, each of which has a `want.json` with what MinIO itself served.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::collections::BTreeMap;
use std::fs;
use std::io::{Write, stdout};
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use aws_lc_rs::digest::{SHA256, digest};
use basalt_encoding::date;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

use super::{decode, list_all, query, read_all, read_range, run};
use crate::format::{self, Format};
use crate::testing::{Health, TestDrives};
use crate::text::{from_base64, hex};
use crate::{
    Deployment, DriveId, Entry, Keys, Layout, LocalFiles, RESTORE_HEADER, SYSTEM_BUCKET, Sse,
    Version,
};

#[test]
fn four() {
    check("four");
}

#[test]
fn single() {
    check("single");
}

#[test]
#[ignore = "slow"]
fn aged() {
    check("aged");
}

#[test]
fn fs_2020() {
    check("fs-2020");
}

#[test]
fn fs_2021() {
    check("fs-2021");
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

fn key_from(text: &str) -> [u8; 32] {
    from_base64(text).unwrap().try_into().unwrap()
}

struct Image<'a> {
    root: &'a Path,
    deployment: Deployment,
    drives: &'a TestDrives<LocalFiles>,
}

fn check(name: &str) {
    let Some(images) = std::env::var_os("BASALT_MINIO_IMAGES") else {
        // The test harness would hide the output of `println!`.
        return writeln!(stdout(), "SKIPPED: MinIO's drives `{name}`. Set BASALT_MINIO_IMAGES.")
            .unwrap();
    };
    let directory = tempfile::tempdir().unwrap();
    let (root, archive) = (directory.path(), Path::new(&images).join(format!("{name}.tar.zst")));
    let tar = Command::new("tar").args(["--zstd", "-xf"]).arg(archive).arg("-C").arg(root).status();
    assert!(tar.unwrap().success());
    let want: Value = serde_json::from_slice(&fs::read(root.join("want.json")).unwrap()).unwrap();
    let (mut layout, mut files) = (None, Vec::new());
    for drive in fs::read_dir(root.join("data")).unwrap() {
        let path = drive.unwrap().path();
        let bytes = fs::read(path.join(format::PATH)).unwrap();
        assert_eq!(format::unfence(&format::fence(&bytes).unwrap()).unwrap(), bytes);
        let Format { deployment, kind, pool, set, position, .. } = Format::parse(&bytes).unwrap();
        layout = Some(Layout { deployment, kind, pools: vec![pool] });
        files.push((DriveId { set, position }, LocalFiles::new(path)));
    }
    let env = &want["env"];
    let master = env["MINIO_KMS_SECRET_KEY"].as_str().and_then(|it| it.split_once(':'));
    let masters = Vec::from_iter(master.map(|(name, key)| (name.to_owned(), key_from(key))));
    let keys = Keys::new(text(&env["MINIO_ROOT_USER"]), text(&env["MINIO_ROOT_PASSWORD"]), masters);
    let drives = TestDrives::new(files);
    let deployment = Deployment::new(layout.unwrap(), drives.clone(), keys);
    let image = Image { root, deployment, drives: &drives };
    let buckets = BTreeMap::from_iter(want["buckets"].as_object().unwrap().clone());
    assert_eq!(run(image.deployment.buckets()).unwrap(), Vec::from_iter(buckets.keys().cloned()));
    for (bucket, want) in &buckets {
        items(&want["uploads"]).iter().for_each(|upload| image.check_upload(bucket, upload));
        image.check_bucket(bucket, want);
    }
}

impl Image<'_> {
    fn check_bucket(&self, bucket: &str, want: &Value) {
        let settings = format!("buckets/{bucket}/.metadata.bin");
        let settings = run(self.deployment.read_whole(SYSTEM_BUCKET, settings.as_bytes()));
        assert!(settings.unwrap().unwrap().starts_with(&[1, 0, 1, 0]));
        let mut visible = Vec::new();
        for entry in list_all(&self.deployment, query(bucket, 7)) {
            let Entry::Key(key, Ok(listed)) = entry else { panic!("{entry:?}") };
            let key = String::from_utf8(key.into()).unwrap();
            assert!(listed.doubt.is_none() && listed.is_complete && !listed.is_degraded, "{key}");
            let found = run(self.deployment.lookup(bucket, key.as_bytes())).unwrap();
            let wanted = items(&want["objects"][&key]);
            assert_eq!([listed.versions.len(), found.versions.len()], [wanted.len(); 2], "{key}");
            for ((listed, found), want) in listed.versions.iter().zip(&found.versions).zip(wanted) {
                self.check_version(bucket, &key, found, want);
                self.take_data_shards_offline(listed);
                self.check_version(bucket, &key, listed, want);
                for drive in self.deployment.drives_of(0) {
                    self.drives.set_health(drive, Health::Online);
                }
                assert_eq!(run(self.deployment.check_parity(found)), Ok(true), "{key}");
            }
            // Removing a key's files, as conversion does, must leave later keys intact.
            for (drive, files) in &listed.files {
                let drive = self.root.join(format!("data/d{}", drive.position + 1));
                let paths = files.data.iter().chain(&files.metadata);
                let paths = paths.map(|path| drive.join(str::from_utf8(path).unwrap()));
                paths.filter(|it| it.is_file()).for_each(|path| fs::remove_file(path).unwrap());
            }
            visible.extend((!wanted.is_empty()).then_some(key));
        }
        let mut keys = Vec::from_iter(want["objects"].as_object().unwrap().keys().cloned());
        keys.sort();
        assert_eq!(visible, keys);
        let mut find = Command::new("find");
        let left = find.arg(self.root.join("data/d1").join(bucket)).args(["-type", "f"]).output();
        assert_eq!(String::from_utf8_lossy(&left.unwrap().stdout), "", "files of no key");
    }

    fn take_data_shards_offline(&self, version: &Version) {
        for (position, shard) in (0..).zip(&version.record.distribution) {
            if usize::from(*shard) <= version.shard_counts().1 {
                self.drives.set_health(DriveId { set: 0, position }, Health::Offline);
            }
        }
    }

    fn etag(&self, version: &Version) -> String {
        match version.etag(self.deployment.keys()).unwrap() {
            (digest, 0) => hex(&digest),
            (digest, parts) => format!("{}-{parts}", hex(&digest)),
        }
    }

    fn check_version(&self, bucket: &str, key: &str, version: &Version, want: &Value) {
        let same = |name: &str, found: Value| {
            let is_unset = [json!(false), json!({})].contains(&found) && want[name].is_null();
            assert!(is_unset || found == want[name], "{name} of {bucket}/{key} is {found}: {want}");
        };
        same("version_id", json!(version.id_text().unwrap_or("null".into())));
        same("modified", json!(date::precise(version.time_ns / 1_000_000)));
        same("delete_marker", json!(version.is_marker));
        if version.is_marker {
            return;
        }
        same("size", json!(version.size));
        same("etag", json!(self.etag(version)));
        same("headers", headers(version));
        same("tags", json!(BTreeMap::from_iter(version.tags.clone())));
        same("legal_hold", json!(version.legal_hold == Some(true)));
        same("only_on_tier", json!(!version.has_local_data));
        let retention = version.retention.map(|(mode, until)| {
            let until = date::iso(until).replace(".000", "");
            json!({"mode": format!("{mode:?}").to_uppercase(), "until": until})
        });
        same("retention", json!(retention));
        let parts = &version.encoding.parts;
        if !want["parts"].is_null() {
            same("parts", parts.iter().map(|part| json!([part.number, part.size])).collect());
        }
        let object_key = match &version.encoding.encryption {
            Some(Sse::Customer(sealed)) => {
                sealed.open(&key_from(text(&want["customer_key"])), bucket, key.as_bytes())
            }
            _ => version.object_key(self.deployment.keys()).unwrap(),
        };
        let object_key = object_key.as_ref();
        let mut checksums = json!({});
        for checksum in version.encoding.checksums(object_key) {
            let count = checksum.is_composite.then(|| format!("-{}", checksum.part_count));
            checksums[format!("x-amz-checksum-{}", checksum.kind.name().to_lowercase())] =
                json!(BASE64_STANDARD.encode(checksum.value) + &count.unwrap_or_default());
        }
        if !want["checksums"].is_null() {
            same("checksums", checksums);
        }
        same("sha256", json!(self.digest(version, object_key, 0..version.size)));
        for range in items(&want["ranges"]) {
            let bytes = range[0].as_u64().unwrap()..range[1].as_u64().unwrap() + 1;
            assert_eq!(self.digest(version, object_key, bytes), range[2], "{key} {range}");
        }
        if object_key.is_none() && !parts[0].index.is_empty() {
            let last = parts[0].size - 1..parts[0].size;
            assert_ne!(version.encoding.decoder(None, last).unwrap().0.start, 0, "unused index");
        }
    }

    fn digest(&self, version: &Version, key: Option<&[u8; 32]>, range: Range<u64>) -> String {
        let Some(tier) = version.tier.as_ref().filter(|_| !version.has_local_data) else {
            return sha256(&read_range(&self.deployment, version, key, range).unwrap());
        };
        let file = self.root.join("tier").join(tier.name.rsplit('/').next().unwrap());
        let (range, decoder) = version.encoding.decoder(key, range).unwrap();
        let stored = Bytes::from(fs::read(file).unwrap());
        sha256(&decode(decoder, [stored.slice(range.start as usize..range.end as usize)]).unwrap())
    }

    fn check_upload(&self, bucket: &str, want: &Value) {
        let (key, id) = (text(&want["key"]).as_bytes(), text(&want["upload_id"]));
        let upload = run(self.deployment.upload(bucket, key, id)).unwrap().unwrap();
        let (mut parts, mut content) = (Vec::new(), Vec::new());
        for (number, part) in &upload.parts {
            parts.push(json!({"number": number, "size": part.size, "etag": self.etag(part)}));
            content.extend(read_all(&self.deployment, part).unwrap());
        }
        assert_eq!(parts, items(&want["parts"]));
        assert_eq!(sha256(&content), want["sha256"]);
    }
}

/// The headers of a HEAD response.
fn headers(version: &Version) -> Value {
    // The images' records of MinIO's responses omit the headers of a restore.
    let (of_restore, recorded): (BTreeMap<_, _>, BTreeMap<_, _>) =
        version.headers.iter().cloned().partition(|(name, _)| name.starts_with(RESTORE_HEADER));
    let restore = of_restore.get(RESTORE_HEADER).and_then(|text| crate::Restore::parse(text));
    assert_eq!(restore.is_some(), version.tier.is_some() && version.has_local_data);
    let mut all = json!(recorded);
    if let Some(tier) = &version.tier {
        all["x-amz-storage-class"] = json!(tier.tier);
    } else if version.is_reduced_redundancy {
        all["x-amz-storage-class"] = json!("REDUCED_REDUNDANCY");
    }
    match &version.encoding.encryption {
        Some(Sse::S3) => all["x-amz-server-side-encryption"] = json!("AES256"),
        Some(Sse::Kms { key_id, .. }) => {
            all["x-amz-server-side-encryption"] = json!("aws:kms");
            // The releases for plain-file drives returned the bare name.
            let arn = if version.is_plain_file() { "" } else { "arn:aws:kms:" };
            all["x-amz-server-side-encryption-aws-kms-key-id"] = json!(format!("{arn}{key_id}"));
        }
        _ => {}
    }
    let replication = &version.replication;
    for (status, applies) in [
        ("COMPLETED", !replication.completed.is_empty()),
        ("PENDING", !replication.pending.is_empty()),
        ("REPLICA", replication.is_replica),
    ] {
        if applies {
            all["x-amz-replication-status"] = json!(status);
        }
    }
    all
}
