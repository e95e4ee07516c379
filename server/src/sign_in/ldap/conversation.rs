//! What is said to a directory, and what it answers: one request at a time.

use std::io;

use bytes::{Buf, BytesMut};

use super::ber::{
    self, BOOLEAN, ENUMERATED, INTEGER, Malformed, OCTETS, Reader, SEQUENCE, SET, element, holding,
    number,
};
use crate::outgoing::Line;

const BIND: u8 = 0x60;
const BOUND: u8 = 0x61;
const UNBIND: u8 = 0x42;
const SEARCH: u8 = 0x63;
const FOUND: u8 = 0x64;
const SEARCHED: u8 = 0x65;
const ELSEWHERE: u8 = 0x73;
const EXTENDED: u8 = 0x77;
const EXTENDED_ANSWER: u8 = 0x78;
const START_TLS: &[u8] = b"1.3.6.1.4.1.1466.20037";
/// Names no attribute. Who names none at all is told all.
const NOTHING: &str = "1.1";

const SUCCESS: u32 = 0;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
/// Of one search: nobody is in more groups.
const ENTRIES_MAX: usize = 10_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the directory refuses to {what}: {text} (result code {code})")]
    Refused { what: &'static str, code: u32, text: String },
    #[error("more than {ENTRIES_MAX} entries were found")]
    TooMany,
    #[error("the directory said more than that TLS may begin")]
    Early,
    #[error("the directory does not take lookup_bind_dn with lookup_bind_password")]
    Account,
    #[error("several people have this name: the user_dn_search_filter has to find one")]
    Ambiguous,
}

/// How far a search goes below its base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Base = 0,
    Subtree = 2,
}

pub(super) struct Conversation {
    line: Box<dyn Line>,
    received: BytesMut,
    last: u32,
}

/// An entry that a search has found.
pub(super) struct Found {
    pub(super) dn: String,
    /// The values of each attribute that was asked for, and that the directory shows.
    pub(super) values: Vec<Vec<String>>,
}

impl Found {
    fn read(contents: &[u8]) -> Result<Self, Malformed> {
        let mut entry = Reader(contents);
        let (dn, mut values) = (entry.text()?.to_owned(), Vec::new());
        let mut attributes = Reader(entry.expect(SEQUENCE)?);
        while !attributes.0.is_empty() {
            let mut attribute = Reader(attributes.expect(SEQUENCE)?);
            attribute.expect(OCTETS)?;
            let mut each = Reader(attribute.expect(SET)?);
            let mut own = Vec::new();
            while !each.0.is_empty() {
                own.push(String::from_utf8_lossy(each.expect(OCTETS)?).into_owned());
            }
            values.push(own);
        }
        Ok(Self { dn, values })
    }
}

/// How a request ended.
struct Outcome {
    code: u32,
    text: String,
}

impl Outcome {
    fn read(contents: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(contents);
        let code = reader.number(ENUMERATED)?;
        reader.expect(OCTETS)?;
        let text = String::from_utf8_lossy(reader.expect(OCTETS)?).into_owned();
        Ok(Self { code, text })
    }

    fn refuses(self, what: &'static str) -> Error {
        Error::Refused { what, code: self.code, text: self.text }
    }
}

impl Conversation {
    pub(super) fn new(line: Box<dyn Line>) -> Self {
        Self { line, received: BytesMut::new(), last: 0 }
    }

    /// Goes on over TLS. What was said before that was understood by everybody on the way, and is not listened to.
    pub(super) async fn start_tls(mut self) -> Result<Self, Error> {
        self.send(element(EXTENDED, &element(0x80, START_TLS))).await?;
        let (tag, contents) = self.next().await?;
        let outcome = Outcome::read(&contents)?;
        if tag != EXTENDED_ANSWER {
            return Err(Malformed.into());
        }
        if outcome.code != SUCCESS {
            return Err(outcome.refuses("begin TLS"));
        }
        if !self.received.is_empty() {
            return Err(Error::Early);
        }
        Ok(Self { line: self.line.secure().await?, ..self })
    }

