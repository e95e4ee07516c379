use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{SimRuntime, Simulation};
use basalt_sets::key_service::{KeyService, KeyServiceErrorKind as Kind};
use basalt_transport::certificates::TrustRoots;
use basalt_transport::outbound::testing::{Mock, response};
use futures_util::future::join_all;

use crate::KmsConfig;
use crate::testing::{LEASE_S, LIFETIME_S, MockService, SECRET_ID};

type Variables<'a> = [(&'a str, &'a str)];

const VAULT: &Variables = &[
    ("MINIO_KMS_VAULT_ENDPOINT", "http://vault.test"),
    ("MINIO_KMS_VAULT_KEY_NAME", "key"),
    ("MINIO_KMS_VAULT_NAMESPACE", "team/a"),
];
const APPROLE: &Variables =
    &[("MINIO_KMS_VAULT_APPROLE_ID", "role"), ("MINIO_KMS_VAULT_APPROLE_SECRET", SECRET_ID)];
const KES: &Variables = &[
    ("MINIO_KMS_KES_ENDPOINT", "https://down{1...2}.test, https://kes.test:7373/"),
    ("MINIO_KMS_KES_KEY_NAME", "key"),
    ("MINIO_KMS_KES_API_KEY", "kes:v1:AAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH"),
];

fn config(variables: &[&Variables]) -> Result<KmsConfig, CommandError> {
    let environment = Environment::of(&variables.concat());
    KmsConfig::from_environment(&environment, &TrustRoots::default(), &mut Vec::new())
}

struct Test {
    runtime: SimRuntime,
    config: KmsConfig,
    mock: Rc<RefCell<MockService>>,
}

impl Test {
    fn run(variables: &[&Variables], test: impl AsyncFnOnce(&Self) + 'static) {
        let simulation = Simulation::new(1);
        let (runtime, config) = (simulation.group(), config(variables).unwrap());
        let this = Self {
            runtime: runtime.clone(),
            config,
            mock: Rc::new(MockService::with_keys(&["key"]).into()),
        };
        simulation.block_on(&runtime, async move { test(&this).await });
    }

    /// The client of another core.
    fn client(&self) -> Rc<dyn KeyService> {
        let (mock, clock) = (Rc::clone(&self.mock), self.runtime.clone());
        let transport = Mock::transport(move |request| {
            let header =
                |name| request.headers.get(name).map_or("", |value| value.to_str().unwrap());
            let (method, path, mut mock) =
                (request.method.as_str(), request.to.path(), mock.borrow_mut());
            let reply = match request.to.host().unwrap() {
                "kes.test" => Some(mock.serve_kes(method, path, &request.body)),
                "vault.test" => {
                    assert_eq!(header("x-vault-namespace") == "team/a", path != "/v1/sys/health");
                    let now_s = clock.wall().0 / 1000;
                    Some(mock.serve_vault(
                        (method, path),
                        header("x-vault-token"),
                        &request.body,
                        now_s,
                    ))
                }
                "web.test" => Some((200, "a page".into())),
                _ => None,
            };
            let location = match request.to.host().unwrap() {
                "standby.test" => Some(format!("http://vault.test{path}")),
                "portal.test" => Some("http://vault.test/sign-in".to_owned()),
                _ => None,
            };
            let clock = clock.clone();
            async move {
                clock.sleep(Duration::from_millis(3)).await;
                if let Some(location) = location {
                    return Some(response(307, &[("location", &location)], ""));
                }
                reply.map(|(status, json)| response(status, &[], &json.to_string()))
            }
        });
        self.config
            .clients(&self.runtime.clone().into(), &|_| Rc::clone(&transport))
            .clients
            .remove(0)
    }

    async fn error(&self, key: &str) -> (Kind, String) {
        let error = self.client().generate(key, b"").await.err().unwrap();
        (error.kind, error.message)
    }
}

