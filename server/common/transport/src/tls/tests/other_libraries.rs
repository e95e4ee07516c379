//! Downloads with the TLS libraries of OpenSSL, Go and Java, while keys change and until both sides have closed.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use super::*;

const BODY_BYTES: usize = 16 << 20;

const GO: &str = r#"package main

import ("crypto/tls"; "crypto/x509"; "io"; "os")

func main() {
	roots := x509.NewCertPool()
	certificate, _ := os.ReadFile("server.crt")
	roots.AppendCertsFromPEM(certificate)
	connection, err := tls.Dial("tcp", "127.0.0.1:"+os.Args[1], &tls.Config{RootCAs: roots})
	if err != nil { panic(err) }
	connection.Write([]byte("get\n"))
	if _, err := io.Copy(os.Stdout, connection); err != nil { panic(err) }
	connection.Close()
}
"#;

/// The client reaches the limit of its key every MiB.
const JAVA: &str = r#"void main(String[] words) throws Exception {
    Security.setProperty("jdk.tls.keyLimits", "AES/GCM/NoPadding KeyUpdate 2^20");
    var store = KeyStore.getInstance("PKCS12");
    store.load(null);
    var factory = java.security.cert.CertificateFactory.getInstance("X.509");
    store.setCertificateEntry("server", factory.generateCertificate(new FileInputStream("server.crt")));
    var trust = javax.net.ssl.TrustManagerFactory.getInstance("PKIX");
    trust.init(store);
    var context = javax.net.ssl.SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    try (var socket = context.getSocketFactory().createSocket("127.0.0.1", Integer.parseInt(words[0]))) {
        socket.getOutputStream().write("get\n".getBytes());
        socket.getInputStream().transferTo(System.out);
    }
    System.out.flush();
}
"#;

impl Socket for TcpStream {
    fn receive(&mut self, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            read => Poll::Ready(read),
        }
    }

    fn send(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.write(bytes))
    }
}

struct Server {
    session: Box<Session>,
    socket: TcpStream,
}

impl Server {
    fn accept(listener: &TcpListener, config: Arc<ServerConfig>, client: &mut Child) -> Self {
        listener.set_nonblocking(true).unwrap();
        let mut socket = loop {
            match listener.accept() {
                Ok((socket, _)) => break socket,
                Err(_) => assert_eq!(client.try_wait().unwrap(), None, "the client has ended"),
            }
            std::thread::yield_now();
        };
        let mut handshake = Handshake::server(config).unwrap();
        loop {
            let (mut incoming, mut outgoing) = (vec![0; 4096], Vec::new());
            let count = socket.read(&mut incoming).unwrap();
            assert!(count > 0, "the client has left the handshake");
            handshake.receive(incoming[..count].to_vec());
            let is_complete = handshake.advance(&mut outgoing).unwrap();
            socket.write_all(&outgoing).unwrap();
            if is_complete {
                return Self {
                    session: handshake.into_session(Library::fastest()).unwrap(),
                    socket,
                };
            }
        }
    }

    /// `None` if nothing has arrived. The closing alert gives no bytes.
    fn try_read(&mut self) -> Option<Vec<u8>> {
        let mut buffer = [0; 100];
        self.socket.set_nonblocking(true).unwrap();
        let read = self.session.read(&mut self.socket, &mut &mut buffer[..]);
        self.socket.set_nonblocking(false).unwrap();
        let Poll::Ready(count) = read else { return None };
        Some(buffer[..count.unwrap()].to_vec())
    }

    fn read(&mut self) -> Vec<u8> {
        std::iter::repeat_with(|| self.try_read()).flatten().next().unwrap()
    }
}

/// `command` makes the client for a port. `begin` runs after the handshake.
fn download(command: impl Fn(u16) -> Command, begin: impl Fn(&mut Server, &mut Child, bool)) {
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    for (name, text) in [("server.crt", &*made.cert.pem()), ("main.go", GO), ("Main.java", JAVA)] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    for suite in [TLS13, TLS12] {
        let (listener, output) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), folder.path().join("body"));
        let mut command = command(listener.local_addr().unwrap().port());
        command.current_dir(&folder).stdin(Stdio::piped());
        let Ok(mut client) = command.stdout(std::fs::File::create(&output).unwrap()).spawn() else {
            return println!(
                "SKIPPED: TLS with {0}. Install {0}.",
                command.get_program().display()
            );
        };
        let mut server = Server::accept(&listener, configs_with(suite, &made).1, &mut client);
        begin(&mut server, &mut client, suite == TLS13);
        assert_eq!(server.read(), b"get\n");
        server.session.records_max = 300;
        let body = body(BODY_BYTES);
        let mut rest = &body[..];
        while !rest.is_empty() {
            let written = server.session.write(&mut server.socket, &[IoSlice::new(rest)]);
            let Poll::Ready(count) = written else { unreachable!("the socket blocks") };
            rest = &rest[count.unwrap()..];
            assert_eq!(server.try_read(), None);
        }
        server.session.close();
        assert!(matches!(server.session.flush(&mut server.socket), Poll::Ready(Ok(()))));
        assert_eq!(server.read(), b"", "the client sends its closing alert");
        drop(server);
        let _input = client.stdin.take();
        assert!(client.wait().unwrap().success());
        assert!(std::fs::read(&output).unwrap() == body, "{suite:?}");
    }
}

fn command(words: &str) -> Command {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

#[test]
#[ignore = "slow"]
fn openssl_downloads_while_keys_change() {
    let flags = "-quiet -no_ign_eof -CAfile server.crt -verify_return_error";
    let client = |port| command(&format!("openssl s_client {flags} -connect 127.0.0.1:{port}"));
    download(client, |server, client, is_tls13| {
        let input = client.stdin.as_mut().unwrap();
        if is_tls13 {
            // This command asks for a new key.
            input.write_all(b"K\n").unwrap();
            while !server.session.owes_key_update() {
                assert_eq!(server.try_read(), None);
            }
        }
        input.write_all(b"get\n").unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn go_downloads_while_keys_change() {
    download(|port| command(&format!("go run main.go {port}")), |_, _, _| {});
}

#[test]
#[ignore = "slow"]
fn java_downloads_while_keys_change() {
    download(|port| command(&format!("java Main.java {port}")), |_, _, _| {});
}
