//! Tests of all supported signature algorithms and of malformed tokens. Complete sign-ins are
//! tested with the STS API.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
    RSA_PKCS1_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384, RsaEncoding, RsaKeyPair,
};
use basalt_encoding::fuzz::run;
use serde_json::json;

use super::key::Key as WebKey;
use super::token::verified;
use super::*;

fn signed(algorithm: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let header = BASE64.encode(json!({"alg": algorithm, "kid": "k"}).to_string());
    let signed = format!("{header}.{}", BASE64.encode(r#"{"sub":"1234"}"#));
    let signature = BASE64.encode(sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn keys(key: &Value) -> Vec<WebKey> {
    WebKey::all(&json!({"keys": [key]})).expect("a set")
}

#[test]
fn every_algorithm_verifies_what_its_keys_sign() {
    let random = SystemRandom::new();
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).expect("a key");
    let by_rsa = |encoding: &'static dyn RsaEncoding| {
        let (rsa, random) = (&rsa, &random);
        move |message: &[u8]| {
            let mut signature = vec![0; rsa.public_modulus_len()];
            rsa.sign(encoding, random, message, &mut signature).expect("signed");
            signature
        }
    };
    // Two numbers, of 2048 bits and of 17; before the first stands a zero.
    let public = rsa.public_key().as_ref();
    let (modulus, exponent) = (&public[9..265], BASE64.encode(&public[267..]));
    let rsa_key = json!({"kty": "RSA", "kid": "k", "n": BASE64.encode(modulus), "e": exponent});
    let one_zero_more = BASE64.encode([&[0][..], modulus].concat());
    let long = json!({"kty": "RSA", "kid": "k", "n": one_zero_more, "e": exponent, "alg": "RS256"});
    let ec = EcdsaKeyPair::generate(&ECDSA_P384_SHA384_FIXED_SIGNING).expect("a key");
    let [x, y] = [1..49, 49..97].map(|half| BASE64.encode(&ec.public_key().as_ref()[half]));
    let ec_key = json!({"kty": "EC", "crv": "P-384", "kid": "k", "x": x, "y": y});
    let ed = Ed25519KeyPair::generate().expect("a key");
    let x = BASE64.encode(ed.public_key().as_ref());
    let ed_key = json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x});
    let tokens = [
        (signed("RS256", by_rsa(&RSA_PKCS1_SHA256)), &rsa_key),
        (signed("RS512", by_rsa(&RSA_PKCS1_SHA512)), &rsa_key),
        (signed("PS256", by_rsa(&RSA_PSS_SHA256)), &rsa_key),
        (signed("PS384", by_rsa(&RSA_PSS_SHA384)), &rsa_key),
        (
            signed("ES384", |message| ec.sign(&random, message).expect("signed").as_ref().to_vec()),
            &ec_key,
        ),
        (signed("EdDSA", |message| ed.sign(message).as_ref().to_vec()), &ed_key),
    ];
    for (token, own) in &tokens {
        for key in [&rsa_key, &ec_key, &ed_key] {
            assert_eq!(verified(token, &keys(key)).is_ok(), key == *own, "{key} {token}");
        }
    }
    // Where the provider says what a key is for, it is for nothing else.
    let is_good = |at: usize| verified(&tokens[at].0, &keys(&long)).is_ok();
    assert_eq!([0, 1, 2].map(is_good), [true, false, false]);
    let mut encrypts = rsa_key.clone();
    encrypts["use"] = "enc".into();
    assert!(keys(&encrypts).is_empty());
    let padded = json!({"kty": "OKP", "crv": "Ed25519", "x": format!("{x}=")});
    assert!(verified(&tokens[5].0, &keys(&padded)).is_ok());
    assert_eq!(
        verified(&signed("RS384", by_rsa(&RSA_PKCS1_SHA256)), &keys(&rsa_key)),
        Err(TokenError::Signature)
    );
}

