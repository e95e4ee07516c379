//! The requests of tests. Each uses a new connection, so that they reach all cores of a node and
//! work across its restarts. A request without a response fails the test.

use std::net::SocketAddr;
use std::time::Duration;

use basalt_s3_client::{self as s3, Access, Answer, Credentials, Payload};

const TIMEOUT: Duration = Duration::from_secs(300);
/// Retries after status 503 go on for a minute.
const ATTEMPTS: usize = 600;
const PAUSE: Duration = Duration::from_millis(100);

type Headers<'a> = [(&'a str, &'a str)];

/// A node's address and a user's credentials.
pub struct Client {
    pub address: SocketAddr,
    pub access: Access,
}

impl Client {
    pub fn signing_as(mut self, (user, secret): (&str, &str)) -> Self {
        self.access.credentials = Credentials { access: user.into(), secret: secret.into() };
        self
    }

    /// A keep-alive connection, which its first request opens.
    pub fn connect(&self, timeout: Duration) -> s3::Client {
        s3::Client::with_access(&self.address.to_string(), &self.access, timeout)
    }

    /// Sends a request once. [`s3::Client::sign`] describes `target`.
    #[track_caller]
    pub fn exchange(&self, method: &str, target: &str, headers: &Headers, body: &[u8]) -> Answer {
        let mut connection = self.connect(TIMEOUT);
        let request = connection.sign(method, target, headers, Payload::Unsigned(body));
        connection.call_raw(&request).expect(target)
    }

    /// Retries after status 503, as SDKs do: nodes that have just started may not be connected yet.
    #[track_caller]
    pub fn ask(&self, method: &str, target: &str, headers: &Headers, body: &[u8]) -> Answer {
        for _ in 0..ATTEMPTS {
            let answer = self.exchange(method, target, headers, body);
            if answer.status != 503 {
                return answer;
            }
            std::thread::sleep(PAUSE);
        }
        panic!("{method} {target} is not served after {ATTEMPTS} attempts");
    }

    /// As [`Self::ask`], for a request that must succeed. Returns the body of the response.
    #[track_caller]
    pub fn call(&self, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
        let Answer { status, body, .. } = self.ask(method, target, &[], body);
        assert!(matches!(status, 200 | 204), "{method} {target}: {status}\n{}", text(&body));
        body
    }

    #[track_caller]
    pub fn put(&self, target: &str, body: &[u8]) {
        self.call("PUT", target, body);
    }

    #[track_caller]
    pub fn get(&self, target: &str) -> Vec<u8> {
        self.call("GET", target, &[])
    }
}

#[track_caller]
pub fn expect_ok(answer: Answer) -> Answer {
    assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
    answer
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}
