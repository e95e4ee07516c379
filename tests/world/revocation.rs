//! Repeatedly grants and revokes a user's access in every supported way, while nodes are killed and
//! paused. A request that begins after an acknowledged revocation must be denied, whether it uses
//! the user's access key, a service account or temporary credentials that any core has just issued.
//! A request that begins after a grant must be allowed, unless its credentials were revoked. Other
//! changes are published at the same time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Prng, SimRuntime};
use basalt_iam::identity::{
    AccessKey, Group, Holder, IamRecord, Identities, NamedPolicy, Rights, Subject,
    TemporaryCredentials, User,
};
use basalt_iam::policy::{AccessRequest, Action, Caller, Resource, Verdict, decide};
use basalt_sets::wrapping::WrappingKeys;

use super::clients::Shared;
use super::node::{Machine, Node};
use super::processes;
use super::scripted::{ScriptedCluster, Setting, run_on, tell};

const NODES: usize = 3;
const DRIVES: usize = 6;
const CHANGES: usize = 12;
const USER: &str = "alice";
const KEY: &str = "key-of-alice";
const GROUP: &str = "staff";
const POLICY: &str = "of-staff";
const LOOKERS: u64 = 4;
const BYSTANDERS: u64 = 2;
const START_MAX: Duration = Duration::from_secs(60);

/// The result of a run.
#[derive(Default)]
pub struct Came {
    pub acknowledged: usize,
    /// The number of requests whose result was checked.
    pub judged: usize,
    pub wrong: Vec<String>,
}

/// One core's IAM cache.
type Known = Identities;

/// One process of a node, and the IAM caches of its cores.
type Life = (Rc<Node>, Vec<Known>);

/// How the user is locked out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bar {
    Disabled,
    Removed,
    OutOfGroup,
    GroupDisabled,
    PolicyRemoved,
}

const BARS: [Bar; 5] =
    [Bar::Disabled, Bar::Removed, Bar::OutOfGroup, Bar::GroupDisabled, Bar::PolicyRemoved];

/// Writes the user, its key, its group and the group's policy, so that only `bar` denies access.
/// Returns whether all writes succeeded.
async fn write(known: &Known, bar: Option<Bar>, now_ms: u64) -> bool {
    async fn set<T: IamRecord + Clone>(known: &Known, name: &str, value: Option<T>) -> bool {
        known.change(name, |_| Ok::<_, Infallible>(value.clone())).await.is_ok()
    }
    let (unless, secret) = (|which| bar != Some(which), Secret::new("alices-secret"));
    let key = AccessKey {
        parent: USER.to_owned(),
        secret: secret.clone(),
        enabled: true,
        ..AccessKey::default()
    };
    let groups = unless(Bar::OutOfGroup).then(|| GROUP.to_owned()).into_iter().collect();
    let user = User { secret, enabled: unless(Bar::Disabled), groups, ..User::default() };
    let group = Group {
        enabled: unless(Bar::GroupDisabled),
        policies: vec![POLICY.to_owned()],
        updated_ms: 0,
    };
    let document =
        r#"{"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}}"#
            .to_owned();
    let policy = NamedPolicy { document, created_ms: 0, updated_ms: 0 };
    let keep_revocations = |before: Option<User>| {
        let revoked_ms = before.map_or(now_ms, |before| before.revoked_ms);
        Ok::<_, Infallible>(unless(Bar::Removed).then(|| User { revoked_ms, ..user.clone() }))
    };
    set(known, KEY, Some(key)).await
        && set(known, POLICY, unless(Bar::PolicyRemoved).then_some(policy)).await
        && set(known, GROUP, Some(group)).await
        && known.change(USER, keep_revocations).await.is_ok()
}

fn may_read(subject: &Subject) -> bool {
    let Rights::Of(policies) = &subject.rights else { return true };
    let (caller, facts) = (&Caller::User(subject.name.clone()), &subject.facts);
    let (action, resource) = (Action::GetObject, Resource::Object("bucket", "key"));
    let question = AccessRequest { caller, action, resource, facts };
    decide(policies.iter().map(Rc::as_ref), &question) == Verdict::Allowed
}

