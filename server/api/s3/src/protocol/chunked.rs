//! Decodes aws-chunked bodies as a stream, in bounded memory and without copying the payload.
//!
//! A chunk is `SIZE[;chunk-signature=HEX]\r\n`, its bytes and `\r\n`. The last chunk has size 0 and
//! is followed by trailers and an empty line. A trailer may end in LF CR LF, as S3 documents and
//! minio-go sends; every other line ends in CR LF. Bytes are returned before their chunk's
//! signature is checked, so the caller must not act on them until [`Decoder::finish`] succeeds.
//!
//! After an error the decoder always returns that same error.

use aws_lc_rs::digest::{Context, SHA256};
use basalt_encoding::percent::hex_digit;
use basalt_sets::error::SourceError;
use bytes::Bytes;

use super::signature::sigv4::{ChunkChain, parse_sha256};

/// Longest line before a chunk: 16 digits and a signature are 97 bytes.
const LINE_BYTES_MAX: usize = 128;
/// Longest line of a trailer, and how many there may be.
const TRAILER_BYTES_MAX: usize = 1024;
const TRAILERS_MAX: usize = 8;
pub(crate) const TOO_MANY_TRAILERS: &str = "there are more than 8";
pub(crate) const LINE_TOO_LONG: &str =
    "a line is too long: the header of a chunk may have 128 bytes, a trailer 1024";

const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";

type Result<T> = std::result::Result<T, SourceError>;

pub(crate) struct Decoder {
    state: State,
    /// A line that is not complete yet.
    line: Vec<u8>,
    /// Decoded bytes that are still to come, where x-amz-decoded-content-length says it.
    remaining: Option<u64>,
    signed: Option<SignedChunk>,
    with_trailers: bool,
    trailers: Vec<(String, String)>,
    /// The last trailer ended in a bare LF, so that the next empty line is the rest of its end.
    trailer_end_due: bool,
}

/// A whole line without its end.
struct Line {
    text: Vec<u8>,
    ends_in_crlf: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Size,
    Data {
        left: u64,
    },
    /// The line end after a chunk's bytes.
    DataEnd,
    Trailers,
    Done,
    Failed(SourceError),
}

/// The signature chain and the state of the current chunk.
struct SignedChunk {
    chain: ChunkChain,
    hash: Context,
    signature: [u8; 32],
}

impl Decoder {
    /// `chain` where chunks are signed; `length` is what the body must decode to, if that is known.
    pub(crate) fn new(
        chain: Option<ChunkChain>,
        with_trailers: bool,
        length: impl Into<Option<u64>>,
    ) -> Self {
        let signed = chain.map(|chain| SignedChunk {
            chain,
            hash: Context::new(&SHA256),
            signature: [0; 32],
        });
        Self {
            state: State::Size,
            line: Vec::new(),
            remaining: length.into(),
            signed,
            with_trailers,
            trailers: Vec::new(),
            trailer_end_due: false,
        }
    }

    /// Takes from `input` up to the next decoded bytes; `None` once it has taken all of `input`.
    pub(crate) fn decode(&mut self, input: &mut Bytes) -> Result<Option<Bytes>> {
        let outcome = self.advance(input);
        if let Err(error) = &outcome {
            self.state = State::Failed(error.clone());
        }
        outcome
    }

    /// Succeeds if the body was complete and every signature in it verified.
    pub(crate) fn finish(&self) -> Result<()> {
        match &self.state {
            State::Done => Ok(()),
            State::Failed(error) => Err(error.clone()),
            State::Size | State::Data { .. } | State::DataEnd | State::Trailers => {
                Err(SourceError::Incomplete)
            }
        }
    }

    /// The trailers, but for their signature: names in lower case.
    pub(crate) fn trailers(&self) -> &[(String, String)] {
        &self.trailers
    }

    fn advance(&mut self, input: &mut Bytes) -> Result<Option<Bytes>> {
        while !input.is_empty() {
            match self.state {
                State::Data { left } => return self.data(input, left).map(Some),
                State::Size => {
                    if let Some(line) = self.take_line(input, LINE_BYTES_MAX)? {
                        self.begin_chunk(line.strict()?)?;
                    }
                }
                State::DataEnd => {
                    if let Some(line) = self.take_line(input, 2)? {
                        self.end_chunk(line.strict()?)?;
                    }
                }
                State::Trailers => {
                    if let Some(line) = self.take_line(input, TRAILER_BYTES_MAX)? {
                        self.trailer(&line)?;
                    }
                }
                State::Done => return Err(SourceError::Malformed("bytes after the last chunk")),
                State::Failed(ref error) => return Err(error.clone()),
            }
        }
        Ok(None)
    }

    fn data(&mut self, input: &mut Bytes, left: u64) -> Result<Bytes> {
        let length = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
        let data = input.split_to(length);
        if let Some(signed) = &mut self.signed {
            signed.hash.update(&data);
        }
        self.state = match left - length as u64 {
            0 => State::DataEnd,
            left => State::Data { left },
        };
        Ok(data)
    }

