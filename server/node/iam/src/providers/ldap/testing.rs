//! An in-memory LDAP server with the pitfalls of real ones: it accepts any bind without a password,
//! shows entries only to the lookup account, and limits the entries per response.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use basalt_transport::outbound::{Destination, RawConnection};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rasn::ber;
use rasn::prelude::{AsnType, Decode, Decoder, Encode, OctetString, SetOf};
use rasn_ldap::{
    AuthenticationChoice, BindRequest, BindResponse, Control, ExtendedResponse, Filter,
    LdapMessage, LdapResult, PartialAttribute, ProtocolOp, ResultCode, SearchRequest,
    SearchRequestScope, SearchResultDone, SearchResultEntry, SearchResultReference,
};

pub const ACCOUNT: (&str, &str) = ("cn=reader,dc=test", "reader's word");
/// Most entries of one page, and of a search that does not page.
const SIZE_LIMIT: usize = 300;
const PAGED_RESULTS: &[u8] = b"1.2.840.113556.1.4.319";

/// An entry: its name, its password, and its attributes.
pub type Entry = (&'static str, &'static str, Vec<(&'static str, &'static str)>);

/// Clones are the same.
#[derive(Clone, Default)]
pub struct TestDirectory(Rc<State>);

#[derive(Default)]
struct State {
    entries: RefCell<Vec<Entry>>,
    /// By which names and passwords somebody was to be let in.
    tried: RefCell<Vec<(String, String)>>,
    refuses_paging: Cell<bool>,
}

impl TestDirectory {
    pub fn set(&self, entries: Vec<Entry>) {
        self.0.entries.replace(entries);
    }

    pub fn tried(&self) -> Vec<(String, String)> {
        self.0.tried.take()
    }

    /// As OpenLDAP does with `size.pr=disabled`.
    pub fn refuse_paging(&self) {
        self.0.refuses_paging.set(true);
    }

    pub fn connect(&self, to: &Destination) -> io::Result<Box<dyn RawConnection>> {
        let (directory, is_secure) = (self.clone(), to.is_secure);
        let line = TestLine { directory, is_secure, user: String::new(), answers: VecDeque::new() };
        match to.host.ends_with("directory.test") {
            true => Ok(Box::new(line)),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

/// The value of the paged results control.
#[derive(AsnType, Encode, Decode)]
struct Page {
    size: usize,
    cookie: OctetString,
}

struct TestLine {
    directory: TestDirectory,
    is_secure: bool,
    /// Who is signed in.
    user: String,
    answers: VecDeque<Bytes>,
}

impl RawConnection for TestLine {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        let request: LdapMessage = ber::decode(bytes).expect("a request");
        let mut controls = request.controls.into_iter().flatten();
        let paging = controls.find(|control| control.control_type == PAGED_RESULTS);
        let (answers, control) = match request.protocol_op {
            ProtocolOp::BindRequest(bind) => {
                let bound = BindResponse::new(self.bind(bind), "".into(), "".into(), None, None);
                (vec![ProtocolOp::BindResponse(bound)], None)
            }
            ProtocolOp::SearchRequest(search) => self.page(&search, paging),
            ProtocolOp::ExtendedReq(_) => (vec![tls_may_begin()], None),
            ProtocolOp::UnbindRequest(_) => (Vec::new(), None),
            other => panic!("unexpected request {other:?}"),
        };
        for answer in answers {
            let mut answer = LdapMessage::new(request.message_id, answer);
            if let ProtocolOp::SearchResDone(_) = answer.protocol_op {
                answer.controls = control.clone().map(|control| vec![control]);
            }
            let answer = ber::encode(&answer).expect("it encodes");
            // As they come over a network.
            let (one, other) = answer.split_at(answer.len() / 2);
            self.answers.extend([one, other].map(Bytes::copy_from_slice));
        }
        async { Ok(()) }.boxed_local()
    }

    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        let next = self.answers.pop_front().unwrap_or_default();
        async { Ok(next) }.boxed_local()
    }

    fn secure(mut self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        self.is_secure = true;
        async { Ok(self as Box<dyn RawConnection>) }.boxed_local()
    }
}

fn tls_may_begin() -> ProtocolOp {
    ProtocolOp::ExtendedResp(ExtendedResponse {
        result_code: ResultCode::Success,
        matched_dn: "".into(),
        diagnostic_message: "".into(),
        referral: None,
        response_name: Some(b"1.3.6.1.4.1.1466.20037"[..].into()),
        response_value: None,
    })
}

fn done(code: ResultCode) -> ProtocolOp {
    ProtocolOp::SearchResDone(SearchResultDone(LdapResult::new(code, "".into(), "so it is".into())))
}

impl TestLine {
    fn bind(&mut self, request: BindRequest) -> ResultCode {
        assert_eq!(request.version, 3);
        let AuthenticationChoice::Simple(password) = request.authentication else {
            panic!("only simple binds are expected")
        };
        let (name, password) =
            (request.name.0, String::from_utf8(password.to_vec()).expect("text"));
        assert!(self.is_secure || password.is_empty(), "a password is told to everybody");
        self.directory.0.tried.borrow_mut().push((name.clone(), password.clone()));
        let entries = self.directory.0.entries.borrow();
        let has = |(dn, word, _): &Entry| *dn == name && *word == password;
        let is_good = password.is_empty()
            || (name.as_str(), password.as_str()) == ACCOUNT
            || entries.iter().any(has);
        self.user = if is_good && !password.is_empty() { name } else { String::new() };
        if is_good { ResultCode::Success } else { ResultCode::InvalidCredentials }
    }

