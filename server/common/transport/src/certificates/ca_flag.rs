//! Verifies a server certificate that has the CA flag. OpenSSL's default configuration often sets
//! it, and Go and OpenSSL accept it, but webpki has no option to.
//!
//! webpki gets a copy with the flag cleared and checks everything else as usual. The issuer's
//! signature is verified against the original bytes.

use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;

/// The DER of the identifier of the basicConstraints extension.
const BASIC_CONSTRAINTS: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x13];
const TRUE: &[u8] = &[0x01, 0x01, 0xff];

/// Returns `None` if the certificate has no CA flag.
pub(super) fn verify(
    (certificate, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    (roots, algorithms): (&RootCertStore, &[&dyn SignatureVerificationAlgorithm]),
    name: &ServerName<'_>,
    now: UnixTime,
) -> Option<Result<(), rustls::Error>> {
    let mut cleared = certificate.to_vec();
    cleared[flag_position(certificate)?] = 0;
    let cleared = CertificateDer::from(cleared);
    let restoring = |algorithm| Restoring { algorithm, original: certificate, cleared: &cleared };
    let algorithms: Vec<Restoring<'_>> = algorithms.iter().copied().map(restoring).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
        algorithms.iter().map(|algorithm| algorithm as _).collect();
    Some(ParsedCertificate::try_from(&cleared).and_then(|parsed| {
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, &algorithms)?;
        verify_server_name(&parsed, name)
    }))
}

/// If these bytes occur elsewhere before the extension, its flag stays set and verification fails.
fn flag_position(der: &[u8]) -> Option<usize> {
    let at = der.windows(BASIC_CONSTRAINTS.len()).position(|bytes| bytes == BASIC_CONSTRAINTS)?;
    let extension = &der[at + BASIC_CONSTRAINTS.len()..];
    // The extension may be marked as critical. Its value is a sequence in an octet string.
    match extension.strip_prefix(TRUE).unwrap_or(extension) {
        [0x04, _, 0x30, _, 0x01, 0x01, 0xff, rest @ ..] => Some(der.len() - rest.len() - 1),
        _ => None,
    }
}

/// Verifies a signature of the changed copy against the original, and others as they are.
#[derive(Debug)]
struct Restoring<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    original: &'a [u8],
    cleared: &'a [u8],
}

impl SignatureVerificationAlgorithm for Restoring<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // The signed part follows the certificate's tag and length.
        let start = (2..=5).find(|at| self.cleared[*at..].starts_with(message));
        let message = start.map_or(message, |at| &self.original[at..at + message.len()]);
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
