//! Rejects the requests that a takeover of MinIO's drives cannot serve: clients before the import
//! is complete, and writes during a revert.

use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::takeover::gate::{Admission, Gate, WritePermit};
use basalt_engine::seam::Clock;
use basalt_s3::error::{Code, S3Error};
use basalt_wire::admin::paths;
use http::{HeaderMap, Method, Uri};

use super::Server;

/// A node that restarts learns the phase within this time, so a request waits for that.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Server {
    pub fn set_takeover_gate(&self, gate: Arc<Gate>) {
        self.inner.takeover.get_or_init(|| gate);
    }

    /// A write holds the returned permit until it is complete.
    pub(super) async fn pass_takeover_gate<'a>(
        &self,
        gate: &'a Gate,
        (method, uri, headers): (&Method, &Uri, &HeaderMap),
    ) -> Result<Option<WritePermit<'a>>, S3Error> {
        let operation =
            paths::operation(uri.path()).filter(|_| self.is_administration(uri, headers));
        // An operator needs these to diagnose and to end a takeover that is stuck.
        if operation
            .is_some_and(|it| matches!(it, "info" | "service") || it.starts_with("takeover/"))
        {
            return Ok(None);
        }
        let mut waited = Duration::ZERO;
        // The import always stores settings. They decide about root, and what keys and policies mean.
        while gate.admission() == Admission::Nothing || !self.inner.settings.has_read_value() {
            if waited >= START_TIMEOUT {
                // Drives may have to be examined and healed before the settings can be read.
                let is_recovery =
                    operation.is_some_and(|it| method.is_safe() || it.contains("heal"));
                if is_recovery && gate.admission() != Admission::Nothing {
                    break;
                }
                let text = "The server is starting on MinIO's drives; try again later.";
                return Err(S3Error::new(Code::ServiceUnavailable, text));
            }
            self.runtime().sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
        }
        if method.is_safe() {
            return Ok(None);
        }
        let text = "The drives are being returned to MinIO; try again later.";
        gate.admit_write().map(Some).ok_or_else(|| S3Error::new(Code::ServiceUnavailable, text))
    }
}
