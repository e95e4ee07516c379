//! A TLS test server with a self-signed certificate.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub(crate) struct Stranger {
    /// Its certificate, for those who trust it.
    pub(crate) certificate: String,
    config: Arc<ServerConfig>,
}

impl Stranger {
    pub(crate) fn new() -> Self {
        let made =
            rcgen::generate_simple_self_signed(["127.0.0.1", "hook.test"].map(str::to_owned));
        let made = made.expect("a certificate");
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key.into());
        Self { certificate: made.cert.pem(), config: Arc::new(config.expect("a pair")) }
    }

    pub(crate) fn accept(
        &self,
        listener: &TcpListener,
    ) -> StreamOwned<ServerConnection, TcpStream> {
        let (stream, _) = listener.accept().expect("a connection");
        self.secure(stream)
    }

    pub(crate) fn secure(&self, stream: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
        let tls = ServerConnection::new(Arc::clone(&self.config)).expect("a connection");
        StreamOwned::new(tls, stream)
    }
}
