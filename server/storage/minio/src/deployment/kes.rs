//! Opens the data keys that KES has sealed for MinIO. Each object has its own, so the caller asks
//! for those that it is about to need, and decodes the objects afterwards without waiting.

use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::{Deployment, Inner};
use crate::keys::{SealedDataKey, context_json};
use crate::{Error, Keys, Result, Version};

const CALLS_IN_FLIGHT: usize = 8;

/// The arguments of KES's `decrypt`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KesRequest {
    pub key: String,
    pub ciphertext: Vec<u8>,
    pub context: Vec<u8>,
}

/// Fails with [`Error::Key`] if the ciphertext does not fit, and otherwise with [`Error::KeyService`].
pub type KesDecrypt = Rc<dyn Fn(KesRequest) -> LocalBoxFuture<'static, Result<[u8; 32]>>>;

impl Deployment {
    pub fn with_kes(&self, kes: Option<KesDecrypt>) -> Self {
        Self(Rc::new(Inner { kes, ..Inner::clone(&self.0) }))
    }

    /// Must precede any use of these versions' keys or ETags. It fails while KES is offline or
    /// withholds a key. A damaged data key is an error of its version alone.
    pub async fn unlock(&self, versions: &[Version]) -> Result<()> {
        if self.0.kes.is_none() {
            return Ok(());
        }
        let unlock = async |version: &Version| {
            let Some(sealed) = version.locked_data_key() else { return Ok(()) };
            version.unlock_with(&self.keys_for(Some(sealed)).await?);
            Ok(())
        };
        let mut unlocked = stream::iter(versions).map(unlock).buffer_unordered(CALLS_IN_FLIGHT);
        while let Some(result) = Box::pin(unlocked.next()).await {
            result?;
        }
        Ok(())
    }

    /// The keys that open `sealed`.
    pub(crate) async fn keys_for(&self, sealed: Option<SealedDataKey>) -> Result<Keys> {
        let mut keys = self.keys().clone();
        let Some((kes, sealed)) = self.0.kes.as_ref().zip(sealed) else { return Ok(keys) };
        if keys.open_data_key(&sealed).is_ok() {
            return Ok(keys);
        }
        let key = sealed.key_id.trim_start_matches("arn:aws:kms:");
        for context in &sealed.contexts {
            let (key, ciphertext) = (key.to_owned(), sealed.ciphertext.clone());
            match kes(KesRequest { key, ciphertext, context: context_json(context).into() }).await {
                Err(error @ Error::KeyService(_)) => return Err(error),
                answer => keys.from_kes = Some(answer),
            }
            if matches!(keys.from_kes, Some(Ok(_))) {
                break;
            }
        }
        Ok(keys)
    }
}
