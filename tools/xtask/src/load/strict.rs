//! A client that is the only user of a growing set of keys. It never retries, and returns an error
//! for any failed request or wrong response.

use anyhow::{Context, Error, Result, bail};

use super::register::{Effect, Register};
use super::requests::{Keys, Upload};
use crate::random::Random;
use crate::s3::Transport;

pub(crate) struct StrictClient<T> {
    pub(crate) transport: T,
    bucket: &'static str,
    prefix: String,
    register: Register,
}

impl<T: Transport> StrictClient<T> {
    /// Clients that share a bucket need different numbers.
    pub(crate) fn new(transport: T, bucket: &'static str, seed: u64, number: u64) -> Self {
        let register = Register::new(Random::new(seed, number).next(), 0);
        Self { transport, bucket, prefix: format!("writer-{number}/"), register }
    }

    /// Keys are numbered from 0, and deleted ones count.
    pub(crate) fn key_count(&self) -> usize {
        self.register.len()
    }

    /// Returns a key that has never been written.
    pub(crate) fn add_key(&mut self) -> usize {
        self.register.add_key()
    }

    pub(crate) fn put(&mut self, key: usize, length: u64) -> Result<()> {
        self.write(key, Effect::Bytes(length), Upload::Put)
    }

    pub(crate) fn put_multipart(&mut self, key: usize, length: u64) -> Result<()> {
        self.write(key, Effect::Bytes(length), Upload::Multipart)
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
        self.run(|keys, transport| {
            keys.write(transport, 0, key, effect, upload).map_err(Error::msg)
        })
        .with_context(|| format!("changing {}{} to {effect:?}", self.prefix, Register::name(key)))
    }

    fn run(&mut self, request: impl FnOnce(Keys<'_>, &mut T) -> Result<()>) -> Result<()> {
        let Self { transport, bucket, prefix, register } = self;
        request(Keys { bucket, prefix, register }, transport)?;
        match register.tally.first_violation.get() {
            Some(violation) => bail!("in {bucket}/{prefix}: {violation}"),
            None => Ok(()),
        }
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
            let key = client.add_key();
            client.put(key, 0).expect("it is acknowledged");
            client.transport = Fixed(status, body.into());
            client
        };
        let listing =
            |size| format!("<Key>writer-0/{}</Key><Size>{size}</Size>", Register::name(0));
        after_put(200, "").verify(0).expect("the object is empty");
        after_put(200, &listing(0)).verify_listing().expect("it is listed");
        for (status, body) in [(200, "other bytes"), (404, ""), (503, "")] {
            assert!(after_put(status, body).verify(0).is_err(), "{status} {body}");
        }
        for body in [String::new(), listing(1), listing(0).repeat(2)] {
            assert!(after_put(200, &body).verify_listing().is_err(), "{body}");
        }
        for status in [204, 412, 503] {
            assert!(after_put(status, "").put(0, 1).is_err(), "{status}");
        }
        assert!(after_put(200, "").delete(0).is_err());
    }
}