/// A token that was changed is good only where it still says the same.
#[test]
fn corrupted_tokens_are_rejected() {
    let ed = Ed25519KeyPair::generate().expect("a key");
    let x = BASE64.encode(ed.public_key().as_ref());
    let keys = keys(&json!({"kty": "OKP", "crv": "Ed25519", "x": x}));
    let token = signed("EdDSA", |message| ed.sign(message).as_ref().to_vec());
    let none = BASE64.encode(r#"{"alg":"none"}"#);
    let words = [".", "=", "e30", &none, "eyJhbGciOiJFZERTQSJ9", "\0", "é"];
    let mut passed = 0;
    run("tokens", |chance| {
        let bytes = chance.spoiled(&[token.as_bytes()], &words);
        let Ok(text) = std::str::from_utf8(&bytes) else { return };
        if verified(text, &keys).is_ok() {
            passed += 1;
            assert_eq!(text, token);
        }
    });
    assert!(passed > 100, "the original passes: {passed}");
}

const SETS: &[&[u8]] = &[
    br#"{"keys":[{"kty":"RSA","use":"sig","kid":"a","alg":"RS256","n":"sXch","e":"AQAB"}]}"#,
    br#"{"keys":[{"kty":"EC","crv":"P-256","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#,
    br#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#,
];

/// Whatever a provider publishes: no key of it panics, or verifies nonsense.
#[test]
fn corrupted_key_sets_verify_no_forged_token() {
    let token = signed("RS256", |_| vec![1; 256]);
    run("keys", |chance| {
        let bytes = chance
            .spoiled(SETS, &["\"", "P-384", "RSA", "EC", "OKP", "AA", "keys", "null", "[]", "0"]);
        let Ok(set) = serde_json::from_slice::<Value>(&bytes) else { return };
        let Some(keys) = WebKey::all(&set) else { return };
        assert!(verified(&token, &keys).is_err());
        for (algorithm, length) in [("ES256", 64), ("ES384", 96), ("EdDSA", 64)] {
            assert!(verified(&signed(algorithm, |_| vec![1; length]), &keys).is_err());
        }
    });
}

#[test]
fn minio_browser_off_disables_browser_sign_in() {
    for (value, is_offered) in [("on", true), ("off", false)] {
        let environment = Environment::of(&[
            ("MINIO_IDENTITY_OPENID_CONFIG_URL", "https://idp/x"),
            ("MINIO_IDENTITY_OPENID_CLIENT_ID", "a"),
            ("MINIO_BROWSER", value),
        ]);
        assert_eq!(providers(&environment).expect("good")[0].client.is_offered, is_offered);
    }
}

#[test]
fn invalid_openid_settings_are_refused() {
    let decide = |pairs: &[(&str, &str)]| {
        let named: Vec<(String, &str)> = pairs
            .iter()
            .map(|(name, value)| (format!("MINIO_IDENTITY_OPENID_{name}"), *value))
            .collect();
        let named: Vec<(&str, &str)> =
            named.iter().map(|(name, value)| (&name[..], *value)).collect();
        providers(&Environment::of(&named)).map_err(|refusal| refusal.cause)
    };
    let (url, other) = (("CONFIG_URL", "https://idp/x"), ("CONFIG_URL_B", "https://idp/y"));
    assert_eq!(decide(&[]), Ok(Vec::new()));
    assert_eq!(decide(&[url, ("CLIENT_ID", "a"), ("ENABLE", "off")]), Ok(Vec::new()));
    let two = [url, ("CLIENT_ID", "a"), other, ("CLIENT_ID_B", "b"), ("ROLE_POLICY_B", "p, q")];
    let two = decide(&two).expect("good");
    assert_eq!(two.iter().map(|one| &one.name[..]).collect::<Vec<_>>(), ["", "B"]);
    assert_eq!(two[0].grants, Grants::Claim("policy".to_owned()));
    assert!(matches!(&two[1].grants, Grants::Role { policies, .. } if *policies == ["p", "q"]));
    assert!(two[0].fingerprint() != two[1].fingerprint());
    for (pairs, cause) in [
        (&[url][..], "client_id"),
        (&[("CLIENT_ID", "a")], "config_url"),
        (&[("CLIENT_ID", "a"), ("CONFIG_URL", "idp")], "not a valid URL"),
        (&[url, ("CLIENT_ID", "a"), ("ENABLE", "perhaps")], "perhaps"),
        (&[url, ("CLIENT_ID", "a"), other, ("CLIENT_ID_B", "b")], "role_policy"),
        (
            &[url, ("CLIENT_ID", "a"), other, ("CLIENT_ID_B", "a"), ("ROLE_POLICY_B", "p")],
            "two providers use the client_id",
        ),
        (&[url, ("CLIENT_ID", "a"), ("ROLE_POLICY", "p"), ("CLAIM_NAME", "c")], "claim_name"),
    ] {
        let refused = decide(pairs).expect_err(cause);
        assert!(refused.contains(cause), "{cause}: {refused}");
    }
}
