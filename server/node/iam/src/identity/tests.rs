//! Tests of the IAM store with two cores and simulated drives.

use basalt_encoding::secret::Secret;
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Random, Spawn};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_store::testing::TestStore;

use super::session_table::SESSIONS_PER_HOLDER_MAX;
use super::subject;
use super::*;

mod costs;

type Core = Identities;

const NOW_MS: i64 = 1_700_000_000_000;
const KEY: [u8; 32] = [7; 32];

fn core(world: &TestStore) -> Core {
    with(world, WrappingKeys::new(KEY, Vec::new()))
}

fn with(world: &TestStore, wrapping: WrappingKeys) -> Core {
    Identities::new(world.store.clone(), "root", Rc::default(), wrapping, Arc::default())
}

/// Runs `work` with the IAM handles of two cores.
fn run<F: Future<Output = ()> + 'static>(seed: u64, work: impl FnOnce(Core, Core) -> F) {
    let world = TestStore::new(seed, NOW_MS);
    let work = work(core(&world), core(&world));
    world.simulation.block_on(&world.runtime, work);
}

async fn set<T: IamRecord + Clone>(core: &Core, name: &str, value: Option<T>) {
    let outcome = core.change::<T, Infallible>(name, |_| Ok(value.clone())).await;
    assert_eq!(outcome, Ok(()));
}

fn user(secret: &str) -> User {
    User { secret: Secret::new(secret), enabled: true, ..User::default() }
}

/// The name of an access key's owner and, unless that is root, the number of its policies.
async fn found(core: &Core, access_key: &str) -> Option<(String, Option<usize>)> {
    let subject = core.subject(access_key).await.expect("the drives answer")?;
    let policies = match &subject.rights {
        Rights::All => None,
        Rights::Of(policies) => Some(policies.len()),
    };
    Some((subject.name.clone(), policies))
}

#[test]
fn a_published_change_takes_effect_on_every_core() {
    run(1, async |here, there| {
        let alice = |policies| Some(("alice".to_owned(), Some(policies)));
        assert_eq!(found(&there, "alice").await, None);
        set(&here, "alice", Some(user("alice-secret"))).await;
        here.publish().await.expect("published");
        assert_eq!(found(&there, "alice").await, alice(0));
        let policies = vec!["readonly".to_owned(), "nobody-made-it".to_owned()];
        set(&here, "staff", Some(Group { enabled: true, policies, updated_ms: 0 })).await;
        let groups = vec!["staff".to_owned()];
        set(&here, "alice", Some(User { groups, ..user("alice-secret") })).await;
        here.publish().await.expect("published");
        assert_eq!(found(&there, "alice").await, alice(1));
        set::<Group>(&here, "staff", Some(Group::default())).await;
        here.publish().await.expect("published");
        let subject =
            there.subject("alice").await.expect("the drives answer").expect("she is there");
        let denial = Rc::new(subject::parse("denial", crate::policy::DENIAL).expect("understood"));
        let is_shut_out = matches!(&subject.rights, Rights::Of(policies) if *policies == [denial]);
        assert!(is_shut_out, "the group is switched off");
        set(&here, "staff", Some(Group { enabled: true, ..Group::default() })).await;
        here.publish().await.expect("published");
        assert_eq!(found(&there, "alice").await, alice(0), "the group has lost its policies");
        set::<User>(&here, "alice", None).await;
        here.publish().await.expect("published");
        assert_eq!(found(&there, "alice").await, None);
        assert_eq!(found(&here, "alice").await, None);
    });
}

/// A writer may fail between storing a change and publishing it.
#[test]
fn an_unpublished_user_change_takes_effect_within_a_minute() {
    run(2, async |here, there| {
        set(&here, "alice", Some(user("alice-secret"))).await;
        here.publish().await.expect("published");
        assert!(found(&there, "alice").await.is_some());
        set::<User>(&here, "alice", None).await;
        here.store.runtime().sleep(Duration::from_secs(61)).await;
        assert_eq!(found(&there, "alice").await, None);
    });
}

#[test]
fn an_unpublished_policy_change_takes_effect_within_a_minute() {
    run(2, async |here, there| {
        let policies = vec!["own".to_owned()];
        set(&here, "alice", Some(User { policies, ..user("alice-secret") })).await;
        let document = r#"{"Version": "2012-10-17", "Statement": []}"#.to_owned();
        set(&here, "own", Some(NamedPolicy { document, created_ms: 0, updated_ms: 0 })).await;
        assert_eq!(found(&there, "alice").await, Some(("alice".to_owned(), Some(1))));
        set::<NamedPolicy>(&here, "own", None).await;
        here.store.runtime().sleep(Duration::from_secs(60)).await;
        assert_eq!(found(&there, "alice").await, Some(("alice".to_owned(), Some(0))));
    });
}

