//! `basalt minio`: the commands that check, revert and convert a takeover of MinIO's drives. The
//! takeover itself is part of the server's start.

mod check;
mod client;
mod convert;
mod revert;
pub mod setup;
mod targets;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use clap::Subcommand;

use crate::cli::GlobalFlags;

pub(crate) const NOTES: &str = "\
Steps (docs/getting-started/migration.md):
  basalt minio check /mnt/drive{1...4}               while MinIO runs
  basalt server --confirm minio /mnt/drive{1...4}    after MinIO has stopped
  basalt minio revert http://node1:9000              to go back, or else
  basalt minio convert start http://node1:9000       the point of no return

Commands with a URL take credentials from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else from
MINIO_ROOT_USER and MINIO_ROOT_PASSWORD. For HTTPS, the system's CAs and those in CAs/ under
--certs-dir are trusted. --json prints one JSON object per line.

`basalt minio server` is the same as `basalt server`, for commands that were written for MinIO.";

#[derive(Subcommand, Debug)]
pub enum Minio {
    /// Report what a takeover would carry over; changes nothing, and MinIO may keep running
    Check(check::Check),
    /// Return the drives to MinIO and list what was written meanwhile; only before conversion
    Revert(revert::Revert),
    /// Move the objects from MinIO's files into Basalt's format
    #[command(subcommand)]
    Convert(convert::Convert),
}

pub fn run(
    command: &Minio,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    match command {
        Minio::Check(check) => check::run(check, global, environment),
        Minio::Revert(revert) => revert::run(revert, global, environment),
        Minio::Convert(convert) => convert::run(convert, global, environment),
    }
}
