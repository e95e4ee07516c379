//! The public keys of a provider (JSON web keys), and which tokens each of them may verify.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::Deserialize;
use serde_json::Value;

/// Never a symmetric key.
#[derive(Clone, Debug)]
pub(super) struct Key {
    id: Option<String>,
    /// The only algorithm that the key is for, if the provider names one.
    algorithm: Option<Algorithm>,
    /// The only issuer that the key signs for. Entra ID restricts some of its keys to one tenant.
    pub(super) issuer: Option<String>,
    pub(super) material: DecodingKey,
}

impl Key {
    /// The signing keys of a set. Keys are read one by one, so that an unsupported key does not spoil the set.
    pub(super) fn all(set: &Value) -> Option<Vec<Self>> {
        Some(set.get("keys")?.as_array()?.iter().filter_map(Self::read).collect())
    }

    fn read(key: &Value) -> Option<Self> {
        let Jwk { common, algorithm: parameters } = Jwk::deserialize(key).ok()?;
        if common.public_key_use.is_some_and(|purpose| purpose != PublicKeyUse::Signature) {
            return None;
        }
        let material = match parameters {
            AlgorithmParameters::RSA(key) => {
                DecodingKey::from_rsa_raw_components(&number(&key.n)?, &number(&key.e)?)
            }
            AlgorithmParameters::EllipticCurve(key)
                if matches!(key.curve, EllipticCurve::P256 | EllipticCurve::P384) =>
            {
                DecodingKey::from_ec_components(unpadded(&key.x), unpadded(&key.y)).ok()?
            }
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                DecodingKey::from_ed_components(unpadded(&key.x)).ok()?
            }
            _ => return None,
        };
        let algorithm = common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        let issuer = key["issuer"].as_str().map(str::to_owned);
        Some(Self { id: common.key_id, algorithm, issuer, material })
    }

    /// Whether this key can have signed a token with that header.
    pub(super) fn fits(&self, header: &Header) -> bool {
        (header.kid.is_none() || self.id.is_none() || self.id == header.kid)
            && self.algorithm.is_none_or(|only| only == header.alg)
            && self.material.family().algorithms().contains(&header.alg)
    }
}

/// Some providers pad their base64, which the library refuses.
fn unpadded(text: &str) -> &str {
    text.trim_end_matches('=')
}

/// Some providers write a leading zero, with which the library verifies no signature.
fn number(text: &str) -> Option<Vec<u8>> {
    let bytes = BASE64.decode(unpadded(text)).ok()?;
    let start = bytes.iter().position(|byte| *byte != 0)?;
    Some(bytes[start..].to_vec())
}
