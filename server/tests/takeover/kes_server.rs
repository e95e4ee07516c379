//! Serves the mock of KES over mutual TLS. Like KES, it knows a client by the public key of its
//! certificate, and ignores the issuer. The first client's key is the only one that it admits.
#![allow(clippy::disallowed_methods, reason = "the mock does not run on a core")]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};

use basalt_kms::testing::MockService;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, ServerConnection,
    SignatureScheme, StreamOwned,
};

pub(crate) struct KesServer {
    pub address: SocketAddr,
    pub certificate_pem: String,
    pub service: Arc<Mutex<MockService>>,
}

impl KesServer {
    pub(crate) fn start(service: MockService) -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let verifier =
            Arc::new(FirstIdentity { provider: Arc::clone(&provider), key: OnceLock::new() });
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = config.with_client_cert_verifier(verifier);
        let config =
            config.with_single_cert(vec![made.cert.der().clone()], made.signing_key.into());
        let (config, service) = (Arc::new(config.unwrap()), Arc::new(Mutex::new(service)));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, shared) = (listener.local_addr().unwrap(), Arc::clone(&service));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (connection, service) =
                    (ServerConnection::new(Arc::clone(&config)), Arc::clone(&shared));
                std::thread::spawn(move || {
                    serve(StreamOwned::new(connection.unwrap(), stream), &service)
                });
            }
        });
        Self { address, certificate_pem: made.cert.pem(), service }
    }
}

fn serve(
    stream: StreamOwned<ServerConnection, TcpStream>,
    service: &Mutex<MockService>,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines =
            stream.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = lines.collect::<Result<_, _>>()?;
        let Some(first) = head.first() else { return Ok(()) };
        let length =
            |line: &String| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok();
        let mut body = vec![0; head.iter().find_map(length).unwrap_or(0)];
        stream.read_exact(&mut body)?;
        if head.iter().any(|line| line.eq_ignore_ascii_case("transfer-encoding: chunked")) {
            body = read_chunks(&mut stream)?;
        }
        let words = Vec::from_iter(first.split(' '));
        let (status, json) = service.lock().unwrap().serve_kes(words[0], words[1], &body);
        let json = json.to_string();
        let headers = format!("content-type: application/json\r\ncontent-length: {}", json.len());
        stream
            .get_mut()
            .write_all(format!("HTTP/1.1 {status} KES\r\n{headers}\r\n\r\n{json}").as_bytes())?;
    }
}

fn read_chunks(stream: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
        let mut chunk = vec![0; length + "\r\n".len()];
        stream.read_exact(&mut chunk)?;
        if length == 0 {
            return Ok(body);
        }
        body.extend(&chunk[..length]);
    }
}

#[derive(Debug)]
struct FirstIdentity {
    provider: Arc<CryptoProvider>,
    key: OnceLock<Vec<u8>>,
}

impl ClientCertVerifier for FirstIdentity {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info().to_vec();
        match *self.key.get_or_init(|| key.clone()) == key {
            true => Ok(ClientCertVerified::assertion()),
            false => Err(Error::General("unknown identity".to_owned())),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
