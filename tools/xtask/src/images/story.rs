//! Populates the drives with every kind of data that a client can store.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::answers::{self, Expected, Read};
use crate::random;
use crate::s3::{Answer, Client, Payload, Request, sha256_hex, text_of};

/// The least that a part has which is not the last one.
const PART_BYTES: usize = 5 << 20;
/// More than the record of an object names: they stand in a list of their own.
const PARTS_MANY: usize = 17;

type Pairs<'a> = &'a [(&'a str, &'a str)];

pub(super) struct Story {
    pub(super) client: Client,
    reads: BTreeMap<Read, Expected>,
}

impl Story {
    pub(super) fn new(client: Client) -> Self {
        Self { client, reads: BTreeMap::new() }
    }

    pub(super) fn answers(&mut self) -> Result<String> {
        answers::record(&mut self.client, &self.reads)
    }

    /// While there is one pool.
    pub(super) fn begin(&mut self) -> Result<()> {
        self.objects()?;
        self.settings()?;
        self.versions()?;
        self.former_buckets()
    }

    /// Once a drive was replaced.
    pub(super) fn go_on(&mut self) -> Result<()> {
        self.parts()?;
        self.replicas()?;
        self.compressed()?;
        self.catalog()?;
        self.training_data()?;
        self.put("objects", "after-a-replacement", &[], 100_000)?;
        // This object's key is wrapped with a key that the drive keys protect.
        self.put("objects", "encrypted", &[("x-amz-server-side-encryption", "AES256")], 3_000)?;
        // What drives are rid of again.
        for number in 0..8 {
            let key = format!("passing/{number}");
            self.put("objects", &key, &[], 20_000)?;
            self.delete("objects", &key)?;
        }
        Ok(())
    }

    /// While a drive is away, which learns of it when it is back.
    pub(super) fn end(&mut self) -> Result<()> {
        for length in [10, 50_000, 600_000] {
            self.put("objects", &format!("behind/{length}"), &[], length)?;
        }
        self.put("objects", "changed-behind", &[], 7_000)?;
        self.delete("objects", "deleted-behind")?;
        self.put("versions", "kept", &[("x-amz-tagging", "age=new")], 333)?;
        self.delete("versions", "marked-behind")?;
        self.document("", "", &[]);
        for bucket in ["again", "objects", "suspended", "uploads", "versions"] {
            self.document(bucket, "", &[("encoding-type", "url"), ("list-type", "2")]);
            self.document(bucket, "", &[("encoding-type", "url"), ("versions", "")]);
            self.document(bucket, "", &[("uploads", "")]);
            self.document(bucket, "", &[("versioning", "")]);
        }
        Ok(())
    }

