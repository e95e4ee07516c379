//! Creates and deletes the bucket of a run, and recognises the buckets of killed runs.
//!
//! Invariant: the benchmark deletes only keys under [`KEY_PREFIX`], in a bucket whose name ends in its
//! own checksum. The name is the marker because a run may be killed before it could write any other.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use time::OffsetDateTime;

use crate::cluster::Cluster;
use crate::failure::Abort;
use crate::load;
use crate::probe::cpu::machine_id;
use basalt_s3_client::{Request, sha256_hex, text_of};

const NAME_PREFIX: &str = "basalt-bench-";
pub(crate) const KEY_PREFIX: &str = "basalt-bench/";
const ABANDONED_AFTER_SECONDS: i64 = 24 * 3600;
const DELETE_CONNECTIONS: usize = 32;

/// The run that a bucket belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    /// Unix time.
    started: i64,
    /// Identifies the kernel and the namespace in which `process` is valid.
    host: String,
    process: Pid,
}

impl Owner {
    pub(crate) fn this_run() -> Result<Self> {
        let namespace = fs::metadata("/proc/self/ns/pid")?.ino();
        Ok(Self {
            started: OffsetDateTime::now_utc().unix_timestamp(),
            host: checksum(&format!("{} {namespace}", machine_id()?)),
            process: rustix::process::getpid(),
        })
    }

    /// `None` unless the benchmark made this name.
    pub(crate) fn of(bucket: &str) -> Option<Self> {
        let mut fields = bucket.strip_prefix(NAME_PREFIX)?.split('-');
        let owner = Self {
            started: fields.next()?.parse().ok()?,
            host: fields.next()?.to_owned(),
            process: Pid::from_raw(fields.next()?.parse().ok()?)?,
        };
        (owner.bucket() == bucket).then_some(owner)
    }

    pub(crate) fn bucket(&self) -> String {
        let name = format!(
            "{NAME_PREFIX}{}-{}-{}",
            self.started,
            self.host,
            self.process.as_raw_nonzero()
        );
        format!("{name}-{}", checksum(&name))
    }

    pub(crate) fn has_ended(&self, this_run: &Self) -> bool {
        // A process has one run at a time.
        let is_over = || {
            (self.process == this_run.process && self.started < this_run.started)
                || test_kill_process(self.process) == Err(Errno::SRCH)
        };
        ABANDONED_AFTER_SECONDS < this_run.started - self.started
            || (self.host == this_run.host && is_over())
    }
}

fn checksum(text: &str) -> String {
    sha256_hex(text.as_bytes())[..10].to_owned()
}

pub(crate) fn create(cluster: &Cluster, owner: &Owner) -> Result<()> {
    // A node samples its sets' health, and may report no quorum for a moment after it starts.
    let has_quorum = |pause_s| {
        std::thread::sleep(std::time::Duration::from_secs(pause_s));
        !cluster.client().probe("/minio/health/cluster").is_ok_and(|health| health.status == 503)
    };
    ensure!([0, 1, 1, 3].into_iter().any(has_quorum), Abort::NoQuorum);
    cluster.client().fetch(&Request::new("PUT", &owner.bucket(), "")).map(drop)
}

/// Fails if objects that are written to the new bucket could not be deleted for good.
pub(crate) fn check(cluster: &Cluster, owner: &Owner) -> Result<()> {
    let (bucket, mut client) = (owner.bucket(), cluster.client());
    let versioning =
        client.fetch(&Request::new("GET", &bucket, "").query(&[("versioning", "")]))?;
    ensure!(text_of(&versioning, "Status").is_empty(), Abort::Versioned);
    client.fetch(&Request::new("DELETE", &bucket, &format!("{KEY_PREFIX}check")))?;
    delete_objects(cluster, owner)
}

pub(crate) fn delete_objects(cluster: &Cluster, owner: &Owner) -> Result<()> {
    let (bucket, mut clients) = (owner.bucket(), cluster.clients(DELETE_CONNECTIONS));
    let mut last = String::new();
    loop {
        let query = [("list-type", "2"), ("prefix", KEY_PREFIX), ("start-after", &last)];
        let page = clients[0].fetch(&Request::new("GET", &bucket, "").query(&query))?;
        let mut keys = text_of(&page, "Key");
        load::run(&mut clients, Duration::MAX, &|client, index, count| {
            let Some(key) = keys.get(index + DELETE_CONNECTIONS * count as usize) else {
                return Ok(None);
            };
            client.fetch(&Request::new("DELETE", &bucket, key)).map(|_| Some(1))
        })?;
        match keys.pop() {
            Some(key) => last = key,
            None => return Ok(()),
        }
    }
}

/// Uses the first address that works, because a run may have ended through the loss of a node.
pub(crate) fn delete(cluster: &Cluster, owner: &Owner) -> Result<()> {
    let mut outcome = Ok(());
    for address in &cluster.addresses {
        let node = Cluster { addresses: vec![address.clone()], access: cluster.access.clone() };
        let emptied = delete_objects(&node, owner);
        match node.client().fetch(&Request::new("DELETE", &owner.bucket(), "")) {
            Ok(_) => return Ok(()),
            Err(error) => outcome = emptied.and(Err(error)),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_bucket_names_belong_to_a_run() {
        let owner = Owner::this_run().unwrap();
        let name = owner.bucket();
        assert!(name.len() <= 63);
        assert_eq!(Owner::of(&name), Some(owner));
        for other in
            ["basalt-bench-results", "basalt-bench-1-a-2-0123456789", &format!("{name}-copy")]
        {
            assert_eq!(Owner::of(other), None, "{other}");
        }
    }

    #[test]
    fn a_run_has_ended_when_its_process_is_gone_or_after_a_day() {
        let this_run = Owner::this_run().unwrap();
        let killed = Owner { process: Pid::from_raw(i32::MAX).unwrap(), ..this_run.clone() };
        let remote = Owner { host: "other".to_owned(), ..killed.clone() };
        let old =
            Owner { started: this_run.started - ABANDONED_AFTER_SECONDS - 1, ..remote.clone() };
        let earlier = Owner { started: this_run.started - 1, ..this_run.clone() };
        let ended =
            [&this_run, &killed, &remote, &old, &earlier].map(|owner| owner.has_ended(&this_run));
        assert_eq!(ended, [false, true, false, true, true]);
    }
}
