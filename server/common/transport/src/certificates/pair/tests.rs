use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider;

use super::*;

/// Made with `openssl x509 -req` without extensions, and its key, which is nobody's.
const VERSION_1: [&str; 2] = [
    "-----BEGIN CERTIFICATE-----
MIIBJDCBywIUC9oolVtU6ZMfFH54cCFNgAjuyQIwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MCAXDTI2MTIyMDA0MDU0NloYDzIxMjYxMTI2MDQwNTQ2
WjAUMRIwEAYDVQQDDAlsb2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AARC0iu6E0PwFXm6z9mh9OmxO8Dyew8rgv35g91jwxbjE42877saH0N2OyPG97Iq
EDAQgDSLWBnaw6uUTguej2ZnMAoGCCqGSM49BAMCA0gAMEUCIAuJr8OCwxsWKfWD
FbvaUnHrNPkGxbd+UUcoD55nv5RAAiEAqBU7JQxO8k7r5JxSLowrGyhvfBc226dF
wy2sP2Eqhiw=
-----END CERTIFICATE-----
",
    "-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgqMCQLujwCA/MCavZ
3fBa3B/ro0nSPgRnnuiS5ktLv8WhRANCAARC0iu6E0PwFXm6z9mh9OmxO8Dyew8r
gv35g91jwxbjE42877saH0N2OyPG97IqEDAQgDSLWBnaw6uUTguej2Zn
-----END PRIVATE KEY-----
",
];

/// What the directory of these two files is, or how its fault is told.
fn load(certificate: &str, key: &str) -> Result<Pair, String> {
    let place = tempfile::tempdir().expect("a directory");
    fs::write(place.path().join(CERTIFICATE), certificate).expect("written");
    fs::write(place.path().join(KEY), key).expect("written");
    Pair::load(place.path(), &default_provider()).map_err(|error| {
        let file = error.file.file_name().expect("a file").to_string_lossy().into_owned();
        format!("{file}: {}; {}", error.cause, error.remedy)
    })
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([]).expect("no names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

#[test]
fn a_chain_is_put_in_order() {
    let key = || KeyPair::generate().expect("a key");
    let root = CertifiedIssuer::self_signed(authority("root"), key()).expect("signed");
    let middle = CertifiedIssuer::signed_by(authority("middle"), key(), &root).expect("signed");
    let own_key = key();
    let params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    let own = params.signed_by(&own_key, &middle).expect("signed").pem();
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).expect("one").cert.pem();
    let (root, middle) = (root.pem(), middle.pem());
    let ders = |pems: &[&String]| -> Vec<CertificateDer<'static>> {
        let parse = |pem: &&String| CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        pems.iter().map(parse).collect()
    };
    for (chain, expected) in [
        ([&own, &middle, &root], [&own, &middle, &root]),
        ([&root, &middle, &own], [&own, &middle, &root]),
        ([&middle, &own, &root], [&own, &middle, &root]),
        ([&other, &middle, &own], [&own, &middle, &other]),
        ([&root, &other, &own], [&own, &root, &other]),
    ] {
        let text: String = chain.iter().map(|pem| pem.as_str()).collect();
        let pair = load(&text, &own_key.serialize_pem()).expect("it can be used");
        assert!(pair.covers(&ServerName::try_from("localhost").expect("a name")));
        assert_eq!(pair.0.cert, ders(&expected));
    }
    let without_own = load(&format!("{middle}{root}"), &own_key.serialize_pem());
    let error = without_own.expect_err("none is of the key");
    assert!(error.starts_with("public.crt: none of its certificates matches the key"), "{error}");
}

#[test]
fn an_unusable_pair_is_reported_with_cause_and_remedy() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("one");
    let (own, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let old_form = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\
                    DEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let new_form =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let [version_1, its_key] = VERSION_1;
    for (certificate, key, file, cause, remedy) in [
        (own.as_str(), old_form, "private.key", "is encrypted", "openssl pkey"),
        (&own, new_form, "private.key", "is encrypted", "openssl pkey"),
        (&own, "nothing", "private.key", "", "PEM"),
        (version_1, its_key, "public.crt", "X.509 version 1", "version 3"),
        ("nothing", &key, "public.crt", "no certificate", "PEM"),
        (&own, its_key, "public.crt", "matches the key in private.key", "made for this key"),
    ] {
        let error = load(certificate, key).expect_err("it cannot be used");
        let parts = [file, cause, remedy];
        assert!(
            error.starts_with(file) && parts.iter().all(|part| error.contains(part)),
            "{error}"
        );
    }
}
