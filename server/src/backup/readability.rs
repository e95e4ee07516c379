//! Has the server read every version and record after the copy, and names those that cannot be read.
//!
//! This also decides about the damaged [shards](super::shards) of the snapshots. A payload that the
//! server can read had enough intact shards in them. One that is gone by now stays in doubt.

use basalt_admin::status::backup::check::Unreadable;
use basalt_config::error::CommandError;
use serde::Deserialize;

use super::shards::Findings;
use super::source::Source;
use crate::progress::{self, Progress};

#[derive(Default)]
pub(super) struct Outcome {
    unreadable: u64,
    first: Option<String>,
    /// The number of payloads that have a damaged shard, and could no longer be read.
    pub(super) doubtful: u64,
    /// Why not all shards were verified.
    pub(super) failure: Option<String>,
    /// The server only listed the damage that it knew of.
    is_partial: bool,
}

impl Outcome {
    fn add(&mut self, Unreadable { name, reason }: Unreadable) {
        progress::show_line(&format!("unreadable: {name}: {reason}"));
        self.unreadable += 1;
        self.first.get_or_insert(name);
    }

    /// The number of unreadable versions for the backup's markers, unless it is unknown whether there are any.
    pub(super) fn recorded(&self) -> Option<u64> {
        (!self.is_partial && self.failure.is_none() || self.unreadable > 0)
            .then_some(self.unreadable)
    }

    /// `None` if no version is unreadable.
    pub(super) fn summary(&self) -> Option<String> {
        self.first.as_ref().map(|first| match self.unreadable - 1 {
            0 => format!("{first} is damaged on the server"),
            more => format!("{first} and {more} more, listed above, are damaged on the server"),
        })
    }
}

pub(super) fn check(
    source: &mut Source,
    Findings { mut damaged, failure }: Findings,
    stored_bytes: u64,
    shows_progress: bool,
) -> Result<Outcome, CommandError> {
    let mut progress = Progress::new("checking objects", stored_bytes, shows_progress);
    let mut outcome = Outcome { failure, ..Outcome::default() };
    let mut calls = vec![("check", String::new())];
    while let Some((operation, marker)) = calls.pop() {
        let Some(checked) = source.check(operation, &marker)? else { return list_known(source) };
        checked.unreadable.into_iter().for_each(|version| outcome.add(version));
        for payload in &checked.judged {
            damaged.remove(payload);
        }
        progress.advance(checked.stored_bytes);
        calls.extend(checked.next.map(|marker| ("check", marker)));
        calls.extend(checked.unfinished.into_iter().rev().map(|it| ("check-version", it)));
    }
    for name in damaged.into_values() {
        progress::show_line(&format!(
            "in doubt: {name}: a shard is damaged, and its version is no longer on the server"
        ));
        outcome.doubtful += 1;
    }
    Ok(outcome)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DegradedPage {
    objects: Vec<Degraded>,
    next_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Degraded {
    state: String,
    bucket: String,
    key: String,
    version_id: String,
}

/// Lists the damage that the server already knows of. A server of release 0.4.0 cannot report more.
fn list_known(source: &mut Source) -> Result<Outcome, CommandError> {
    progress::show_line(
        "The server's release cannot read all objects for a backup, so only damage that it has \
         already found is reported. Upgrade it for a full check.",
    );
    let (mut outcome, mut marker) =
        (Outcome { is_partial: true, ..Outcome::default() }, String::new());
    loop {
        let page: DegradedPage = source.degraded(&marker)?;
        for Degraded { state, bucket, key, version_id: version } in page.objects {
            if state != "degraded" {
                outcome.add(Unreadable::version(&bucket, &key, &version, format!("it is {state}")));
            }
        }
        marker = page.next_marker;
        if marker.is_empty() {
            return Ok(outcome);
        }
    }
}
