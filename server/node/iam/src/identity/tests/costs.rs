//! Counts the drive requests of temporary credentials, concurrent changes and listings.

use basalt_engine::units::BlockCount;
use basalt_store::testing::DRIVES;
use futures_util::future::join_all;
use futures_util::{FutureExt, future};

use super::*;
use crate::providers::{FederatedUser, Source};

const NETWORK_DELAY: Duration = Duration::from_millis(2);
const HOUR: Duration = Duration::from_secs(3600);

/// Runs `work` on cores that share nothing but the drives.
fn on_cores<T: 'static>(
    sets: u8,
    cores: usize,
    work: impl AsyncFnOnce(Vec<Core>) -> T + 'static,
) -> T {
    let world = TestStore::with_small_sets(sets, BlockCount(1 << 16)).upgraded();
    let core = |_| {
        let (store, wrapping) = (world.distant_core(NETWORK_DELAY), WrappingKeys::new(KEY, vec![]));
        Identities::new(store, "root", Rc::default(), wrapping, Arc::default())
    };
    let cores = (0..cores).map(core).collect();
    world.simulation.block_on(&world.runtime, async move { work(cores).await })
}

/// The drive requests of all cores while `work` runs.
async fn requests_of(core: &Core, work: impl Future) -> usize {
    let requests = &core.store.test_mailbox().requests;
    core.store.runtime().sleep(10 * NETWORK_DELAY).await;
    requests.take();
    work.await;
    requests.take().values().sum()
}

/// Starts a new lease, so that no renewal is counted next.
async fn renew_lease(core: &Core) {
    core.store.runtime().sleep(Duration::from_secs(3)).await;
    core.keys().await.unwrap();
}

async fn add_member_of_group(core: &Core, name: &str) {
    let policies = vec!["readonly".to_owned(), "missing".to_owned()];
    set(core, "staff", Some(Group { enabled: true, policies, updated_ms: 0 })).await;
    set(core, name, Some(User { groups: vec!["staff".to_owned()], ..user("a-secret") })).await;
}

async fn join_site_group(core: &Core) {
    let (league, ticket, address, is_newcomer, has_left, removed) = Default::default();
    let own = Membership { league, ticket, address, is_newcomer, has_left, removed };
    set(core, Membership::OWN, Some(own)).await;
    let (secret, (address, link)) = (Secret::new("of-both-sites"), Default::default());
    set(core, "peer", Some(Site { secret, address, link })).await;
}

async fn listed(core: &Core) -> Vec<String> {
    let sessions = core.sessions(&SessionFilter::default()).await.unwrap();
    sessions.into_iter().map(|(_, session)| session.access_key).collect()
}

#[test]
fn issuing_and_first_use_of_credentials_need_no_drive() {
    for (sets, is_site) in [(1, false), (1, true), (48, true)] {
        on_cores(sets, 2, async move |cores| {
            let (issuer, other) = (&cores[0], &cores[1]);
            add_member_of_group(issuer, "alice").await;
            if is_site {
                join_site_group(issuer).await;
            }
            issuer.publish().await.unwrap();
            for holder in ["alice", "root"] {
                let first = session(issuer, holder).await;
                assert!(is_good(other, &first).await);
                future::join(renew_lease(issuer), renew_lease(other)).await;
                let many = async {
                    for _ in 0..100 {
                        assert!(is_good(other, &session(issuer, holder).await).await);
                    }
                };
                assert_eq!(requests_of(issuer, many).await, 0, "{holder} on {sets} sets");
            }
        });
    }
}

#[test]
fn repeated_ldap_sign_ins_need_no_drive() {
    on_cores(3, 1, async |cores| {
        let source = Source::Ldap { directory: "d".into(), user: "ann".into(), groups: vec![] };
        let ann = FederatedUser { name: "uid=ann".into(), source, says: BTreeMap::new() };
        let sign_in = async || {
            let made = cores[0].make_temporary(Holder::Federated(&ann), HOUR, None).await;
            assert!(!made.unwrap().has_groups_in_token);
        };
        // The first stores the sign-in, and the second reads it.
        sign_in().await;
        sign_in().await;
        renew_lease(&cores[0]).await;
        assert_eq!(requests_of(&cores[0], sign_in()).await, 0);
    });
}

#[test]
fn keeping_the_cache_current_costs_no_more_on_many_sets() {
    let requests_in_ten_seconds = |sets| {
        on_cores(sets, 1, async |cores| {
            let core = &cores[0];
            add_member_of_group(core, "alice").await;
            let busy = async {
                for _ in 0..200 {
                    assert!(found(core, "alice").await.is_some());
                    core.store.runtime().sleep(Duration::from_millis(50)).await;
                }
            };
            requests_of(core, busy).await
        })
    };
    let (few, many) = (requests_in_ten_seconds(5), requests_in_ten_seconds(48));
    println!("{few} requests on 5 sets, {many} on 48");
    assert!(many <= few + few / 10);
}