#[test]
fn both_services_create_list_and_use_keys() {
    for variables in [&[VAULT, APPROLE][..], &[KES]] {
        Test::run(variables, async |test| {
            let client = test.client();
            assert_eq!(test.error("new").await.0, Kind::NoSuchKey);
            assert_eq!(test.error("../sys").await.0, Kind::NoSuchKey);
            client.create_key("new").await.unwrap();
            assert_eq!(client.create_key("new").await.unwrap_err().kind, Kind::KeyExists);
            assert_eq!(client.list_keys().await.unwrap(), ["key", "new"]);

            let key = client.generate("new", b"context").await.unwrap();
            assert_eq!(client.decrypt("new", &key.ciphertext, b"context").await, Ok(key.plaintext));
            assert_eq!(
                client.decrypt("key", &key.ciphertext, b"context").await.unwrap_err().kind,
                Kind::Mismatch
            );
            test.mock.borrow_mut().key("new").is_disabled = true;
            assert_eq!(test.error("new").await.0, Kind::Refused);
            assert!(test.mock.borrow().count("login") <= 1, "a denial causes no login");
            assert_eq!(test.mock.borrow().count("sys"), 0);

            assert!(client.probe().await.pop().unwrap().version.is_ok());
            test.mock.borrow_mut().is_sealed = true;
            assert_eq!(test.error("key").await.0, Kind::Unavailable);
            assert!(client.probe().await.iter().all(|status| status.version.is_err()));
        });
    }
}

#[test]
fn the_cores_of_a_node_share_one_token_which_is_renewed_and_replaced_before_it_expires() {
    Test::run(&[VAULT, APPROLE], async |test| {
        let cores = Vec::from_iter((0..8).map(|_| test.client()));
        let generated = join_all(cores.iter().map(|core| core.generate("key", b""))).await;
        assert!(generated.iter().all(Result::is_ok));
        assert_eq!(test.mock.borrow().count("login"), 1);
        for _ in 0..LIFETIME_S / 10 + 2 {
            test.runtime.sleep(Duration::from_secs(10)).await;
            cores[0].probe().await;
        }
        assert!(cores[1].generate("key", b"").await.is_ok());
        let mock = test.mock.borrow();
        assert_eq!((mock.count("login"), mock.count("lookup-self")), (2, 0));
    });
}

#[test]
fn a_revoked_token_is_replaced_within_the_call() {
    Test::run(&[VAULT, APPROLE], async |test| {
        for _ in 0..2 {
            assert!(test.client().generate("key", b"").await.is_ok());
            test.mock.borrow_mut().tokens.clear();
        }
    });
}

#[test]
fn a_token_file_is_read_again_when_its_token_has_expired() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    Test::run(&[VAULT, &[("BASALT_KMS_VAULT_TOKEN_FILE", &path)]], async move |test| {
        for token in ["first", "second"] {
            let now_s = test.runtime.wall().0 / 1000;
            test.mock.borrow_mut().tokens.insert(token.to_owned(), (now_s, now_s + LEASE_S));
            std::fs::write(&file, format!("{token}\r\n")).unwrap();
            assert!(test.client().generate("key", b"").await.is_ok());
            test.runtime.sleep(Duration::from_secs(2 * LEASE_S)).await;
        }
        assert!(test.error("key").await.1.contains("BASALT_KMS_VAULT_TOKEN_FILE"));
    });
}

#[test]
fn a_rejected_secret_id_is_not_repeated_and_its_file_is_read_again() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "expired").unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    let login = [APPROLE[0], ("MINIO_KMS_VAULT_APPROLE_SECRET_FILE", &path)];
    Test::run(&[VAULT, &login], async move |test| {
        // Vault forgets failures after 15 minutes without one.
        for _ in 0..16 * 6 {
            assert_eq!(test.error("key").await.0, Kind::Unavailable);
            test.runtime.sleep(Duration::from_secs(10)).await;
        }
        assert_eq!(test.mock.borrow().count("login"), 1);
        let utf16 = format!("\u{feff}{SECRET_ID}\r\n");
        std::fs::write(&file, Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)))
            .unwrap();
        assert!(test.client().generate("key", b"").await.is_ok());
    });
}

fn issue_token(test: &Test) {
    let now_s = test.runtime.wall().0 / 1000;
    test.mock.borrow_mut().tokens.insert("given".to_owned(), (now_s, now_s + LEASE_S));
}

#[test]
fn a_token_needs_no_default_policy() {
    Test::run(&[VAULT, &[("BASALT_KMS_VAULT_TOKEN", "given")]], async |test| {
        issue_token(test);
        test.mock.borrow_mut().lacks_default_policy = true;
        assert!(test.client().generate("key", b"").await.is_ok());
        test.mock.borrow_mut().key("key").is_disabled = true;
        assert_eq!(test.error("key").await.0, Kind::Refused);
        test.mock.borrow_mut().tokens.clear();
        assert_eq!(test.error("key").await.0, Kind::Unavailable);
    });
}

