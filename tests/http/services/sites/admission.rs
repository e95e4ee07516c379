//! Tests that site replication grants no unintended access.

use basalt_fixture::admin::Signer;
use basalt_iam::identity::{Membership, Site};
use serde_json::json;

use super::{ANN, KEY, ROOTS, Sites};

const EXCHANGE: (&str, &str) = ("POST", "site-replication/basalt-1/exchange");

/// By which one site signs at another.
fn credentials(sites: &Sites, of: usize, at: usize) -> Signer {
    let world = &sites.worlds[of];
    let identities = world.server().identities().clone();
    let (own, others) = world.simulation.block_on(&world.runtime, async move {
        (
            identities.read::<Membership>(Membership::OWN).await,
            identities.list_decrypted::<Site>().await,
        )
    });
    let mut others = others.expect("all is well").into_iter();
    let (_, site) = others.find(|(_, site)| site.address.name == format!("s{at}")).expect("known");
    let access_key = own.expect("all is well").expect("it is a site").access_key();
    (access_key.leak(), site.secret.reveal().to_owned().leak())
}

fn with_ann(count: usize) -> Sites {
    let sites = Sites::joined(count);
    sites.put_writer(0, ANN);
    sites.settle();
    assert_eq!(sites.let_in(ANN), vec![true; count]);
    sites
}

#[test]
#[ignore = "slow"]
fn a_later_change_at_another_site_restores_no_removed_user_or_permission() {
    let sites = with_ann(3);
    let (bob, cat) = (("bob", "secret-of-bob"), ("cat", "secret-of-cat"));
    sites.put_writer(0, bob);
    sites.put_writer(0, cat);
    sites.settle();
    let renewed = ["ann", "bob", "cat"].map(|name| (name, "a-later-secret"));
    sites.apart(|| {
        sites.call(0, "DELETE", "remove-user?accessKey=ann").is_done();
        sites.map(0, "detach", "readwrite", "bob");
        sites.call(0, "PUT", "set-user-status?accessKey=cat&status=disabled").is_done();
        sites.settle();
        renewed.iter().for_each(|user| sites.put_user(1, *user));
    });
    for who in [ANN, bob, cat].into_iter().chain(renewed) {
        assert_eq!(sites.let_in(who), [false; 3], "{who:?}");
    }
    sites.map(2, "attach", "readwrite", "bob");
    sites.settle();
    assert_eq!(sites.let_in(renewed[1]), [true; 3]);
}

#[test]
fn the_next_user_of_a_name_inherits_nothing_from_another_site() {
    let sites = with_ann(2);
    let next = ("ann", "of-the-next-ann");
    sites.apart(|| {
        sites.put_key(1, "ann", KEY);
        sites.map(1, "attach", "consoleAdmin", "ann");
        // No round sees the name unused.
        sites.is_stopped[0].set(true);
        sites.call(0, "DELETE", "remove-user?accessKey=ann").is_done();
        sites.put_writer(0, next);
        sites.is_stopped[0].set(false);
    });
    assert_eq!([next, ANN, KEY].map(|who| sites.let_in(who)), [[true; 2], [false; 2], [false; 2]]);
    for site in 0..2 {
        let response = sites.call(site, "GET", "user-info?accessKey=ann");
        assert_eq!(response.document["policyName"], "readwrite");
    }
}

#[test]
fn no_replicated_identity_becomes_root_of_another_site() {
    let sites = Sites::joined(2);
    let (namesake, of_root) = ((ROOTS[1].0, "not-that-of-root"), ("key-of-root", "secret-of-key"));
    sites.put_writer(0, namesake);
    sites.put_key(0, namesake.0, KEY);
    sites.put_key(0, ROOTS[0].0, of_root);
    sites.put_writer(0, ANN);
    sites.settle();
    assert_eq!([namesake, KEY, of_root].map(|who| sites.let_in(who)), [[true, false]; 3]);
    assert_eq!([ROOTS[1], ANN].map(|who| sites.let_in(who)), [[false, true], [true, true]]);
}