#[test]
fn tokens_of_a_file_user_become_invalid_when_its_secret_changes() {
    let world = TestStore::new(2, NOW_MS);
    let declaring = |secret: &str| {
        let owner = subject::Owner {
            name: "alice".to_owned(),
            rights: Rights::Of(Vec::new()),
            federated_user: None,
        };
        let alice = ("alice".to_owned(), Rc::new(owner.by(Secret::new(secret))));
        Core { declared: Rc::new(FileUsers::from([alice])), ..core(&world) }
    };
    let [before, same, after] = ["alice-secret", "alice-secret", "another-secret"].map(declaring);
    world.simulation.block_on(&world.runtime, async move {
        let made = before.make_temporary(Holder::User("alice"), Duration::from_secs(900), None);
        let made = made.await.expect("made");
        for (core, is_good) in [(same, true), (after, false)] {
            let found = core.temporary(&made.access_key, &made.token).await.expect("looked up");
            assert_eq!(found.is_some(), is_good);
        }
    });
}

#[test]
fn repeated_lookups_do_not_read_the_drives() {
    run(3, async |here, _| {
        set(&here, "alice", Some(user("alice-secret"))).await;
        let began = here.store.runtime().now();
        assert!(found(&here, "alice").await.is_some());
        assert!(here.store.runtime().now() > began, "drives take time");
        let began = here.store.runtime().now();
        for _ in 0..1000 {
            assert!(found(&here, "alice").await.is_some());
            assert_eq!(found(&here, "alice").await, Some(("alice".to_owned(), Some(0))));
        }
        assert_eq!(here.store.runtime().now(), began);
    });
}

/// A name that a client supplies may be as long as a request body.
#[test]
fn an_overlong_name_is_never_found_and_cannot_be_stored() {
    run(10, async |here, _| {
        let long = "a".repeat(5000);
        assert_eq!(here.read::<User>(&long).await, Ok(None));
        let change = |before: Option<User>| before.ok_or("nobody").map(Some);
        assert_eq!(here.change(&long, change).await, Err(IdentityUpdateError::Refused("nobody")));
        assert!(here.change::<User, Infallible>(&long, |_| Ok(Some(user("word")))).await.is_err());
    });
}

#[test]
fn service_accounts_have_the_rights_of_their_parent() {
    run(4, async |here, _| {
        let key = |parent: &str| AccessKey {
            parent: parent.to_owned(),
            secret: Secret::new("further-secret"),
            enabled: true,
            ..AccessKey::default()
        };
        set(&here, "alice", Some(user("alice-secret"))).await;
        set(&here, "of-alice", Some(key("alice"))).await;
        set(&here, "of-root", Some(key("root"))).await;
        set(&here, "of-nobody", Some(key("bob"))).await;
        set(&here, "switched-off", Some(AccessKey { enabled: false, ..key("root") })).await;
        here.publish().await.expect("published");
        assert_eq!(found(&here, "of-alice").await, Some(("alice".to_owned(), Some(0))));
        assert_eq!(found(&here, "of-root").await, Some(("root".to_owned(), None)));
        assert_eq!(found(&here, "of-nobody").await, None);
        assert_eq!(found(&here, "switched-off").await, None);
        set(&here, "alice", Some(User { enabled: false, ..user("alice-secret") })).await;
        here.publish().await.expect("published");
        assert_eq!(found(&here, "of-alice").await, None);
    });
}

#[test]
fn concurrent_changes_to_one_user_are_both_kept() {
    run(5, async |here, there| {
        set(&here, "alice", Some(user("alice-secret"))).await;
        let joins = async |core: &Core, group: &str| {
            let join = |before: Option<User>| {
                let mut user = before.expect("she is there");
                user.groups.push(group.to_owned());
                Ok::<_, Infallible>(Some(user))
            };
            assert_eq!(core.change("alice", join).await, Ok(()));
        };
        futures_util::join!(joins(&here, "one"), joins(&there, "other"));
        let mut groups = here.read::<User>("alice").await.expect("read").expect("there").groups;
        groups.sort();
        assert_eq!(groups, ["one", "other"]);
    });
}

