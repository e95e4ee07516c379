//! `basalt minio convert`: starts and pauses conversion, and shows its progress.

use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_jobs::{ConversionStatus, KeptKey};
use basalt_store::minio::Phase;
use clap::{Args, Subcommand};
use serde_json::json;

use super::client::Admin;
use crate::bench::print;
use crate::cli::GlobalFlags;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const SURVEY_POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLLS_PER_MESSAGE: u64 = 20;
const REMEDY: &str = "check the URL and `mc admin info`, then repeat the command";

#[derive(Subcommand, Debug)]
pub enum Convert {
    /// Start or resume conversion, or change its limit. MinIO can never use the drives again
    Start {
        #[command(flatten)]
        status: Status,
        /// Object data to convert per second in the whole cluster, such as 200MiB [default: no limit]
        #[arg(long, value_name = "SIZE", value_parser = rate)]
        limit: Option<u64>,
    },
    /// Pause conversion until the next `start`
    Pause {
        /// Any node
        url: String,
    },
    /// Show the progress, and the keys that were skipped
    Status(Status),
}

#[derive(Args, Debug)]
pub struct Status {
    /// Any node
    url: String,
    /// Show the progress until conversion has finished
    #[arg(long)]
    follow: bool,
}

pub(super) fn run(
    convert: &Convert,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let connect = |url, failure| Admin::new(url, (global, environment), (failure, REMEDY));
    let (url, follows) = match convert {
        Convert::Start { status: Status { url, follow }, limit } => {
            let limit = limit.map(|limit| limit.to_string()).unwrap_or_default();
            let mut admin = connect(url, "conversion cannot be started")?;
            await_survey(&mut admin)?;
            admin.call::<()>("POST", "convert", &[("bytes-per-second", &limit)])?;
            (url, *follow)
        }
        Convert::Pause { url } => {
            connect(url, "conversion cannot be paused")?.call::<()>("POST", "pause", &[])?;
            (url, false)
        }
        Convert::Status(Status { url, follow }) => (url, *follow),
    };
    show(connect(url, "the status of conversion is not available")?, follows, global.json)
}

/// The server starts the conversion only once it knows that the space suffices.
fn await_survey(admin: &mut Admin) -> Result<(), CommandError> {
    for polls in 1_u64.. {
        let status: ConversionStatus = admin.call("GET", "status", &[])?;
        // With an obstacle the count may never end, and the server's refusal says why.
        if status.phase != Phase::Serving || !status.is_counting || !status.obstacles.is_empty() {
            break;
        }
        if polls.is_multiple_of(POLLS_PER_MESSAGE) {
            let keys = status.total_keys;
            tracing::info!("conversion starts once all keys are counted; {keys} so far");
        }
        std::thread::sleep(SURVEY_POLL_INTERVAL);
    }
    Ok(())
}

fn show(mut admin: Admin, follows: bool, is_json: bool) -> Result<(), CommandError> {
    let mut shown = String::new();
    loop {
        let status: ConversionStatus = admin.call("GET", "status", &[])?;
        let text = if is_json { json!(status).to_string() } else { status.to_string() };
        if text != shown {
            print(&format!("{}\n", text.trim_end()))?;
            shown = text;
        }
        if !follows || matches!(status.phase, Phase::Converted | Phase::Reverted) {
            break;
        }
        std::thread::sleep(FOLLOW_INTERVAL);
    }
    admin.list("kept", &[], |kept: KeptKey| {
        print(&match is_json {
            true => format!("{}\n", json!({ "kept": kept })),
            false => {
                format!("skipped {}/{}: {}\n", kept.bucket, kept.key.escape_debug(), kept.reason)
            }
        })
    })
}

fn rate(text: &str) -> Result<u64, &'static str> {
    basalt_config::memory::parse(text.strip_suffix("/s").unwrap_or(text))
        .filter(|bytes| *bytes >= 1 << 10)
        .ok_or("expected a whole number and a unit, at least 1KiB, such as 200MiB")
}