    /// The responses to one search request, and the control of the last one. A cookie is an offset in decimal.
    fn page(
        &self,
        request: &SearchRequest,
        paging: Option<Control>,
    ) -> (Vec<ProtocolOp>, Option<Control>) {
        let found = match self.search(request) {
            Ok(found) => found,
            Err(code) => return (vec![done(code)], None),
        };
        let (range, code, control) = match paging {
            None if found.len() > SIZE_LIMIT => {
                (0..SIZE_LIMIT, ResultCode::SizeLimitExceeded, None)
            }
            None => (0..found.len(), ResultCode::Success, None),
            Some(_) if self.directory.0.refuses_paging.get() => {
                (0..0, ResultCode::AdminLimitExceeded, None)
            }
            Some(paging) => {
                let value = paging.control_value.expect("a value");
                let Page { size, cookie } = ber::decode(&value).expect("a page");
                let start = String::from_utf8_lossy(&cookie).parse().unwrap_or(0);
                let end = found.len().min(start + size.min(SIZE_LIMIT));
                let cookie = if end < found.len() { end.to_string() } else { String::new() };
                let value = ber::encode(&Page { size: 0, cookie: cookie.into_bytes().into() });
                let value = Some(value.expect("it encodes").into());
                (
                    start..end,
                    ResultCode::Success,
                    Some(Control::new(paging.control_type, false, value)),
                )
            }
        };
        let elsewhere = SearchResultReference(vec!["ldap://other.test/".into()]);
        let mut answers = vec![ProtocolOp::SearchResRef(elsewhere)];
        answers.extend(found[range].iter().cloned().map(ProtocolOp::SearchResEntry));
        answers.push(done(code));
        (answers, control)
    }

    fn search(&self, request: &SearchRequest) -> Result<Vec<SearchResultEntry>, ResultCode> {
        if self.user != ACCOUNT.0 {
            return Err(ResultCode::InsufficientAccessRights);
        }
        let base = request.base_object.to_ascii_lowercase();
        let is_whole = request.scope == SearchRequestScope::WholeSubtree;
        let entries = self.directory.0.entries.borrow();
        if !entries.iter().any(|(dn, ..)| dn.to_ascii_lowercase().ends_with(&base)) {
            return Err(ResultCode::NoSuchObject);
        }
        let is_there = |dn: &str| {
            let dn = dn.to_ascii_lowercase();
            dn == base || (is_whole && dn.ends_with(&format!(",{base}")))
        };
        let found =
            entries.iter().filter(|(dn, _, has)| is_there(dn) && holds(&request.filter, has));
        let shown = |(name, value): &(&str, &str)| {
            let values = SetOf::from_vec(vec![value.as_bytes().into()]);
            let attribute = PartialAttribute::new((*name).into(), values);
            request.attributes.contains(&attribute.r#type).then_some(attribute)
        };
        let entry = |(dn, _, has): &Entry| {
            SearchResultEntry::new((*dn).into(), has.iter().filter_map(shown).collect())
        };
        Ok(found.map(entry).collect())
    }
}

fn holds(filter: &Filter, has: &[(&str, &str)]) -> bool {
    match filter {
        Filter::And(all) => all.iter().all(|one| holds(one, has)),
        Filter::Or(all) => all.iter().any(|one| holds(one, has)),
        Filter::Not(one) => !holds(one, has),
        Filter::EqualityMatch(wanted) => has.iter().any(|(name, value)| {
            name.eq_ignore_ascii_case(&wanted.attribute_desc)
                && value.as_bytes().eq_ignore_ascii_case(&wanted.assertion_value)
        }),
        Filter::Present(wanted) => {
            wanted.eq_ignore_ascii_case("objectClass")
                || has.iter().any(|(name, _)| name.eq_ignore_ascii_case(wanted))
        }
        other => panic!("no test searches by {other:?}"),
    }
}
