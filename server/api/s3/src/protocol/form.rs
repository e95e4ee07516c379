//! Parses the multipart/form-data body of a POST upload. The fields come first and are limited in
//! size; the file is then streamed.
//!
//! A write must know its size. A short form is buffered whole. In a longer form the file must be
//! the last field, so that its size follows from the request length. This is verified at the end,
//! before the object becomes visible.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use basalt_sets::error::SourceError;
use bytes::{Bytes, BytesMut};
use futures_channel::mpsc;
use futures_util::FutureExt;
use http::header::CONTENT_DISPOSITION;
use http_body::{Body, Frame};
use multer::Multipart;

use crate::error::{Code, S3Error};
use crate::limits::memory::UNRESERVED_BYTES;
use crate::limits::timeouts::ConnectionWatchdog;

/// All fields before the file, with their heads, in bytes.
const FIELDS_BYTES_MAX: usize = 64 << 10;
const FIELDS_MAX: usize = 128;
/// The fields are parsed again each time this many more bytes have arrived.
const LOOK_BYTES: usize = 4 << 10;
/// From here on a form is not taken whole.
const WHOLE_BYTES_MAX: u64 = 4 << 20;
/// RFC 2046 allows as many characters.
const BOUNDARY_BYTES_MAX: usize = 70;
/// Ends the headers of a field.
const HEAD_END: &[u8] = b"\r\n\r\n";

/// The fields that precede the file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Form {
    /// Names in lower case, in their order; no name occurs twice.
    pub(crate) fields: Vec<(String, String)>,
    pub(crate) file_name: String,
}

impl Form {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
    }
}

/// The bytes of the file, as a body of its own. Its size is known once [`File::begin`] was called.
pub(crate) struct File<'a, B> {
    incoming: &'a mut B,
    /// What stands behind the file: the boundary's delimiter, with the two dashes and the line end
    /// that close the form.
    closing: Vec<u8>,
    delimiter_bytes: usize,
    /// What arrived and was not given out.
    pending: BytesMut,
    /// Bytes from the file's first to the request's last.
    rest: u64,
    size: u64,
    given: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Arriving,
    /// All of the file is in `pending`, and nothing else.
    Whole,
    Ended,
    /// The form is not what its length promised.
    Broken,
}

pub(crate) fn malformed(text: &'static str) -> S3Error {
    S3Error::new(Code::MalformedPost, text)
}

fn too_long() -> S3Error {
    let text = format!("The fields before the file have more than {FIELDS_BYTES_MAX} bytes.");
    S3Error::new(Code::FormTooLong, text)
}

/// The error for a missing required field.
pub(crate) fn missing_form_field(field: &str) -> S3Error {
    let text = format!(
        "Bucket POST must contain a field named '{field}'.  If it is specified, please check the order of the \
         fields."
    );
    S3Error::argument(field, "", text)
}

/// The boundary that a Content-Type names.
pub(crate) fn boundary(content_type: &str) -> Result<&str, S3Error> {
    let parameter = |one: &'_ str| -> Option<usize> {
        let (name, _) = one.split_once('=')?;
        name.trim().eq_ignore_ascii_case("boundary").then_some(0)
    };
    let found = content_type.split(';').skip(1).find(|one| parameter(one).is_some());
    let value = found.and_then(|one| one.split_once('=')).map(|(_, value)| value.trim());
    let value = value.map(|value| {
        value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)
    });
    value
        .filter(|value| !value.is_empty() && value.len() <= BOUNDARY_BYTES_MAX)
        .filter(|value| value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' '))
        .ok_or_else(|| malformed("The Content-Type of the form names no valid boundary."))
}

