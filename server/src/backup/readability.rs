//! Has the server read every version after the copy, and names those that cannot be read.
//!
//! The copy has the same blocks as the drives, so it can give back what they can.

use basalt_admin::status::backup::check::Unreadable;
use basalt_config::error::CommandError;
use serde::Deserialize;

use super::source::Source;
use crate::progress::{self, Progress};

#[derive(Default)]
pub(super) struct Outcome {
    unreadable: u64,
    first: Option<String>,
    /// The server only listed the damage that it knew of.
    is_partial: bool,
}

impl Outcome {
    fn add(&mut self, Unreadable { bucket, key, version, reason }: Unreadable) {
        let name = format!("{bucket}/{} (version {version})", key.escape_debug());
        progress::show_line(&format!("unreadable: {name}: {reason}"));
        self.unreadable += 1;
        self.first.get_or_insert(name);
    }

    /// The number of unreadable versions for the backup's markers, unless it is unknown whether there are any.
    pub(super) fn recorded(&self) -> Option<u64> {
        (!self.is_partial || self.unreadable > 0).then_some(self.unreadable)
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
    stored_bytes: u64,
    shows_progress: bool,
) -> Result<Outcome, CommandError> {
    let mut progress = Progress::new("checking objects", stored_bytes, shows_progress);
    let (mut outcome, mut calls) = (Outcome::default(), vec![("check", String::new())]);
    while let Some((operation, marker)) = calls.pop() {
        let Some(checked) = source.check(operation, &marker)? else { return list_known(source) };
        checked.unreadable.into_iter().for_each(|version| outcome.add(version));
        progress.advance(checked.stored_bytes);
        calls.extend(checked.next.map(|marker| ("check", marker)));
        calls.extend(checked.unfinished.into_iter().rev().map(|it| ("check-version", it)));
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

/// The most that a server of release 0.4.0 can tell.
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
                outcome.add(Unreadable { bucket, key, version, reason: format!("it is {state}") });
            }
        }
        marker = page.next_marker;
        if marker.is_empty() {
            return Ok(outcome);
        }
    }
}
