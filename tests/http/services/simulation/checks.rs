//! Reads the deployments and checks their guarantees. The rules for one key are in [`key`].

mod attributes;
mod key;

use super::options::Topology;
use super::snapshot::{self, STATUS, Snapshot};
use super::world::{Call, World, describe};
use key::KeyState;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Check {
    /// Every listed version can be read, also from a tier.
    Readable,
    /// A version is at every site, unless a client deleted it or it was due to expire there.
    Presence,
    /// A deleted version is at no site, unless another site protected it concurrently.
    Deletion,
    /// No site removes a version that it protects.
    Protection,
    /// All sites have one order, which agrees with what each acknowledged and serves.
    Order,
    /// Bytes, time, ETag, checksums and kind of encryption are those of the original.
    Content,
    Tags,
    Retention,
    LegalHold,
    /// Only what is due gets a delete marker or is transitioned, and such a marker stays local.
    Lifecycle,
    /// The tier holds one chunk for each transitioned version. Any other belongs to a recorded, unfinished transition.
    TierChunks,
    /// A version that is `COMPLETED` is at every current target.
    Completed,
    /// No replication stays pending.
    Progress,
    /// A bucket that was created again has nothing of the former one, at any site.
    NewBucket,
    /// Temporary credentials work at every site.
    Session,
    /// The event of every acknowledged write is delivered.
    Events,
}

pub(super) struct Violation {
    pub check: Check,
    pub message: String,
    /// The history of the key concerned, and its versions at each site.
    pub context: String,
}

impl Violation {
    pub(super) fn new(check: Check, message: String) -> Self {
        Self { check, message, context: String::new() }
    }
}

/// Checks everything that must hold once all messages have arrived.
pub(super) async fn at_rest(world: &World) -> Vec<Violation> {
    let members = world.members.borrow().clone();
    let (mut violations, mut transitioned) = (Vec::new(), vec![0; world.nodes.len()]);
    for key in world.options.keys {
        let mut sites = Vec::new();
        for site in &members {
            match Snapshot::take(world, *site, key).await {
                Ok(snapshot) => sites.push(snapshot),
                Err(message) => {
                    return vec![violation(world, key, &[], (Check::Readable, message))];
                }
            }
        }
        for snapshot in &sites {
            identify_writes(world, snapshot);
            transitioned[snapshot.site] +=
                snapshot.versions.iter().filter(|v| v.is_on_tier).count();
        }
        let history = world.history.borrow();
        let operations = history.of_key(key).collect();
        let found = KeyState { options: &world.options, key, operations, sites: &sites }.check();
        violations.extend(found.into_iter().map(|found| violation(world, key, &sites, found)));
    }
    for site in members {
        let (chunks, versions) = (world.tier.chunks(site), transitioned[site]);
        if chunks < versions
            || chunks > versions && chunks > versions + unfinished_transitions(world, site).await
        {
            let message = format!("site {site} has {chunks} tier chunks for {versions} versions");
            violations.push(Violation::new(Check::TierChunks, message));
        }
        violations.extend(new_bucket(world, site).await);
        violations.extend(session(world, site).await);
        violations.extend(events(world, site));
    }
    violations
}

/// Checks the `COMPLETED` versions of one key while faults and replication continue.
pub(super) async fn completed_versions(world: &World) -> Result<(), Vec<Violation>> {
    let (options, members) = (&world.options, world.members.borrow().clone());
    // A joining site becomes a target some time after the operator's request has returned.
    if options.topology == Topology::Sites
        && options.links_late
        && world.history.borrow().epoch == 0
    {
        return Ok(());
    }
    let (source, key) = (world.below(options.sources()), world.pick(options.keys));
    for version in snapshot::list(world, source, key).await.unwrap_or_default() {
        let id = &version.id;
        let head = Call::new("HEAD", &format!("/bucket/{key}?versionId={id}"), "");
        let original = world.send(source, head.clone()).await;
        if original.is_none_or(|original| original.header(STATUS) != "COMPLETED") {
            continue;
        }
        for target in members.iter().copied().filter(|site| *site != source) {
            if world.send(target, head.clone()).await.is_none_or(|replica| replica.status != 404) {
                continue;
            }
            let history = world.history.borrow();
            let operations = history.of_key(key).collect();
            let state = KeyState { options, key, operations, sites: &[] };
            if !state.may_be_gone(id, target, world.nodes[target].wall_ms()) {
                let message = format!("{id} is COMPLETED at site {source}, and not at {target}");
                return Err(vec![violation(world, key, &[], (Check::Completed, message))]);
            }
        }
    }
    Ok(())
}