#[test]
fn secrets_are_encrypted_and_bound_to_their_record() {
    run(6, async |here, _| {
        set(&here, "alice", Some(user("alice-secret"))).await;
        set(&here, "bob", Some(user("bobs-secret"))).await;
        let alice = here.store.values().get("user/alice").await.expect("read").expect("there");
        assert!(!String::from_utf8_lossy(&alice).contains("alice-secret"));
        // An attacker who can write to the drives cannot replace one user's secret with another's.
        let before = here.store.values().get_for_update("user/bob").await.expect("read");
        here.store.values().update(before, Some(alice)).await.expect("written");
        assert!(matches!(here.read::<User>("bob").await, Err(Error::Unclear { .. })));
    });
}

#[test]
fn rotating_root_credentials_keeps_the_users_and_locks_out_the_old_credentials() {
    let world = TestStore::new(7, NOW_MS).upgraded();
    let with = |wrapping| with(&world, wrapping);
    let old = with(WrappingKeys::new(KEY, Vec::new()));
    let new = with(WrappingKeys::new([8; 32], Vec::new()));
    let with_both_keys = with(WrappingKeys::new([8; 32], vec![KEY]));
    let new_again = with(WrappingKeys::new([8; 32], Vec::new()));
    let old_again = with(WrappingKeys::new(KEY, Vec::new()));
    world.simulation.block_on(&world.runtime, async move {
        set(&old, "alice", Some(user("alice-secret"))).await;
        let sealed = old.store.values().get("user/alice").await.expect("read").expect("there");
        assert_eq!(new.read::<User>("alice").await, Err(Error::Sealed));
        assert_eq!(new.renew_keys().await, Err(Error::Sealed));
        with_both_keys.clone().renew_keys_at_start().await;
        let alice = new_again.read::<User>("alice").await.expect("opens").expect("there");
        assert_eq!(alice.secret.reveal(), "alice-secret");
        assert_eq!(old_again.read::<User>("alice").await, Err(Error::Sealed));
        let before =
            with_both_keys.store.values().get_for_update("user/alice").await.expect("read");
        assert_ne!(before.bytes, Some(sealed.clone()));
        with_both_keys.store.values().update(before, Some(sealed)).await.expect("written");
        assert_eq!(
            with_both_keys.read::<User>("alice").await,
            Ok(Some(alice)),
            "the old key is retired"
        );
        assert_eq!(old_again.read::<User>("alice").await, Err(Error::Sealed));
        assert_eq!(kept_keys(&with_both_keys).await.len(), 1);
    });
}

async fn kept_keys(core: &Core) -> Vec<serde_json::Value> {
    let kept = core.store.values().get("identity/keys").await.expect("read").expect("there");
    let kept: serde_json::Value = serde_json::from_slice(&kept).expect("JSON");
    kept["keys"].as_array().expect("a list").clone()
}

#[test]
fn root_credentials_can_be_rotated_at_each_of_many_quick_restarts() {
    let world = TestStore::new(7, NOW_MS).upgraded();
    let start = |number| with(&world, WrappingKeys::new([number; 32], vec![[number - 1; 32]]));
    let starts: Vec<Core> = (1..=50).map(start).collect();
    world.simulation.block_on(&world.runtime, async move {
        set(&starts[0], "alice", Some(user("alice-secret"))).await;
        for start in &starts[1..] {
            start.renew_keys().await.expect("it knows both");
            let alice = start.read::<User>("alice").await.expect("opens").expect("there");
            assert_eq!(alice.secret.reveal(), "alice-secret");
        }
        starts[49].clone().renew_keys_at_start().await;
        assert_eq!(kept_keys(&starts[49]).await.len(), 1);
    });
}

#[test]
fn a_late_write_with_the_old_key_survives_staggered_node_starts() {
    let world = TestStore::new(7, NOW_MS).upgraded();
    let with_both_keys = || with(&world, WrappingKeys::new([8; 32], vec![KEY]));
    let (old, one, other, runtime) =
        (core(&world), with_both_keys(), with_both_keys(), world.runtime.clone());
    world.simulation.block_on(&world.runtime, async move {
        set(&old, "alice", Some(user("alice-secret"))).await;
        let sealed = old.store.values().get("user/alice").await.expect("read");
        let later = async {
            runtime.sleep(Duration::from_secs(5)).await;
            other.renew_keys_at_start().await;
        };
        let slow = async {
            runtime.sleep(Duration::from_secs(60)).await;
            let before = old.store.values().get_for_update("user/alice").await.expect("read");
            old.store.values().update(before, sealed).await.expect("written");
        };
        futures_util::join!(one.clone().renew_keys_at_start(), later, slow);
        assert_eq!(kept_keys(&one).await.len(), 1);
        let alice = one.read::<User>("alice").await.expect("opens").expect("there");
        assert_eq!(alice.secret.reveal(), "alice-secret");
    });
}

