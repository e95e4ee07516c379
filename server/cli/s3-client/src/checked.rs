//! Requests that must succeed: retries after status 503, and turns error responses into errors.

use std::fmt::Write as _;
use std::io::{self, ErrorKind};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Answer, Client, Request, text_of};

/// The pause doubles with each retry, so all pauses add up to ten seconds.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const RETRIES_MAX: u32 = 10;
/// Enough for an error document.
const ERROR_BYTES_MAX: usize = 2048;

/// An error response of the S3 API or the admin API.
#[derive(Debug, thiserror::Error)]
#[error("{address} returned {}", format!("{status} {code}: {message}").trim_end_matches([' ', ':', '.']))]
pub struct Rejection {
    address: String,
    pub status: u16,
    pub code: String,
    message: String,
    /// The region that the server expects, if it named one.
    pub region: Option<String>,
}

impl Rejection {
    fn new(address: &str, Answer { status, body, .. }: Answer) -> Self {
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let field =
            |name: &str| json[name].as_str().map(str::to_owned).or(text_of(&body, name).pop());
        let first_line = || {
            let text = String::from_utf8_lossy(&body);
            text.chars().take_while(|character| !character.is_control()).take(200).collect()
        };
        Self {
            address: address.to_owned(),
            status,
            code: field("Code").unwrap_or_default(),
            message: field("Message").unwrap_or_else(first_line),
            region: field("Region").filter(|region| !region.is_empty()),
        }
    }
}

impl Client {
    /// Returns the body of the response.
    pub fn fetch(&mut self, request: &Request<'_>) -> Result<Vec<u8>> {
        Ok(self.send_checked(request, usize::MAX)?.0.body)
    }

    /// Discards the body of the response, which must have `length` bytes. Returns the number of retries.
    pub fn transfer(&mut self, request: &Request<'_>, length: u64) -> Result<u32> {
        let (Answer { body_bytes, .. }, retries) = self.send_checked(request, ERROR_BYTES_MAX)?;
        ensure!(
            body_bytes == length,
            "{} sent {body_bytes} bytes instead of {length}",
            self.address()
        );
        Ok(retries)
    }

    /// Writes an object as a multipart upload, and returns the number of retries. A failure leaves
    /// the upload incomplete, until its bucket is deleted.
    pub fn upload<'a>(
        &mut self,
        bucket: &str,
        key: &str,
        parts: impl Iterator<Item = Result<&'a [u8]>>,
    ) -> Result<u32> {
        let mut retries = 0;
        let mut send = |method, query: &[(&str, &str)], body: &[u8]| -> Result<Answer> {
            let request = Request::new(method, bucket, key).query(query).body(body);
            let (answer, retried) = self.send_checked(&request, usize::MAX)?;
            retries += retried;
            Ok(answer)
        };
        let created = send("POST", &[("uploads", "")], &[])?;
        let id = text_of(&created.body, "UploadId").pop().context("a new upload has no ID")?;
        let mut list = String::from("<CompleteMultipartUpload>");
        for (number, part) in (1_u32..).zip(parts) {
            let number = number.to_string();
            let query = [("partNumber", number.as_str()), ("uploadId", id.as_str())];
            let Answer { etag, .. } = send("PUT", &query, part?)?;
            write!(list, "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")?;
        }
        list += "</CompleteMultipartUpload>";
        let completed = send("POST", &[("uploadId", &id)], list.as_bytes())?;
        // A completion can fail after its status 200 has been sent.
        ensure!(
            text_of(&completed.body, "Code").is_empty(),
            Rejection::new(self.address(), completed)
        );
        Ok(retries)
    }

    fn send_checked(&mut self, request: &Request<'_>, kept_bytes: usize) -> Result<(Answer, u32)> {
        let mut retries = 0;
        loop {
            let mut body = Vec::new();
            let mut keep = |piece: &[u8]| {
                body.extend_from_slice(&piece[..piece.len().min(kept_bytes - body.len())]);
            };
            let answer = self
                .stream(request, &mut keep)
                .map_err(|error| name_timeout(error.into()))
                .with_context(|| format!("no response from {}", self.address()))?;
            let answer = Answer { body, ..answer };
            match answer.status {
                200..300 => return Ok((answer, retries)),
                503 if retries < RETRIES_MAX => thread::sleep(FIRST_PAUSE * (1 << retries)),
                _ => return Err(Rejection::new(self.address(), answer).into()),
            }
            retries += 1;
        }
    }
}

/// A socket reports its timeout as "Resource temporarily unavailable".
fn name_timeout(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::WouldBlock { ErrorKind::TimedOut.into() } else { error }
}
