//! Reports whether the key services can be used, in the log and in their counters.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_sets::error::Error;
use basalt_sets::key_service::{KeyService, KeyServiceErrorKind};

use super::Keyring;
use super::rewrap::TEST_CONTEXT;
use super::wrapped::KekName;

const INTERVAL: Duration = Duration::from_secs(10);
/// A test of the default key appears in the service's audit log, so only every third probe has one.
const PROBES_PER_KEY_TEST: u64 = 3;

impl Keyring {
    pub async fn probe_forever(&self) {
        let services = self.state.services.borrow().clone();
        let (mut offline, counters) = (BTreeSet::new(), &services.counters);
        for round in 0..u64::MAX {
            for (index, client) in services.clients.iter().enumerate() {
                let service = client.name();
                let is_due = round % PROBES_PER_KEY_TEST == 0 || offline.contains(service);
                let mut result = reach(&**client).await;
                if result.is_ok() && index == 0 && is_due {
                    result = self.use_default_key(&**client, round == 0).await;
                }
                match result {
                    Err(error) if offline.insert(service) => tracing::warn!(
                        service,
                        error,
                        "key service is offline; requests for encrypted objects fail once their keys have left the cache"
                    ),
                    Ok(()) if offline.remove(service) => {
                        tracing::info!(service, "key service is online")
                    }
                    _ => {}
                }
            }
            counters.is_online.store(offline.is_empty(), Relaxed);
            let left = services.clients.iter().find_map(|client| client.login_ends_in());
            if !counters.is_login_ending.swap(left.is_some(), Relaxed)
                && let Some(left) = left
            {
                tracing::warn!(
                    seconds_left = left.as_secs(),
                    "the token for the key service expires soon, and cannot be renewed; replace the token or secret ID"
                );
            }
            self.runtime().sleep(INTERVAL).await;
        }
    }

    /// Generates and decrypts a data key, and unwraps the deployment's key if the drives have one.
    async fn use_default_key(
        &self,
        service: &dyn KeyService,
        is_start: bool,
    ) -> Result<(), String> {
        let key = service.default_key();
        let generated = match service.generate(key, TEST_CONTEXT).await {
            // The first pass over the keys is about to create it.
            Err(error)
                if error.kind == KeyServiceErrorKind::NoSuchKey
                    && is_start
                    && service.creates_default_key() =>
            {
                return Ok(());
            }
            generated => generated.map_err(|error| error.message)?,
        };
        let name = KekName::Deployment;
        let keks = self.stored_keks(&name).await.unwrap_or_default();
        if keks.is_empty() {
            let decrypted = service.decrypt(key, &generated.ciphertext, TEST_CONTEXT).await;
            return decrypted.map(drop).map_err(|error| error.message);
        }
        match self.unwrap_newest(&name, &keks).await {
            Err(Error::Encryption(error)) => Err(error.to_string()),
            _ => Ok(()),
        }
    }
}

async fn reach(service: &dyn KeyService) -> Result<(), String> {
    let errors: Option<Vec<_>> =
        service.probe().await.into_iter().map(|it| it.version.err()).collect();
    errors.map_or(Ok(()), |errors| Err(errors.join("; ")))
}
