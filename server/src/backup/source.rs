//! Reads a backup's snapshots through the server's admin API, and renews their lease meanwhile.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use basalt_admin::status::backup::check::Checked;
use basalt_admin::status::backup::{
    Blocks, CHECKSUM_HEADER, ExtentPage, Plan, PlannedDrive, UNREADABLE_HEADER, Verified,
};
use basalt_bench::Cluster;
use basalt_config::error::CommandError;
use basalt_engine::checksum::crc64;
use basalt_engine::snapshot::LEASE;
use basalt_engine::units::BLOCK_BYTES;
use basalt_s3_client::{Answer, Client, Request};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::FAILED;

const TIMEOUT: Duration = Duration::from_secs(120);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The attempts to begin outlast the lease of a backup that was killed.
const BEGIN_ATTEMPTS: u64 = LEASE.as_secs() + 5;
const ATTEMPTS: u64 = 3;
const OTHER_SERVER: &str = "name a Basalt server of this release";

/// Dropping it ends the backup on the server.
pub(super) struct Source {
    client: Client,
    id: String,
    unreadable: u64,
    /// The renewals end when this is dropped.
    _renewing: mpsc::Sender<()>,
}

impl Source {
    pub(super) fn begin(cluster: &Cluster) -> Result<(Self, Plan), CommandError> {
        let connect = || Client::with_access(&cluster.addresses[0], &cluster.access, TIMEOUT);
        let (mut client, mut renewer) = (connect(), connect());
        let plan: Plan = parse(&call(&mut client, "begin", &[], BEGIN_ATTEMPTS)?)?;
        let (id, (renewing, ended)) = (plan.id.to_string(), mpsc::channel::<()>());
        let source = Self { client, id: id.clone(), unreadable: 0, _renewing: renewing };
        let renew = move || {
            while ended.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // If the lease runs out, the next read says so.
                let _ = call(&mut renewer, "renew", &[("id", &id)], 1);
            }
        };
        thread::Builder::new().spawn(renew).map_err(|error| {
            let cause = format!("cannot start a thread: {error}");
            CommandError::machine(FAILED, cause, "check the limits of this process")
        })?;
        Ok((source, plan))
    }

    /// The blocks that were unreadable on the server so far.
    pub(super) fn unreadable(&self) -> u64 {
        self.unreadable
    }

    /// Starts the verification of a drive's shards, or asks about it. `None` from a server of
    /// release 0.4.0.
    pub(super) fn verify(
        &mut self,
        drive: &PlannedDrive,
    ) -> Result<Option<Verified>, CommandError> {
        let (position, set) = (drive.position.to_string(), drive.set.to_string());
        self.ask_if_known("verify", &[("position", &position), ("set", &set)])
    }

    /// The extents of the drive's segments that its copy needs.
    pub(super) fn extents(&mut self, drive: &PlannedDrive) -> Result<Vec<Blocks>, CommandError> {
        let (mut extents, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let page: ExtentPage =
                parse(&self.ask("extents", ("from", &from.to_string()), drive)?)?;
            extents.extend(page.extents);
            next = page.next;
        }
        Ok(extents)
    }

    pub(super) fn read(
        &mut self,
        drive: &PlannedDrive,
        extents: &[Blocks],
    ) -> Result<Vec<u8>, CommandError> {
        let answer = self.ask("read", ("extents", &json!(extents).to_string()), drive)?;
        let number = |name| answer.header(name).and_then(|text| text.parse::<u64>().ok());
        let bytes: u64 = extents.iter().map(|(_, blocks)| blocks * BLOCK_BYTES as u64).sum();
        if answer.body.len() as u64 != bytes || number(CHECKSUM_HEADER) != Some(crc64(&answer.body))
        {
            let cause =
                format!("data of drive {} was corrupted on its way from the server", drive.path);
            return Err(CommandError::machine(
                FAILED,
                cause,
                "check the network and any proxy, and repeat the command",
            ));
        }
        self.unreadable += number(UNREADABLE_HEADER).unwrap_or_default();
        Ok(answer.body)
    }

    /// Passes the bytes of each read to `write`, while the next is on its way.
    pub(super) fn read_ahead(
        &mut self,
        drive: &PlannedDrive,
        reads: Vec<Vec<Blocks>>,
        write: &mut dyn FnMut(&[u8]) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        thread::scope(|scope| {
            let (sender, receiver) = mpsc::sync_channel(1);
            scope.spawn(move || {
                reads.iter().try_for_each(|extents| sender.send(self.read(drive, extents)).ok())
            });
            receiver.into_iter().try_for_each(|bytes| write(&bytes?))
        })
    }

    /// Frees the space that the snapshots hold.
    pub(super) fn end(&mut self) {
        // Otherwise the lease ends it.
        let _ = call(&mut self.client, "end", &[("id", &self.id)], 1);
    }

    /// One step of the check of all versions. `None` from a server of release 0.4.0.
    pub(super) fn check(
        &mut self,
        operation: &str,
        marker: &str,
    ) -> Result<Option<Checked>, CommandError> {
        self.ask_if_known(operation, &[("marker", marker)])
    }

    /// `others` sort after the parameter `id`.
    fn ask_if_known<T: DeserializeOwned>(
        &mut self,
        operation: &str,
        others: &[(&str, &str)],
    ) -> Result<Option<T>, CommandError> {
        let (path, query) = (path_of(operation), [&[("id", self.id.as_str())], others].concat());
        let request = Request::new("POST", "minio", &path).query(&query);
        match send(&mut self.client, &request, ATTEMPTS)? {
            answer if answer.status == 501 => Ok(None),
            answer => parse(&accepted(answer)?).map(Some),
        }
    }

    /// A page of the versions that the server knows to lack shards.
    pub(super) fn degraded<T: DeserializeOwned>(
        &mut self,
        marker: &str,
    ) -> Result<T, CommandError> {
        let query = [("marker", marker)];
        let request = Request::new("GET", "minio", "admin/v3/degraded-objects").query(&query);
        parse(&accepted(send(&mut self.client, &request, ATTEMPTS)?)?)
    }

    /// `first` sorts before the other parameters.
    fn ask(
        &mut self,
        operation: &str,
        first: (&str, &str),
        drive: &PlannedDrive,
    ) -> Result<Answer, CommandError> {
        let (position, set) = (drive.position.to_string(), drive.set.to_string());
        let query = [first, ("id", &self.id), ("position", &position), ("set", &set)];
        call(&mut self.client, operation, &query, ATTEMPTS)
            .map_err(|error| CommandError { what: format!("{FAILED} at {}", drive.path), ..error })
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.end();
    }
}

