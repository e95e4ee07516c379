//! Writes objects, always with a checksum that the store verifies.
//!
//! CRC-64/NVME costs almost no CPU time, but a store may ignore or refuse it. Uploads therefore also
//! have a Content-MD5, until a response shows whether the store knows the CRC.

use std::io::{self, Read};
use std::sync::Mutex;
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};

use super::attributes::{Attributes, Headers, Stored, Strictness};
use super::checksum::{self, CRC64_HEADER, Crc};
use super::chunk::Chunk;
use super::multipart::{Part, Upload};
use super::parts::{PART_BYTES, PARTS_MAX};
use super::protection::Buckets;
use super::source::Object;
use crate::error::{Error, Result};
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::call::{Call, Data};

/// Has Basalt refuse the copy of an object with encryption, a lock, tags or a redirect.
const IF_PLAIN: &str = "x-basalt-copy-source-if-plain";
/// The parts of a stream that are uploaded at the same time.
const STREAM_THREADS: usize = 4;
/// Unless their size is given, the parts of a stream double after this many, up to 4 GiB.
const PARTS_PER_SIZE: u32 = 1200;

pub(super) struct Checksums {
    pub(super) crc: Crc,
    pub(super) md5: Option<[u8; 16]>,
}

impl Checksums {
    pub(super) fn of(chunk: &Chunk, has_md5: bool) -> Result<Self> {
        let (mut crc, mut md5) =
            (crc_fast::Digest::new(CrcAlgorithm::Crc64Nvme), has_md5.then(Md5::new));
        checksum::for_each_piece(chunk.reader(), |piece| {
            crc.update(piece);
            md5.iter_mut().for_each(|md5| md5.update(piece));
        })?;
        if crc.get_amount() != chunk.bytes() {
            return Err(Error::new(
                "the file became shorter while it was read",
                "run the command again",
            ));
        }
        Ok(Self { crc: Crc::of(&crc), md5: md5.map(|md5| md5.finalize().into()) })
    }

    pub(super) fn add_to<'a>(&self, call: Call<'a>, has_crc: bool) -> Call<'a> {
        let md5 = self.md5.map(|md5| ("content-md5".to_owned(), BASE64_STANDARD.encode(md5)));
        let crc =
            has_crc.then(|| (CRC64_HEADER.to_owned(), checksum::crc64_base64(self.crc.value)));
        call.headers(&Vec::from_iter(md5.into_iter().chain(crc)))
    }
}

/// Whether `error` may be a store's refusal of a checksum header that it does not know.
pub(super) fn may_refuse_crc(error: &Error) -> bool {
    matches!(error.status(), Some(400 | 501))
        && matches!(error.code(), "InvalidArgument" | "InvalidRequest" | "NotImplemented")
}

/// `check` runs once the checksums are known. Returns the ETag.
pub(super) fn put(
    target: &RemotePath,
    headers: &Headers,
    chunk: &Chunk,
    check: &dyn Fn() -> Result<()>,
) -> Result<String> {
    let (remote, verifies_crc) = (&target.remote, target.remote.verifies_crc.get().copied());
    let checksums = Checksums::of(chunk, verifies_crc != Some(true))?;
    check()?;
    let send = |has_crc| {
        remote.send(&checksums.add_to(target.call("PUT").headers(headers).data(chunk), has_crc))
    };
    let answer = match send(verifies_crc != Some(false)) {
        Err(error) if verifies_crc.is_none() && may_refuse_crc(&error) => send(false),
        answer => answer,
    }?;
    remote.verifies_crc.get_or_init(|| answer.header(CRC64_HEADER).is_some());
    Ok(answer.etag)
}

