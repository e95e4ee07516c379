//! Tests which sites accept temporary credentials.

use std::time::Duration;

use aws_lc_rs::hmac;
use basalt_cluster::runner::{Ownership, Runner};
use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::percent::encoded;
use basalt_engine::seam::Clock;
use basalt_fixture::admin::Signer;
use basalt_fixture::world::{Response, World};
use basalt_iam::identity::Holder;
use basalt_iam::providers::ldap::testing::ACCOUNT;
use basalt_s3::testing::{CAROL, TestRequest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};

use super::{ANN, ROOTS, Sites};

const FORM: &str = "application/x-www-form-urlencoded";
const LIST_ONLY: &str = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*"}}"#;
/// The status of `InvalidToken`.
const INVALID: u16 = 400;

struct Session {
    signer: Signer,
    token: String,
}

impl Session {
    fn of(response: &Response) -> Self {
        assert_eq!(response.status, 200, "{}", response.text());
        let leaked = |name| &*response.element(name).to_owned().leak();
        let signer = (leaked("AccessKeyId"), leaked("SecretAccessKey"));
        Self { signer, token: response.element("SessionToken").to_owned() }
    }

    /// The status of a GET at each site.
    fn get(&self, sites: &Sites, target: &str) -> Vec<u16> {
        let headers = [("x-amz-security-token", self.token.as_str())];
        let get = |world: &World| world.ask_as(self.signer, "GET", target, &headers, b"").status;
        sites.worlds.iter().map(get).collect()
    }
}

fn assume_role(sites: &Sites, site: usize, signer: Signer, options: &str) -> Session {
    let form = format!("Action=AssumeRole&Version=2011-06-15{options}");
    let request = TestRequest::new("POST", "/", "").by(signer).with("content-type", FORM);
    let request = request.for_tokens().sign_unsaid(form.as_bytes());
    Session::of(&sites.worlds[site].send(&request, form.as_bytes()))
}

fn with_object() -> Sites {
    let sites = Sites::joined(3);
    for target in ["/bucket", "/bucket/key", "/carols"] {
        assert_eq!(sites.s3(0, "PUT", target, b"").status, 200);
    }
    sites.settle();
    sites
}

#[test]
#[ignore = "slow"]
fn session_policy_and_revocation_apply_at_every_site() {
    let sites = with_object();
    // The credentials are issued before site sync has seen their user.
    sites.is_stopped[0].set(true);
    sites.settle();
    sites.put_writer(0, ANN);
    let session = assume_role(&sites, 0, ANN, &format!("&Policy={}", encoded(LIST_ONLY)));
    sites.is_stopped[0].set(false);
    sites.settle();
    sites.cut_off.replace([0].into());
    assert_eq!(session.get(&sites, "/bucket"), [200; 3]);
    assert_eq!(session.get(&sites, "/bucket/key"), [403; 3]);
    sites.heal();
    sites.call(2, "POST", "revoke-tokens/builtin?fullRevoke=true&user=ann").is_done();
    sites.settle();
    assert_eq!(session.get(&sites, "/bucket"), [INVALID; 3]);
    assert_eq!(assume_role(&sites, 1, ANN, "").get(&sites, "/bucket/key"), [200; 3]);
}

#[test]
#[ignore = "slow"]
fn credentials_expire_at_every_site() {
    let sites = with_object();
    sites.put_writer(0, ANN);
    sites.settle();
    // STS allows no lifetime this short.
    let (world, lifetime) = (&sites.worlds[0], Duration::from_secs(30));
    let identities = world.server().identities().clone();
    let issue = async move { identities.make_temporary(Holder::User("ann"), lifetime, None).await };
    let made = world.simulation.block_on(&world.runtime, issue).expect("the drives respond");
    let signer = (&*made.access_key.leak(), &*made.secret.reveal().to_owned().leak());
    let session = Session { signer, token: made.token };
    assert_eq!(session.get(&sites, "/bucket"), [200; 3]);
    while sites.worlds.iter().any(|world| world.runtime.wall().0 < made.expires_ms) {
        sites.step();
    }
    assert_eq!(session.get(&sites, "/bucket"), [INVALID; 3]);
}