#[test]
fn a_key_not_protected_by_drive_keys_is_rotated_when_the_upgrade_ends() {
    for (upgraded_after_ms, newest) in [(1_000, 0), (60_000, 1)] {
        let world = TestStore::new(7, NOW_MS);
        let (other, core, runtime) = (core(&world), core(&world), world.runtime.clone());
        world.simulation.block_on(&world.runtime, async move {
            let upgrade = async {
                runtime.sleep(Duration::from_millis(upgraded_after_ms)).await;
                core.store
                    .membership()
                    .begin_generations(SetIndex(0))
                    .await
                    .expect("all drives answer");
            };
            let adding = set(&core, "alice", Some(user("alice-secret")));
            let [one, other] = [core.clone(), other].map(Core::renew_keys_at_start);
            futures_util::join!(one, other, adding, upgrade);
            let keys = kept_keys(&core).await;
            assert!(keys[0]["id"] == newest && keys[0]["is_veiled"] == true, "{keys:?}");
            let alice = core.read::<User>("alice").await.expect("opens").expect("there");
            assert_eq!(alice.secret.reveal(), "alice-secret");
        });
    }
}

#[test]
fn temporary_credentials_end_when_revoked_or_when_their_user_is_removed() {
    run(8, async |here, there| {
        set(&here, "alice", Some(user("alice-secret"))).await;
        let made = here.make_temporary(Holder::User("alice"), Duration::from_secs(900), None).await;
        let made = made.expect("made");
        let of = async |access_key: &str, token: &str| {
            there.temporary(access_key, token).await.expect("the drives answer")
        };
        let subject = of(&made.access_key, &made.token).await.expect("it is good on every core");
        assert_eq!((&subject.name[..], &subject.secret), ("alice", &made.secret));
        assert_eq!(subject.expires_ms, Some(made.expires_ms));
        assert!(of("another", &made.token).await.is_none(), "a token goes with its access key");
        let mut touched = made.token.clone().into_bytes();
        let middle = touched.len() / 2;
        touched[middle] = if touched[middle] == b'A' { b'B' } else { b'A' };
        let touched = String::from_utf8(touched).expect("ASCII");
        assert!(of(&made.access_key, &touched).await.is_none());
        assert_eq!(here.revoke_temporary("alice").await, Ok(()));
        here.publish().await.expect("published");
        assert!(of(&made.access_key, &made.token).await.is_none(), "revoked");
        here.store.runtime().sleep(Duration::from_millis(5)).await;
        let again =
            here.make_temporary(Holder::User("alice"), Duration::from_secs(900), None).await;
        let again = again.expect("made");
        assert!(of(&again.access_key, &again.token).await.is_some());
        set::<User>(&here, "alice", None).await;
        here.publish().await.expect("published");
        assert!(of(&again.access_key, &again.token).await.is_none(), "they end with their user");
    });
}

/// Whether alice is enabled by the last acknowledged change, and since when; `None` during a change.
type Acknowledged = Rc<Cell<Option<(bool, Moment)>>>;

/// Repeats a lookup on one core. A lookup that began after an acknowledgement must reflect that change.
async fn look_forever(core: Core, acknowledged: Acknowledged) {
    let runtime = core.store.runtime().clone();
    loop {
        let began = runtime.now();
        if let Ok(found) = core.subject("alice").await
            && let Some((is_let_in, since)) = acknowledged.get()
            && began > since
        {
            assert_eq!(
                found.is_some(),
                is_let_in,
                "began {} after it",
                (began.since(since)).as_millis()
            );
        }
        runtime
            .sleep(core.store.sim_runtime().delay(Duration::ZERO..Duration::from_millis(60)))
            .await;
    }
}

