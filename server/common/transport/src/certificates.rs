//! Loads TLS certificates from MinIO's layout: `public.crt` and `private.key` in one directory, and
//! further pairs in its subdirectories. A client gets the first pair that covers the requested
//! name, otherwise the top-level pair.
//!
//! Each core loads the files and reloads them when they change. If reloading fails, it logs the
//! error and keeps the previous certificates.

mod ca_flag;
mod client;
mod pair;
mod validity;

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use std::{fmt, fs};

use basalt_encoding::text_encoding;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, RootCertStore,
    ServerConfig, SignatureScheme,
};

pub use client::ClientCertificate;
use pair::Pair;
pub use validity::Validity;

/// The ALPN protocol name of peer connections.
pub const PEERS: &[u8] = b"basalt-peer";

const CERTIFICATE: &str = "public.crt";
const KEY: &str = "private.key";
/// MinIO's subdirectory of trusted CA certificates, which holds no key pair.
pub const AUTHORITIES: &str = "CAs";

/// A directory with a certificate in it.
#[derive(Clone, Debug)]
pub struct Certificates {
    directory: PathBuf,
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}; {remedy}", file.display())]
pub struct CertificateLoadError {
    pub file: PathBuf,
    pub cause: String,
    pub remedy: &'static str,
}

impl CertificateLoadError {
    fn new(file: &Path, cause: impl fmt::Display) -> Self {
        let remedy = "put a certificate with its chain into public.crt and its key into private.key, both \
                      in PEM, readable by this user";
        Self { file: file.to_owned(), cause: cause.to_string(), remedy }
    }

    fn with_remedy(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }
}

fn read_pem(file: &Path) -> Result<Vec<u8>, CertificateLoadError> {
    let bytes = fs::read(file).map_err(|error| CertificateLoadError::new(file, error))?;
    // Bytes that are not text are left for the PEM parser to reject or skip.
    Ok(text_encoding::narrow(&bytes).map(Cow::into_owned).unwrap_or(bytes))
}

/// The sizes and modification times of the files, to detect changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileStamps(Vec<(PathBuf, u64, Option<SystemTime>)>);

impl Certificates {
    /// The certificates in `directory`; `None` if it has neither file. An inaccessible file or a
    /// dangling link counts as present and fails to load later.
    pub fn find(directory: &Path) -> Option<Self> {
        let is_there = |file: PathBuf| file.is_symlink() || file.try_exists().unwrap_or(true);
        let here = |name: &&str| is_there(directory.join(name));
        let found = [CERTIFICATE, KEY].iter().any(here);
        found.then(|| Self { directory: directory.to_owned() })
    }

    pub fn load(&self) -> Result<Arc<ServerConfig>, CertificateLoadError> {
        let provider = Arc::new(provider());
        let mut pairs = vec![Pair::load(&self.directory, &provider)?];
        for directory in self.subdirectories()? {
            pairs.push(Pair::load(&directory, &provider)?);
        }
        let versions = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| CertificateLoadError::new(&self.directory, error))?;
        let mut config =
            versions.with_no_client_auth().with_cert_resolver(Arc::new(SniResolver { pairs }));
        config.alpn_protocols = vec![b"http/1.1".to_vec(), PEERS.to_vec()];
        config.ignore_client_order = has_aes_instructions();
        config.enable_secret_extraction = true;
        Ok(Arc::new(config))
    }

    /// The validity periods of the certificates that [`Self::load`] would present now.
    pub fn validities(&self) -> Vec<Validity> {
        let (provider, others) = (provider(), self.subdirectories().unwrap_or_default());
        let of = |directory: &PathBuf| {
            let Pair(pair) = Pair::load(directory, &provider).ok()?;
            // Clients refuse the chain as soon as one of its certificates has expired.
            let chain =
                pair.cert.iter().filter_map(|it| Validity::of(directory.join(CERTIFICATE), it));
            Some(Vec::from_iter(chain))
        };
        [&self.directory].into_iter().chain(&others).filter_map(of).flatten().collect()
    }

    /// The TLS configuration for connections to other nodes. A node is trusted if its certificate is verified by a CA
    /// in `CAs`, a system CA or this node's own certificate.
    pub fn load_for_peers(&self) -> Result<Arc<ClientConfig>, CertificateLoadError> {
        TrustRoots::of(&self.directory).load(PEERS)
    }

    /// The files of certificates to trust: this node's own, and those of `CAs`.
    fn authorities(&self) -> Vec<PathBuf> {
        TrustRoots::of(&self.directory).files()
    }

    pub fn stamp(&self) -> FileStamps {
        let mut directories = self.subdirectories().unwrap_or_default();
        directories.push(self.directory.clone());
        let files =
            directories.iter().flat_map(|directory| [CERTIFICATE, KEY].map(|f| directory.join(f)));
        let stamps = files.chain(self.authorities()).map(|file| {
            let found = fs::metadata(&file).ok();
            let length = found.as_ref().map_or(0, fs::Metadata::len);
            (file, length, found.and_then(|found| found.modified().ok()))
        });
        FileStamps(stamps.collect())
    }

    /// The subdirectories that hold a pair, in the order of their names. Those that begin with `..`
    /// are Kubernetes' revisions of the directory itself, which vanish during an update.
    fn subdirectories(&self) -> Result<Vec<PathBuf>, CertificateLoadError> {
        let entries = fs::read_dir(&self.directory)
            .map_err(|error| CertificateLoadError::new(&self.directory, error))?;
        let mut found: Vec<PathBuf> = entries
            .flatten()
            .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".."))
            .map(|entry| entry.path())
            .filter(|path| !path.ends_with(AUTHORITIES) && path.join(CERTIFICATE).is_file())
            .collect();
        found.sort_unstable();
        Ok(found)
    }
}

