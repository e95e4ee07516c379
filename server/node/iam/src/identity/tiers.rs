//! Stores tiers so that their credentials can always be replaced. A tier holds the only copy of its
//! objects, so access to it must not depend on a keyring whose password may be lost.
//!
//! Replacing a tier never decrypts its previous secret. A locked keyring takes no new key until all
//! nodes are upgraded. Until then the new secret gets a key of its own, wrapped with the current
//! credentials.

use basalt_encoding::secret::Secret;
use basalt_sets::wrapping::{cipher, open, random, seal};
use bytes::Bytes;

use super::{
    Error, IamRecord, Identities, NAME_BYTES_MAX, RACES_MAX, Result, Tier, decode, name_of, records,
};

/// Starts an encrypted secret that has its own key.
pub(super) const OWN_KEY: &str = "wrapped:";

/// A tier with its secret still encrypted.
pub struct StoredTier {
    /// The secret in these is empty.
    pub settings: Tier,
    bytes: Bytes,
}

impl Identities {
    pub async fn stored_tier(&self, name: &str) -> Result<Option<StoredTier>> {
        if name.len() > NAME_BYTES_MAX {
            return Ok(None);
        }
        let Some(bytes) = self.store.values().get(&name_of::<Tier>(name)).await? else {
            return Ok(None);
        };
        Ok(Some(StoredTier { settings: decode(name, &bytes, &self.root)?.0, bytes }))
    }

    pub async fn encrypt_tier(&self, name: &str, tier: Tier) -> Result<StoredTier> {
        let bytes = match self.close(name, tier.clone()).await {
            Err(Error::Sealed | Error::Store(basalt_store::Error::NotUpgraded { .. })) => {
                let (context, key) = (name_of::<Tier>(name), random());
                let wrapped = self.wrapping.wrap(&context, &key);
                let secret = seal(&cipher(&key), &context, tier.secret.reveal().as_bytes());
                records::encode(&tier, Some(format!("{OWN_KEY}{wrapped}:{secret}")))
            }
            bytes => bytes?,
        };
        Ok(StoredTier { settings: Tier { secret: Secret::default(), ..tier }, bytes })
    }

    /// Compares and swaps a tier. Returns `false` if the stored tier is not `from`.
    pub async fn replace_tier(
        &self,
        name: &str,
        from: Option<&StoredTier>,
        to: Option<&StoredTier>,
    ) -> Result<bool> {
        let values = self.store.values();
        for _ in 0..RACES_MAX {
            let before = values.get_for_update(&name_of::<Tier>(name)).await?;
            if before.bytes.as_ref() != from.map(|tier| &tier.bytes) {
                return Ok(false);
            }
            match values.update(before, to.map(|tier| tier.bytes.clone())).await {
                Err(basalt_store::Error::Conflict) => {}
                outcome => return Ok(outcome.map(|()| true)?),
            }
        }
        Err(basalt_store::Error::Conflict.into())
    }

    /// Returns the secret, and whether decrypting it required previous credentials.
    pub(super) fn open_with_own_key(&self, context: &str, sealed: &str) -> Option<(Secret, bool)> {
        let (wrapped, secret) = sealed.strip_prefix(OWN_KEY)?.split_once(':')?;
        let (key, is_previous) = self.wrapping.unwrap(context, wrapped)?;
        let secret = String::from_utf8(open(&cipher(&key), context, secret)?).ok()?;
        Some((Secret::new(secret), is_previous))
    }

    /// Re-encrypts the secrets whose own key is wrapped with previous credentials.
    pub(super) async fn rewrap_tiers(&self) -> Result<()> {
        for (name, bytes) in self.store.values().list(Tier::FOLDER).await? {
            if let Ok((settings, Some(sealed))) = decode::<Tier>(&name, &bytes, &self.root)
                && let Some((secret, true)) =
                    self.open_with_own_key(&name_of::<Tier>(&name), &sealed)
            {
                let new = self.encrypt_tier(&name, Tier { secret, ..settings.clone() }).await?;
                self.replace_tier(&name, Some(&StoredTier { settings, bytes }), Some(&new)).await?;
                tracing::info!(tier = name, "the tier's secret was re-encrypted");
            }
        }
        Ok(())
    }
}
