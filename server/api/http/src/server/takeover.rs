//! Rejects the requests that a takeover of MinIO's drives cannot serve: clients before the import
//! is complete, and writes during a revert.

use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::takeover::gate::{Admission, Gate, WritePermit};
use basalt_encoding::admin::paths;
use basalt_engine::seam::Clock;
use basalt_s3::error::{Code, S3Error};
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
                if operation.is_some_and(is_recovery) && gate.admission() != Admission::Nothing {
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

/// Whether an admin operation examines or heals drives, which may be needed before the settings can
/// be read. Root may be disabled in those settings, so no operation that returns secrets qualifies.
fn is_recovery(operation: &str) -> bool {
    const STATUS: [&str; 9] = [
        "activity",
        "background-heal/status",
        "datausageinfo",
        "degraded-objects",
        "log",
        "pools/list",
        "pools/status",
        "storageinfo",
        "workers",
    ];
    STATUS.contains(&operation) || operation.starts_with("heal/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_status_and_healing_are_served_before_the_settings_are_read() {
        assert!(["storageinfo", "heal/", "heal/bucket"].into_iter().all(is_recovery));
        let others = ["export-iam", "config", "list-users", "healthinfo", "idp-config/openid/heal"];
        assert!(!others.into_iter().any(is_recovery));
    }
}
