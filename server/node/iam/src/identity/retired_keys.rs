//! Keeps the keys that have left the keyring, because a secret that was encrypted with one may be
//! committed at any later time.
//!
//! Each retired key is encrypted with a newer key, never with credentials. Only the current keyring
//! therefore leads to them.

use basalt_config::stored::SecretCipher;
use basalt_encoding::secret::Secret;
use basalt_sets::wrapping::KEY_BYTES;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use super::keyring::Keys;
use super::{Identities, Result};

pub(super) const RETIRED: &str = "identity/retired-key/";

impl Identities {
    pub(super) async fn retire_key(
        &self,
        keys: &Keys,
        id: u32,
        key: &[u8; KEY_BYTES],
    ) -> Result<()> {
        let (values, name) = (self.store.values(), format!("{RETIRED}{id}"));
        let sealed = keys.seal(&name, &Secret::new(BASE64.encode(key)));
        Ok(values.update(values.get_for_update(&name).await?, Some(sealed.into())).await?)
    }

    /// A retired key that cannot be decrypted is left out, which affects only its own secrets.
    pub(super) async fn add_retired_keys(&self, keys: &mut Keys) -> Result<()> {
        for id in (0..keys.newest()).rev() {
            if keys.is_in_ring(id) {
                continue;
            }
            let name = format!("{RETIRED}{id}");
            // The key may be locked, and earlier releases discarded their old keys.
            let Some(sealed) = self.store.values().get(&name).await? else { continue };
            let text = keys.open(&name, &String::from_utf8_lossy(&sealed));
            if let Some(key) =
                text.and_then(|text| BASE64.decode(text.reveal()).ok()?.try_into().ok())
            {
                keys.add_retired(id, &key);
            }
        }
        Ok(())
    }
}