#[test]
#[ignore = "slow"]
fn removing_a_site_ends_only_the_credentials_that_cross_to_or_from_it() {
    let sites = with_object();
    sites.put_writer(0, ANN);
    sites.settle();
    let [remaining, removed] = [0, 2].map(|site| assume_role(&sites, site, ANN, ""));
    assert_eq!(removed.get(&sites, "/bucket"), [200; 3]);
    sites.remove(0, &json!({"sites": ["s2"]})).is_done();
    assert_eq!(removed.get(&sites, "/bucket"), [INVALID, INVALID, 200]);
    sites.settle();
    assert_eq!(remaining.get(&sites, "/bucket"), [200, 200, INVALID]);
}

#[test]
#[ignore = "slow"]
fn credentials_do_not_apply_to_another_identity_of_the_same_name() {
    let sites = with_object();
    let named_like_root = (ROOTS[1].0, "not-that-of-root");
    sites.put_writer(0, named_like_root);
    sites.settle();
    let lists = |site, signer| assume_role(&sites, site, signer, "").get(&sites, "/carols");
    assert_eq!(lists(0, named_like_root), [200, INVALID, 200]);
    assert_eq!(lists(1, ROOTS[1]), [INVALID, 200, INVALID]);
    assert_eq!(lists(0, CAROL), [200; 3], "every site has the same users file");
    sites.apart(|| {
        (0..2).for_each(|site| sites.put_writer(site, ANN));
        sites.settle();
        assert_eq!(lists(0, ANN), [200, INVALID, INVALID]);
    });
}

#[test]
#[ignore = "slow"]
fn a_changed_token_is_invalid_even_if_its_holder_signs_it() {
    let sites = with_object();
    let Session { signer, token } =
        assume_role(&sites, 0, CAROL, &format!("&Policy={}", encoded(LIST_ONLY)));
    let parts: Vec<&str> = token.split('.').collect();
    let lists = |claims: &str, secret: &str| {
        let signed = format!("{}.{claims}", parts[0]);
        let key = hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes());
        let token = format!("{signed}.{}", BASE64.encode(hmac::sign(&key, signed.as_bytes())));
        Session { signer, token }.get(&sites, "/carols")
    };
    assert_eq!(lists(parts[1], signer.1), [200; 3]);
    assert_eq!(lists(parts[1], "another secret"), [INVALID; 3]);
    let mut claims: Value =
        serde_json::from_slice(&BASE64.decode(parts[1]).expect("base64")).expect("JSON");
    claims["sessionPolicy"].take();
    assert_eq!(lists(&BASE64.encode(claims.to_string()), signer.1), [INVALID; 3]);
}

#[test]
#[ignore = "slow"]
fn each_site_looks_up_an_ldap_user_in_the_directory() {
    let sites = with_object();
    let settings = format!(
        "server_addr=directory.test user_dn_search_base_dn=ou=people,dc=test \
         user_dn_search_filter=(uid=%s) lookup_bind_dn={} lookup_bind_password=\"{}\"",
        ACCOUNT.0, ACCOUNT.1
    );
    let person = |dn, uid| (dn, "password", vec![("uid", uid), ("objectClass", "person")]);
    for (site, world) in sites.worlds.iter().enumerate() {
        world.directory.set(vec![person("uid=ben,ou=people,dc=test", "ben")]);
        let body = encrypt_admin_body_fast(ROOTS[site].1, settings.as_bytes());
        sites.call_as(site, ROOTS[site], ("PUT", "idp-config/ldap/_"), &body).is_done();
        let attachment = json!({"policies": ["readwrite"], "user": "ben"});
        sites.call_sealed(site, ("POST", "idp/ldap/policy/attach"), &attachment).is_done();
    }
    let form = b"Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername=ben&LDAPPassword=password";
    let request = TestRequest::new("POST", "/", "").with("content-type", FORM);
    let request = request.without("x-amz-date").without("x-amz-content-sha256");
    let session = Session::of(&sites.worlds[0].send(&request, form));
    sites.worlds[2].directory.set(vec![person("uid=cat,ou=people,dc=test", "cat")]);
    assert_eq!(session.get(&sites, "/bucket/key"), [200, 200, INVALID]);

    // Only the issuer sees the user leave the directory.
    let issuer = &sites.worlds[0];
    issuer.directory.set(vec![person("uid=cat,ou=people,dc=test", "cat")]);
    issuer.server().start_ldap_sync(&Runner::new(issuer.runtime.clone()), Ownership::Local);
    sites.worlds.iter().for_each(|world| world.simulation.run_for(Duration::from_secs(601)));
    sites.settle();
    assert_eq!(session.get(&sites, "/bucket/key"), [INVALID; 3]);
}