/// Reads the fields; the file begins where this ends. `length` is that of the whole request.
pub(crate) async fn read<'a, B: Body<Data = Bytes> + Unpin>(
    incoming: &'a mut B,
    watch: &ConnectionWatchdog,
    boundary: &str,
    length: u64,
) -> Result<(Form, File<'a, B>), S3Error> {
    let mut arrived = BytesMut::new();
    let mut taken = 0u64;
    let mut look_at = LOOK_BYTES;
    let (form, file_at) = loop {
        let arrival = next(incoming, watch).await?;
        if let Some(bytes) = &arrival {
            taken += bytes.len() as u64;
            arrived.extend_from_slice(bytes);
        }
        if arrival.is_some() && arrived.len() < look_at {
            continue;
        }
        look_at = arrived.len() + LOOK_BYTES;
        if let Some(found) = parse(&arrived, boundary)? {
            break found;
        }
        if arrival.is_none() {
            return Err(malformed("The form has no field named file."));
        }
        if arrived.len() > FIELDS_BYTES_MAX {
            return Err(too_long());
        }
        if arrived.len() as u64 > UNRESERVED_BYTES {
            watch.reserve(2 * FIELDS_BYTES_MAX as u64).await?;
        }
    };
    if file_at > FIELDS_BYTES_MAX {
        return Err(too_long());
    }
    let pending = arrived.split_off(file_at);
    let rest = (length.saturating_sub(taken)).saturating_add(pending.len() as u64);
    let closing = format!("\r\n--{boundary}--\r\n").into_bytes();
    let file = File {
        incoming,
        delimiter_bytes: closing.len() - 4,
        closing,
        pending,
        rest,
        size: 0,
        given: 0,
        state: State::Arriving,
    };
    Ok((form, file))
}

async fn next<B: Body<Data = Bytes> + Unpin>(
    incoming: &mut B,
    watch: &ConnectionWatchdog,
) -> Result<Option<Bytes>, S3Error> {
    loop {
        let frame = std::future::poll_fn(|task| {
            watch.poll_body(task, |task| Pin::new(&mut *incoming).poll_frame(task))
        });
        match frame.await? {
            None => return Ok(None),
            Some(Err(_)) => return Err(SourceError::Incomplete.into()),
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    watch.body_progress(data.len());
                    return Ok(Some(data));
                }
            }
        }
    }
}

/// The form up to the first byte of the file, and where that is; `None` if it is not all there yet.
pub(crate) fn parse(bytes: &[u8], boundary: &str) -> Result<Option<(Form, usize)>, S3Error> {
    let delimiter = format!("\r\n--{boundary}");
    let opening = &delimiter.as_bytes()[2..];
    if !bytes.starts_with(opening) && !opening.starts_with(bytes) {
        return Err(malformed("The form does not begin with its boundary."));
    }
    // The parser does not report offsets. It is given pieces that end with the headers of a field, so the file
    // begins after the piece with which the parser returns the file's field.
    let (pieces, stream) = mpsc::unbounded::<Result<Bytes, Infallible>>();
    let mut reading = pin!(read_fields(Multipart::new(stream, boundary)));
    let (mut given, mut field_at) = (0, 0);
    while let Some(head_bytes) = find(&bytes[field_at..], HEAD_END) {
        let content_at = field_at + head_bytes + HEAD_END.len();
        let piece = Bytes::copy_from_slice(&bytes[given..content_at]);
        pieces.unbounded_send(Ok(piece)).expect("the parser has not finished");
        given = content_at;
        if let Some(form) = reading.as_mut().now_or_never() {
            return Ok(Some((form?, content_at)));
        }
        let Some(content_bytes) = find(&bytes[content_at..], delimiter.as_bytes()) else { break };
        field_at = content_at + content_bytes;
    }
    Ok(None)
}

/// Reads up to the headers of the field `file`.
async fn read_fields(mut parser: Multipart<'_>) -> Result<Form, S3Error> {
    let invalid = || malformed("A boundary of the form, or the headers of a field, are not valid.");
    let mut fields: Vec<(String, String)> = Vec::new();
    while let Some(field) = parser.next_field().await.map_err(|_| invalid())? {
        let disposition = field.headers().get(CONTENT_DISPOSITION).ok_or_else(invalid)?;
        let (name, file_name) = names(disposition.as_bytes()).ok_or_else(invalid)?;
        if name == "file" {
            return Ok(Form { fields, file_name });
        }
        let value = String::from_utf8(field.bytes().await.map_err(|_| invalid())?.into())
            .map_err(|_| malformed("A field of the form is not UTF-8."))?;
        if fields.iter().any(|(there, _)| *there == name) {
            return Err(malformed("A field of the form occurs more than once."));
        }
        fields.push((name, value));
        if fields.len() > FIELDS_MAX {
            let text = format!("The form has more than {FIELDS_MAX} fields before the file.");
            return Err(S3Error::new(Code::FormTooLong, text));
        }
    }
    Err(malformed("The form has no field named file."))
}

