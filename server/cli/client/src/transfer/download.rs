//! Reads an object, and continues after a broken connection at the byte where it stopped.

use basalt_s3_client::Answer;

use super::checksum::{Expected, Verifier};
use crate::error::{Error, Result};
use crate::location::RemotePath;
use crate::remote::call::Api;

#[derive(Clone)]
pub(crate) enum Range {
    /// The bytes are verified, if the store has a checksum of them.
    All,
    /// Not empty.
    Of(std::ops::Range<u64>),
}

/// Passes each byte to `sink` once, and returns the first response's head. All bytes are from the
/// version with `etag`, or else from the one that the first response has.
pub(crate) fn download(
    path: &RemotePath,
    version: Option<&str>,
    etag: Option<&str>,
    range: Range,
    sink: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<Answer> {
    let (mut at, mut end) = match &range {
        Range::All => (0, None),
        Range::Of(range) => (range.start, Some(range.end)),
    };
    let (mut first, mut verifier) = (None::<Answer>, None::<Verifier>);
    let last = path.remote.retrying(Api::S3, || {
        let mut call = path.call("GET").queries("versionId", version);
        let is_ranged = at > 0 || end.is_some();
        call = match end {
            Some(end) => call.header("range", format!("bytes={at}-{}", end - 1)),
            None if is_ranged => call.header("range", format!("bytes={at}-")),
            None => call.header("x-amz-checksum-mode", "ENABLED"),
        };
        let etag = first.as_ref().map(|first| first.etag.as_str()).or(etag).map(str::to_owned);
        if let Some(etag) = etag.as_ref().filter(|etag| !etag.is_empty()) {
            call = call.header("if-match", etag);
        }
        path.remote.stream_once(&call, &mut |answer, piece| {
            if is_ranged && answer.status != 206 {
                return Err(Error::unexpected("the store ignored a range"));
            }
            if etag.as_ref().is_some_and(|etag| *etag != answer.etag) {
                return Err(Error::response(412, String::new(), "the ETag has changed".to_owned()));
            }
            if first.is_none() {
                let (head, etag) = (answer.head.clone(), answer.etag.clone());
                first = Some(Answer { head, etag, length: answer.length, ..Answer::default() });
                verifier = Expected::of(answer).filter(|_| !is_ranged).map(Expected::verifier);
                end = end.or(answer.length.filter(|length| *length > 0));
            }
            verifier.iter_mut().for_each(|verifier| verifier.update(piece));
            at += piece.len() as u64;
            sink(piece)
        })
    })?;
    if end.is_some_and(|end| at != end) {
        return Err(Error::unexpected("the body has another length than requested"));
    }
    if end.is_none() && last.length.is_none() {
        confirm_size(path, version, at)?;
    }
    verifier.map_or(Ok(()), Verifier::finish)?;
    Ok(first.unwrap_or(last))
}

/// Asks for the size of an object of which `received` bytes have arrived. A proxy may end a broken response properly.
pub(super) fn confirm_size(path: &RemotePath, version: Option<&str>, received: u64) -> Result<()> {
    let head = path.remote.send(&path.call("HEAD").queries("versionId", version))?;
    match head.length.filter(|size| *size != received) {
        Some(size) => Err(Error::new(
            format!("the store sent {received} of {size} bytes"),
            "check the store and any proxy before it, and run the command again",
        )),
        None => Ok(()),
    }
}
