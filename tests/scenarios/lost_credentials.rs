//! Scenarios in which nodes start with credentials that do not unwrap the keyring.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_encoding::secret::Secret;
use basalt_engine::level::FeatureLevel;
use basalt_iam::identity::{Error, Holder, Identities, IdentityUpdateError, Tier, User};
use basalt_sets::wrapping::{WrappingKeys, cipher, seal};
use basalt_store::Store;
use basalt_store::testing::TestStore;
use bytes::Bytes;
use serde_json::json;

const KEYRING: &str = "identity/keys";

fn root(password: u8, previous: &[u8]) -> WrappingKeys {
    WrappingKeys::new([password; 32], previous.iter().map(|byte| [*byte; 32]).collect())
}

/// The root password is 1.
fn master(key: u8) -> WrappingKeys {
    root(key, &[1]).named("master")
}

fn node(store: &Store, wrapping: WrappingKeys) -> Identities {
    Identities::new(store.clone(), "root", Rc::default(), wrapping, Arc::default())
}

async fn start(store: &Store, wrapping: WrappingKeys) -> Identities {
    let iam = node(store, wrapping);
    iam.clone().renew_keys_at_start().await;
    iam
}

async fn set(iam: &Identities, name: &str, secret: Option<&str>) -> Result<(), Error> {
    let user = secret.map(|it| User { secret: Secret::new(it), enabled: true, ..User::default() });
    let changed = iam.change(name, |_| Ok::<_, Infallible>(user.clone())).await;
    changed.map_err(|IdentityUpdateError::Failed(error)| error)?;
    iam.publish().await
}

async fn secret(iam: &Identities, name: &str) -> Result<String, Error> {
    Ok(iam.read::<User>(name).await?.expect("the user exists").secret.reveal().to_owned())
}

async fn locked(iam: &Identities) -> Vec<String> {
    iam.locked_secrets().await.unwrap().secrets.into_iter().map(|secret| secret.name).collect()
}

async fn stored(store: &Store, name: &str) -> Option<Bytes> {
    store.values().get(name).await.unwrap()
}

async fn commit(store: &Store, name: &str, bytes: Option<Bytes>) {
    store.values().update(store.values().get_for_update(name).await.unwrap(), bytes).await.unwrap();
}

/// Runs `body` on a deployment in which root password 1 protects the user `zoe`.
fn run(is_upgraded: bool, body: impl AsyncFnOnce(&Store) + 'static) {
    let test = TestStore::with_sets(1, 1).upgraded();
    let store = test.store.clone();
    if is_upgraded {
        store.sets().learn_stored_level(FeatureLevel::NEWEST);
    }
    test.simulation.block_on(&test.runtime, async move {
        set(&node(&store, root(1, &[])), "zoe", Some("of zoe")).await.unwrap();
        body(&store).await;
    });
}

#[test]
fn starts_with_a_mistyped_root_password_lose_no_secret() {
    run(true, async |store| {
        let (right, hour) = (node(store, root(1, &[])), Duration::from_hours(1));
        let session = right.make_temporary(Holder::User("zoe"), hour, None).await.unwrap();
        let before = stored(store, KEYRING).await;
        let wrong = start(store, root(2, &[])).await;
        assert_eq!(secret(&wrong, "zoe").await, Err(Error::Sealed));
        assert_eq!(locked(&wrong).await, ["zoe"]);
        assert_eq!(stored(store, KEYRING).await, before, "reading has changed the keyring");

        // More mistakes than the keyring has room for, each with a sign-in to the console.
        set(&wrong, "ann", Some("of ann")).await.unwrap();
        for password in 3..40 {
            let wrong = start(store, root(password, &[])).await;
            wrong.make_temporary(Holder::User("root"), hour, None).await.unwrap();
        }
        let right = start(store, root(1, &[])).await;
        assert_eq!(secret(&right, "zoe").await.unwrap(), "of zoe");
        assert!(right.temporary(&session.access_key, &session.token).await.unwrap().is_some());
        assert_eq!(locked(&right).await, ["ann"]);
        assert_eq!(secret(&start(store, root(1, &[2])).await, "ann").await.unwrap(), "of ann");
    });
}

