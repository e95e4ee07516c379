//! Tests LDAP sign-in against OpenLDAP's `slapd`, with the certificates and filters that MinIO
//! accepts. Without `slapd` and `openssl`, each test reports that it is skipped.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Cluster, KillOnDrop, ROOT, SECRET, free_address, server_program, text};

const SLAPD: &str = "/usr/sbin/slapd";
const ENTRIES: &str = "dn: dc=test\nobjectClass: domain\n
dn: ou=people,dc=test\nobjectClass: organizationalUnit\n
dn: ou=groups,dc=test\nobjectClass: organizationalUnit\n
dn: uid=ann,ou=people,dc=test\nobjectClass: inetOrgPerson\ncn: Ann (R&D) Müller\nsn: Smith\nuserPassword: word\n
dn: cn=Büro,ou=groups,dc=test\nobjectClass: groupOfNames\nmember: uid=ann,ou=people,dc=test\n";
const EC: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const NAME: &str = "subjectAltName=IP:127.0.0.1\n";
const SKIP: &str = "tls_skip_verify=on";

struct Setup {
    cluster: Cluster,
    plain: SocketAddr,
    secure: SocketAddr,
    slapd: Option<KillOnDrop>,
}

impl Setup {
    /// Basalt trusts the CA `ca`. Only a group has a policy, so a sign-in needs both searches.
    fn new() -> Option<Self> {
        if !Path::new(SLAPD).exists() || Command::new("openssl").arg("version").output().is_err() {
            let _ = writeln!(std::io::stdout(), "SKIPPED: LDAP. It needs slapd and openssl.");
            return None;
        }
        let cluster = Cluster::new(server_program!(), 1).with(&ROOT);
        let [plain, secure] = [(); 2].map(|()| free_address().expect("a port"));
        let mut setup = Self { cluster, plain, secure, slapd: None };
        for directory in ["certs/CAs", "entries"] {
            fs::create_dir_all(setup.cluster.path(directory)).expect("created");
        }
        let schemas = ["core", "cosine", "inetorgperson"];
        let configuration = schemas.map(|name| format!("include /etc/ldap/schema/{name}.schema\n"));
        let rest = "TLSCertificateFile server.crt\nTLSCertificateKeyFile server.key\n\
            database ldif\nsuffix dc=test\ndirectory entries\n";
        setup.write("slapd.conf", &(configuration.concat() + rest));
        setup.write("entries.ldif", ENTRIES);
        setup.run("/usr/sbin/slapadd -f slapd.conf -l entries.ldif");
        for (name, file) in [("ca", "certs/CAs/ca.crt"), ("other", "other.crt")] {
            setup.run(&format!(
                "openssl req -x509 -newkey {EC} -nodes -subj /CN=ca -keyout {name}.key -out {file}"
            ));
        }
        setup.serve_with(EC, NAME, "-CA certs/CAs/ca.crt -CAkey ca.key");
        setup.cluster.start(&["--certs-dir", "certs", "drive"]);
        setup.configure("");
        let attachment = r#"{"policies":["readonly"],"group":"cn=Büro,ou=groups,dc=test"}"#;
        setup.call("POST", "idp/ldap/policy/attach", attachment);
        Some(setup)
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.cluster.path(name), content).expect("written");
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.cluster.path("")).stdin(Stdio::null());
        command
    }

    fn run(&self, line: &str) {
        let (program, arguments) = line.split_once(' ').expect("it has arguments");
        let output = self.command(program).args(arguments.split(' ')).output().expect("it runs");
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    }

    /// Restarts `slapd` with a new certificate. One without extensions has version 1, up to OpenSSL 3.1.
    fn serve_with(&mut self, key: &str, extensions: &str, issuer: &str) {
        self.slapd = None;
        self.write("extensions", extensions);
        let extensions = if extensions.is_empty() { "" } else { " -extfile extensions" };
        self.run(&format!(
            "openssl req -newkey {key} -nodes -subj /CN=127.0.0.1 -keyout server.key -out server.csr"
        ));
        self.run(&format!("openssl x509 -req -in server.csr -out server.crt {issuer}{extensions}"));
        let urls = format!("ldap://{} ldaps://{}", self.plain, self.secure);
        let slapd = self.command(SLAPD).args(["-d", "0", "-f", "slapd.conf", "-h", &urls]).spawn();
        self.slapd = Some(KillOnDrop(slapd.expect("it runs")));
        self.cluster.wait_until("slapd listens", || TcpStream::connect(self.secure).is_ok());
    }

    fn call(&self, method: &str, operation: &str, document: &str) {
        let body = encrypt_admin_body_fast(SECRET, document.as_bytes());
        self.cluster.client(0).call(method, &format!("/minio/admin/v3/{operation}"), &body);
    }

    fn configure(&self, changes: &str) {
        let usual = format!(
            "identity_ldap server_addr={} tls_skip_verify=off server_starttls=off \
             lookup_bind_dn=uid=ann,ou=people,dc=test lookup_bind_password=word \
             user_dn_search_base_dn=ou=groups,dc=test;ou=people,dc=test user_dn_search_filter=(uid=%s) \
             group_search_base_dn=ou=people,dc=test;ou=groups,dc=test group_search_filter=(member=%d)",
            self.secure
        );
        let changes = if changes.is_empty() { "comment=none" } else { changes };
        self.call("PUT", "set-config-kv", &format!("{usual}\nidentity_ldap {changes}"));
    }

    fn signs_in(&self, changes: &str) -> bool {
        self.configure(changes);
        let form = "Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername=ann&LDAPPassword=word";
        let mut stream = TcpStream::connect(self.cluster.client(0).address).expect("it listens");
        write!(stream, "POST /?{form} HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n")
            .expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response.contains("<SessionToken>")
    }
}

