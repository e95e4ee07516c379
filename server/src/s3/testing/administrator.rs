//! Calls of the admin API, as `mc admin` makes them.

use serde_json::Value;

use super::world::{Response, World};
use super::{ACCESS, SECRET, TestRequest, sha256_hex};
use crate::admin::sealed;

pub(crate) type Signer = (&'static str, &'static str);

pub(crate) const ROOT: Signer = (ACCESS, SECRET);
/// An answer: its status, and its document or code.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) status: u16,
    pub(crate) document: Value,
}

impl Told {
    pub(crate) fn is(&self, status: u16, code: &str) {
        assert_eq!((self.status, &self.document["Code"]), (status, &code.into()), "{self:?}");
    }
    pub(crate) fn is_done(&self) {
        assert!(matches!(self.status, 200 | 204), "{self:?}");
    }
}

pub(crate) fn send(world: &World, signer: Signer, call: (&'static str, &str), body: &[u8]) -> Told {
    let response = answer(world, signer, call, body);
    Told { status: response.status, document: document(&response, signer.1) }
}

pub(crate) fn answer(
    world: &World,
    signer: Signer,
    call: (&'static str, &str),
    body: &[u8],
) -> Response {
    world.send(&request(signer, call, body), body)
}

/// `path` is one of the admin API, or a whole one.
pub(crate) fn request(
    signer: Signer,
    (method, path): (&'static str, &str),
    body: &[u8],
) -> TestRequest {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let path = match path.starts_with('/') {
        true => path.to_owned(),
        false => format!("/minio/admin/v3/{path}"),
    };
    let mut request = TestRequest::new(method, &path, &sha256_hex(body)).by(signer);
    request.query = query.to_owned();
    request.scope.region = String::new();
    request.sign()
}

/// What clients read, be it sealed or not.
pub(crate) fn document(response: &Response, secret: &str) -> Value {
    if response.body.is_empty() {
        return Value::Null;
    }
    let plain = serde_json::from_slice(&response.body);
    plain.unwrap_or_else(|_| {
        let opened = sealed::unseal(secret, response.body.clone()).expect("sealed for the asker");
        serde_json::from_slice(&opened).expect("JSON")
    })
}

pub(crate) fn ask(world: &World, signer: Signer, method: &'static str, path: &str) -> Told {
    send(world, signer, (method, path), b"")
}

pub(crate) fn put_sealed(
    world: &World,
    signer: Signer,
    call: (&'static str, &str),
    body: &Value,
) -> Told {
    send(world, signer, call, &sealed::seal_fast(signer.1, body.to_string().as_bytes()))
}

/// As [`put_sealed`], of a text.
pub(crate) fn put_text(world: &World, call: (&'static str, &str), text: &str) -> Told {
    send(world, ROOT, call, &sealed::seal_fast(SECRET, text.as_bytes()))
}

/// A sealed answer that is text.
pub(crate) fn text(world: &World, path: &str) -> String {
    let response = answer(world, ROOT, ("GET", path), b"");
    let opened = sealed::unseal(SECRET, response.body).expect("sealed for the asker");
    String::from_utf8(opened).expect("text")
}
