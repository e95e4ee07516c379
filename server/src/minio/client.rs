//! Calls the takeover routes of a running server's admin API.

use std::time::Duration;

use basalt_admin::status::takeover::Page;
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_s3_client::{Client, Request};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cli::GlobalFlags;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Every route is idempotent, so a call is repeated while the server is unavailable.
const ATTEMPTS: usize = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Admin {
    client: Client,
    /// The first line of an error.
    failure: &'static str,
    /// What to do if the server cannot be used.
    remedy: &'static str,
}

impl Admin {
    pub(super) fn new(
        url: &str,
        (global, environment): (&GlobalFlags, &Environment),
        (failure, remedy): (&'static str, &'static str),
    ) -> Result<Self, CommandError> {
        let cluster = crate::bench::cluster(&[url.to_owned()], global, environment)?;
        let client = Client::with_access(&cluster.addresses[0], &cluster.access, TIMEOUT);
        Ok(Self { client, failure, remedy })
    }

    /// `query` is sorted by name.
    pub(super) fn call<T: DeserializeOwned>(
        &mut self,
        method: &'static str,
        operation: &str,
        query: &[(&str, &str)],
    ) -> Result<T, CommandError> {
        let path = format!("admin/v3/takeover/{operation}");
        let request = Request::new(method, "minio", &path).query(query);
        let mut outcome = self.client.call(&request);
        for _ in 1..ATTEMPTS {
            if outcome.as_ref().is_ok_and(|answer| answer.status != 503) {
                break;
            }
            std::thread::sleep(RETRY_INTERVAL);
            outcome = self.client.call(&request);
        }
        let failed = |cause: String, remedy| CommandError::machine(self.failure, cause, remedy);
        let answer = outcome.map_err(|error| {
            let (address, error) = (self.client.address(), std::io::Error::from(error));
            failed(format!("no response from {address}: {error}"), self.remedy)
        })?;
        const OTHER_SERVER: &str = "name a Basalt server of this release";
        let remedy = match answer.status {
            200 => {
                return serde_json::from_slice(&answer.body).map_err(|error| {
                    failed(format!("unexpected response: {error}"), OTHER_SERVER)
                });
            }
            400 => "see docs/getting-started/migration.md for the order of the steps",
            403 => {
                "use the root credentials, with `api root_access=on`; for conversion, those of a \
                 user with admin:Decommission are enough"
            }
            500 | 503 => self.remedy,
            _ => OTHER_SERVER,
        };
        let error: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let status = format!("the server returned status {}", answer.status);
        Err(failed(error["Message"].as_str().map_or(status, str::to_owned), remedy))
    }

    /// Passes each item of a paged listing to `take`.
    pub(super) fn list<T: DeserializeOwned>(
        &mut self,
        operation: &str,
        query: &[(&str, &str)],
        mut take: impl FnMut(T) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let query = [&[("after", after.as_str())], query].concat();
            let page: Page<T> = self.call("GET", operation, &query)?;
            page.items.into_iter().try_for_each(&mut take)?;
            next = page.next;
        }
        Ok(())
    }
}