/// Drives answer late or not at all, while the cores look the user up at arbitrary times.
#[test]
fn enabling_or_disabling_a_user_is_in_force_on_every_core_once_acknowledged() {
    let mut acknowledged_in_all = 0;
    for seed in 0..24 {
        let world = TestStore::new(seed, NOW_MS);
        let cores = [core(&world), core(&world), core(&world)];
        let (runtime, mailbox) = (world.runtime.clone(), world.mailbox.clone());
        let acknowledged = Acknowledged::default();
        for core in &cores {
            runtime.spawn(look_forever(core.clone(), Rc::clone(&acknowledged)));
        }
        let spoiling = runtime.clone();
        runtime.spawn(async move {
            loop {
                let ways = [0, 5, 200, 900];
                let way = ways[(spoiling.random_u64() % 4) as usize];
                mailbox.way.set(Duration::from_millis(way));
                let off = (spoiling.random_u64() % 6) as u8;
                *mailbox.off.borrow_mut() =
                    (off < 4).then_some(DriveIndex(off)).into_iter().collect();
                spoiling.sleep(spoiling.delay(Duration::ZERO..Duration::from_millis(700))).await;
            }
        });
        let count = Rc::new(Cell::new(0));
        let counted = Rc::clone(&count);
        world.simulation.block_on(&world.runtime, async move {
            for round in 0..16 {
                let core = &cores[(runtime.random_u64() % 3) as usize];
                let enabled = round % 2 == 0;
                acknowledged.set(None);
                let change =
                    |_| Ok::<_, Infallible>(Some(User { enabled, ..user("alice-secret") }));
                let changed = core.change("alice", change).await.is_ok();
                if changed && core.publish().await.is_ok() {
                    acknowledged.set(Some((enabled, runtime.now())));
                    counted.set(counted.get() + 1);
                }
                runtime
                    .sleep(core.store.sim_runtime().delay(Duration::ZERO..Duration::from_secs(2)))
                    .await;
            }
        });
        acknowledged_in_all += count.get();
    }
    assert!(acknowledged_in_all > 200, "most changes succeed: {acknowledged_in_all}");
}

/// A core that serves only temporary credentials still learns of changes.
#[test]
fn temporary_credentials_follow_the_current_policies() {
    run(9, async |here, there| {
        let policy = |action: &str| NamedPolicy {
            document: format!(
                r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "Allow", "Action": "{action}", "Resource": "*"}}}}"#
            ),
            ..NamedPolicy::default()
        };
        set(&here, "mine", Some(policy("s3:GetObject"))).await;
        let policies = vec!["mine".to_owned()];
        set(&here, "alice", Some(User { policies, ..user("alice-secret") })).await;
        here.publish().await.expect("published");
        let made = here
            .make_temporary(Holder::User("alice"), Duration::from_secs(900), None)
            .await
            .expect("made");
        let rights = async || {
            let subject = there.temporary(&made.access_key, &made.token).await;
            match &subject.expect("the drives answer").expect("it is good").rights {
                Rights::All => panic!("she is not root"),
                Rights::Of(policies) => policies[0].clone(),
            }
        };
        let before = rights().await;
        let began = there.store.runtime().now();
        assert_eq!(rights().await, before);
        assert_eq!(there.store.runtime().now(), began, "nothing is asked while nothing changes");
        set(&here, "mine", Some(policy("s3:PutObject"))).await;
        here.publish().await.expect("published");
        assert_ne!(rights().await, before);
    });
}

/// The removal of a record uses this listing to find the records that refer to it.
#[test]
fn a_filtered_listing_finds_the_records_that_refer_to_a_name() {
    run(11, async |here, _| {
        let odd = "a \"quoted\" team";
        for (name, groups) in [("alice", vec![odd, "b"]), ("bob", vec!["team"]), ("carol", vec![])]
        {
            let groups = groups.into_iter().map(str::to_owned).collect();
            set(&here, name, Some(User { groups, ..user("word") })).await;
        }
        let found = async |texts: &[&str]| -> Vec<String> {
            let found = here.list_with::<User>(texts).await.expect("read");
            assert!(found.iter().all(|(_, user)| user.secret.reveal().is_empty()), "sealed");
            found.into_iter().map(|(name, _)| name).collect()
        };
        assert_eq!(found(&[odd]).await, ["alice"]);
        assert_eq!(found(&["team"]).await, ["bob"]);
        assert_eq!(found(&["team", "b"]).await, ["alice", "bob"]);
        assert_eq!(found(&[]).await, [""; 0]);
        assert_eq!(here.list::<User>().await.expect("read").len(), 3);
        let opened = here.list_decrypted::<User>().await.expect("read");
        assert!(opened.iter().all(|(_, user)| user.secret.reveal() == "word"));
    });
}

