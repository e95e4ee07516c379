//! A session with an LDAP server, with one request in flight at a time.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use basalt_transport::outbound::{Progress, RawConnection};
use bytes::{Buf, BytesMut};
use rasn::types::OctetString;
use rasn_ldap::{
    AuthenticationChoice, BindRequest, Control, ExtendedRequest, Filter, LdapMessage, ProtocolOp,
    SearchRequest, SearchRequestDerefAliases, SearchRequestScope, SearchResultEntry, UnbindRequest,
};

use super::message::{self, Message, Outcome, Response, Unreadable};

const START_TLS: &[u8] = b"1.3.6.1.4.1.1466.20037";
/// Requests no attributes. An empty list would request all.
const NOTHING: &str = "1.1";

const SUCCESS: u32 = 0;
const ADMIN_LIMIT_EXCEEDED: u32 = 11;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
/// The limit of one search, and thus of a user's groups.
const ENTRIES_MAX: usize = 10_000;
/// Of all responses to one search.
const SEARCH_BYTES_MAX: usize = 16 << 20;
/// OpenLDAP returns up to 500 entries at once by default, Active Directory 1,000.
const PAGE_ENTRIES: u16 = 500;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error("the LDAP server refused to {what}: {text} (result code {code})")]
    Refused { what: &'static str, code: u32, text: String },
    #[error("more than {ENTRIES_MAX} entries were found")]
    TooMany,
    #[error("the responses to one search have more than {SEARCH_BYTES_MAX} bytes")]
    TooLong,
    #[error("the LDAP server sent unexpected data after its StartTLS response")]
    Early,
    #[error("the LDAP server rejected lookup_bind_dn and lookup_bind_password")]
    Account,
    #[error("several users match this name: user_dn_search_filter must match only one")]
    Ambiguous,
}

/// How far a search goes below its base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Base,
    Subtree,
}

pub(super) struct LdapSession {
    line: Box<dyn RawConnection>,
    received: BytesMut,
    last: u32,
    /// Each bind and each search is a step. Pages are not, so endless empty ones time out.
    progress: Progress,
    bytes_received: Rc<Cell<u64>>,
}

/// An entry that a search has found.
pub(super) struct SearchEntry {
    pub(super) dn: String,
    /// The values of each attribute that was asked for, and that the directory shows.
    pub(super) values: Vec<Vec<String>>,
}

impl From<SearchResultEntry> for SearchEntry {
    fn from(entry: SearchResultEntry) -> Self {
        let text = |value: &OctetString| String::from_utf8_lossy(value).into_owned();
        let values = entry.attributes.iter().map(|one| one.vals.iter().map(text).collect());
        Self { values: values.collect(), dn: entry.object_name.0 }
    }
}

impl Outcome {
    fn refuses(self, what: &'static str) -> Error {
        let text = String::from_utf8_lossy(&self.diagnostic).into_owned();
        Error::Refused { what, code: self.code, text }
    }
}

impl LdapSession {
    pub(super) fn new(line: Box<dyn RawConnection>, progress: Progress) -> Self {
        let bytes_received = Rc::new(Cell::new(0));
        let counter = Rc::clone(&bytes_received);
        progress.attach(Rc::new(move || Some(counter.get())));
        progress.begin_step();
        Self { line, received: BytesMut::new(), last: 0, progress, bytes_received }
    }

    /// Upgrades the connection to TLS. Data received before the handshake is unprotected and is
    /// never used.
    pub(super) async fn start_tls(mut self) -> Result<Self, Error> {
        let request = ExtendedRequest { request_name: START_TLS.into(), request_value: None };
        self.send(ProtocolOp::ExtendedReq(request), None).await?;
        let Response::Extended(outcome) = self.next().await?.0.response else {
            return Err(Unreadable::Malformed.into());
        };
        if outcome.code != SUCCESS {
            return Err(outcome.refuses("start TLS"));
        }
        if !self.received.is_empty() {
            return Err(Error::Early);
        }
        Ok(Self { line: self.line.secure().await?, ..self })
    }

    /// Verifies a password. An empty one is always rejected, because many directories accept it as
    /// an unauthenticated bind.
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