#[test]
fn a_locked_key_survives_rotations_and_later_unlocks_its_retired_keys() {
    run(true, async |store| {
        let late = stored(store, "user/zoe").await;
        start(store, root(2, &[1])).await;
        commit(store, "user/zoe", late).await;
        set(&start(store, root(3, &[])).await, "ann", Some("of ann")).await.unwrap();
        start(store, root(4, &[3])).await;
        assert_eq!(locked(&start(store, root(5, &[4])).await).await, ["zoe"]);

        start(store, root(5, &[2])).await;
        let iam = start(store, root(5, &[])).await;
        assert_eq!(secret(&iam, "zoe").await.unwrap(), "of zoe");
        assert_eq!(secret(&iam, "ann").await.unwrap(), "of ann");
        assert_eq!(iam.has_locked_keys().await, Ok(false));
        for password in 1..5 {
            assert_eq!(locked(&node(store, root(password, &[]))).await, ["ann", "zoe"]);
        }
    });
}

#[test]
fn a_full_keyring_drops_no_key_that_protects_a_secret() {
    run(true, async |store| {
        for password in 2..=16 {
            set(&node(store, root(password, &[])), &password.to_string(), Some("word"))
                .await
                .unwrap();
        }
        let iam = node(store, root(17, &[]));
        assert_eq!(set(&iam, "ann", Some("word")).await, Err(Error::KeyringFull));
        set(&iam, "7", None).await.unwrap();
        set(&iam, "ann", Some("word")).await.unwrap();
        assert_eq!(secret(&node(store, root(1, &[])), "zoe").await.unwrap(), "of zoe");
    });
}

#[test]
fn a_node_with_a_wrong_or_missing_master_key_adds_no_key() {
    run(true, async |store| {
        start(store, master(7)).await;
        // As an earlier release stores it. The next start records what wraps the key.
        let labelled = stored(store, KEYRING).await.unwrap();
        let unlabelled =
            str::from_utf8(&labelled).unwrap().replace(r#","under_master_key":true"#, "");
        assert_ne!(labelled, unlabelled);
        commit(store, KEYRING, Some(unlabelled.into())).await;
        start(store, master(7)).await;

        let before = stored(store, KEYRING).await;
        for wrapping in [master(8), root(1, &[])] {
            assert_eq!(
                set(&start(store, wrapping).await, "zoe", Some("new")).await,
                Err(Error::Sealed)
            );
        }
        assert_eq!(stored(store, KEYRING).await, before);
        start(store, master(8).with_lost_master_key(true)).await;
        set(&start(store, master(8)).await, "ann", Some("of ann")).await.unwrap();
        assert_eq!(secret(&node(store, master(7)), "zoe").await.unwrap(), "of zoe");
    });
}

#[test]
fn no_key_is_added_while_a_node_may_run_an_earlier_release() {
    run(false, async |store| {
        let (iam, before) = (node(store, root(2, &[])), stored(store, KEYRING).await);
        let refused = set(&iam, "ann", Some("word")).await;
        assert!(matches!(refused, Err(Error::Store(basalt_store::Error::NotUpgraded { .. }))));
        set(&iam, "zoe", None).await.unwrap();
        assert_eq!(stored(store, KEYRING).await, before);
    });
}

#[test]
fn a_tier_secret_with_a_key_of_its_own_is_read_and_follows_the_password() {
    run(true, async |store| {
        let (name, key) = ("tier/COLD", [9; 32]);
        let sealed = format!(
            "wrapped:{}:{}",
            root(2, &[]).wrap(name, &key),
            seal(&cipher(&key), name, b"word")
        );
        let record = json!({
            "access_key": "key", "kind": "s3", "endpoint": "cold.test", "is_secure": true, "bucket": "cold",
            "prefix": "", "region": "", "storage_class": "", "sealed": sealed,
        });
        commit(store, name, Some(record.to_string().into())).await;
        for wrapping in [root(2, &[]), root(3, &[2]), root(3, &[])] {
            let iam = start(store, wrapping).await;
            assert_eq!(iam.read::<Tier>("COLD").await.unwrap().unwrap().secret.reveal(), "word");
            assert_eq!(locked(&iam).await, ["zoe"]);
        }
    });
}
