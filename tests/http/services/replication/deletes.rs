//! The delete of a version outranks concurrent changes and delayed requests.

use basalt_cluster::runner::Role;
use basalt_jobs::{BacklogCursor, BacklogEntry, Jobs};

use super::scale::remove;
use super::sending::{LOCK, TAGS, queued, set_clock};
use super::*;

const MINUTE_MS: i64 = 60_000;

#[test]
fn a_delete_outranks_a_concurrent_change_of_tags_but_not_a_resync() {
    for is_resync in [false, true] {
        let sites = Sites::new(2);
        let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
        replicate(here, 1, REMOVALS);
        replicate(there, 0, REMOVALS);
        start_sender(here);
        let id = put(here, "key", &[], b"data");
        sites.pass(3);
        remove(there, "key", &id);
        match is_resync {
            true => here.ask("PUT", "/bucket?replication-reset", &[], b""),
            false => here.ask("PUT", "/bucket/key?tagging", &[], TAGS),
        };
        sites.pass(10);
        assert!(versions(there).contains(&id));
        start_sender(there);
        sites.pass(10);
        assert_eq!([here, there].map(|world| versions(world).contains(&id)), [is_resync; 2]);
    }
}

#[test]
fn a_delete_is_repeated_only_if_a_delayed_request_may_have_undone_it() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, REMOVALS);
    start_sender(here);
    // A previous sender may have left requests. The test's own are signed for a fixed time.
    here.simulation.run_for(Duration::from_secs(36 * 60));
    set_clock(here, -36 * MINUTE_MS);
    let delayed = Rc::new(RefCell::new(None));
    here.connect_to({
        let (sites, delayed) = (Rc::downgrade(&sites), Rc::clone(&delayed));
        move |request| {
            if request.to.path() == "/bucket/delayed" && delayed.borrow().is_none() {
                delayed.replace(Some(request.clone()));
                return None;
            }
            sites.upgrade()?.answer(request)
        }
    });
    for key in ["prompt", "delayed"] {
        let id = put(here, key, &[], b"data");
        sites.pass(5);
        remove(here, key, &id);
        sites.pass(5);
    }
    deliver(there, delayed.borrow().as_ref().unwrap());
    assert_eq!(status(there, "delayed"), "REPLICA");
    sites.heard.take();
    set_clock(here, 0);
    set_clock(there, 36 * MINUTE_MS);
    sites.pass(5);
    set_clock(there, 0);
    assert_eq!(
        (sites.count("HEAD"), there.ask("GET", "/bucket/delayed", &[], b"").status),
        (1, 404)
    );
}

#[test]
fn a_repeated_delete_spares_a_copy_that_another_deployment_has_restored() {
    let sites = Sites::new(3);
    let [source, target, archive] = [0, 1, 2].map(|site| &sites.worlds[site]);
    assert_eq!(set_rules(source, &(rule(source, 1, REMOVALS) + &rule(source, 2, ""))).status, 200);
    replicate(archive, 1, EXISTING);
    [source, archive].into_iter().for_each(start_sender);
    let id = put(source, "key", &[], b"data");
    sites.pass(3);
    remove(source, "key", &id);
    sites.pass(3);
    archive.ask("PUT", "/bucket?replication-reset", &[], b"");
    sites.pass(10);
    sites.worlds.iter().for_each(|world| set_clock(world, 36 * MINUTE_MS));
    sites.pass(3);
    set_clock(target, 0);
    assert_eq!((sites.count("DELETE"), status(target, "key").as_str()), (2, "REPLICA"));
}

#[test]
fn a_delete_that_loses_to_a_legal_hold_leaves_no_task() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    for world in &sites.worlds {
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    }
    replicate(here, 1, REMOVALS);
    here.delay_requests(Duration::from_millis(2));
    let hold = b"<LegalHold><Status>ON</Status></LegalHold>";
    // Either request may win a race, but never both.
    let is_held = |key: &String| {
        let version = format!("/bucket/{key}?versionId={}", put(here, key, &[], b"data"));
        let holding = here.begin("PUT", &format!("{version}&legal-hold"), &[], hold);
        let statuses = (here.ask("DELETE", &version, &[], b"").status, here.end(holding).status);
        assert!(matches!(statuses, (403, 200) | (204, 404)), "{statuses:?}");
        statuses.0 == 403
    };
    assert_ne!((0..8).map(|number| format!("key{number}")).filter(is_held).count(), 0);
    start_sender(here);
    sites.pass(5);
    assert_eq!(queued(here), 0);
}

