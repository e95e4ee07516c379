//! A directory in memory, as unkind as real ones: it lets everybody in who gives no password, and shows its entries to
//! its own account alone.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::ber::{ENUMERATED, INTEGER, OCTETS, Reader, SEQUENCE, SET, element, holding, number};
use crate::outgoing::{Destination, Line};

pub(crate) const ACCOUNT: (&str, &str) = ("cn=reader,dc=test", "reader's word");

/// An entry: its name, its password, and its attributes.
pub(crate) type Entry = (&'static str, &'static str, Vec<(&'static str, &'static str)>);

/// Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct TestDirectory(Rc<State>);

#[derive(Default)]
struct State {
    entries: RefCell<Vec<Entry>>,
    /// By which names and passwords somebody was to be let in.
    tried: RefCell<Vec<(String, String)>>,
}

impl TestDirectory {
    pub(crate) fn set(&self, entries: Vec<Entry>) {
        self.0.entries.replace(entries);
    }

    pub(crate) fn tried(&self) -> Vec<(String, String)> {
        self.0.tried.take()
    }

    pub(crate) fn connect(&self, to: &Destination) -> io::Result<Box<dyn Line>> {
        let (directory, is_secure) = (self.clone(), to.is_secure);
        let line = TestLine { directory, is_secure, user: String::new(), answers: VecDeque::new() };
        match to.host == "directory.test" {
            true => Ok(Box::new(line)),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

struct TestLine {
    directory: TestDirectory,
    is_secure: bool,
    /// Who is signed in.
    user: String,
    answers: VecDeque<Bytes>,
}

impl Line for TestLine {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        let mut message = Reader(Reader(bytes).expect(SEQUENCE).expect("a message"));
        let id = message.number(INTEGER).expect("its number");
        let (tag, contents) = message.next().expect("a request");
        let answers = match tag {
            0x60 => vec![outcome(0x61, self.bind(contents))],
            0x63 => self.search(contents),
            0x77 => vec![outcome(0x78, 0)],
            0x42 => Vec::new(),
            other => panic!("nobody asks for {other:x}"),
        };
        for answer in answers {
            let answer = holding(SEQUENCE, &[number(INTEGER, id), answer]);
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

    fn secure(mut self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn Line>>> {
        self.is_secure = true;
        async { Ok(self as Box<dyn Line>) }.boxed_local()
    }
}

fn outcome(tag: u8, code: u32) -> Vec<u8> {
    holding(tag, &[number(ENUMERATED, code), element(OCTETS, b""), element(OCTETS, b"so it is")])
}

impl TestLine {
    /// The code of the answer.
    fn bind(&mut self, contents: &[u8]) -> u32 {
        let mut parts = Reader(contents);
        assert_eq!(parts.number(INTEGER), Ok(3));
        let name = parts.text().expect("a name").to_owned();
        let password = parts.expect(0x80).expect("a password");
        let password = String::from_utf8(password.to_vec()).expect("text");
        assert!(self.is_secure || password.is_empty(), "a password is told to everybody");
        self.directory.0.tried.borrow_mut().push((name.clone(), password.clone()));
        let entries = self.directory.0.entries.borrow();
        let has = |(dn, word, _): &Entry| *dn == name && *word == password;
        let is_good = password.is_empty()
            || (name.as_str(), password.as_str()) == ACCOUNT
            || entries.iter().any(has);
        self.user = if is_good && !password.is_empty() { name } else { String::new() };
        if is_good { 0 } else { 49 }
    }

    fn search(&self, contents: &[u8]) -> Vec<Vec<u8>> {
        if self.user != ACCOUNT.0 {
            return vec![outcome(0x65, 50)];
        }
        let mut parts = Reader(contents);
        let base = parts.text().expect("a base").to_ascii_lowercase();
        let is_whole = parts.number(ENUMERATED) == Ok(2);
        for tag in [ENUMERATED, INTEGER, INTEGER, super::ber::BOOLEAN] {
            parts.expect(tag).expect("as it has to be");
        }
        let filter = parts.next().expect("a filter");
        let mut named = Reader(parts.expect(SEQUENCE).expect("attributes"));
        let wanted: Vec<&str> = std::iter::from_fn(|| named.text().ok()).collect();
        let entries = self.directory.0.entries.borrow();
        if !entries.iter().any(|(dn, ..)| dn.to_ascii_lowercase().ends_with(&base)) {
            return vec![outcome(0x65, 32)];
        }
        let is_there = |dn: &str| {
            let dn = dn.to_ascii_lowercase();
            dn == base || (is_whole && dn.ends_with(&format!(",{base}")))
        };
        let found = entries.iter().filter(|(dn, _, has)| is_there(dn) && holds(filter, has));
        let told = |(name, value): &(&str, &str)| {
            let values = element(SET, &element(OCTETS, value.as_bytes()));
            holding(SEQUENCE, &[element(OCTETS, name.as_bytes()), values])
        };
        let found = found.map(|(dn, _, has)| {
            let shown: Vec<_> =
                has.iter().filter(|(name, _)| wanted.contains(name)).map(told).collect();
            holding(0x64, &[element(OCTETS, dn.as_bytes()), holding(SEQUENCE, &shown)])
        });
        let elsewhere = element(0x73, &element(OCTETS, b"ldap://other.test/"));
        let mut answers: Vec<Vec<u8>> = std::iter::once(elsewhere).chain(found).collect();
        answers.push(outcome(0x65, 0));
        answers
    }
}

fn holds((tag, contents): (u8, &[u8]), has: &[(&str, &str)]) -> bool {
    let mut parts = Reader(contents);
    let mut inside = Vec::new();
    while matches!(tag, 0xa0..=0xa2) && !parts.0.is_empty() {
        inside.push(holds(parts.next().expect("a filter"), has));
    }
    match tag {
        0xa0 => inside.iter().all(|one| *one),
        0xa1 => inside.contains(&true),
        0xa2 => !inside.contains(&true),
        0xa3 => {
            let [name, value] = [(); 2].map(|()| parts.text().expect("text"));
            has.iter().any(|(n, v)| n.eq_ignore_ascii_case(name) && v.eq_ignore_ascii_case(value))
        }
        0x87 => {
            contents.eq_ignore_ascii_case(b"objectClass")
                || has.iter().any(|(name, _)| name.as_bytes().eq_ignore_ascii_case(contents))
        }
        other => panic!("no test asks by {other:x}"),
    }
}
