//! Scenarios in which access is revoked while the cluster records lack a write quorum.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner};
use basalt_cluster::workers::revocations;
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{BlockCount, DriveIndex};
use basalt_iam::identity::{
    AccessKey, Holder, IamRecord, Identities, NamedPolicy, Rights, TemporaryCredentials, User,
};
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::BucketSetting;
use basalt_store::testing::{DRIVES, TestStore};
use basalt_store::{Error, Store};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, Setting, tell};
use futures_util::future::{join, select};

const SECOND: Duration = Duration::from_secs(1);
const NETWORK_DELAY: Duration = Duration::from_millis(2);
const DENIAL: &str = r#"{"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": "*"}}"#;

struct Core {
    store: Store,
    iam: Identities,
}

async fn change<T: IamRecord>(
    iam: &Identities,
    name: &str,
    to: impl Fn(Option<T>) -> Option<T>,
) -> bool {
    iam.change(name, |before| Ok::<_, Infallible>(to(before))).await.is_ok()
}

fn user() -> User {
    let (secret, policies) = (Secret::new("a-secret"), vec!["readonly".into(), "writeonly".into()]);
    User { secret, enabled: true, policies, ..User::default() }
}

fn policy(document: &str) -> NamedPolicy {
    NamedPolicy { document: document.into(), ..NamedPolicy::default() }
}

impl Core {
    fn new(store: Store) -> Self {
        let wrapping = WrappingKeys::new([7; 32], Vec::new());
        let iam = Identities::new(store.clone(), "root", Rc::default(), wrapping, Arc::default());
        Self { store, iam }
    }

    async fn grant(&self) -> TemporaryCredentials {
        for name in ["disabled", "removed", "parent"] {
            assert!(change(&self.iam, name, |_| Some(user())).await);
        }
        let key = AccessKey { parent: "parent".into(), enabled: true, ..AccessKey::default() };
        assert!(change(&self.iam, "key", |_| Some(key.clone())).await);
        assert!(change::<NamedPolicy>(&self.iam, "readwrite", |_| None).await);
        self.iam.publish().await.unwrap();
        self.store.buckets().set_setting(BUCKET, "policy", Some("public".into())).await.unwrap();
        self.iam.make_temporary(Holder::User("parent"), 3600 * SECOND, None).await.unwrap()
    }

    async fn revoke(&self) {
        let iam = self.iam.for_revoking();
        assert_eq!(self.store.buckets().remove_policy(BUCKET).await, Err(Error::RevocationPending));
        assert!(change(&iam, "disabled", |user| Some(User { enabled: false, ..user? })).await);
        assert!(change::<User>(&iam, "removed", |_| None).await);
        assert!(change(&iam, "key", |key| Some(AccessKey { enabled: false, ..key? })).await);
        assert!(change(&iam, "readwrite", |_| Some(policy(DENIAL))).await);
        iam.revoke_temporary("parent").await.unwrap();
        let detach = async |name| {
            let without = |user: Option<User>| {
                let mut user = user?;
                user.policies.retain(|other| other != name);
                Some(user)
            };
            change(&iam, "parent", without).await
        };
        assert_eq!(join(detach("readonly"), detach("writeonly")).await, (true, true));
        assert_eq!(iam.publish().await, Err(Error::RevocationPending.into()));
    }

    /// For each permission that [`Self::revoke`] removes, whether this core still grants it.
    async fn access(&self, session: &TemporaryCredentials) -> [bool; 8] {
        let iam = &self.iam;
        let parent = iam.subject("parent").await.unwrap().expect("this user stays enabled");
        [
            iam.subject("disabled").await.unwrap().is_some(),
            iam.subject("removed").await.unwrap().is_some(),
            iam.list::<User>().await.unwrap().len() == 3,
            iam.subject("key").await.unwrap().is_some(),
            iam.temporary(&session.access_key, &session.token).await.unwrap().is_some(),
            iam.read::<NamedPolicy>("readwrite").await.unwrap().is_none(),
            matches!(&parent.rights, Rights::Of(policies) if !policies.is_empty()),
            self.store
                .buckets()
                .cached_setting(BUCKET, BucketSetting::Policy)
                .await
                .unwrap()
                .is_some(),
        ]
    }

    async fn keep_reading(&self, session: &TemporaryCredentials) {
        loop {
            self.access(session).await;
            self.store.runtime().sleep(SECOND / 10).await;
        }
    }

    /// Takes the given number of drives of each set offline.
    fn take_offline(&self, counts: &[u8]) {
        let drives = (0..).zip(counts).flat_map(|(set, count)| set * DRIVES..set * DRIVES + count);
        self.store.test_mailbox().off.replace(drives.map(DriveIndex).collect());
    }