#[test]
#[ignore = "slow"]
fn certificates() {
    let Some(mut setup) = Setup::new() else { return };
    let start_tls = format!("server_addr={} server_starttls=on", setup.plain);
    assert!(setup.signs_in("") && setup.signs_in(&start_tls), "{}", setup.cluster.logs());

    let (trusted, own) = ("-CA certs/CAs/ca.crt -CAkey ca.key", "-signkey server.key");
    let impostor = "-CA other.crt -CAkey other.key";
    let with_flag = &*format!("{NAME}basicConstraints=critical,CA:TRUE\n");
    let unknown_extension = &*format!("{NAME}1.2.3.4=critical,ASN1:NULL\n");
    for (key, extensions, issuer, is_verified) in [
        ("rsa:2048", NAME, trusted, true),
        ("ec -pkeyopt ec_paramgen_curve:P-521", NAME, trusted, true),
        (EC, with_flag, trusted, true),
        (EC, with_flag, impostor, false),
        (EC, &*with_flag.replace("0.0.1", "0.0.2"), trusted, false),
        (EC, "", trusted, false),
        (EC, unknown_extension, trusted, false),
        // MinIO verifies this one.
        ("rsa:1024", NAME, trusted, false),
        (EC, with_flag, own, false),
    ] {
        setup.serve_with(key, extensions, issuer);
        let case = format!("{key} {extensions} {issuer}");
        assert_eq!(setup.signs_in(""), is_verified, "{case}\n{}", setup.cluster.logs());
        assert!(is_verified || setup.signs_in(SKIP), "{case}\n{}", setup.cluster.logs());
    }
    let own = fs::read_to_string(setup.cluster.path("server.crt")).expect("readable");
    for line_end in ["\n", "\r\n", "\r"] {
        setup.write(
            "certs/CAs/server.crt",
            &format!("\u{feff}{}", own.trim().replace('\n', line_end)),
        );
        assert!(setup.signs_in(""), "{line_end:?}\n{}", setup.cluster.logs());
    }
}

#[test]
#[ignore = "slow"]
fn filters() {
    let Some(setup) = Setup::new() else { return };
    for (filter, finds) in [
        ("((uid=%s))", true),
        ("(&((uid=%s))(!sn=Jones))", true),
        ("(&((uid=%s))(!sn=Smith))", false),
        ("(|(uid=%s)(my_name=%s)(größe=1))", true),
        ("(& (uid=%s) (sn=*) )", true),
        (r"(&(uid=%s)(cn=Ann (R&D\29 M\c3\bc*))", true),
        ("(&(uid=%s)(ou:dn:=people)(sn~=Smyth)(cn=*ü*))", true),
        ("(&(uid:caseExactMatch:=%s)(:2.5.13.5:=Smith))", true),
        ("(&(uid=%s)(sn:caseExactMatch:=smith))", false),
    ] {
        let is_found = setup.signs_in(&format!("user_dn_search_filter=\"{filter}\""));
        assert_eq!(is_found, finds, "{filter}\n{}", setup.cluster.logs());
    }
}
