//! Scenarios in which the key for stored secrets is rotated around late or lost secrets.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;

use basalt_config::stored::SecretCipher;
use basalt_encoding::secret::Secret;
use basalt_iam::identity::{Error, Identities, User};
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::Store;
use basalt_store::testing::TestStore;
use bytes::Bytes;

/// A node that has these root credentials and was given the previous ones.
fn start(store: &Store, credentials: u8) -> Identities {
    let wrapping = WrappingKeys::new([credentials; 32], vec![[credentials - 1; 32]]);
    Identities::new(store.clone(), "root", Rc::default(), wrapping, Arc::default())
}

fn user() -> User {
    User { secret: Secret::new("a-secret"), enabled: true, ..User::default() }
}

async fn change(iam: &Identities, name: &str, change: fn(Option<User>) -> Option<User>) {
    iam.change(name, |user| Ok::<_, Infallible>(change(user))).await.unwrap();
}

async fn commit(store: &Store, name: &str, bytes: Option<Bytes>) {
    store.values().update(store.values().get_for_update(name).await.unwrap(), bytes).await.unwrap();
}

/// Runs `body` with the stored record of the user `zoe`.
fn run(body: impl AsyncFnOnce(&Store, Option<Bytes>) + 'static) {
    let test = TestStore::with_sets(1, 1).upgraded();
    let store = test.store.clone();
    test.simulation.block_on(&test.runtime, async move {
        change(&start(&store, 1), "zoe", |_| Some(user())).await;
        body(&store, store.values().get("user/zoe").await.unwrap()).await;
    });
}

#[test]
fn a_secret_that_commits_several_rotations_late_can_be_decrypted() {
    run(async |store, late| {
        let cookie = start(store, 1).keys().await.unwrap().seal("cookie", &Secret::new("text"));
        for credentials in 2..=4 {
            start(store, credentials).renew_keys_at_start().await;
        }
        commit(store, "user/zoe", late).await;
        assert_eq!(start(store, 4).read("zoe").await, Ok(Some(user())));
        assert_eq!(start(store, 3).read::<User>("zoe").await, Err(Error::Sealed));
        assert_eq!(start(store, 4).keys().await.unwrap().open_from_client("cookie", &cookie), None);
    });
}

#[test]
fn a_lost_secret_stops_neither_a_rotation_nor_changes_of_its_user() {
    run(async |store, of_zoe| {
        // A secret cannot be decrypted under another name.
        commit(store, "user/alice", of_zoe.clone()).await;
        commit(store, "user/bob", of_zoe.clone()).await;
        let iam = start(store, 2);
        iam.clone().renew_keys_at_start().await;
        assert_ne!(store.values().get("user/zoe").await, Ok(of_zoe));

        change(&iam, "alice", |alice| Some(User { updated_ms: 1, ..alice? })).await;
        assert!(iam.subject("alice").await.is_err(), "the lost secret became an empty one");
        change(&iam, "alice", |alice| Some(User { secret: user().secret, ..alice? })).await;
        assert_eq!(iam.read("alice").await, Ok(Some(User { updated_ms: 1, ..user() })));
        change(&iam, "bob", |_| None).await;
        assert_eq!(iam.read::<User>("bob").await, Ok(None));
    });
}