    fn begin_chunk(&mut self, line: &[u8]) -> Result<()> {
        let size_digits = line.iter().position(|&byte| byte == b';').unwrap_or(line.len());
        let (size, extension) = line.split_at(size_digits);
        let size = parse_size(size)?;
        match &mut self.signed {
            Some(signed) => {
                let signature = extension.strip_prefix(b";chunk-signature=");
                signed.signature = signature
                    .and_then(parse_sha256)
                    .ok_or(SourceError::Malformed("a chunk without its signature"))?;
            }
            // An unverified extension means that client and server disagree on how the body is
            // protected.
            None if !extension.is_empty() => {
                return Err(SourceError::Malformed("a signature on an unsigned chunk"));
            }
            None => {}
        }
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.checked_sub(size).ok_or(SourceError::TooLong)?;
        }
        if size > 0 {
            self.state = State::Data { left: size };
            return Ok(());
        }
        if self.remaining.is_some_and(|remaining| remaining > 0) {
            return Err(SourceError::TooShort);
        }
        self.verify_chunk()?;
        self.state = State::Trailers;
        Ok(())
    }

    fn end_chunk(&mut self, line: &[u8]) -> Result<()> {
        if !line.is_empty() {
            return Err(SourceError::Malformed("a chunk is longer than its size"));
        }
        self.verify_chunk()?;
        self.state = State::Size;
        Ok(())
    }

    fn verify_chunk(&mut self) -> Result<()> {
        let Some(signed) = &mut self.signed else { return Ok(()) };
        let hash = std::mem::replace(&mut signed.hash, Context::new(&SHA256));
        if signed.chain.chunk(&digest_of(hash), &signed.signature) {
            Ok(())
        } else {
            Err(SourceError::ChunkSignatureMismatch)
        }
    }

    fn trailer(&mut self, line: &Line) -> Result<()> {
        if line.text.is_empty() {
            line.strict()?;
            return match std::mem::take(&mut self.trailer_end_due) {
                true => Ok(()),
                false => self.end_trailers(),
            };
        }
        self.trailer_end_due = !line.ends_in_crlf;
        if !self.with_trailers {
            return Err(SourceError::Trailers("a trailer was not announced"));
        }
        let text = std::str::from_utf8(&line.text)
            .map_err(|_| SourceError::Trailers("a trailer is not UTF-8"))?;
        let (name, value) =
            text.split_once(':').ok_or(SourceError::Trailers("a trailer has no colon"))?;
        let blank = [' ', '\t'];
        let name = name.trim_matches(blank).to_ascii_lowercase();
        let value = value.trim_matches(blank).to_owned();
        if self.trailers.len() >= TRAILERS_MAX {
            return Err(SourceError::Trailers(TOO_MANY_TRAILERS));
        }
        if self.trailers.iter().any(|(earlier, _)| *earlier == name) {
            return Err(SourceError::Trailers("a trailer occurs more than once"));
        }
        self.trailers.push((name, value));
        Ok(())
    }

    /// Verifies the signature over the trailers, which is the last of them.
    fn end_trailers(&mut self) -> Result<()> {
        if let Some(signed) = &mut self.signed
            && self.with_trailers
        {
            let signature = match self.trailers.pop() {
                Some((name, value)) if name == TRAILER_SIGNATURE => parse_sha256(value.as_bytes()),
                _ => None,
            };
            let signature = signature.ok_or(SourceError::Trailer(TRAILER_SIGNATURE))?;
            let mut hash = Context::new(&SHA256);
            for (name, value) in &self.trailers {
                hash.update(format!("{name}:{value}\n").as_bytes());
            }
            if !signed.chain.trailers(&digest_of(hash), &signature) {
                return Err(SourceError::ChunkSignatureMismatch);
            }
        }
        if self.trailers.iter().any(|(name, _)| name == TRAILER_SIGNATURE) {
            return Err(SourceError::Trailers("an unsigned body has a trailer signature"));
        }
        self.state = State::Done;
        Ok(())
    }

    /// The next line, once all of it is there.
    fn take_line(&mut self, input: &mut Bytes, bytes_max: usize) -> Result<Option<Line>> {
        let end = input.iter().position(|&byte| byte == b'\n').map(|at| at + 1);
        let taken = input.split_to(end.unwrap_or(input.len()).min(bytes_max + 1));
        self.line.extend_from_slice(&taken);
        if self.line.len() > bytes_max {
            return Err(SourceError::Malformed(match self.state {
                State::DataEnd => "a chunk is longer than its header says",
                _ => LINE_TOO_LONG,
            }));
        }
        if end.is_none() {
            return Ok(None);
        }
        let mut text = std::mem::take(&mut self.line);
        text.pop();
        let ends_in_crlf = text.pop_if(|byte| *byte == b'\r').is_some();
        Ok(Some(Line { text, ends_in_crlf }))
    }
}

impl Line {
    fn strict(&self) -> Result<&[u8]> {
        match self.ends_in_crlf {
            true => Ok(&self.text),
            false => Err(SourceError::Malformed("a line does not end in CR LF")),
        }
    }
}

fn digest_of(hash: Context) -> [u8; 32] {
    hash.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

fn parse_size(digits: &[u8]) -> Result<u64> {
    if digits.is_empty() || digits.len() > 16 {
        return Err(SourceError::Malformed("invalid chunk size"));
    }
    digits.iter().try_fold(0u64, |size, &digit| {
        let digit = hex_digit(digit).ok_or(SourceError::Malformed("invalid chunk size"))?;
        Ok(size << 4 | u64::from(digit))
    })
}

#[cfg(test)]
mod tests;
