//! Writes system documents for tests.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};

/// A `.bin` document with this content.
pub fn binary(content: &Value) -> Vec<u8> {
    let mut bytes = vec![1, 0, 1, 0];
    rmpv::encode::write_value(&mut bytes, &packed(content)).expect("a vector grows");
    bytes
}

fn packed(value: &Value) -> rmpv::Value {
    match value {
        Value::Null => rmpv::Value::Nil,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(number) => number.as_u64().expect("an unsigned integer").into(),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => items.iter().map(packed).collect(),
        Value::Object(members) => rmpv::Value::Map(
            members.iter().map(|(name, value)| (name.as_str().into(), packed(value))).collect(),
        ),
    }
}

/// The `identity.json` of an enabled service account that does not expire.
pub fn service_account(parent: &str, secret: &str, claims: &Value) -> Value {
    let token = format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(claims.to_string()));
    let credentials = json!({
        "secretKey": secret,
        "status": "on",
        "parentUser": parent,
        "sessionToken": token,
        "expiration": "0001-01-01T00:00:00Z",
    });
    json!({ "version": 1, "credentials": credentials })
}

/// A session token that is signed with the root password.
pub fn session_token(root_password: &str, claims: &Value) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA512, root_password.as_bytes());
    let signed = format!("e30.{}", BASE64_URL_SAFE_NO_PAD.encode(claims.to_string()));
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes())))
}
