//! A client that is the only user of a growing set of keys. It never retries, and returns an error
//! for any failed request or wrong response.

use anyhow::{Context, Error, Result};

use super::register::{Effect, Register};
use super::requests::{Keys, Upload};
use crate::random::Random;
use crate::s3::Transport;

pub(crate) struct StrictClient<T> {
    pub(crate) transport: T,
    bucket: &'static str,
    register: Register,
}

impl<T: Transport> StrictClient<T> {
    /// Clients that share a bucket need different numbers.
    pub(crate) fn new(transport: T, bucket: &'static str, seed: u64, number: u64) -> Self {
        let mut register = Register::new(Random::new(seed, number).next(), 0);
        register.prefix = format!("writer-{number}/");
        Self { transport, bucket, register }
    }

    /// Keys are numbered from 0, and deleted ones count. Writing to this number adds a key.
    pub(crate) fn key_count(&self) -> usize {
        self.register.len()
    }

    pub(crate) fn put(&mut self, key: usize, length: u64, upload: Upload) -> Result<()> {
        self.write(key, Effect::Bytes(length), upload)
    }

    pub(crate) fn delete(&mut self, key: usize) -> Result<()> {
        self.write(key, Effect::Absent, Upload::Put)
    }

    /// Compares all bytes of an object, or checks that it is absent.
    pub(crate) fn verify(&mut self, key: usize) -> Result<()> {
        self.run(|keys, transport| keys.read(transport, "GET", key).map_err(Error::msg))
    }

    pub(crate) fn verify_listing(&mut self) -> Result<()> {
        self.run(|keys, transport| keys.list(transport))
    }

    /// Verifies every key that was ever written or deleted, and the listing.
    pub(crate) fn verify_all(&mut self) -> Result<()> {
        (0..self.key_count()).try_for_each(|key| self.verify(key))?;
        self.verify_listing()
    }

    fn write(&mut self, key: usize, effect: Effect, upload: Upload) -> Result<()> {
        self.register.extend_to(key);
        self.run(|keys, to| keys.write(to, 0, key, effect, upload).map_err(Error::msg))
            .with_context(|| format!("changing {} to {effect:?}", self.register.name(key)))
    }

    fn run(&mut self, request: impl FnOnce(Keys<'_>, &mut T) -> Result<()>) -> Result<()> {
        request(Keys { bucket: self.bucket, register: &self.register }, &mut self.transport)?;
        self.register.tally.ensure_correct()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::{Answer, Request, Unanswered};

    /// Gives this status and body to every request.
    struct Fixed(u16, Vec<u8>);

    impl Transport for Fixed {
        fn call(&mut self, _: &Request<'_>) -> Result<Answer, Unanswered> {
            Ok(Answer { status: self.0, body: self.1.clone(), ..Answer::default() })
        }
    }

    #[test]
    fn failed_requests_and_wrong_responses_are_errors() {
        let after_put = |status, body: &str| {
            let mut client = StrictClient::new(Fixed(200, Vec::new()), "bucket", 1, 0);
            client.put(0, 0, Upload::Put).expect("it is acknowledged");
            client.transport = Fixed(status, body.into());
            client
        };
        let listing = |size| format!("<Key>writer-0/folder-00/key-00000</Key><Size>{size}</Size>");
        after_put(200, "").verify(0).expect("the object is empty");
        after_put(200, &listing(0)).verify_listing().expect("it is listed");
        for (status, body) in [(200, "other bytes"), (404, ""), (503, "")] {
            assert!(after_put(status, body).verify(0).is_err(), "{status} {body}");
        }
        for body in [String::new(), listing(1), listing(0).repeat(2)] {
            assert!(after_put(200, &body).verify_listing().is_err(), "{body}");
        }
        for status in [204, 412, 503] {
            assert!(after_put(status, "").put(0, 1, Upload::Put).is_err(), "{status}");
        }
        assert!(after_put(200, "").delete(0).is_err());
    }
}