#[test]
fn only_site_credentials_may_sync_and_they_allow_no_administration() {
    let sites = with_ann(2);
    let site = credentials(&sites, 0, 1);
    let (question, _) = sites.heard.take().pop().expect("they ask each other");
    sites.map(1, "attach", "consoleAdmin", "ann");
    for who in [ANN, ROOTS[1]] {
        sites.call_as(1, who, EXCHANGE, &question).is(403, "AccessDenied");
    }
    sites.call_as(1, site, EXCHANGE, br#"{"removed": [], "page": 0}"#).is(403, "AccessDenied");
    let key = basalt_encoding::admin::encryption::encrypt_admin_body_fast(site.1, b"{}");
    sites.call_as(1, site, ("PUT", "add-service-account"), &key).is(403, "AccessDenied");
    sites.call_as(1, site, ("GET", "list-users"), b"").is(403, "AccessDenied");
    assert_eq!(sites.worlds[1].ask_as(site, "PUT", "/bucket", &[], b"").status, 403);
}

#[test]
fn secrets_are_never_sent_or_stored_in_plaintext_and_replayed_replies_are_ignored() {
    let sites = with_ann(2);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    let heard = sites.heard.take();
    let mut seen: Vec<u8> = heard.iter().flat_map(|both| [&both.0[..], &both.1].concat()).collect();
    let (world, store) = (&sites.worlds[0], sites.worlds[0].store.clone());
    let kept = async move {
        [store.values().list("site").await, store.values().list("remote-target/").await]
    };
    let kept = world.simulation.block_on(&world.runtime, kept).map(|kept| kept.expect("read"));
    seen.extend(kept.concat().into_iter().flat_map(|(_, bytes)| bytes));
    for path in ["site-replication/info", "site-replication/status", "list-remote-targets"] {
        seen.extend(sites.call(0, "GET", path).document.to_string().bytes());
    }
    let seen = String::from_utf8_lossy(&seen);
    for secret in [ANN.1, ROOTS[0].1, ROOTS[1].1, credentials(&sites, 0, 1).1] {
        assert!(!seen.contains(secret), "{secret}");
    }
    let late = heard.into_iter().map(|(_, answer)| answer).max_by_key(Vec::len);
    sites.forged.replace(late);
    let status = sites.call(0, "GET", "site-replication/status").document;
    let other = sites.worlds[1].store.sets().deployment().to_string();
    assert_eq!(status["Metrics"]["replMetrics"][other]["isOnline"], false);
}

#[test]
fn a_removed_site_is_also_refused_by_a_site_that_missed_the_removal() {
    let sites = Sites::joined(3);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    sites.settle();
    let keys = [0, 1].map(|at| credentials(&sites, 2, at));
    let lists = |at: usize| sites.worlds[at].ask_as(keys[at], "GET", "/bucket", &[], b"").status;
    assert_eq!([lists(0), lists(1)], [200; 2]);
    sites.cut_off.replace([1, 2].into());
    let response = sites.remove(0, &json!({"sites": ["s2"]}));
    assert!(response.document["errorDetail"].to_string().contains("s1"), "{response:?}");
    assert_eq!(lists(0), 403);
    sites.cut_off.replace([2].into());
    sites.settle();
    sites.cut_off.take();
    sites.put_writer(2, ANN);
    assert_eq!(sites.s3(2, "PUT", "/bucket/key", b"").status, 200);
    sites.settle();
    assert_eq!((lists(1), sites.let_in(ANN)), (403, vec![false, false, true]));
    assert_eq!(sites.s3(1, "GET", "/bucket/key", b"").status, 404);
    assert_eq!(sites.names(1), ["s0".to_owned(), "s1".to_owned()].into());
    let response = sites.add(0, &[0, 1, 2]);
    assert!(response.document["Message"].to_string().contains("removed while"), "{response:?}");
}

#[test]
fn a_user_gets_no_access_at_another_site_before_its_deny_policy_arrives() {
    let sites = Sites::joined(2);
    let denial = br#"{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "*"}]}"#;
    let add_denial =
        || sites.call_as(0, ROOTS[0], ("PUT", "add-canned-policy?name=denial"), denial).is_done();
    sites.is_stopped[0].set(true);
    add_denial();
    sites.put_writer(0, ANN);
    sites.map(0, "attach", "denial", "ann");
    // As for a round that has gone by the policies before it was made.
    let (world, store) = (&sites.worlds[0], sites.worlds[0].store.clone());
    world.simulation.block_on(&world.runtime, async move {
        let before = store.values().get_for_update("policy/denial").await.expect("all is well");
        store.values().update(before, None).await.expect("nobody else");
    });
    sites.is_stopped[0].set(false);
    sites.settle();
    assert!(!sites.let_in(ANN)[1]);
    add_denial();
    sites.settle();
    assert_eq!(sites.let_in(ANN), [true; 2]);
}

#[test]
fn a_site_applies_removals_while_one_of_its_own_groups_is_unreadable() {
    let sites = with_ann(2);
    let (world, store) = (&sites.worlds[1], sites.worlds[1].store.clone());
    let identities = world.server().identities().clone();
    world.simulation.block_on(&world.runtime, async move {
        let before = store.values().get_for_update("group/unreadable").await.expect("all is well");
        store.values().update(before, Some("no document".into())).await.expect("nobody else");
        identities.publish().await.expect("all is well");
    });
    sites.call(0, "DELETE", "remove-user?accessKey=ann").is_done();
    sites.settle();
    assert_eq!(sites.let_in(ANN), [false; 2]);
}

#[test]
fn a_user_from_a_newly_added_site_does_not_replace_one_of_the_same_name() {
    let sites = Sites::new(3);
    let namesake = ("ann", "of-the-newcomer");
    sites.put_writer(1, ANN);
    sites.add(0, &[0, 1]).is_done();
    sites.settle();
    sites.put_writer(2, namesake);
    sites.add(0, &[0, 1, 2]).is_done();
    sites.settle();
    assert_eq!([ANN, namesake].map(|who| sites.let_in(who)), [[true; 3], [false; 3]]);
}
