//! Clients of the key services: the transit engine of Vault and OpenBao, and KES. The store's keyring
//! decides when they are called.

mod config;
mod endpoints;
mod kes;
pub mod testing;
#[cfg(test)]
mod tests;
mod vault;

use std::rc::Rc;
use std::sync::Arc;

use basalt_engine::handle::RuntimeHandle;
use basalt_minio::KesDecrypt;
use basalt_sets::key_service::{KeyService, KeyServiceCounters, KeyServices};
use basalt_transport::certificates::TrustRoots;
use basalt_transport::outbound::Transport;

pub use config::KmsConfig;
use endpoints::Endpoints;
use kes::Kes;
use vault::Vault;

/// Makes a transport with a service's own CAs and client certificate.
pub type Connect<'a> = &'a dyn Fn(TrustRoots) -> Rc<dyn Transport>;

impl KmsConfig {
    pub fn has_service(&self) -> bool {
        self.has_kes() || self.vault.is_some()
    }

    pub fn has_kes(&self) -> bool {
        self.kes.is_some()
    }

    /// The counters of all cores' clients.
    pub fn counters(&self) -> Arc<KeyServiceCounters> {
        Arc::clone(&self.counters)
    }

    /// One core's clients. Beside Vault, KES stays the current service until it is marked as old.
    pub fn clients(&self, runtime: &RuntimeHandle, connect: Connect<'_>) -> KeyServices {
        let mut clients: Vec<Rc<dyn KeyService>> = Vec::new();
        if let Some(kes) = self.kes_client(runtime, connect) {
            clients.push(kes);
        }
        if let Some(vault) = &self.vault {
            let endpoints = Endpoints::new(runtime, &vault.server, connect, self.counters());
            let at = if self.is_kes_old { 0 } else { clients.len() };
            clients.insert(at, Rc::new(Vault::new(vault.clone(), endpoints)));
        }
        KeyServices {
            clients,
            old_service: self.kes.as_ref().filter(|_| self.is_kes_old).map(|kes| kes.name),
            old_default_key: self.old_default_key.clone(),
            cache_time: self.cache_time,
            counters: self.counters(),
        }
    }

    /// Opens the data keys of the objects that MinIO has encrypted with KES.
    pub fn for_takeover(
        &self,
        runtime: &RuntimeHandle,
        connect: Connect<'_>,
    ) -> Option<KesDecrypt> {
        Some(kes::takeover::decrypt_with(self.kes_client(runtime, connect)?, self.cache_time))
    }

    fn kes_client(&self, runtime: &RuntimeHandle, connect: Connect<'_>) -> Option<Rc<Kes>> {
        let server = self.kes.as_ref()?;
        Some(Rc::new(Kes::new(Endpoints::new(runtime, server, connect, self.counters()))))
    }
}