    /// Binds as `dn`, or anonymously if the password is empty.
    pub(super) async fn bind(&mut self, dn: &str, password: &str) -> Result<bool, Error> {
        self.progress.begin_step();
        let password = AuthenticationChoice::Simple(password.as_bytes().into());
        self.send(ProtocolOp::BindRequest(BindRequest::new(3, dn.into(), password)), None).await?;
        let Response::Bind(outcome) = self.next().await?.0.response else {
            return Err(Unreadable::Malformed.into());
        };
        match outcome.code {
            SUCCESS => Ok(true),
            INVALID_CREDENTIALS => Ok(false),
            _ => Err(outcome.refuses("bind")),
        }
    }

    /// The entries of all pages; `None` where the base is not there.
    pub(super) async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: Filter,
        attributes: &[&str],
    ) -> Result<Option<Vec<SearchEntry>>, Error> {
        self.progress.begin_step();
        let request = search_request(base, scope, filter, attributes);
        let page = |cookie| message::page_control(PAGE_ENTRIES, cookie);
        let mut control = (scope == Scope::Subtree).then(|| page(OctetString::default()));
        let (mut results, mut is_first) = (Results::default(), true);
        loop {
            let is_paged = control.is_some();
            self.send(ProtocolOp::SearchRequest(request.clone()), control.take()).await?;
            let (outcome, controls) = self.read_page(&mut results).await?;
            match outcome.code {
                SUCCESS => match message::next_page(&controls)? {
                    Some(cookie) => (control, is_first) = (Some(page(cookie)), false),
                    None => return Ok(Some(results.entries)),
                },
                NO_SUCH_OBJECT if is_first => return Ok(None),
                // OpenLDAP answers so if paging is disabled, or limited to smaller pages: search again without.
                ADMIN_LIMIT_EXCEEDED if is_first && is_paged => results.entries.clear(),
                _ => return Err(outcome.refuses("search")),
            }
        }
    }

    /// Adds the entries of one page to `results`, and returns how the page ended.
    async fn read_page(&mut self, results: &mut Results) -> Result<(Outcome, Vec<Control>), Error> {
        loop {
            let (message, bytes) = self.next().await?;
            results.bytes += bytes;
            if results.bytes > SEARCH_BYTES_MAX {
                return Err(Error::TooLong);
            }
            match message.response {
                Response::Entry(_) if results.entries.len() == ENTRIES_MAX => {
                    return Err(Error::TooMany);
                }
                Response::Entry(entry) => results.entries.push(entry.into()),
                // Other directories are not asked.
                Response::Reference(_) => {}
                Response::SearchDone(outcome) => {
                    return Ok((outcome, message.controls.unwrap_or_default()));
                }
                Response::Bind(_) | Response::Extended(_) => {
                    return Err(Unreadable::Malformed.into());
                }
            }
        }
    }

    /// Unbinds without waiting for a response.
    pub(super) async fn end(mut self) {
        let _ = self.send(ProtocolOp::UnbindRequest(UnbindRequest), None).await;
    }

    async fn send(&mut self, request: ProtocolOp, control: Option<Control>) -> Result<(), Error> {
        self.last += 1;
        let mut message = LdapMessage::new(self.last, request);
        message.controls = control.map(|control| vec![control]);
        let bytes =
            rasn::ber::encode(&message).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(self.line.send(&bytes).await?)
    }

    /// The next response to the last request, and its length in bytes.
    async fn next(&mut self) -> Result<(Message, usize), Error> {
        loop {
            if let Some((message, length)) = message::first(&self.received)? {
                self.received.advance(length);
                // A message with another ID is unsolicited, such as a notice of disconnection.
                return match message.id == self.last {
                    true => Ok((message, length)),
                    false => Err(Unreadable::Malformed.into()),
                };
            }
            let more = self.line.receive().await?;
            if more.is_empty() {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            self.bytes_received.update(|bytes| bytes + more.len() as u64);
            self.received.extend_from_slice(&more);
        }
    }
}

/// What a search has returned so far.
#[derive(Default)]
struct Results {
    entries: Vec<SearchEntry>,
    bytes: usize,
}

/// The search does not follow aliases, has only the directory's own limits, and returns attributes with their values.
fn search_request(base: &str, scope: Scope, filter: Filter, attributes: &[&str]) -> SearchRequest {
    let attributes = if attributes.is_empty() { &[NOTHING] } else { attributes };
    let attributes = attributes.iter().map(|name| (*name).into()).collect();
    let scope = match scope {
        Scope::Base => SearchRequestScope::BaseObject,
        Scope::Subtree => SearchRequestScope::WholeSubtree,
    };
    let aliases = SearchRequestDerefAliases::NeverDerefAliases;
    SearchRequest::new(base.into(), scope, aliases, 0, 0, false, filter, attributes)
}
