//! A minimal S3 client for tests of the binary: one signed request per connection.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::macros::format_description;

pub(crate) const USER: &str = "operator";
pub(crate) const SECRET: &str = "a good secret";

const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// A node that is told to come later is asked again so often, at this distance: for a minute.
const ATTEMPTS: usize = 600;
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Client {
    pub(crate) address: String,
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    /// By their names in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Client {
    pub(crate) fn put(&self, path: &str, body: &[u8]) {
        self.call("PUT", path, body);
    }

    pub(crate) fn get(&self, path: &str) -> Vec<u8> {
        self.call("GET", path, &[])
    }

    /// As [`Self::ask`], of a request that has to succeed; returns the body of the answer.
    pub(crate) fn call(&self, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
        let answer = self.ask(method, target, &[], body);
        let told = String::from_utf8_lossy(&answer.body);
        assert!(matches!(answer.status, 200 | 204), "{method} {target}: {}\n{told}", answer.status);
        answer.body
    }

    /// As clients do: nodes that have just started may not be connected to each other yet, and are asked again.
    /// A query is written as it is signed: sorted, encoded, and with `=` behind every name.
    pub(crate) fn ask(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        for _ in 0..ATTEMPTS {
            let answer = self.exchange(method, target, headers, body);
            if answer.status != 503 {
                return answer;
            }
            std::thread::sleep(PAUSE);
        }
        panic!("{method} {target} is not served after {ATTEMPTS} attempts");
    }

    /// As [`Self::ask`], once.
    pub(crate) fn exchange(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        self.exchange_as((USER, SECRET), method, target, headers, body)
    }

    /// As [`Self::exchange`], with another user's credentials.
    pub(crate) fn exchange_as(
        &self,
        (user, secret): (&str, &str),
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        let now = OffsetDateTime::now_utc();
        let date = now.format(format_description!("[year][month][day]T[hour][minute][second]Z"));
        let date = date.expect("a date");
        let day = &date[..8];
        let address = self.address.as_str();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let always =
            [("host", address), ("x-amz-content-sha256", PAYLOAD), ("x-amz-date", date.as_str())];
        let mut headers = [&always[..], headers].concat();
        headers.sort_unstable();
        let names: Vec<&str> = headers.iter().map(|(name, _)| *name).collect();
        let names = names.join(";");
        let lines = |end: &str| -> String {
            headers.iter().map(|(name, value)| format!("{name}:{value}{end}")).collect()
        };
        let canonical = format!("{method}\n{path}\n{query}\n{}\n{names}\n{PAYLOAD}", lines("\n"));
        let scope = format!("{day}/us-east-1/s3/aws4_request");
        let canonical = hex(&Sha256::digest(canonical));
        let key = [day, "us-east-1", "s3", "aws4_request"]
            .iter()
            .fold(format!("AWS4{secret}").into_bytes(), |key, part| sign(&key, part));
        let signature =
            hex(&sign(&key, &format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{canonical}")));
        let head = format!(
            "{method} {target} HTTP/1.1\r\n{}authorization: AWS4-HMAC-SHA256 Credential={user}/{scope}, \
             SignedHeaders={names}, Signature={signature}\r\ncontent-length: {}\r\n\
             connection: close\r\n\r\n",
            lines("\r\n"),
            body.len()
        );
        self.send(&[head.as_bytes(), body].concat())
    }

    /// Sends a request as it is.
    pub(crate) fn send(&self, request: &[u8]) -> Answer {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.write_all(request).expect("it reads");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).expect("it answers");
        Answer::parse(answer)
    }
}

impl Answer {
    fn parse(mut answer: Vec<u8>) -> Self {
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").expect("a head");
        let body = answer.split_off(end + 4);
        let head = String::from_utf8(answer).expect("a head is text");
        let mut lines = head.lines();
        let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok());
        let headers = lines.filter_map(|line| line.split_once(':'));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
        Self { status: status.expect("a status"), headers: headers.collect(), body }
    }
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
