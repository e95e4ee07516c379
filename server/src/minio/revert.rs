//! `basalt minio revert`: returns the drives to MinIO, through a running cluster or on a stopped node.
//!
//! Invariant: a running cluster releases its drives only after the list of changes was written out.

use std::io::{self, Write};

use basalt_admin::status::takeover::{BucketState, Released, TakeoverBucket};
use basalt_cluster::takeover::fence::{self, SET_ASIDE_PREFIX};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_jobs::{Change, ChangeKind};
use clap::Args;
use serde_json::{Value, json};

use super::client::Admin;
use crate::cli::GlobalFlags;

const FAILURE: &str = "cannot revert";
const REMEDY: &str = "repeat the command when the server runs. If it cannot start, stop all nodes \
                      and run `basalt minio revert --offline DIR...` on each";

#[derive(Args, Debug)]
#[command(after_help = "\
MinIO gets its drives back as they were at the takeover, without anything that was changed since.
Basalt's data files are renamed, not deleted. An interrupted revert can be repeated.")]
pub struct Revert {
    /// Any node of the running cluster. All nodes stop
    #[arg(required_unless_present = "offline")]
    url: Option<String>,
    /// Only list what was written since the takeover
    #[arg(long)]
    dry_run: bool,
    /// For a server that cannot start: return these drives of this stopped node, without a list.
    /// Run it on every node [default: those of MINIO_CONFIG or MINIO_VOLUMES]
    #[arg(long, value_name = "DIR", num_args = 0.., conflicts_with_all = ["url", "dry_run"])]
    offline: Option<Vec<String>>,
}

pub(super) fn run(
    revert: &Revert,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let output = Output { is_json: global.json };
    let Some(url) = &revert.url else {
        return offline(revert.offline.as_deref().unwrap_or_default(), environment, output);
    };
    let mut admin = Admin::new(url, (global, environment), (FAILURE, REMEDY))?;
    if revert.dry_run {
        return list_changes(&mut admin, output);
    }
    admin.call::<()>("POST", "revert", &[])?;
    list_changes(&mut admin, output)?;
    let Released { failures } = admin.call("POST", "release", &[])?;
    if !failures.is_empty() {
        return Err(CommandError::machine(
            "not all drives were returned to MinIO",
            failures.join("; "),
            "on these nodes, stop Basalt and run `basalt minio revert --offline DIR...`",
        ));
    }
    output.notice(&format!(
        "The drives are returned to MinIO, and the nodes are stopping. Start MinIO once they have \
         exited. Basalt's data stays in the files {SET_ASIDE_PREFIX}* until you delete them."
    ))
}

fn list_changes(admin: &mut Admin, output: Output) -> Result<(), CommandError> {
    let mut count = 0u64;
    for TakeoverBucket { name, state } in admin.call::<Vec<_>>("GET", "buckets", &[])? {
        if state != BucketState::Imported {
            let change = if state == BucketState::Created { "created" } else { "deleted" };
            count += 1;
            output.line(
                &format!("{change} bucket {name}"),
                &json!({ "change": change, "bucket": name }),
            )?;
        }
        if state == BucketState::Deleted {
            continue;
        }
        admin.list("changes", &[("bucket", &name)], |Change { key, version, kind }| {
            let change = match kind {
                ChangeKind::Written => "written",
                ChangeKind::Deleted => "deleted",
                ChangeKind::Updated => "updated",
            };
            count += 1;
            let suffix =
                if version == "null" { String::new() } else { format!(" (version {version})") };
            output.line(
                &format!("{change} {name}/{}{suffix}", key.escape_debug()),
                &json!({ "change": change, "bucket": name, "key": key, "versionId": version }),
            )
        })?;
    }
    output.notice(&format!(
        "Changes since the takeover that MinIO does not have: {count}. It also lacks any changes to \
         users, access keys, policies, and server or bucket settings, which are not listed. \
         Credentials that you revoked since the takeover are valid in MinIO."
    ))
}

fn offline(
    drives: &[String],
    environment: &Environment,
    output: Output,
) -> Result<(), CommandError> {
    let paths =
        crate::doctor::drive_paths(crate::doctor::topology(drives, None, environment)?.as_ref());
    if !paths.iter().any(|path| path.is_dir()) {
        let (cause, remedy) =
            ("no existing directory is named", "name the drives as for the server");
        return Err(CommandError::usage("there are no drives to return", cause, remedy));
    }
    let returned = fence::revert_stopped(&paths)?;
    for path in &paths {
        let state = match (returned.contains(path), path.join(fence::SYSTEM_DIRECTORY).exists()) {
            (true, _) => "returned to MinIO",
            (false, true) => "already belongs to MinIO",
            (false, false) => "no MinIO drive found",
        };
        let drive = path.display().to_string();
        output.line(&format!("{drive}: {state}"), &json!({ "drive": drive, "state": state }))?;
    }
    output.notice(&format!(
        "Run this on every node, then start MinIO. It has nothing that was changed since the \
         takeover. Basalt's data stays in the files {SET_ASIDE_PREFIX}* until you delete them."
    ))
}

#[derive(Clone, Copy)]
struct Output {
    is_json: bool,
}

impl Output {
    fn notice(self, text: &str) -> Result<(), CommandError> {
        self.line(text, &json!({ "notice": text }))
    }

    /// A closed pipe is an error too, because the list cannot be made again later.
    fn line(self, text: &str, json: &Value) -> Result<(), CommandError> {
        let mut out = io::stdout().lock();
        let written = if self.is_json { writeln!(out, "{json}") } else { writeln!(out, "{text}") };
        written.map_err(|error| {
            let remedy = "repeat the command with its output redirected to a file";
            CommandError::machine(FAILURE, format!("cannot write the output: {error}"), remedy)
        })
    }
}
