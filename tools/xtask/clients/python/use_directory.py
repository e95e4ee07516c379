"""People who sign in by LDAP: Debian's OpenLDAP on loopback, which speaks only after StartTLS, and minio-py."""
import contextlib
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import urllib3
from minio import Minio, MinioAdmin
from minio.credentials import LdapIdentityProvider, StaticProvider
from minio.error import S3Error

from checks import ACCESS, AUTHORITY, BUCKET, ENDPOINT, HOST, SECRET, SECURE, run

BASE = "dc=example"
STAFF = f"cn=staff,{BASE}"
CONFIGURATION = """include /etc/ldap/schema/core.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile {folder}/certificate
TLSCertificateKeyFile {folder}/key
security tls=1
allow bind_anon_dn
database mdb
suffix {base}
directory {folder}
access to * by dn.exact=cn=reader,{base} read by anonymous auth
"""
ENTRIES = [
    f"dn: {BASE}\nobjectClass: dcObject\nobjectClass: organization\no: example\ndc: example",
    *(f"dn: cn={name},{BASE}\nobjectClass: person\ncn: {name}\nsn: {name}\nuserPassword: word-of-{name}"
      for name in ("reader", "alice", "bob")),
    f"dn: {STAFF}\nobjectClass: groupOfNames\ncn: staff\nmember: cn=alice,{BASE}",
]

pool = urllib3.PoolManager(
    timeout=60, retries=False, cert_reqs="CERT_REQUIRED", ca_certs=AUTHORITY)
admin = MinioAdmin(
    endpoint=HOST, credentials=StaticProvider(ACCESS, SECRET), secure=SECURE, http_client=pool)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def directory(folder):
    """The address of one that runs."""
    Path(folder, "slapd.conf").write_text(CONFIGURATION.format(folder=folder, base=BASE))
    Path(folder, "entries").write_text("\n\n".join(ENTRIES) + "\n")
    for line in ("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=directory -keyout key -out certificate",
                 "/usr/sbin/slapadd -f slapd.conf -l entries"):
        subprocess.run(line.split(), cwd=folder, check=True, capture_output=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    line = f"/usr/sbin/slapd -d 0 -f slapd.conf -h ldap://127.0.0.1:{port}"
    with subprocess.Popen(line.split(), cwd=folder) as slapd:
        try:
            while not listens(port):
                assert slapd.poll() is None, "slapd has ended"
                time.sleep(0.05)
            yield f"127.0.0.1:{port}"
        finally:
            slapd.terminate()


def sign_in(name, password):
    """A client of whoever is let in."""
    provider = LdapIdentityProvider(ENDPOINT, name, password, http_client=pool)
    try:
        provider.retrieve()
    except ValueError:
        return None
    return Minio(HOST, credentials=provider, secure=SECURE, http_client=pool)


def may_list(client):
    try:
        return list(client.list_objects(BUCKET)) == []
    except S3Error as error:
        assert error.code in ("AccessDenied", "InvalidToken"), error
        return False


def a_member_of_a_group_signs_in():
    admin.config_set("identity_ldap", {
        "server_addr": ADDRESS, "server_starttls": "on", "tls_skip_verify": "on",
        "lookup_bind_dn": f"cn=reader,{BASE}", "lookup_bind_password": "word-of-reader",
        "user_dn_search_base_dn": BASE, "user_dn_search_filter": "(cn=%s)",
        "group_search_base_dn": BASE, "group_search_filter": "(&(objectClass=groupOfNames)(member=%d))"})
    admin.attach_policy_ldap(["readwrite"], group=STAFF)
    assert may_list(sign_in("alice", "word-of-alice"))


def others_do_not():
    for name, password in (("alice", "wrong"), ("alice", ""), ("al*", "word-of-alice"), ("bob", "word-of-bob")):
        assert sign_in(name, password) is None, (name, password)


def a_certificate_that_nobody_vouches_for_is_refused():
    admin.config_set("identity_ldap", {"tls_skip_verify": "off"})
    assert sign_in("alice", "word-of-alice") is None
    admin.config_set("identity_ldap", {"tls_skip_verify": "on"})


def a_session_loses_what_its_group_loses():
    client = sign_in("alice", "word-of-alice")
    assert may_list(client)
    admin.detach_policy_ldap(["readwrite"], group=STAFF)
    assert not may_list(client)
    admin.config_reset("identity_ldap")


with tempfile.TemporaryDirectory() as FOLDER, directory(FOLDER) as ADDRESS:
    run(a_member_of_a_group_signs_in, others_do_not, a_certificate_that_nobody_vouches_for_is_refused,
        a_session_loses_what_its_group_loses)