/// A core with these root credentials, under a master key that does not change.
fn with_root(world: &TestStore, name: &str, derived: u8) -> Core {
    let wrapping = WrappingKeys::new(KEY, vec![[derived; 32]]).named("master");
    Identities { root: name.into(), ..with(world, wrapping) }
}

async fn session(core: &Core, holder: &str) -> TemporaryCredentials {
    core.make_temporary(Holder::User(holder), Duration::from_secs(900), None).await.expect("made")
}

async fn is_good(core: &Core, made: &TemporaryCredentials) -> bool {
    core.temporary(&made.access_key, &made.token).await.expect("the drives answer").is_some()
}

#[test]
fn a_renamed_root_keeps_its_service_accounts_and_gains_no_others() {
    let world = TestStore::new(1, NOW_MS);
    let (old, new) = (with_root(&world, "root", 1), with_root(&world, "alice", 2));
    world.simulation.block_on(&world.runtime, async move {
        let key = |parent: &str, of_root| {
            Some(AccessKey {
                parent: parent.to_owned(),
                of_root,
                enabled: true,
                ..AccessKey::default()
            })
        };
        set(&old, "alice", Some(user("alice-secret"))).await;
        set(&old, "roots", key("root", true)).await;
        set(&old, "hers", key("alice", false)).await;
        let sessions = [session(&old, "root").await, session(&old, "alice").await];
        set(&new, "root", Some(user("of-the-former-name"))).await;
        assert_eq!(found(&new, "roots").await, Some(("alice".to_owned(), None)));
        let listed = new.list_with::<AccessKey>(&["alice"]).await.expect("read");
        assert!(listed.iter().any(|(name, key)| name == "roots" && key.parent == "alice"));
        assert_eq!(found(&new, "hers").await, None);
        for made in &sessions {
            assert!(is_good(&old, made).await && !is_good(&new, made).await);
        }
    });
}

#[test]
fn rotating_root_credentials_invalidates_earlier_sessions() {
    let world = TestStore::new(1, NOW_MS);
    let (old, new) = (with_root(&world, "root", 1), with_root(&world, "root", 2));
    let renewing = with(&world, WrappingKeys::new([8; 32], vec![KEY]));
    world.simulation.block_on(&world.runtime, async move {
        set(&old, "alice", Some(user("alice-secret"))).await;
        let (roots, hers) = (session(&old, "root").await, session(&old, "alice").await);
        assert!(!is_good(&new, &roots).await && is_good(&new, &hers).await);
        renewing.renew_keys().await.expect("it knows both");
        assert!(!is_good(&renewing, &hers).await, "the former key signs for nobody");
    });
}

#[test]
fn only_the_newest_sessions_are_listed_but_all_stay_valid() {
    let world = TestStore::new(1, NOW_MS);
    let (core, off) = (core(&world), Rc::clone(&world.mailbox.off));
    world.simulation.block_on(&world.runtime, async move {
        let first = session(&core, "root").await;
        for _ in 0..SESSIONS_PER_HOLDER_MAX {
            session(&core, "root").await;
        }
        let noted = core.sessions(&SessionFilter::default()).await.expect("read");
        assert_eq!(noted.len(), SESSIONS_PER_HOLDER_MAX);
        assert!(noted.iter().all(|(_, one)| one.access_key != first.access_key));
        assert!(is_good(&core, &first).await);
        core.store.runtime().sleep(Duration::from_secs(900)).await;
        assert_eq!(core.sessions(&SessionFilter::default()).await, Ok(Vec::new()));
        off.borrow_mut().extend([DriveIndex(0), DriveIndex(1)]);
        assert!(
            is_good(&core, &session(&core, "root").await).await,
            "though nothing can be written"
        );
    });
}

#[test]
fn a_stored_change_that_cannot_be_published_has_an_unknown_outcome() {
    let world = TestStore::new(1, NOW_MS);
    let (core, mailbox) = (core(&world), world.mailbox.clone());
    world.simulation.block_on(&world.runtime, async move {
        set(&core, "alice", Some(user("alice-secret"))).await;
        mailbox.off.borrow_mut().extend((0..4).map(DriveIndex));
        let unknown = basalt_store::Error::unknown(SetIndex(0));
        assert_eq!(core.publish().await, Err(unknown.into()));
    });
}