/// Unless `attributes` change them, the store takes the metadata from the version that it copies.
/// Returns the ETag, and whether the store knows [`IF_PLAIN`].
pub(super) fn copy(
    source: &Object,
    target: &RemotePath,
    headers: &Headers,
    attributes: &Attributes,
) -> Result<(String, bool)> {
    let mut call = target.call("PUT").headers(headers).headers(&source.copy_headers());
    call = call.header(IF_PLAIN, if source.has_known_attributes() { "false" } else { "true" });
    // Some stores leave this header out when they copy the metadata.
    if attributes.has_metadata() || headers.iter().any(|(name, _)| name == "expires") {
        call = call.header("x-amz-metadata-directive", "REPLACE");
    }
    if attributes.replaces_tags() || headers.iter().any(|(name, _)| name == "x-amz-tagging") {
        call = call.header("x-amz-tagging-directive", "REPLACE");
    }
    let result = target.remote.document(&call)?;
    Ok((result["ETag"].text().to_owned(), result.get("IfPlain").is_some()))
}

/// Uploads a stream of unknown length, and returns that length.
pub(crate) fn upload_stream(
    input: &mut (dyn Read + Send),
    target: &RemotePath,
    attributes: &Attributes,
    part_bytes: Option<u64>,
) -> Result<u64> {
    let (wanted, mut bytes) =
        (attributes.of_copy(target, Stored::default(), Strictness::default()), 0);
    // A stream has only what the flags request, so it is neither sent twice nor warned of.
    Buckets::default().write(target, wanted, false, &|_| {}, |headers| {
        send_stream(input, target, headers, part_bytes).map(|sent| bytes = sent)
    })?;
    Ok(bytes)
}

fn send_stream(
    input: &mut (dyn Read + Send),
    target: &RemotePath,
    headers: &Headers,
    part_bytes: Option<u64>,
) -> Result<u64> {
    let mut stream = Stream { input, part_bytes, parts: 0, bytes: 0, has_ended: false };
    let (_, first) = stream.next()?.expect("even an empty stream has a part");
    if stream.has_ended {
        return put(target, headers, &first, &|| Ok(())).map(|_| stream.bytes);
    }
    let upload = Upload::begin(target, headers, None, true)?;
    let (first, stream) = (Mutex::new(Some((1, first))), Mutex::new(stream));
    let send_all = || -> Result<Vec<Part>> {
        let mut parts = Vec::new();
        loop {
            let first = first.lock().expect("not poisoned").take();
            let next = || stream.lock().expect("not poisoned").next();
            let Some((number, chunk)) = first.map_or_else(next, |first| Ok(Some(first)))? else {
                return Ok(parts);
            };
            parts.push(upload.put_part(number, &chunk)?);
        }
    };
    let send = || send_all().inspect_err(|_| stream.lock().expect("not poisoned").has_ended = true);
    let sent: Result<Vec<Vec<Part>>> = thread::scope(|scope| {
        let threads = [(); STREAM_THREADS].map(|()| scope.spawn(send));
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    });
    upload.finish(sent.map(|parts| parts.into_iter().flatten().collect()))?;
    Ok(stream.into_inner().expect("not poisoned").bytes)
}

struct Stream<'a> {
    input: &'a mut (dyn Read + Send),
    part_bytes: Option<u64>,
    /// The parts and bytes read so far.
    parts: u32,
    bytes: u64,
    has_ended: bool,
}

impl Stream<'_> {
    /// The next part and its number.
    fn next(&mut self) -> Result<Option<(u32, Chunk)>> {
        if std::mem::replace(&mut self.has_ended, true) {
            return Ok(None);
        }
        let limit = self.part_bytes.unwrap_or(PART_BYTES << (self.parts / PARTS_PER_SIZE));
        let mut chunk = Chunk::buffer(limit)?;
        let reader = (&mut self.input).take(limit);
        let length = io::copy(
            &mut io::BufReader::with_capacity(super::chunk::READ_BYTES, reader),
            &mut chunk,
        )?;
        if length == 0 && self.parts > 0 {
            return Ok(None);
        }
        if self.parts == PARTS_MAX {
            return Err(Error::new("the input needs more than 10,000 parts", "raise --part-size"));
        }
        (self.parts, self.bytes, self.has_ended) =
            (self.parts + 1, self.bytes + length, length < limit);
        Ok(Some((self.parts, chunk)))
    }
}