#[test]
fn token_expiry_is_reported_in_advance() {
    Test::run(&[VAULT, &[("BASALT_KMS_VAULT_TOKEN", "given")]], async |test| {
        issue_token(test);
        let (client, mut seconds) = (test.client(), 0);
        while client.login_ends_in().is_none() {
            assert!(client.generate("key", b"").await.is_ok(), "no notice after {seconds} s");
            test.runtime.sleep(Duration::from_secs(1)).await;
            seconds += 1;
        }
        assert!((LIFETIME_S - LEASE_S..LIFETIME_S - 10).contains(&seconds), "{seconds}");
    });
}

#[test]
fn only_the_redirect_of_a_standby_is_followed() {
    for (endpoint, is_followed) in [
        ("http://standby.test", true),
        ("https://standby.test", false),
        ("http://portal.test", false),
    ] {
        Test::run(
            &[VAULT, APPROLE, &[("MINIO_KMS_VAULT_ENDPOINT", endpoint)]],
            async move |test| {
                assert_eq!(
                    test.client().generate("key", b"").await.is_ok(),
                    is_followed,
                    "{endpoint}"
                );
                assert_eq!(test.mock.borrow().requests.is_empty(), !is_followed, "{endpoint}");
            },
        );
    }
}

#[test]
fn all_pages_of_a_list_from_kes_are_read() {
    Test::run(&[KES], async |test| {
        (0..2500).for_each(|number| test.mock.borrow_mut().create(&format!("tenant-{number}")));
        test.mock.borrow_mut().create("zone");
        let all = Vec::from_iter(test.mock.borrow().keys.keys().cloned());
        assert_eq!(test.client().list_keys().await.unwrap(), all);
    });
}

#[test]
fn an_error_of_the_service_names_the_variable_to_check() {
    for wrong in [
        ("BASALT_KMS_VAULT_ENDPOINT", "http://nobody.test"),
        ("BASALT_KMS_VAULT_TRANSIT_MOUNT", "other"),
        ("MINIO_KMS_VAULT_APPROLE_SECRET", "swordfish"),
        ("BASALT_KMS_KES_ENDPOINT", "https://web.test"),
    ] {
        let service = if wrong.0.contains("KES") { [KES, KES] } else { [VAULT, APPROLE] };
        Test::run(&[service[0], service[1], &[wrong]], async move |test| {
            let (kind, message) = test.error("key").await;
            assert_eq!(kind, Kind::Unavailable);
            assert!(message.contains(wrong.0) && !message.contains("swordfish"), "{message}");
        });
    }
}

#[test]
fn a_variable_that_cannot_work_stops_the_start() {
    for wrong in [
        ("MINIO_KMS_KES_ENDPOINT", "http://kes.test"),
        ("MINIO_KMS_KES_ENDPOINT", "kes.test:7373"),
        ("MINIO_KMS_KES_ENDPOINT", "https://kes.test:73730"),
        ("MINIO_KMS_KES_ENDPOINT", "https://user:swordfish@kes.test"),
        ("MINIO_KMS_KES_ENDPOINT", ","),
        ("MINIO_KMS_KES_KEY_NAME", ""),
        ("MINIO_KMS_KES_KEY_NAME", "a/b"),
        ("MINIO_KMS_KES_API_KEY", "kes:v1:swordfish"),
        ("MINIO_KMS_KES_CAPATH", "/no/such/file"),
        ("BASALT_KMS_KES_ENDPOINT_OLD", "https://kes.test"),
        ("MINIO_KMS_VAULT_AUTH_TYPE", "ldap"),
        ("MINIO_KMS_VAULT_APPROLE_SECRET", ""),
        ("BASALT_KMS_VAULT_TRANSIT_MOUNT", "../sys"),
        ("BASALT_KMS_CACHE_TIME", "0s"),
    ] {
        let error = config(&[KES, VAULT, APPROLE, &[wrong]]).unwrap_err();
        assert!(
            error.what.contains(wrong.0) && !error.to_string().contains("swordfish"),
            "{error}"
        );
    }
}

#[test]
fn kes_stays_the_current_service_until_it_is_marked_as_old() {
    let old = [("MINIO_KMS_KES_ENDPOINT", ""), ("BASALT_KMS_KES_ENDPOINT_OLD", "https://kes.test")];
    Test::run(&[KES, VAULT, APPROLE], async |test| assert_eq!(test.client().name(), "KES"));
    Test::run(&[KES, VAULT, APPROLE, &old], async |test| assert_eq!(test.client().name(), "Vault"));
}