    /// Whether this is somebody's password. None is nobody's: many directories let everybody in who gives no password,
    /// as one who has not proved anything.
    pub(super) async fn knows(&mut self, dn: &str, password: &str) -> Result<bool, Error> {
        if dn.is_empty() || password.is_empty() {
            return Ok(false);
        }
        match self.bind(dn, password).await {
            // Locked, or expired: it is not let in, and no stranger learns why.
            Err(Error::Refused { .. }) => Ok(false),
            outcome => outcome,
        }
    }

    /// Goes on as somebody, or without a password as somebody who is not known.
    pub(super) async fn bind(&mut self, dn: &str, password: &str) -> Result<bool, Error> {
        let parts = [
            number(INTEGER, 3),
            element(OCTETS, dn.as_bytes()),
            element(0x80, password.as_bytes()),
        ];
        self.send(holding(BIND, &parts)).await?;
        let (tag, contents) = self.next().await?;
        if tag != BOUND {
            return Err(Malformed.into());
        }
        let outcome = Outcome::read(&contents)?;
        match outcome.code {
            SUCCESS => Ok(true),
            INVALID_CREDENTIALS => Ok(false),
            _ => Err(outcome.refuses("sign in")),
        }
    }

    /// The entries that are found; `None` where the base is not there.
    pub(super) async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: Vec<u8>,
        attributes: &[&str],
    ) -> Result<Option<Vec<Found>>, Error> {
        let attributes = if attributes.is_empty() { &[NOTHING] } else { attributes };
        let attributes: Vec<_> =
            attributes.iter().map(|name| element(OCTETS, name.as_bytes())).collect();
        let parts = [
            element(OCTETS, base.as_bytes()),
            number(ENUMERATED, scope as u32),
            // Aliases are not followed; no limits but the directory's own; attributes with their values.
            number(ENUMERATED, 0),
            number(INTEGER, 0),
            number(INTEGER, 0),
            element(BOOLEAN, &[0]),
            filter,
            holding(SEQUENCE, &attributes),
        ];
        self.send(holding(SEARCH, &parts)).await?;
        let mut entries = Vec::new();
        loop {
            let (tag, contents) = self.next().await?;
            match tag {
                FOUND if entries.len() == ENTRIES_MAX => return Err(Error::TooMany),
                FOUND => entries.push(Found::read(&contents)?),
                // Other directories are not asked.
                ELSEWHERE => {}
                SEARCHED => {
                    let outcome = Outcome::read(&contents)?;
                    return match outcome.code {
                        SUCCESS => Ok(Some(entries)),
                        NO_SUCH_OBJECT => Ok(None),
                        _ => Err(outcome.refuses("search")),
                    };
                }
                _ => return Err(Malformed.into()),
            }
        }
    }

    /// Says good-bye; nobody waits for an answer.
    pub(super) async fn end(mut self) {
        let _ = self.send(element(UNBIND, &[])).await;
    }

    async fn send(&mut self, request: Vec<u8>) -> Result<(), Error> {
        self.last += 1;
        let message = holding(SEQUENCE, &[number(INTEGER, self.last), request]);
        Ok(self.line.send(&message).await?)
    }

    /// Tag and contents of the next answer to what was asked last.
    async fn next(&mut self) -> Result<(u8, Vec<u8>), Error> {
        let length = loop {
            match ber::length(&self.received)? {
                Some(length) if length <= self.received.len() => break length,
                _ => {
                    let more = self.line.receive().await?;
                    if more.is_empty() {
                        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                    }
                    self.received.extend_from_slice(&more);
                }
            }
        };
        let message = self.received.split_to(length);
        let mut inside = Reader(Reader(message.chunk()).expect(SEQUENCE)?);
        // Of another number is what nobody asked for, such as that the directory goes away.
        if inside.number(INTEGER)? != self.last {
            return Err(Malformed.into());
        }
        let (tag, contents) = inside.next()?;
        Ok((tag, contents.to_vec()))
    }
}