/// Gives PUTs that got no response the IDs of the versions that they created.
fn identify_writes(world: &World, snapshot: &Snapshot) {
    let operations = &mut world.history.borrow_mut().operations;
    for version in &snapshot.versions {
        if let Some(number) = version.data.number
            && operations[number].version.is_empty()
        {
            operations[number].version.clone_from(&version.id);
        }
    }
}

/// The number of local versions that have a tier reference. A version that becomes noncurrent after
/// a failed transition keeps its chunks until it is due again.
async fn unfinished_transitions(world: &World, site: usize) -> usize {
    let Some(server) = world.nodes[site].server() else { return 0 };
    let references = server.store().values().list("tiered/").await.unwrap_or_default();
    let has_reference =
        |id: &str| references.iter().any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(id));
    let mut count = 0;
    for key in world.options.keys {
        let versions = snapshot::list(world, site, key).await.unwrap_or_default();
        count +=
            versions.iter().skip(1).filter(|one| !one.is_on_tier && has_reference(&one.id)).count();
    }
    count
}

async fn new_bucket(world: &World, site: usize) -> Option<Violation> {
    if !world.has_recreated_bucket.get() {
        return None;
    }
    let expected = [("/reused?object-lock", 404), ("/reused?lifecycle", 404), ("/reused/key", 200)];
    for (target, status) in expected {
        let response = world.send(site, Call::get(target)).await;
        if response.as_ref().is_none_or(|response| response.status != status) {
            let message = format!("GET {target} at site {site}: {}", describe(response.as_ref()));
            return Some(Violation::new(Check::NewBucket, message));
        }
    }
    None
}

async fn session(world: &World, site: usize) -> Option<Violation> {
    let (signer, token) = world.session.borrow().clone()?;
    let call = Call::get("/bucket?versioning").with("x-amz-security-token", &token);
    let response = world.send_as(site, signer, call).await;
    response.as_ref().is_none_or(|response| response.status != 200).then(|| {
        Violation::new(Check::Session, format!("site {site}: {}", describe(response.as_ref())))
    })
}

fn events(world: &World, site: usize) -> Option<Violation> {
    // Notification rules are local, and the other sites get their bucket by replication.
    if !world.options.has_events || (world.options.topology == Topology::Sites && site > 0) {
        return None;
    }
    let history = world.history.borrow();
    let lost = history
        .operations
        .iter()
        .filter(|one| one.site == site && one.creates_version() && one.is_acknowledged())
        .find(|write| !world.webhook.has_event(site, &write.version))?;
    Some(Violation::new(Check::Events, format!("no event for {lost}")))
}

fn violation(
    world: &World,
    key: &str,
    sites: &[Snapshot],
    (check, message): (Check, String),
) -> Violation {
    let mut context = format!("history of {key}:\n");
    for operation in world.history.borrow().operations.iter().filter(|one| one.key == key) {
        context += &format!("  {operation}\n");
    }
    for Snapshot { site, versions, wall_ms, .. } in sites {
        context += &format!("site {site} at {}:\n", basalt_encoding::date::iso(*wall_ms));
        context.extend(versions.iter().map(|version| format!("  {version:?}\n")));
    }
    Violation { check, message: format!("{key}: {message}"), context }
}