/// The trust roots for outbound connections: the system's CAs, those in `CAs`, and the server's own
/// certificate.
#[derive(Clone, Debug, Default)]
pub struct TrustRoots {
    /// The certificates directory.
    directory: Option<PathBuf>,
    /// A file or directory with more CAs, for one service.
    further: Option<PathBuf>,
    client: Option<ClientCertificate>,
}

impl TrustRoots {
    pub fn of(directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), ..Self::default() }
    }

    /// Also trusts the certificates in this file or directory.
    pub fn with_ca(self, path: &Path) -> Result<Self, CertificateLoadError> {
        let remedy = "name a readable file, or a directory of files, with CA certificates in PEM";
        let error =
            |cause: &dyn fmt::Display| CertificateLoadError::new(path, cause).with_remedy(remedy);
        let mut count = 0;
        for file in files_at(path) {
            let pem = read_pem(&file).map_err(|error| error.with_remedy(remedy))?;
            count += CertificateDer::pem_slice_iter(&pem).count();
        }
        let this = Self { further: Some(path.to_owned()), ..self };
        if count == 0 { Err(error(&"it holds no certificate in PEM")) } else { Ok(this) }
    }

    /// Authenticates with this certificate to servers that ask for one.
    pub fn with_client(self, client: ClientCertificate) -> Self {
        Self { client: Some(client), ..self }
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut found = self.further.as_deref().map(files_at).unwrap_or_default();
        if let Some(directory) = &self.directory {
            let own = [directory.join(AUTHORITIES), directory.join(CERTIFICATE)];
            found.extend(own.iter().flat_map(|path| files_at(path)).filter(|file| file.is_file()));
        }
        found.sort_unstable();
        found
    }

    /// For connections that ask for `protocol` by ALPN.
    pub fn load(&self, protocol: &[u8]) -> Result<Arc<ClientConfig>, CertificateLoadError> {
        let mut roots = RootCertStore::empty();
        // System CAs that cannot be read are ignored, since the other sources may suffice.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let mut config = self.finish(Arc::new(self.verifier(roots)?));
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }

    /// Adds the certificates of the files to `roots`.
    fn verifier(
        &self,
        mut roots: RootCertStore,
    ) -> Result<CaOrPinnedVerifier, CertificateLoadError> {
        let (provider, mut known) = (Arc::new(provider()), Vec::new());
        for file in self.files() {
            let bytes = read_pem(&file)?;
            for certificate in CertificateDer::pem_slice_iter(&bytes) {
                let certificate =
                    certificate.map_err(|error| CertificateLoadError::new(&file, error))?;
                known.push(certificate.clone().into_owned());
                roots.add(certificate).map_err(|error| CertificateLoadError::new(&file, error))?;
            }
        }
        let directory = self.directory.as_deref().unwrap_or(Path::new("/etc/ssl"));
        let unusable = |error: &dyn fmt::Display| CertificateLoadError::new(directory, error);
        let (roots, algorithms) = (Arc::new(roots), provider.signature_verification_algorithms);
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| unusable(&error))?;
        Ok(CaOrPinnedVerifier { known, verifier, roots, algorithms, checks_name: true })
    }

    /// For protocols without ALPN. If the operator `skips_verification`, an on-path attacker can
    /// read and alter the traffic.
    pub fn client_config(
        &self,
        skips_verification: bool,
    ) -> Result<ClientConfig, CertificateLoadError> {
        if !skips_verification {
            let mut config = Arc::unwrap_or_clone(self.load(b"")?);
            config.alpn_protocols.clear();
            return Ok(config);
        }
        Ok(self.finish(Arc::new(AcceptAnyCertificate(Arc::new(provider())))))
    }

    /// Accepts a certificate for any host, but only from the CAs of [`Self::with_ca`].
    pub fn client_config_for_any_name(&self) -> Result<ClientConfig, CertificateLoadError> {
        assert!(self.further.is_some(), "a CA was named");
        let own = Self { directory: None, ..self.clone() };
        let mut verifier = own.verifier(RootCertStore::empty())?;
        verifier.checks_name = false;
        Ok(self.finish(Arc::new(verifier)))
    }

    fn finish(&self, verifier: Arc<dyn ServerCertVerifier>) -> ClientConfig {
        let versions = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for the default versions");
        let builder = versions.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.client {
            Some(client) => builder.with_client_cert_resolver(Arc::new(client.clone())),
            None => builder.with_no_client_auth(),
        };
        config.enable_secret_extraction = true;
        config
    }
}

