//! Decrypts the data keys of MinIO's objects. Each object has its own, so until it is converted its
//! first read calls KES. A cache spares further reads, such as those of its ranges.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_minio::{Error, KesDecrypt, KesRequest, Result};
use basalt_sets::key_service::{KeyService, KeyServiceErrorKind};
use basalt_sets::lru::Lru;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::Kes;
use crate::endpoints::TIMEOUT;

/// Several pages of a listing, in about 2 MiB.
const KEYS_MAX: u64 = 4096;

struct Decryptor {
    kes: Rc<Kes>,
    cache_time: Duration,
    /// Each with the time when it was asked for.
    keys: RefCell<Lru<KesRequest, ([u8; 32], Moment), KEYS_MAX>>,
    /// Why KES is offline. Only one call at a time then waits for it.
    outage: RefCell<Option<Error>>,
    retried_at: Cell<Option<Moment>>,
}

pub(crate) fn decrypt_with(kes: Rc<Kes>, cache_time: Duration) -> KesDecrypt {
    let (keys, outage, retried_at) = Default::default();
    let decryptor = Rc::new(Decryptor { kes, cache_time, keys, outage, retried_at });
    Rc::new(move |request| {
        let decryptor = Rc::clone(&decryptor);
        Box::pin(async move { decryptor.decrypt(request).await })
    })
}

impl Decryptor {
    async fn decrypt(&self, request: KesRequest) -> Result<[u8; 32]> {
        let now = self.kes.endpoints.runtime.now();
        if let Some(key) = self.cached(&request, now) {
            return Ok(key);
        }
        if let Some(error) = self.outage.borrow().clone() {
            if self.retried_at.get().is_some_and(|at| now.since(at) < TIMEOUT) {
                return Err(error);
            }
            self.retried_at.set(Some(now));
        }
        let ciphertext = BASE64.encode(&request.ciphertext);
        let decrypted = self.kes.decrypt(&request.key, &ciphertext, &request.context).await;
        let is_offline =
            matches!(&decrypted, Err(error) if error.kind == KeyServiceErrorKind::Unavailable);
        // A key that is denied or missing may return, so its objects must not count as damaged.
        let decrypted = decrypted.map_err(|error| match error.kind {
            KeyServiceErrorKind::Mismatch => Error::Key(error.message),
            _ => Error::KeyService(error.message),
        });
        self.retried_at.take();
        self.outage.replace(decrypted.clone().err().filter(|_| is_offline));
        let key = decrypted?;
        self.keys.borrow_mut().insert(request, (key, now));
        Ok(key)
    }

    fn cached(&self, request: &KesRequest, now: Moment) -> Option<[u8; 32]> {
        let is_expired = |(_, asked): &(_, Moment)| now.since(*asked) >= self.cache_time;
        self.keys.borrow_mut().get_unexpired(request, is_expired).map(|(key, _)| *key)
    }
}