/// The name of a field in lower case, and its file name. multer searches for these as substrings, so it misreads
/// `filename="my name.txt"; name="file"`.
fn names(disposition: &[u8]) -> Option<(String, String)> {
    let mut rest = str::from_utf8(disposition).ok()?.strip_prefix("form-data")?.trim_start();
    let (mut name, mut file_name) = (String::new(), String::new());
    while let Some(parameter) = rest.strip_prefix(';') {
        let (key, after) = parameter.trim_start().split_once('=')?;
        let (value, after) = parameter_value(after)?;
        match key {
            "name" => name = value.to_ascii_lowercase(),
            "filename" => file_name = value,
            _ => {}
        }
        rest = after.trim_start();
    }
    (rest.is_empty() && !name.is_empty()).then_some((name, file_name))
}

/// A value, quoted or not, and what follows it. Browsers do not escape the backslashes of a Windows path.
fn parameter_value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find(';').unwrap_or(text.len());
        return Some((text[..end].trim().to_owned(), &text[end..]));
    };
    let (mut value, mut characters) = (String::new(), quoted.char_indices().peekable());
    loop {
        value.push(match characters.next()? {
            (at, '"') => return Some((value, &quoted[at + 1..])),
            (_, '\\') => {
                characters.next_if(|(_, next)| matches!(next, '"' | '\\')).map_or('\\', |it| it.1)
            }
            (_, other) => other,
        });
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}

impl<B: Body<Data = Bytes> + Unpin> File<'_, B> {
    /// Determines the file size, buffering the rest of a short form. Call it only after
    /// authorization.
    pub(crate) async fn begin(&mut self, watch: &ConnectionWatchdog) -> Result<(), S3Error> {
        if self.rest <= WHOLE_BYTES_MAX {
            return self.take_whole(watch).await;
        }
        self.size = self.rest - self.closing.len() as u64;
        Ok(())
    }

    /// What [`Self::begin`] will hold in memory, if it takes the rest of the form.
    pub(crate) fn whole_bytes(&self) -> Option<u64> {
        (self.rest <= WHOLE_BYTES_MAX).then_some(self.rest)
    }

    pub(crate) fn incoming(&mut self) -> &mut B {
        self.incoming
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Why a write of the file failed, where that is the form's fault.
    pub(crate) fn fault(&self) -> Option<S3Error> {
        let text = "The file must be the last field of the form, and the form's closing boundary \
                    the end of the request.";
        (self.state == State::Broken).then(|| malformed(text))
    }

    async fn take_whole(&mut self, watch: &ConnectionWatchdog) -> Result<(), S3Error> {
        watch.reserve(self.rest).await?;
        self.pending.reserve((self.rest as usize).saturating_sub(self.pending.len()));
        while let Some(bytes) = next(self.incoming, watch).await? {
            self.pending.extend_from_slice(&bytes);
            if self.pending.len() as u64 > WHOLE_BYTES_MAX {
                return Err(malformed("The form is longer than its declared length."));
            }
        }
        let delimiter = &self.closing[..self.delimiter_bytes];
        let end = find(&self.pending, delimiter)
            .ok_or_else(|| malformed("The file of the form does not end in a boundary."))?;
        self.pending.truncate(end);
        self.size = end as u64;
        self.state = State::Whole;
        Ok(())
    }

    /// What of the file is certain by now; `None` if more has to arrive.
    fn ready(&mut self) -> Option<Bytes> {
        if self.state == State::Whole {
            self.state = State::Ended;
            return Some(self.pending.split().freeze());
        }
        let delimiter = &self.closing[..self.delimiter_bytes];
        let certain = match find(&self.pending, delimiter) {
            Some(at) => at,
            None => self.pending.len().saturating_sub(self.delimiter_bytes - 1),
        };
        if certain > 0 {
            self.given += certain as u64;
            return Some(self.pending.split_to(certain).freeze());
        }
        None
    }

    /// Judges what is left when the request has ended.
    fn end(&mut self) {
        let is_closed = self.pending[..] == self.closing[..];
        self.state = match is_closed && self.given == self.size {
            true => State::Ended,
            false => State::Broken,
        };
    }
}

