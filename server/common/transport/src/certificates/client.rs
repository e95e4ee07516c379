//! The certificate with which Basalt authenticates to another server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::pair::Pair;
use super::{CertificateLoadError, provider};

#[derive(Clone, Debug)]
pub struct ClientCertificate {
    first: Arc<CertifiedKey>,
    /// The certificate's and the key's. Each handshake reads them, so renewals need no restart.
    files: Option<(PathBuf, PathBuf)>,
}

impl ClientCertificate {
    pub fn of_files(certificate: &Path, key: &Path) -> Result<Self, CertificateLoadError> {
        let remedy =
            "name a certificate and its unencrypted key, both in PEM and readable by this user";
        let pair = Pair::of_client(certificate, key, &provider());
        let Pair(first) = pair.map_err(|error| error.with_remedy(remedy))?;
        Ok(Self { first, files: Some((certificate.to_owned(), key.to_owned())) })
    }

    pub fn of_der(
        certificate: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let first = Arc::new(CertifiedKey::from_der(vec![certificate], key, &provider())?);
        Ok(Self { first, files: None })
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // The files do not match while a renewal has replaced only one.
        let read = |(certificate, key): &(PathBuf, PathBuf)| {
            Pair::of_client(certificate, key, &provider()).ok()
        };
        Some(
            self.files
                .as_ref()
                .and_then(read)
                .map_or_else(|| Arc::clone(&self.first), |pair| pair.0),
        )
    }

    fn has_certs(&self) -> bool {
        true
    }
}