    fn objects(&mut self) -> Result<()> {
        self.client.make_bucket("objects")?;
        for length in [0, 1, 100, 4_000, 8_192, 8_193, 100_000, 262_144, 3_000_000] {
            self.put("objects", &format!("bytes/{length}"), &[], length)?;
        }
        let described = [
            ("cache-control", "max-age=60"),
            ("content-disposition", "attachment; filename=\"a.txt\""),
            ("content-encoding", "identity"),
            ("content-language", "de, en"),
            ("content-type", "text/plain; charset=utf-8"),
            ("expires", "Wed, 21 Oct 2065 07:28:00 GMT"),
            ("x-amz-meta-colour", "blue"),
            ("x-amz-meta-empty", ""),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-tagging", "one=1&two=zwei%20drei"),
        ];
        self.put("objects", "described", &described, 5_000)?;
        self.put("objects", "described-and-large", &described, 500_000)?;
        for name in ["ü/日本 +&%~\"<>'", "a//b", &"long/".repeat(204)] {
            self.put("objects", name, &[], 42)?;
        }
        for algorithm in ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"] {
            let key = format!("checksums/{algorithm}");
            let headers = [
                ("x-amz-checksum-algorithm", algorithm),
                ("x-amz-copy-source", "objects/bytes/4000"),
            ];
            self.ask("PUT", "objects", &key, &[], &headers, &[])?;
            self.reads("objects", &key, &[], object(&content("objects", "bytes/4000", 4_000)));
        }
        for length in [200_000, 300] {
            self.put("objects", "overwritten", &[], length)?;
        }
        for key in ["changed-behind", "deleted-behind"] {
            self.put("objects", key, &[], 70_000)?;
        }
        for (key, length) in [("deleted-small", 30), ("deleted-large", 400_000)] {
            self.put("objects", key, &[], length)?;
            self.delete("objects", key)?;
        }
        Ok(())
    }

    fn settings(&mut self) -> Result<()> {
        let policy = r#"{"Version":"2012-10-17","Statement":[{"Sid":"everybody","Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::objects/bytes/*"}]}"#;
        let settings = [
            ("policy", policy),
            (
                "cors",
                "<CORSConfiguration><CORSRule><AllowedOrigin>https://*.example.com</AllowedOrigin>\
                 <AllowedMethod>GET</AllowedMethod><MaxAgeSeconds>60</MaxAgeSeconds></CORSRule>\
                 </CORSConfiguration>",
            ),
            (
                "tagging",
                "<Tagging><TagSet><Tag><Key>team</Key><Value>stores</Value></Tag></TagSet></Tagging>",
            ),
            (
                "publicAccessBlock",
                "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
                 <IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>",
            ),
            (
                "ownershipControls",
                "<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership>\
                 </Rule></OwnershipControls>",
            ),
        ];
        for (name, document) in settings {
            self.ask("PUT", "objects", "", &[(name, "")], &[], document.as_bytes())?;
            self.document("objects", "", &[(name, "")]);
        }
        Ok(())
    }

    fn versions(&mut self) -> Result<()> {
        self.client.make_bucket("versions")?;
        self.put("versions", "older-than-versions", &[], 60)?;
        self.put("versions", "kept", &[], 9_000)?;
        self.set_versioning("versions", "Enabled")?;
        self.put("versions", "older-than-versions", &[], 61)?;
        let tags = [("x-amz-meta-mood", "good"), ("x-amz-tagging", "age=old")];
        let kept = [100, 100_000, 150].map(|length| self.put("versions", "kept", &tags, length));
        let [_, second, _] = kept;
        self.delete_version("versions", "kept", &second?)?;
        self.put("versions", "marked-behind", &[], 80)?;
        self.put("versions", "marked", &[], 90)?;
        self.delete("versions", "marked")?;
        self.put("versions", "back", &[], 110)?;
        let marker = self.delete("versions", "back")?;
        self.delete_version("versions", "back", &marker)?;
        self.reads("versions", "back", &[], object(&content("versions", "back", 110)));

        self.client.make_bucket("suspended")?;
        self.set_versioning("suspended", "Enabled")?;
        self.put("suspended", "kept", &[], 120)?;
        self.put("suspended", "marked", &[], 130)?;
        self.set_versioning("suspended", "Suspended")?;
        self.put("suspended", "kept", &[], 20_000)?;
        self.put("suspended", "kept", &[], 140)?;
        self.delete("suspended", "marked")?;
        Ok(())
    }

    /// Replicas of one millisecond that arrive out of order, so that only their positions order them.
    fn replicas(&mut self) -> Result<()> {
        self.client.make_bucket("replicas")?;
        self.set_versioning("replicas", "Enabled")?;
        for number in [2, 4, 1, 3] {
            let id = format!("00000000-0000-4000-8000-{number:012}");
            let time = format!("2020-01-01T00:00:00.00000000{number}Z");
            let headers = [
                ("x-amz-replication-status", "REPLICA"),
                ("x-amz-tagging", "from=source"),
                ("x-minio-source-mtime", &time),
                ("x-minio-source-replication-request", "true"),
                ("x-minio-source-replication-tagging-timestamp", "2020-01-02T00:00:00Z"),
            ];
            let body = content("replicas", "key", number);
            self.ask("PUT", "replicas", "key", &[("versionId", &id)], &headers, &body)?;
            self.reads("replicas", "key", &[("versionId", &id)], object(&body));
        }
        self.reads("replicas", "key", &[], object(&content("replicas", "key", 4)));
        self.document("replicas", "", &[("versions", "")]);
        Ok(())
    }

    /// A table, a view, and the removal record that a rename leaves for the worker.
    fn catalog(&mut self) -> Result<()> {
        self.client.make_bucket("lake")?;
        let schema = json!({"type": "struct", "fields": []});
        let version = json!({"timestamp-ms": 1, "summary": {}, "default-namespace": [], "representations": []});
        let name = |name: &str| json!({"namespace": ["a"], "name": name});
        for (path, document) in [
            ("namespaces", json!({"namespace": ["a"], "properties": {"owner": "stores"}})),
            ("namespaces", json!({"namespace": ["a", "b"]})),
            ("namespaces/a/tables", json!({"name": "first", "schema": schema})),
            (
                "namespaces/a/views",
                json!({"name": "view", "schema": schema, "view-version": version}),
            ),
            ("tables/rename", json!({"source": name("first"), "destination": name("table")})),
        ] {
            self.ask(
                "POST",
                "_iceberg",
                &format!("v1/lake/{path}"),
                &[],
                &[],
                document.to_string().as_bytes(),
            )?;
        }
        for path in ["", "/a", "/a/tables", "/a/tables/table", "/a/views/view"] {
            self.document("_iceberg", &format!("v1/lake/namespaces{path}"), &[]);
        }
        self.document("_iceberg", "v1/lake/namespaces", &[("parent", "a")]);
        Ok(())
    }

    fn training_data(&mut self) -> Result<()> {
        let (query, mark) = ([("bucket", "samples")], br#"{"enabled":true,"dataShards":4}"#);
        self.ask("PUT", "samples", "", &[], &[], &[])?;
        let hash = sha256_hex(mark);
        let request = Request::new("PUT", "minio", "admin/v3/set-bucket-training").query(&query);
        let request = Request { payload: Payload::Hashed(mark, &hash), ..request };
        let answer = self.client.call(&request).map_err(std::io::Error::from)?;
        ensure!(answer.status == 200, "marking: {}", String::from_utf8_lossy(&answer.body));
        self.document("minio", "admin/v3/get-bucket-training", &query);
        self.put("samples", "sample", &[], 110_000).map(drop)
    }

    fn compressed(&mut self) -> Result<()> {
        let encrypted = [("x-amz-server-side-encryption", "AES256")];
        for (name, headers) in [("plain", &[][..]), ("encrypted", &encrypted)] {
            for length in [8_193, 3_000_000] {
                self.put("objects", &format!("{name}-{length}.compressed"), headers, length)?;
            }
            self.upload(&format!("{name}.compressed"), headers, &[PART_BYTES, 100])?;
        }
        let mut lengths = [PART_BYTES; PARTS_MANY];
        lengths[PARTS_MANY - 1] = 100_000;
        self.upload("many-parts.compressed", &[], &lengths)
    }

    /// One that is gone, and one of the same name as a former one.
    fn former_buckets(&mut self) -> Result<()> {
        for bucket in ["again", "gone"] {
            self.client.make_bucket(bucket)?;
            self.put(bucket, "former", &[], 1_000)?;
            self.delete(bucket, "former")?;
            self.ask("DELETE", bucket, "", &[], &[], &[])?;
        }
        self.reads("gone", "", &[("versioning", "")], Expected::Refused(404));
        self.client.make_bucket("again")?;
        self.put("again", "present", &[], 1_000)?;
        Ok(())
    }

    fn parts(&mut self) -> Result<()> {
        self.client.make_bucket("uploads")?;
        let composite = [("x-amz-checksum-algorithm", "SHA256"), ("x-amz-meta-made", "in parts")];
        self.upload("two-parts", &composite, &[PART_BYTES, 100_000])?;
        let full = [
            ("x-amz-checksum-algorithm", "CRC64NVME"),
            ("x-amz-checksum-type", "FULL_OBJECT"),
            // Fewer bytes of parity.
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ];
        let mut lengths = [PART_BYTES; PARTS_MANY];
        lengths[PARTS_MANY - 1] = 10;
        self.upload("many-parts", &full, &lengths)?;
        self.put("uploads", "unfinished", &[], 200)?;
        let upload = self.begin_upload("unfinished", &composite)?;
        self.put_part("unfinished", &upload, 1, PART_BYTES)?;
        self.document("uploads", "unfinished", &[("uploadId", &upload)]);
        let upload = self.begin_upload("aborted", &[])?;
        self.put_part("aborted", &upload, 3, 70_000)?;
        self.ask("DELETE", "uploads", "aborted", &[("uploadId", &upload)], &[], &[])?;
        self.reads("uploads", "aborted", &[("uploadId", &upload)], Expected::Refused(404));
        Ok(())
    }

    fn upload(&mut self, key: &str, headers: Pairs, lengths: &[usize]) -> Result<()> {
        let upload = self.begin_upload(key, headers)?;
        let mut whole = Vec::new();
        let mut list = "<CompleteMultipartUpload>".to_owned();
        for (number, length) in (1..).zip(lengths) {
            let (part, body) = self.put_part(key, &upload, number, *length)?;
            list += &part;
            whole.extend_from_slice(&body);
            let number = number.to_string();
            self.reads("uploads", key, &[("partNumber", &number)], object(&body));
        }
        list += "</CompleteMultipartUpload>";
        self.ask("POST", "uploads", key, &[("uploadId", &upload)], &[], list.as_bytes())?;
        self.reads("uploads", key, &[], object(&whole));
        Ok(())
    }

    fn begin_upload(&mut self, key: &str, headers: Pairs) -> Result<String> {
        let answer = self.ask("POST", "uploads", key, &[("uploads", "")], headers, &[])?;
        text_of(&answer.body, "UploadId").pop().context("an upload without an id")
    }

    /// The bytes of the part, and how the list of a completion names it.
    fn put_part(
        &mut self,
        key: &str,
        upload: &str,
        number: u32,
        length: usize,
    ) -> Result<(String, Vec<u8>)> {
        let body = content(key, &number.to_string(), length);
        let text = number.to_string();
        let query = [("partNumber", text.as_str()), ("uploadId", upload)];
        let answer = self.ask("PUT", "uploads", key, &query, &[], &body)?;
        let mut part =
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag>", answer.etag);
        for algorithm in ["SHA256", "CRC64NVME"] {
            let header = format!("x-amz-checksum-{}", algorithm.to_lowercase());
            if let Some(checksum) = answer.header(&header) {
                let _infallible =
                    write!(part, "<Checksum{algorithm}>{checksum}</Checksum{algorithm}>");
            }
        }
        Ok((part + "</Part>", body))
    }

    fn set_versioning(&mut self, bucket: &str, status: &str) -> Result<()> {
        let document =
            format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.ask("PUT", bucket, "", &[("versioning", "")], &[], document.as_bytes())?;
        Ok(())
    }

    /// Returns the id of the version, which is empty where there is none.
    fn put(&mut self, bucket: &str, key: &str, headers: Pairs, length: usize) -> Result<String> {
        let body = content(bucket, key, length);
        let answer = self.ask("PUT", bucket, key, &[], headers, &body)?;
        self.reads(bucket, key, &[], object(&body));
        let version = answer.header("x-amz-version-id").unwrap_or_default().to_owned();
        if !version.is_empty() {
            self.reads(bucket, key, &[("versionId", &version)], object(&body));
        }
        Ok(version)
    }

    /// Returns the id of the delete marker, which is empty where there is none.
    fn delete(&mut self, bucket: &str, key: &str) -> Result<String> {
        let answer = self.ask("DELETE", bucket, key, &[], &[], &[])?;
        self.reads(bucket, key, &[], Expected::Refused(404));
        let marker = answer.header("x-amz-version-id").unwrap_or_default().to_owned();
        if !marker.is_empty() {
            self.reads(bucket, key, &[("versionId", &marker)], Expected::Refused(405));
        }
        Ok(marker)
    }

    fn delete_version(&mut self, bucket: &str, key: &str, version: &str) -> Result<()> {
        self.ask("DELETE", bucket, key, &[("versionId", version)], &[], &[])?;
        self.reads(bucket, key, &[("versionId", version)], Expected::Refused(404));
        Ok(())
    }

    fn document(&mut self, bucket: &str, key: &str, query: Pairs) {
        self.reads(bucket, key, query, Expected::Document);
    }

    /// From now on this is what is read there.
    fn reads(&mut self, bucket: &str, key: &str, query: Pairs, expected: Expected) {
        let query = query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let read = Read { bucket: bucket.to_owned(), key: key.to_owned(), query: query.collect() };
        self.reads.insert(read, expected);
    }

    fn ask(
        &mut self,
        method: &'static str,
        bucket: &str,
        key: &str,
        query: Pairs,
        headers: Pairs,
        body: &[u8],
    ) -> Result<Answer> {
        let request = Request::new(method, bucket, key).query(query).headers(headers).body(body);
        let answer = self.client.call(&request).map_err(std::io::Error::from)?;
        ensure!(
            matches!(answer.status, 200 | 204),
            "{method} {bucket}/{key} {query:?}: {} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        );
        Ok(answer)
    }
}

fn object(body: &[u8]) -> Expected {
    Expected::Object(sha256_hex(body))
}

/// Bytes that tell where they belong and take little room when they are packed: blocks of one word each. Of
/// large bodies most blocks are zeros, which take none.
fn content(bucket: &str, key: &str, length: usize) -> Vec<u8> {
    let named = [bucket, "/", key]
        .concat()
        .bytes()
        .fold(length as u64, |hash, byte| random::mix(hash ^ u64::from(byte)));
    let filled_of = if length > 1 << 20 { 64 } else { 1 };
    let mut body = vec![0; length];
    for (number, block) in (0..).zip(body.chunks_mut(4096)).step_by(filled_of) {
        let word = random::mix(named ^ number).to_le_bytes();
        block.chunks_mut(8).for_each(|place| place.copy_from_slice(&word[..place.len()]));
    }
    body
}