#[derive(Default)]
struct Door {
    /// The current process of each node.
    lives: RefCell<BTreeMap<usize, Life>>,
    /// Whether the last acknowledged change grants access, and its time. `None` during a change.
    stands: Cell<Option<(bool, Moment)>>,
    came: RefCell<Came>,
}

/// With `publishes`, a change is acknowledged only once it is in force on every core. Without it,
/// the run models a faulty server that does not wait.
pub fn run(seed: u64, publishes: bool) -> Came {
    let setting = Setting { nodes: NODES, drives: DRIVES, ..Setting::default() };
    tell(seed, setting, async move |story: &ScriptedCluster| {
        let (world, door) = (story.world.clone(), Rc::new(Door::default()));
        for looker in 0..LOOKERS {
            let prng = Prng::new(seed ^ (looker << 40));
            let looking = look_forever(world.clone(), story.shared.clone(), door.clone(), prng);
            world.spawn(looking);
        }
        for bystander in 0..BYSTANDERS {
            let prng = Prng::new(seed ^ 0xb1 ^ (bystander << 40));
            world.spawn(publish_forever(world.clone(), story.shared.clone(), door.clone(), prng));
        }
        let (machine, shared) = (story.machine.clone(), story.shared.clone());
        world.spawn(strike_forever(world.clone(), machine, shared, Prng::new(seed ^ 0xdead)));
        let mut prng = Prng::new(seed ^ 0xad_0000);
        for change in 0..CHANGES {
            door.stands.set(None);
            let is_let_in = change % 2 == 0;
            if door.change(&world, &story.shared, &mut prng, is_let_in, publishes).await {
                door.stands.set(Some((is_let_in, world.now())));
                door.came.borrow_mut().acknowledged += 1;
                if is_let_in && publishes {
                    door.revoke_tokens(&world, &story.shared, &mut prng).await;
                }
            }
            world.sleep(prng.duration(Duration::ZERO..Duration::from_secs(3))).await;
        }
        door.came.take()
    })
}

impl Door {
    /// A random core of a serving node, and its IAM cache. `None` if no node serves.
    fn any(&self, shared: &Shared, prng: &mut Prng) -> Option<(SimRuntime, Known)> {
        let serving = shared.serving();
        if serving.is_empty() {
            return None;
        }
        let node = serving[prng.index(serving.len())].clone();
        let mut lives = self.lives.borrow_mut();
        let is_same = lives.get(&node.number).is_some_and(|(life, _)| Rc::ptr_eq(life, &node));
        if !is_same {
            let known = |store: &super::node::SimStore| {
                let wrapping = WrappingKeys::new([7; 32], Vec::new());
                Identities::new(store.clone(), "root", Rc::default(), wrapping, Arc::default())
            };
            let known = node.stores.iter().map(known).collect();
            lives.insert(node.number, (node.clone(), known));
        }
        let core = prng.index(node.cores.len());
        Some((node.cores[core].clone(), lives[&node.number].1[core].clone()))
    }

    /// Grants or revokes access. Returns whether the change was acknowledged.
    async fn change(
        &self,
        world: &SimRuntime,
        shared: &Shared,
        prng: &mut Prng,
        is_let_in: bool,
        publishes: bool,
    ) -> bool {
        let Some((core, known)) = self.any(shared, prng) else { return false };
        let bar = (!is_let_in).then(|| BARS[prng.index(BARS.len())]);
        let now_ms = core.wall().0;
        let changing = async move {
            write(&known, bar, now_ms).await && (!publishes || known.publish().await.is_ok())
        };
        run_on(world, &core, changing).await == Some(true)
    }