#[test]
fn a_queued_delete_bypasses_the_retention_that_was_set_during_it() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    for world in &sites.worlds {
        assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    }
    replicate(here, 1, REMOVALS);
    here.delay_requests(Duration::from_millis(2));
    let retention = b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2040-01-01T00:00:00Z</RetainUntilDate></Retention>";
    let mut retained = Vec::new();
    // The first version of each pair is noncurrent and the second current.
    for id in (0..20).flat_map(|_| [(); 2].map(|()| put(here, "key", &[], b"data"))) {
        let version = format!("/bucket/key?versionId={id}");
        let retaining = here.begin("PUT", &format!("{version}&retention"), &[], retention);
        let deleted =
            here.ask("DELETE", &version, &[("x-amz-bypass-governance-retention", "true")], b"");
        assert_eq!(deleted.status, 204);
        retained.extend((here.end(retaining).status == 200).then_some(id));
    }
    let store = here.store.clone();
    let bypassed = here.simulation.block_on(&here.runtime, async move {
        let (replication, bucket) =
            (store.replication(), store.buckets().get("bucket").await.unwrap());
        let mut bypassed = Vec::new();
        for mut cursor in BacklogCursor::all(store.sets().indexes(), bucket.incarnation) {
            for item in cursor.next(&replication).await.0 {
                if let Ok(Some(BacklogEntry::Removal(task))) =
                    replication.backlog_entry(&bucket, &item).await
                {
                    bypassed.extend((task.state.bypassed_until_ms > 0).then_some(task.name));
                }
            }
        }
        bypassed
    });
    assert!(!retained.is_empty());
    retained.retain(|id| !bypassed.contains(id));
    assert_eq!(retained, [""; 0]);
}

#[test]
fn the_release_that_allows_a_concurrent_delete_succeeds() {
    let world = basalt_fixture::requests::locked();
    world.delay_requests(Duration::from_millis(2));
    let mut deleted = 0;
    for attempt in 0..200 {
        let id = put(&world, &attempt.to_string(), &[("x-amz-object-lock-legal-hold", "ON")], b"");
        let version = format!("/bucket/{attempt}?versionId={id}");
        // With a deleted head, the release takes several more steps after its commit.
        remove(&world, &attempt.to_string(), &put(&world, &attempt.to_string(), &[], b""));
        let release = b"<LegalHold><Status>OFF</Status></LegalHold>";
        let releasing = world.begin("PUT", &format!("{version}&legal-hold"), &[], release);
        world.simulation.run_for(Duration::from_micros(100 * attempt));
        deleted += u32::from(world.ask("DELETE", &version, &[], b"").status == 204);
        assert_eq!(world.end(releasing).status, 200, "attempt {attempt}");
    }
    assert!(deleted > 0);
}

#[test]
fn a_delete_is_repeated_while_a_partition_may_hide_another_sender() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, REMOVALS);
    let contested = Ownership::by_role(async || Role::Contested);
    here.server().replicator().start(&Runner::new(here.runtime.clone()), contested);
    here.simulation.run_for(Duration::from_secs(36 * 60));
    set_clock(here, -36 * MINUTE_MS);
    let duplicate = Rc::new(RefCell::new(None));
    here.connect_to({
        let (sites, duplicate) = (Rc::downgrade(&sites), Rc::clone(&duplicate));
        move |request| {
            if request.method == "PUT" {
                duplicate.replace(Some(request.clone()));
            }
            sites.upgrade()?.answer(request)
        }
    });
    let id = put(here, "key", &[], b"data");
    sites.pass(5);
    remove(here, "key", &id);
    sites.pass(5);
    // The other sender's transfer ends after the delete.
    deliver(there, duplicate.borrow().as_ref().unwrap());
    assert_eq!(status(there, "key"), "REPLICA");
    set_clock(here, 0);
    set_clock(there, 36 * MINUTE_MS);
    sites.pass(5);
    set_clock(there, 0);
    assert_eq!(there.ask("GET", "/bucket/key", &[], b"").status, 404);
}
