//! Streams several objects as one zip download, because a page on plain HTTP cannot write a stream
//! to a file.
//!
//! The page lists the keys, and each is fetched by a separate request with the user's permissions.
//! An unreadable object aborts the download, so a finished archive is complete. Only names stay in
//! memory.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_encoding::date;
use basalt_encoding::percent::{decode, encoded};
use basalt_engine::seam::Clock;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::set;
use bytes::Bytes;
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use http_body::Body;
use hyper::body::Incoming;
use serde::Deserialize;
use time::OffsetDateTime;
use zip::write::{SimpleFileOptions, StreamWriter};
use zip::{CompressionMethod, DateTime, ZipWriter};

use super::relay::whole_body;
use super::reply::{self, Content, Reply};
use super::signing::ConsoleUser;
use super::{ConsoleRequest, unclear};
use crate::headers::text;

const FORM_BYTES_MAX: usize = 8 << 20;
const KEYS_MAX: usize = 50_000;
/// While the node is at `api requests_max`, an object is asked for again: so often, and after such a pause.
const ATTEMPTS: u32 = 600;
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct ZipSelection {
    bucket: String,
    prefix: String,
    /// What follows the prefix in each key.
    names: Vec<String>,
}

struct Archive {
    visit: ConsoleRequest,
    console_user: ConsoleUser,
    /// The path of the prefix.
    folder: String,
    names: std::vec::IntoIter<String>,
    object: Option<Content>,
    /// `None` once it is finished.
    zip: Option<ZipWriter<StreamWriter<ZipBuffer>>>,
    unsent: ZipBuffer,
    _permit: Arc<()>,
}

/// What was written of the archive and is still to be sent.
#[derive(Clone, Default)]
struct ZipBuffer(Rc<RefCell<Vec<u8>>>);

impl Write for ZipBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ConsoleRequest {
    pub(super) async fn archive(
        self,
        console_user: ConsoleUser,
        body: &mut Incoming,
    ) -> Result<Reply, S3Error> {
        let permit = self.console.archives.take()?;
        let form = self.read(body, FORM_BYTES_MAX).await?;
        let wanted = ZipSelection::of(&form)
            .ok_or_else(|| unclear(&format!("list of up to {KEYS_MAX} keys")))?;
        let name = self.query.filled("name").unwrap_or("objects.zip").to_owned();
        let unsent = ZipBuffer::default();
        let archive = Archive {
            visit: self,
            console_user,
            folder: format!("/{}/{}", encoded(&wanted.bucket), encoded(&wanted.prefix)),
            names: wanted.names.into_iter(),
            object: None,
            zip: Some(ZipWriter::new_stream(unsent.clone())),
            unsent,
            _permit: permit,
        };
        let pieces = stream::try_unfold(archive, async |mut archive| {
            Ok(archive.next().await?.map(|bytes| (bytes, archive)))
        });
        let mut reply = Response::new(Content::streamed(None, pieces));
        set(&mut reply, CONTENT_TYPE, "application/zip");
        reply::attach(&mut reply, &name);
        Ok(reply)
    }
}

impl ZipSelection {
    fn of(form: &[u8]) -> Option<Self> {
        let field = std::str::from_utf8(form).ok()?.strip_prefix("wanted=")?;
        let wanted: Self = serde_json::from_str(&decode(field, true)?).ok()?;
        (wanted.names.len() <= KEYS_MAX).then_some(wanted)
    }
}

impl Archive {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut zip) = self.zip.take() else { return Ok(None) };
        if let Some(mut object) = self.object.take()
            && let Some(bytes) = object.next().await?
        {
            zip.write_all(&bytes)?;
            (self.zip, self.object) = (Some(zip), Some(object));
        } else if let Some(name) = self.names.next() {
            let object = self.get(&name).await?;
            let bytes = object.body().size_hint().lower();
            let options = SimpleFileOptions::default()
                .compression_method(CompressionMethod::Stored)
                .large_file(bytes >= u64::from(u32::MAX))
                .last_modified_time(modified(object.headers()).unwrap_or_default());
            zip.start_file(harmless(&name), options)?;
            (self.zip, self.object) = (Some(zip), Some(object.into_body()));
        } else {
            zip.finish()?;
        }
        Ok(Some(self.unsent.0.take().into()))
    }

    async fn get(&self, name: &str) -> io::Result<Reply> {
        let uri: Uri =
            format!("{}{}", self.folder, encoded(name)).parse().map_err(io::Error::other)?;
        for _ in 0..ATTEMPTS {
            let head = (Method::GET, uri.clone(), HeaderMap::new());
            match self.visit.ask(&self.console_user, head, &mut whole_body(Vec::new())).await {
                Ok(reply) if reply.status().is_success() => return Ok(reply),
                Ok(reply) if reply.status() == StatusCode::TOO_MANY_REQUESTS => {
                    self.visit.server.runtime().sleep(PAUSE).await;
                }
                _ => break,
            }
        }
        Err(io::Error::other("zip download aborted: an object cannot be read"))
    }
}

fn modified(headers: &HeaderMap) -> Option<DateTime> {
    let seconds = date::parse_http(text(headers, "last-modified")?)?;
    let at = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let (year, month) = (at.year().try_into().ok()?, at.month().into());
    DateTime::from_date_and_time(year, month, at.day(), at.hour(), at.minute(), at.second()).ok()
}

/// A name that leads nowhere but into the folder where the archive is unpacked.
fn harmless(name: &str) -> String {
    let segments = name.split('/').map(|segment| match segment.as_bytes() {
        b"" => "%2F".to_owned(),
        b"." | b".." => segment.replace('.', "%2E"),
        [b'A'..=b'Z' | b'a'..=b'z', b':', ..] => segment.replacen(':', "%3A", 1),
        _ => segment.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/").replace('\\', "%5C")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_50000_keys_are_archived() {
        let wanted = |count| {
            let list = serde_json::json!({"bucket": "b", "prefix": "", "names": vec!["a"; count]});
            ZipSelection::of(format!("wanted={list}").as_bytes())
        };
        assert!(wanted(50_000).is_some() && wanted(50_001).is_none());
    }

    #[test]
    fn no_name_leaves_its_folder() {
        assert_eq!(harmless("a/b c/12:30..txt"), "a/b c/12:30..txt");
        assert_eq!(harmless("../a/./b"), "%2E%2E/a/%2E/b");
        assert_eq!(harmless("/a"), "%2F/a");
        assert_eq!(harmless("C:\\..\\a"), "C%3A%5C..%5Ca");
    }
}
