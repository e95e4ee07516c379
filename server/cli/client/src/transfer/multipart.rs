//! A multipart upload, which a later run can continue.
//!
//! Its id is kept in a locked file under `uploads/` in the configuration directory. A later run skips
//! a part only if the store lists it with the checksum of the bytes that the source has now.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use basalt_s3_client::sha256_hex;
use crc_fast::CrcAlgorithm;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::attributes::Headers;
use super::checksum::{CRC64_HEADER, Crc, crc64_base64, hex};
use super::chunk::Chunk;
use super::parts::Parts;
use super::source::Object;
use super::upload::{Checksums, may_refuse_crc};
use crate::aliases::Aliases;
use crate::deletion;
use crate::error::{Error, Result};
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::call::Call;
use crate::remote::xml;

const FULL_OBJECT: (&str, &str) = ("x-amz-checksum-type", "FULL_OBJECT");
/// An upload of an earlier format may have announced a checksum that its parts lack.
const PLAN_FORMAT: u32 = 2;

pub(super) struct Upload<'a> {
    target: &'a RemotePath,
    state: State,
    state_file: Option<StateFile>,
    /// The parts of an earlier run as the store lists them, by number.
    stored: BTreeMap<u64, Value>,
}

pub(super) struct Part {
    number: u32,
    etag: String,
    /// `None` if the store has copied the part.
    pub(super) crc: Option<Crc>,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    id: String,
    /// Parts have a CRC-64/NVME, or else a Content-MD5.
    has_crc: bool,
    /// A hash of all that a continued upload must have in common with the earlier run.
    plan: String,
}

struct StateFile(File, PathBuf);

impl StateFile {
    /// `None` if the directory is not writable, or another process is uploading to `target`.
    fn lock(aliases: &Aliases, target: &RemotePath) -> Option<Self> {
        let path = aliases.subdirectory("uploads").ok()?.join(sha256_hex(target.url().as_bytes()));
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(&path).ok()?;
        file.try_lock().ok().map(|()| Self(file, path))
    }

    fn read(&self) -> Option<State> {
        let mut text = String::new();
        (&self.0).read_to_string(&mut text).ok().and_then(|_| serde_json::from_str(&text).ok())
    }

    fn write(self, state: &State) -> Option<Self> {
        self.0.set_len(0).ok()?;
        self.0.write_all_at(&serde_json::to_vec(state).ok()?, 0).ok().map(|()| self)
    }
}

impl<'a> Upload<'a> {
    /// `has_data` is false if the store copies the parts.
    pub(super) fn begin(
        target: &'a RemotePath,
        headers: &Headers,
        resumable: Option<(&Aliases, Parts)>,
        has_data: bool,
    ) -> Result<Self> {
        let parts = resumable.map(|it| it.1);
        let plan = sha256_hex(format!("{PLAN_FORMAT} {headers:?} {parts:?} {has_data}").as_bytes());
        let state_file = resumable.and_then(|(aliases, _)| StateFile::lock(aliases, target));
        let mut upload =
            Self { target, state: State::default(), state_file, stored: BTreeMap::new() };
        if let Some(earlier) = upload.state_file.as_ref().and_then(StateFile::read) {
            upload.state = earlier;
            match (upload.state.plan == plan).then(|| upload.list_parts()) {
                Some(Ok(stored)) => return Ok(Self { stored, ..upload }),
                Some(Err(error)) if error.is_transient() => return Err(error),
                _ => upload.abort(),
            }
        }
        let remote = &target.remote;
        let mut asks_crc = has_data
            && remote.verifies_crc.get() != Some(&false)
            && !remote.lacks_part_crc.load(Ordering::Relaxed);
        loop {
            match create(target, headers, asks_crc) {
                Err(error) if asks_crc && may_refuse_crc(&error) => {}
                created => {
                    let (id, has_crc) = created?;
                    upload.state = State { id, has_crc, plan: plan.clone() };
                    if has_crc == asks_crc {
                        break;
                    }
                    // The store may expect the announced checksum without saying so.
                    upload.abort();
                    remote.lacks_part_crc.store(true, Ordering::Relaxed);
                }
            }
            asks_crc = false;
        }
        upload.state_file = upload.state_file.and_then(|file| file.write(&upload.state));
        Ok(upload)
    }

