//! Loads a certificate chain and its private key. Errors name the file, the cause and a remedy. A
//! chain in the wrong order is reordered.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer};
use rustls::sign::{CertifiedKey, SigningKey};
use webpki::EndEntityCert;

use super::{CERTIFICATE, CertificateLoadError, KEY, read_pem};

#[derive(Debug)]
pub(super) struct Pair(pub(super) Arc<CertifiedKey>);

impl Pair {
    pub(super) fn load(
        directory: &Path,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateLoadError> {
        Self::of_files(&directory.join(CERTIFICATE), &directory.join(KEY), provider)
    }

    pub(super) fn of_files(
        certificate: &Path,
        key: &Path,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateLoadError> {
        let chain = read_chain(certificate)?;
        let key = read_key(key, provider)?;
        let chain = match key.public_key() {
            Some(public) => in_order(chain, &public).map_err(|(cause, remedy)| {
                CertificateLoadError::new(certificate, cause).with_remedy(remedy)
            })?,
            None => chain,
        };
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    /// Also takes an X.509 version 1 certificate, since a client's needs no host names. webpki does
    /// not parse that version, so its key is found among its bytes, and its chain stays in its order.
    pub(super) fn of_client(
        certificate: &Path,
        key: &Path,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateLoadError> {
        Self::of_files(certificate, key, provider).or_else(|error| {
            let (mut chain, key) = (read_chain(certificate)?, read_key(key, provider)?);
            let Some(public) = key.public_key() else { return Err(error) };
            let is_of_key =
                |one: &CertificateDer<'_>| one.windows(public.len()).any(|bytes| *bytes == *public);
            let Some(own) = chain.iter().position(is_of_key) else {
                let cause = "none of its certificates matches the private key";
                return Err(CertificateLoadError::new(certificate, cause));
            };
            chain[..=own].rotate_right(1);
            Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
        })
    }

    pub(super) fn covers(&self, name: &ServerName<'_>) -> bool {
        let certificate = self.0.end_entity_cert().ok();
        let parsed = certificate.and_then(|der| EndEntityCert::try_from(der).ok());
        parsed.is_some_and(|parsed| parsed.verify_is_valid_for_subject_name(name).is_ok())
    }
}

fn read_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateLoadError> {
    let unusable = |cause: &dyn fmt::Display| CertificateLoadError::new(file, cause);
    let bytes = read_pem(file)?;
    let chain: Vec<CertificateDer> = CertificateDer::pem_slice_iter(&bytes)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(&error))?;
    match chain.is_empty() {
        true => Err(unusable(&"it holds no certificate in PEM")),
        false => Ok(chain),
    }
}

fn read_key(
    file: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, CertificateLoadError> {
    let unusable = |cause: &dyn fmt::Display| CertificateLoadError::new(file, cause);
    let bytes = read_pem(file)?;
    let encrypted: [&[u8]; 2] = [b"-----BEGIN ENCRYPTED", b"Proc-Type: 4,ENCRYPTED"];
    if bytes
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .any(|line| encrypted.iter().any(|one| line.starts_with(one)))
    {
        return Err(unusable(&"the key is encrypted").with_remedy(
            "decrypt it with 'openssl pkey -in private.key -out open.key', and replace \
             private.key with the result, readable only by the server's user",
        ));
    }
    let key = PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| unusable(&error))?;
    provider.key_provider.load_private_key(key).map_err(|error| unusable(&error))
}

/// The certificate of the key first, and behind each the one that vouches for it. What is not in that line
/// follows as it came. Otherwise the cause and the remedy.
fn in_order(
    mut chain: Vec<CertificateDer<'static>>,
    key: &SubjectPublicKeyInfoDer<'_>,
) -> Result<Vec<CertificateDer<'static>>, (String, &'static str)> {
    let is_of_key = |one: &CertificateDer<'_>| {
        EndEntityCert::try_from(one).is_ok_and(|one| one.subject_public_key_info() == *key)
    };
    let Some(first) = chain.iter().position(is_of_key) else {
        return Err(without_own(&chain));
    };
    let mut ordered = vec![chain.remove(first)];
    while let Some(next) = voucher(&ordered[ordered.len() - 1], &chain) {
        ordered.push(chain.remove(next));
    }
    ordered.append(&mut chain);
    Ok(ordered)
}

/// Which of `others` has the name that `certificate` names as its issuer.
fn voucher(certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Option<usize> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    others.iter().position(|other| {
        EndEntityCert::try_from(other).is_ok_and(|other| other.subject() == certificate.issuer())
    })
}

/// Why no certificate of a chain is that of the key, and what to do.
fn without_own(chain: &[CertificateDer<'_>]) -> (String, &'static str) {
    match chain.iter().find_map(|one| EndEntityCert::try_from(one).err()) {
        Some(webpki::Error::UnsupportedCertVersion) => (
            "a certificate is X.509 version 1, which cannot list host names".to_owned(),
            "create a version 3 certificate: use 'openssl req -x509' with '-addext \
             subjectAltName=DNS:HOST', or 'openssl x509 -req' with '-extfile'",
        ),
        Some(error) => (
            format!("a certificate cannot be parsed: {error}"),
            "replace it with an X.509 version 3 certificate",
        ),
        None => (
            "none of its certificates matches the key in private.key".to_owned(),
            "put the certificate that was made for this key into public.crt, or its key into private.key",
        ),
    }
}

#[cfg(test)]
mod tests;