    async fn finish(&self) {
        let results = self.store.values().records().finish_restrictions().await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}

fn run<const CORES: usize>(
    sets: usize,
    body: impl AsyncFnOnce([Core; CORES], TemporaryCredentials) + 'static,
) {
    let test = TestStore::with_small_sets(sets as u8, BlockCount(1 << 16)).upgraded();
    let cores = [(); CORES].map(|()| Core::new(test.distant_core(NETWORK_DELAY)));
    test.simulation.block_on(&test.runtime, async move {
        cores[0].store.buckets().create(BUCKET).await.unwrap();
        let session = cores[0].grant().await;
        body(cores, session).await;
    });
}

#[test]
fn access_ends_in_every_outage_that_leaves_the_records_readable() {
    for outage in [&[2][..], &[0, 2], &[4, 0], &[2, 4], &[4, 2, 0], &[4, 4, 4, 2, 2, 0]] {
        run(outage.len(), async move |[admin, busy, idle, restarted], session| {
            assert_eq!(idle.access(&session).await, [true; 8]);
            admin.take_offline(outage);
            select(Box::pin(admin.revoke()), Box::pin(busy.keep_reading(&session))).await;
            assert_eq!(busy.access(&session).await, [false; 8], "{outage:?}");
            admin.take_offline(&[]);
            assert_eq!(restarted.access(&session).await, [false; 8], "{outage:?}");
            join(restarted.finish(), busy.finish()).await;
            // A drive lists a removed restriction until the accept and the certificate reach it. No writer waits for all.
            idle.store.runtime().sleep(2 * NETWORK_DELAY).await;
            assert_eq!(idle.store.values().records().has_restrictions().await, Ok(false));
            assert_eq!(idle.access(&session).await, [false; 8], "{outage:?}");
        });
    }
}

#[test]
fn granting_access_still_needs_a_write_quorum() {
    run(2, async |[admin], session| {
        admin.take_offline(&[0, 2]);
        admin.revoke().await;
        let iam = admin.iam.for_revoking();
        for name in ["disabled", "removed", "parent", "new"] {
            assert!(!change(&iam, name, |_| Some(user())).await, "{name}");
        }
        assert!(
            !change(&iam, "parent", |user| Some(User { secret: Secret::new("new"), ..user? }))
                .await
        );
        assert!(
            !change(&iam, "readwrite", |_| Some(policy(&DENIAL.replace("Deny", "Allow")))).await
        );
        assert!(!change::<NamedPolicy>(&iam, "readwrite", |_| None).await);
        assert_eq!(admin.access(&session).await, [false; 8]);
    });
}

#[test]
fn a_policy_has_at_most_one_pending_replacement() {
    run(1, async |[admin], _| {
        admin.take_offline(&[2]);
        let (iam, narrow) = (admin.iam.for_revoking(), DENIAL.replace("s3:*", "s3:PutObject"));
        for _ in 0..2 {
            assert!(change(&iam, "custom", |_| Some(policy(&narrow))).await);
        }
        assert!(!change(&iam, "custom", |_| Some(policy(DENIAL))).await);
        assert_eq!(admin.store.values().records().restrictions().await.unwrap().ids().count(), 1);
    });
}

#[test]
fn a_failed_write_that_stores_no_restriction_is_not_acknowledged() {
    run(1, async |[admin], _| {
        admin.take_offline(&[2]);
        let iam = admin.iam.for_revoking();
        assert!(change::<User>(&iam, "parent", |user| user).await);
        admin.take_offline(&[]);
        assert!(iam.publish().await.is_err());
    });
}

#[test]
fn a_later_grant_holds_although_a_read_only_set_keeps_the_revocation() {
    run(3, async |[admin, worker, restarted], _| {
        admin.take_offline(&[2, 2, 0]);
        admin.revoke().await;
        admin.take_offline(&[2, 0, 0]);
        let (session, ()) = join(admin.grant(), worker.finish()).await;
        assert_eq!(worker.access(&session).await, [true; 8]);
        admin.take_offline(&[]);
        assert_eq!(restarted.store.values().records().has_restrictions().await, Ok(true));
        restarted.finish().await;
        assert_eq!(restarted.access(&session).await, [true; 8]);
    });
}

#[test]
fn more_revocations_than_fit_one_page_are_all_in_force() {
    run(1, async |[admin, other], _| {
        admin.take_offline(&[2]);
        let iam = admin.iam.for_revoking();
        for number in 0..70 {
            assert!(change(&iam, &number.to_string(), |_| Some(policy(DENIAL))).await);
        }
        assert_eq!(other.store.values().records().restrictions().await.unwrap().ids().count(), 70);
    });
}

#[test]
fn a_revocation_on_half_of_the_nodes_survives_a_power_cut_and_is_finished() {
    tell(1, Setting { nodes: 4, ..Setting::default() }, async |cluster| {
        let core = |node: usize| Core::new(cluster.shared.serving()[node].stores[0].clone());
        let cut_power = |node| processes::kill(&cluster.machine, &cluster.shared, node, true);
        let session = core(0).grant().await;
        cluster.pass(5 * SECOND).await;
        (2..4).for_each(cut_power);
        core(0).revoke().await;
        assert_eq!(core(1).access(&session).await, [false; 8]);

        (0..2).for_each(cut_power);
        cluster.start(&cluster.machine).await;
        assert_eq!(core(3).access(&session).await, [false; 8]);
        let store = core(2).store;
        let runner = Runner::new(store.runtime().clone());
        store.runtime().spawn(revocations::task((&runner, Ownership::Local), &store));
        cluster.pass(10 * SECOND).await;
        assert_eq!(core(0).store.values().records().has_restrictions().await, Ok(false));
        assert_eq!(core(0).access(&session).await, [false; 8]);
    });
}