    fn call<'b>(&self, method: &'static str) -> Call<'b> {
        self.target.call(method).query("uploadId", &self.state.id)
    }

    fn list_parts(&self) -> Result<BTreeMap<u64, Value>> {
        let mut parts = BTreeMap::new();
        loop {
            let (after, before) = (parts.keys().next_back().copied(), parts.len());
            let page = self
                .target
                .remote
                .document(&self.call("GET").queries("part-number-marker", after))?;
            parts.extend(
                page["Part"].items().iter().map(|it| (it["PartNumber"].number(), it.clone())),
            );
            if page["IsTruncated"] != "true" || parts.len() == before {
                return Ok(parts);
            }
        }
    }

    pub(super) fn put_part(&self, number: u32, chunk: &Chunk) -> Result<Part> {
        let checksums = Checksums::of(chunk, !self.state.has_crc)?;
        let is_same = |part: &&Value| match checksums.md5 {
            Some(md5) => part["ETag"].text().trim_matches('"') == hex(&md5),
            None => part["ChecksumCRC64NVME"] == crc64_base64(checksums.crc.value),
        };
        let etag = match self.stored.get(&number.into()).filter(is_same) {
            Some(part) => part["ETag"].text().to_owned(),
            None => {
                let call = self.call("PUT").query("partNumber", number).data(chunk);
                self.target.remote.send(&checksums.add_to(call, self.state.has_crc))?.etag
            }
        };
        Ok(Part { number, etag, crc: Some(checksums.crc) })
    }

    pub(super) fn copy_part(
        &self,
        number: u32,
        source: &Object,
        range: &Range<u64>,
    ) -> Result<Part> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let call = self.call("PUT").query("partNumber", number).headers(&source.copy_headers());
        let result = self.target.remote.document(&call.header("x-amz-copy-source-range", range))?;
        Ok(Part { number, etag: result["ETag"].text().to_owned(), crc: None })
    }

    /// Completes the upload, and returns the ETag. After an error it is aborted, unless a later run can continue it.
    pub(super) fn finish(self, parts: Result<Vec<Part>>) -> Result<String> {
        let outcome = parts.and_then(|parts| self.complete(parts));
        match &outcome {
            Err(error) if error.is_transient() && self.state_file.is_some() => return outcome,
            Err(_) => self.abort(),
            Ok(_) => {}
        }
        if let Some(StateFile(_, path)) = &self.state_file {
            // A later run would find that the upload has ended.
            let _ = deletion::remove_own(path);
        }
        outcome
    }

    fn complete(&self, mut parts: Vec<Part>) -> Result<String> {
        parts.sort_unstable_by_key(|part| part.number);
        let listed = parts.iter().map(|Part { number, etag, crc }| {
            let crc = crc.filter(|_| self.state.has_crc).map(|crc| crc64_base64(crc.value));
            json!({ "PartNumber": number, "ETag": etag, "ChecksumCRC64NVME": crc })
        });
        let document =
            xml::write("CompleteMultipartUpload", &json!({ "Part": Vec::from_iter(listed) }));
        let mut call = self.call("POST").header("content-type", "application/xml").body(document);
        if self.state.has_crc {
            let crc =
                Crc::combine(CrcAlgorithm::Crc64Nvme, parts.iter().filter_map(|part| part.crc));
            call =
                call.header(CRC64_HEADER, crc64_base64(crc)).header(FULL_OBJECT.0, FULL_OBJECT.1);
        }
        Ok(self.target.remote.document(&call)?["ETag"].text().to_owned())
    }

    fn abort(&self) {
        // If this fails, the store's expiry or `rm --incomplete` frees the parts.
        let _ = self.target.remote.send_once(&self.call("DELETE"));
    }
}

/// Returns the upload's id, and whether the store verifies CRCs for it.
fn create(target: &RemotePath, headers: &Headers, asks_crc: bool) -> Result<(String, bool)> {
    const ALGORITHM: (&str, &str) = ("x-amz-checksum-algorithm", "CRC64NVME");
    let mut call = target.call("POST").query("uploads", "").headers(headers);
    if asks_crc {
        call = call.header(ALGORITHM.0, ALGORITHM.1).header(FULL_OBJECT.0, FULL_OBJECT.1);
    }
    let answer = target.remote.send(&call)?;
    match xml::parse(&answer.body)?.1["UploadId"].text() {
        "" => Err(Error::unexpected("it names no upload")),
        id => Ok((id.to_owned(), asks_crc && answer.header(ALGORITHM.0) == Some(ALGORITHM.1))),
    }
}