fn path_of(operation: &str) -> String {
    format!("admin/v3/backup/{operation}")
}

fn call(
    client: &mut Client,
    operation: &str,
    query: &[(&str, &str)],
    attempts: u64,
) -> Result<Answer, CommandError> {
    let path = path_of(operation);
    accepted(send(client, &Request::new("POST", "minio", &path).query(query), attempts)?)
}

/// Repeats the request while the server answers that it is unavailable, and a few times if it does not answer.
fn send(client: &mut Client, request: &Request, attempts: u64) -> Result<Answer, CommandError> {
    let mut outcome = client.call(request);
    for attempt in 1..attempts {
        if outcome.as_ref().map_or(attempt >= ATTEMPTS, |answer| answer.status != 503) {
            break;
        }
        thread::sleep(RETRY_INTERVAL);
        outcome = client.call(request);
    }
    outcome.map_err(|error| {
        let cause =
            format!("no response from {}: {}", client.address(), std::io::Error::from(error));
        let remedy = "check the URL and the server, and repeat the command. For a private CA, put its \
                      certificate into CAs/ under --certs-dir";
        CommandError::machine(FAILED, cause, remedy)
    })
}

fn accepted(answer: Answer) -> Result<Answer, CommandError> {
    if answer.status == 200 {
        return Ok(answer);
    }
    let error: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let remedy = match answer.status {
        400 if error.is_null() => "if the server uses TLS, write https:// in the URL",
        400 => "see docs/runbooks/backup-and-restore.md",
        403 => {
            "use the root credentials. While `api root_access` is off, set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY to those of a user with the policy consoleAdmin"
        }
        500 | 503 => "check `mc admin info` and the server's log, and repeat the command",
        _ => OTHER_SERVER,
    };
    let status = format!("the server returned status {}", answer.status);
    Err(CommandError::machine(
        FAILED,
        error["Message"].as_str().map_or(status, str::to_owned),
        remedy,
    ))
}

fn parse<T: DeserializeOwned>(answer: &Answer) -> Result<T, CommandError> {
    serde_json::from_slice(&answer.body).map_err(|error| {
        CommandError::machine(FAILED, format!("unexpected response: {error}"), OTHER_SERVER)
    })
}