/// The form's end does not match its declared length.
#[derive(Debug)]
pub(crate) struct FormBodyError;

impl<B: Body<Data = Bytes> + Unpin> Body for File<'_, B> {
    type Data = Bytes;
    type Error = FormBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, FormBodyError>>> {
        loop {
            match self.state {
                State::Ended => return Poll::Ready(None),
                State::Broken => return Poll::Ready(Some(Err(FormBodyError))),
                State::Arriving | State::Whole => {}
            }
            if let Some(bytes) = self.ready() {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            if self.pending.len() > self.closing.len() {
                self.state = State::Broken;
                continue;
            }
            match std::task::ready!(Pin::new(&mut *self.incoming).poll_frame(task)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.pending.extend_from_slice(&data);
                    }
                }
                Some(Err(_)) => return Poll::Ready(Some(Err(FormBodyError))),
                None => self.end(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::timeouts::ConnectionTimeouts;
    use crate::testing::{Frames, TestRuntime, run};

    fn part(head: &str, content: &[u8]) -> Vec<u8> {
        let head = format!("--B\r\nContent-Disposition: form-data; {head}\r\n\r\n");
        [head.as_bytes(), content, b"\r\n"].concat()
    }

    /// What the form says, and the bytes of its file or the fault.
    type Outcome = Result<(Form, Result<Vec<u8>, Code>), Code>;

    fn read_pieces(body: &[u8], piece: usize) -> Outcome {
        let runtime = TestRuntime::default();
        let watch = ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default());
        let mut frames = Frames::of(body.chunks(piece));
        run(async {
            let (form, mut file) = read(&mut frames, &watch, "B", body.len() as u64)
                .await
                .map_err(|failure| failure.code)?;
            file.begin(&watch).await.map_err(|failure| failure.code)?;
            let mut bytes = Vec::new();
            loop {
                let frame = std::future::poll_fn(|task| Pin::new(&mut file).poll_frame(task));
                match frame.await {
                    None => break,
                    Some(Ok(frame)) => bytes.extend_from_slice(frame.data_ref().expect("data")),
                    Some(Err(FormBodyError)) => {
                        return Ok((form, Err(file.fault().expect("it is broken").code)));
                    }
                }
            }
            assert_eq!(bytes.len() as u64, file.size());
            Ok((form, Ok(bytes)))
        })
    }

    #[test]
    fn fields_and_the_file_are_found_however_they_arrive() {
        let data: Vec<u8> = (0..5000u32).map(|index| (index * 7) as u8).collect();
        let mut body = part("name=\"Key\"", b"a/${filename}");
        body.extend(part("name=policy", b"line\r\nline"));
        body.extend(part("name=\"file\"; filename=\"a \\\"b\\\".txt\"", &data));
        body.extend(part("name=\"submit\"", b"ignored"));
        body.extend(b"--B--\r\n");
        for piece in [1, 7, 4096, body.len()] {
            let (form, file) = read_pieces(&body, piece).expect("valid");
            assert_eq!(form.get("key"), Some("a/${filename}"));
            assert_eq!(form.get("policy"), Some("line\r\nline"));
            assert_eq!((form.fields.len(), form.file_name.as_str()), (2, "a \"b\".txt"));
            assert!(file == Ok(data.clone()), "in pieces of {piece}");
        }
    }

    #[test]
    fn a_long_file_must_come_last() {
        let data = vec![b'\r'; WHOLE_BYTES_MAX as usize + 10];
        let mut body = part("name=\"key\"", b"k");
        body.extend(part("name=\"file\"", &data));
        let open = body.clone();
        body.extend(b"--B--\r\n");
        for piece in [1000, 65_537, body.len()] {
            let (_, file) = read_pieces(&body, piece).expect("valid");
            assert!(file == Ok(data.clone()), "in pieces of {piece}");
        }
        let behind = [&open[..], &part("name=\"submit\"", b"x"), b"--B--\r\n"].concat();
        let unclosed = [&open[..], b"--B--"].concat();
        for wrong in [behind, unclosed, open] {
            let (_, file) = read_pieces(&wrong, 65_536).expect("the fields are there");
            assert_eq!(file, Err(Code::MalformedPost));
        }
    }

    #[test]
    fn forms_that_are_not_valid_are_refused() {
        let file = part("name=\"file\"", b"x");
        let cases: [(Vec<u8>, Code); 9] = [
            (b"".to_vec(), Code::MalformedPost),
            (b"--C\r\n".to_vec(), Code::MalformedPost),
            ([&part("name=\"key\"", b"k")[..], b"--B--\r\n"].concat(), Code::MalformedPost),
            (part("name=\"key\"", b"k"), Code::MalformedPost),
            (file[..file.len() - 2].to_vec(), Code::MalformedPost),
            (
                [part("name=\"key\"", b"k"), part("name=\"KEY\"", b"k")].concat(),
                Code::MalformedPost,
            ),
            ([part("name=\"key", b"k"), file.clone()].concat(), Code::MalformedPost),
            ([part("name=\"key\"", b"\xff"), file.clone()].concat(), Code::MalformedPost),
            (
                [part("name=\"key\"", &vec![b'k'; FIELDS_BYTES_MAX]), file].concat(),
                Code::FormTooLong,
            ),
        ];
        for (body, code) in cases {
            let start = String::from_utf8_lossy(&body[..body.len().min(60)]).into_owned();
            assert_eq!(read_pieces(&body, 50_000).map(|_| ()), Err(code), "{start}");
        }
    }

    #[test]
    fn the_file_begins_where_its_headers_end() {
        for content in [&b""[..], b"\r\n", b"\r\n\r\n\r\n", b"--B", b"a\r\n\r\nb\r\n-"] {
            let file = part("name=\"file\"; filename=\"C:\\é\\my name.txt\"", content);
            let body = [part("name=\"a\"", content), file, b"--B--\r\n".to_vec()].concat();
            let (form, file) = read_pieces(&body, 3).expect("valid");
            assert_eq!(form.get("a").map(str::as_bytes), Some(content));
            assert_eq!((&*form.file_name, file), ("C:\\é\\my name.txt", Ok(content.to_vec())));
        }
        let latin = b"--B\r\nContent-Disposition: form-data; name=file; filename=\"\xe9\"\r\n\r\n";
        assert_eq!(parse(latin, "B").expect_err("not UTF-8").code, Code::MalformedPost);
    }

    #[test]
    fn the_file_name_may_come_before_the_name() {
        let head = part("filename=\"my name.txt\"; name=\"file\"", b"");
        assert_eq!(parse(&head, "B").expect("valid").expect("complete").0.file_name, "my name.txt");
    }

    #[test]
    fn a_form_may_have_128_fields() {
        let with = |count| {
            let fields = (0..count).flat_map(|number| part(&format!("name=f{number}"), b""));
            parse(&fields.chain(part("name=file", b"")).collect::<Vec<u8>>(), "B")
        };
        assert_eq!(with(128).expect("valid").expect("complete").0.fields.len(), 128);
        let failure = with(129).expect_err("too many");
        assert!(
            failure.code == Code::FormTooLong && failure.message.contains("128"),
            "{failure:?}"
        );
    }

    #[test]
    fn boundaries_are_found() {
        for (text, expected) in [
            ("multipart/form-data; boundary=B", "B"),
            ("multipart/form-data; charset=utf-8; Boundary=\"a b\"", "a b"),
        ] {
            assert_eq!(boundary(text).expect("valid"), expected);
        }
        let long = format!("multipart/form-data; boundary={}", "b".repeat(71));
        for text in ["multipart/form-data", "multipart/form-data; boundary=", &long] {
            assert!(boundary(text).is_err(), "{text}");
        }
    }
}