    /// Gets temporary credentials from any core.
    async fn issue(
        &self,
        world: &SimRuntime,
        shared: &Shared,
        prng: &mut Prng,
    ) -> Option<TemporaryCredentials> {
        let (core, known) = self.any(shared, prng)?;
        let lifetime = Duration::from_secs(3600);
        let issuing = async move { known.make_temporary(Holder::User(USER), lifetime, None).await };
        run_on(world, &core, issuing).await?.ok()
    }

    /// Revokes credentials through a core that need not know them, and then tries them.
    async fn revoke_tokens(&self, world: &SimRuntime, shared: &Shared, prng: &mut Prng) {
        let Some(made) = self.issue(world, shared, prng).await else { return };
        let Some((core, known)) = self.any(shared, prng) else { return };
        // Suspend the access checks, because the revocation may also refuse other clients'
        // temporary credentials.
        let stood = self.stands.take();
        let revoking = async move {
            known.revoke_temporary(USER).await.is_ok() && known.publish().await.is_ok()
        };
        if run_on(world, &core, revoking).await != Some(true) {
            return;
        }
        self.stands.set(stood.map(|(is_let_in, _)| (is_let_in, world.now())));
        let Some((core, known)) = self.any(shared, prng) else { return };
        let using = async move { known.temporary(&made.access_key, &made.token).await };
        if let Some(Ok(Some(_))) = run_on(world, &core, using).await {
            self.came.borrow_mut().wrong.push("revoked temporary credentials are accepted".into());
        }
    }
}

/// Publishes IAM changes at random intervals, to simulate concurrent administrators.
async fn publish_forever(world: SimRuntime, shared: Rc<Shared>, door: Rc<Door>, mut prng: Prng) {
    loop {
        world.sleep(prng.duration(Duration::ZERO..Duration::from_secs(4))).await;
        let Some((core, known)) = door.any(&shared, &mut prng) else { continue };
        run_on(&world, &core, async move { known.publish().await }).await;
    }
}

/// Repeatedly checks the user's access on random cores.
async fn look_forever(world: SimRuntime, shared: Rc<Shared>, door: Rc<Door>, mut prng: Prng) {
    loop {
        world.sleep(prng.duration(Duration::ZERO..Duration::from_millis(60))).await;
        let Some((core, known)) = door.any(&shared, &mut prng) else { continue };
        let (began, name) = (world.now(), if prng.coin() { USER } else { KEY });
        let made = match prng.index(3) {
            0 => door.issue(&world, &shared, &mut prng).await,
            _ => None,
        };
        let looking = async move {
            match made {
                Some(made) => known.temporary(&made.access_key, &made.token).await,
                None => known.subject(name).await,
            }
        };
        let found = run_on(&world, &core, looking).await;
        let Some((Ok(found), (is_let_in, since))) = found.zip(door.stands.get()) else { continue };
        if began <= since {
            continue;
        }
        let mut came = door.came.borrow_mut();
        came.judged += 1;
        if found.is_some_and(|subject| may_read(&subject)) != is_let_in {
            let after_ms = began.since(since).as_millis();
            came.wrong.push(format!("let in: {}, {after_ms} ms after the contrary", !is_let_in));
        }
    }
}

/// Kills or pauses one node at a time.
async fn strike_forever(world: SimRuntime, machine: Machine, shared: Rc<Shared>, mut prng: Prng) {
    loop {
        world.sleep(prng.duration(Duration::ZERO..Duration::from_secs(4))).await;
        let (node, lasts) = (prng.index(NODES), Duration::from_millis(1)..Duration::from_secs(9));
        let lasts = prng.duration(lasts);
        match prng.coin() {
            true => {
                processes::kill(&machine, &shared, node, prng.coin());
                world.sleep(lasts).await;
                processes::launch_if_down(&machine, &shared, &world, node);
            }
            false => {
                processes::pause(&machine, &world, node, lasts);
                world.sleep(lasts).await;
            }
        }
        processes::all_serve(&shared, &world, START_MAX).await;
    }
}
