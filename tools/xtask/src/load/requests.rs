//! Sends one write, read or listing, and records or checks its result in the register.
//!
//! An error means that the request failed. A successful response that the register does not allow is
//! a violation, which goes to the register's tally instead.

use anyhow::Result;

use super::register::{Effect, Outcome, PendingRead, Register, Seen, count};
use crate::s3::{Answer, ListedKey, Request, Transport, Unanswered, text_of};

pub(crate) const PART_BYTES: usize = 5 << 20;

/// How an object is uploaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Upload {
    Put,
    /// With `If-None-Match: *`. A 412 is not a failure.
    PutIfAbsent,
    Multipart,
}

/// A register's keys, and the bucket that holds them.
#[derive(Clone, Copy)]
pub(super) struct Keys<'a> {
    pub(super) bucket: &'a str,
    pub(super) register: &'a Register,
}

impl Keys<'_> {
    /// Uploads or deletes an object. `node` identifies the receiver for [`Register::node_died`].
    pub(super) fn write(
        &self,
        transport: &mut impl Transport,
        node: usize,
        key: usize,
        effect: Effect,
        upload: Upload,
    ) -> Result<(), String> {
        let name = self.register.name(key);
        let version = self.register.begin_write(key, effect, node);
        let answer = match effect {
            Effect::Absent => transport.call(&Request::new("DELETE", self.bucket, &name)),
            Effect::Bytes(length) => {
                let body = self.register.bytes(version, length);
                let put = Request::new("PUT", self.bucket, &name).body(&body);
                match upload {
                    Upload::Put => transport.call(&put),
                    Upload::PutIfAbsent => transport.call(&put.headers(&[("if-none-match", "*")])),
                    Upload::Multipart => {
                        let parts = Vec::from_iter(body.chunks(PART_BYTES));
                        transport.multipart(self.bucket, &name, &parts)
                    }
                }
            }
        };
        let outcome = outcome_of(&answer);
        self.register.end_write(version, outcome);
        match (effect, answer.as_ref().map(|answer| answer.status)) {
            (Effect::Absent, Ok(204)) => Ok(()),
            (Effect::Bytes(_), Ok(200)) if outcome == Outcome::Acknowledged => Ok(()),
            (Effect::Bytes(_), Ok(412)) if upload == Upload::PutIfAbsent => Ok(()),
            _ => Err(describe(&answer)),
        }
    }

    /// Checks an object's bytes with a GET, or its length with a HEAD.
    pub(super) fn read(
        &self,
        transport: &mut impl Transport,
        method: &'static str,
        key: usize,
    ) -> Result<(), String> {
        let name = self.register.name(key);
        let read = self.register.begin_read(key);
        let answer = transport.call(&Request::new(method, self.bucket, &name));
        let seen = match (method, &answer) {
            ("GET", Ok(Answer { status: 200, body, .. })) => Seen::Bytes(body),
            ("HEAD", Ok(Answer { status: 200, length: Some(length), .. })) => Seen::Length(*length),
            (_, Ok(Answer { status: 404, .. })) => Seen::Absent,
            _ => {
                self.register.finish_read(&read);
                return Err(format!("{method} {name}: {}", describe(&answer)));
            }
        };
        self.check(read, seen);
        Ok(())
    }

    /// Lists the keys, which counts as a read of each key's presence and length.
    pub(super) fn list(&self, transport: &mut impl Transport) -> Result<()> {
        let reads =
            Vec::from_iter((0..self.register.len()).map(|key| self.register.begin_read(key)));
        let listed = transport.list_prefix(self.bucket, &self.register.prefix);
        let lengths = listed.map(|listed| self.lengths_in(&listed));
        for (key, read) in reads.into_iter().enumerate() {
            match &lengths {
                Ok(lengths) => self.check(read, lengths[key].map_or(Seen::Unlisted, Seen::Length)),
                Err(_) => drop(self.register.finish_read(&read)),
            }
        }
        lengths.map(drop)
    }

    /// Each key's length in a listing, which must be sorted and hold no other keys.
    fn lengths_in(&self, listed: &[ListedKey]) -> Vec<Option<u64>> {
        let report = |violation| {
            count(&self.register.tally.wrong);
            self.register.tally.report(violation);
        };
        if !listed.is_sorted_by(|a, b| a.key < b.key) {
            report("a listing is out of order, or has a key twice".to_owned());
        }
        let mut lengths = vec![None; self.register.len()];
        for entry in listed {
            match self.register.key_of(&entry.key) {
                Some(key) => lengths[key] = Some(entry.size),
                None => report(format!("listed, and never written: {:?}", entry.key)),
            }
        }
        lengths
    }

    fn check(&self, read: PendingRead, seen: Seen<'_>) {
        if let Err(violation) = self.register.end_read(read, seen) {
            self.register.tally.report(violation);
        }
    }
}

pub(crate) fn outcome_of(answer: &Result<Answer, Unanswered>) -> Outcome {
    match answer {
        // CompleteMultipartUpload can send an error in the body of a 200 response.
        Ok(answer) if answer.status / 100 == 2 && text_of(&answer.body, "Code").is_empty() => {
            Outcome::Acknowledged
        }
        // The precondition did not hold.
        Ok(Answer { status: 412, .. }) => Outcome::Refused,
        Ok(_) => Outcome::Failed,
        Err(Unanswered::NotSent(_)) => Outcome::Refused,
        Err(Unanswered::Unknown(_)) => Outcome::Unanswered,
    }
}

pub(crate) fn describe(answer: &Result<Answer, Unanswered>) -> String {
    match answer {
        Ok(answer) => {
            let text = |name| text_of(&answer.body, name).pop().unwrap_or_default();
            format!("{} {} {}", answer.status, text("Code"), text("Message"))
        }
        Err(Unanswered::NotSent(error)) => format!("not sent: {error}"),
        Err(Unanswered::Unknown(error)) => format!("no answer: {error}"),
    }
}