/// The files in a directory, or else the path itself.
fn files_at(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.filter_map(|entry| Some(entry.ok()?.path())).filter(|path| path.is_file()).collect()
}

/// Accepts any certificate, even one that webpki cannot parse or whose key is too short for it. The
/// handshake's signature is not verified either: an attacker could sign with a certificate of its own.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.0.signature_verification_algorithms.supported_schemes();
        // GnuTLS takes the first that fits its type of key, and 1024 bits are too few for this one.
        schemes.sort_by_key(|scheme| *scheme == SignatureScheme::RSA_PSS_SHA512);
        schemes
    }
}

/// Trusts CA-signed certificates and exact matches of those in this node's files, with or without
/// the CA flag.
#[derive(Debug)]
struct CaOrPinnedVerifier {
    known: Vec<CertificateDer<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    checks_name: bool,
}

impl ServerCertVerifier for CaOrPinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.known.iter().any(|known| known == end_entity) {
            let certificate = webpki::EndEntityCert::try_from(end_entity);
            let named = certificate.and_then(|of| of.verify_is_valid_for_subject_name(server_name));
            if named.is_ok() || !self.checks_name {
                return Ok(ServerCertVerified::assertion());
            }
        }
        let verified = self.verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        let verified = verified.or_else(|error| {
            let trust = (&*self.roots, self.algorithms.all);
            let verified = ca_flag::verify((end_entity, intermediates), trust, server_name, now);
            verified.unwrap_or(Err(error)).map(|()| ServerCertVerified::assertion())
        });
        // The name is checked last, so this error means that the chain is valid.
        match verified {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

/// Chooses among pairs; the first is for names that none covers.
#[derive(Debug)]
struct SniResolver {
    pairs: Vec<Pair>,
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let covering = name.and_then(|name| self.pairs.iter().find(|pair| pair.covers(&name)));
        Some(covering.unwrap_or(&self.pairs[0]).0.clone())
    }
}

/// Prefers AES-128, as MinIO does. It takes a quarter less time than AES-256.
fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.cipher_suites.sort_by_key(|suite| {
        !matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        )
    });
    provider
}

fn has_aes_instructions() -> bool {
    cfg_select! {
        target_arch = "x86_64" => is_x86_feature_detected!("aes"),
        target_arch = "aarch64" => std::arch::is_aarch64_feature_detected!("aes"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_pair(directory: &Path, name: &str) {
        fs::create_dir_all(directory).expect("made");
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate");
        fs::write(directory.join(CERTIFICATE), made.cert.pem()).expect("written");
        fs::write(directory.join(KEY), made.signing_key.serialize_pem()).expect("written");
    }

    fn certificates() -> (tempfile::TempDir, Certificates) {
        let place = tempfile::tempdir().expect("a directory");
        write_pair(place.path(), "localhost");
        let found = Certificates::find(place.path()).expect("there is one");
        (place, found)
    }

    #[test]
    fn an_empty_directory_has_no_certificates() {
        let place = tempfile::tempdir().expect("a directory");
        assert!(Certificates::find(place.path()).is_none());
    }

    #[test]
    fn certificates_for_other_names_are_loaded_from_subdirectories() {
        let (place, certificates) = certificates();
        write_pair(&place.path().join("s3.example.com"), "*.example.com");
        fs::create_dir(place.path().join(AUTHORITIES)).expect("made");
        certificates.load().expect("both are good");
        let provider = provider();
        let pair = Pair::load(&place.path().join("s3.example.com"), &provider).expect("good");
        let covers = |name| pair.covers(&ServerName::try_from(name).expect("a name"));
        assert!(covers("data.example.com") && !covers("localhost"));
    }

    #[test]
    fn an_error_names_the_unusable_certificate_or_key_file() {
        let (place, certificates) = certificates();
        let stamp = certificates.stamp();
        fs::write(place.path().join(KEY), "-----BEGIN ENCRYPTED PRIVATE KEY-----\n").expect("ok");
        assert_ne!(certificates.stamp(), stamp, "a change is noticed");
        let error = certificates.load().expect_err("it is encrypted");
        assert!(error.file.ends_with(KEY) && error.cause.contains("encrypted"), "{error}");
        fs::write(place.path().join(CERTIFICATE), "nothing").expect("written");
        let error = certificates.load().expect_err("there is no certificate");
        assert!(error.file.ends_with(CERTIFICATE), "{error}");
        let (other, _) = self::certificates();
        write_pair(place.path(), "localhost");
        fs::copy(other.path().join(KEY), place.path().join(KEY)).expect("copied");
        certificates.load().expect_err("the key is of another certificate");
    }
}