#[test]
fn sessions_are_listed_by_other_cores_and_after_a_stop() {
    on_cores(3, 3, async |cores| {
        let [issuer, other, restarted] = <[Core; 3]>::try_from(cores).ok().unwrap();
        let asked = issuer.clone();
        let gather = move |filter| future::ready(asked.issued_sessions(&filter)).boxed_local();
        let other = other.with_other_cores(Rc::new(gather));
        for name in ["alice", "removed"] {
            set(&issuer, name, Some(user("a-secret"))).await;
        }
        let mut keys = Vec::new();
        for holder in ["alice", "removed", "root"] {
            keys.push(session(&issuer, holder).await.access_key);
        }
        assert_eq!(listed(&other).await, keys);
        assert!(listed(&restarted).await.is_empty(), "nothing is stored yet");

        set::<User>(&other, "removed", None).await;
        keys.remove(1);
        // A node without sessions of its own stores those of the others.
        other.store_sessions(Vec::new()).await;
        assert!(other.read::<Sessions>("removed").await.unwrap().is_none());
        assert_eq!([listed(&other).await, listed(&restarted).await], [keys.clone(), keys.clone()]);

        restarted.revoke_temporary("alice").await.unwrap();
        assert_eq!(listed(&other).await, keys[1..]);
    });
}

#[test]
fn sessions_are_stored_while_a_node_of_an_earlier_release_is_connected() {
    on_cores(1, 2, async |cores| {
        cores[0].store.sets().watch_peer_versions(|| Some(10));
        let made = session(&cores[0], "root").await;
        assert_eq!(listed(&cores[1]).await, [made.access_key]);
    });
}

#[test]
#[ignore = "slow"]
fn independent_changes_do_not_collide() {
    const CHANGES: usize = 32;
    for (sets, cores) in [(1, 1), (1, 32), (8, 1), (8, 4), (8, 32), (16, 32)] {
        on_cores(sets, cores, async move |cores| {
            let change = async |number: usize| {
                let core = &cores[number % cores.len()];
                set(core, &number.to_string(), Some(NamedPolicy::default())).await;
                core.publish().await.unwrap();
            };
            change(CHANGES).await;
            let alone = requests_of(&cores[0], change(CHANGES + 1)).await;
            let together =
                requests_of(&cores[0], join_all((0..CHANGES).map(change))).await / CHANGES;
            println!("{sets} sets, {} cores: {alone} alone, {together} together", cores.len());
            assert!(together <= if sets == 1 { 2 * alone } else { alone });
        });
    }
}

/// The writer of the revision must not count on a write that began before its own change.
#[test]
fn each_of_many_concurrent_changes_is_in_force_when_it_is_published() {
    for (sets, cores) in [(1, 2), (1, 9), (3, 2), (5, 9)] {
        on_cores(sets, cores, async |cores| {
            let (reader, writers) = cores.split_first().unwrap();
            let runtime = reader.store.runtime();
            let change = async |number: usize| {
                let (writer, name) = (&writers[number % writers.len()], format!("user-{number}"));
                for enabled in [true, false, true, false] {
                    runtime.sleep(Duration::from_micros(runtime.random_u64() % 60_000)).await;
                    assert_eq!(found(reader, &name).await.is_some(), !enabled);
                    set(writer, &name, Some(User { enabled, ..user("a-secret") })).await;
                    writer.publish().await.unwrap();
                    assert_eq!(found(reader, &name).await.is_some(), enabled);
                }
            };
            join_all((0..8).map(change)).await;
        });
    }
}

#[test]
fn listing_sessions_makes_no_request_for_each_holder() {
    on_cores(5, 1, async |cores| {
        let core = &cores[0];
        let mut costs = Vec::new();
        for holders in [0..2, 2..60] {
            let count = holders.end;
            for name in holders.map(|number| format!("user-{number}")) {
                set(core, &name, Some(user("a-secret"))).await;
                session(core, &name).await;
            }
            core.store_sessions(core.issued_sessions(&SessionFilter::default())).await;
            renew_lease(core).await;
            let list = async { assert_eq!(listed(core).await.len(), count) };
            costs.push(requests_of(core, list).await);
        }
        assert!(costs[1] <= costs[0] + usize::from(DRIVES), "{costs:?}");
    });
}

#[test]
fn long_policies_are_loaded_concurrently() {
    const POLICIES: u32 = 64;
    on_cores(1, 1, async |cores| {
        let (core, runtime) = (&cores[0], cores[0].store.runtime());
        let policy = |number| NamedPolicy {
            document: "p".repeat(if number % 4 == 3 { 10 } else { 10_000 }),
            created_ms: u64::from(number),
            updated_ms: 0,
        };
        let all =
            Vec::from_iter((0..POLICIES).map(|number| (format!("{number:02}"), policy(number))));
        for (name, policy) in &all {
            set(core, name, Some(policy.clone())).await;
        }
        let (way, began) = (Duration::from_millis(20), runtime.now());
        core.store.test_mailbox().way.set(way);
        assert_eq!(core.list().await, Ok(all));
        let round_trips = runtime.now().since(began).as_millis() / way.as_millis();
        assert!(round_trips <= 8, "{round_trips}");
    });
}
