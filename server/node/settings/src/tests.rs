//! Settings over simulated drives.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::seam::Spawn;
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::testing::{DRIVES, TestStore};

use super::*;

const NOW_MS: i64 = 1_700_000_000_000;

fn base_config(pairs: &[(&str, &str)]) -> Arc<BaseConfig> {
    Arc::new(BaseConfig::new(vec![usize::from(DRIVES)], Environment::of(pairs)))
}

#[test]
fn a_change_is_in_force_when_the_call_returns() {
    let world = TestStore::new(1, NOW_MS);
    let (store, runtime) = (world.store.clone(), world.runtime.clone());
    world.simulation.block_on(&world.runtime, async move {
        let seen = Rc::new(RefCell::new(Vec::new()));
        let heard = Rc::clone(&seen);
        let apply = move |now: DynamicConfig| heard.borrow_mut().push(now.parity[0].standard);
        let all = base_config(&[]);
        let wrapping = WrappingKeys::new([7; 32], Vec::new());
        let identities = Identities::new(
            store.clone(),
            "root",
            Rc::default(),
            wrapping,
            Arc::new(all.environment.clone()),
        );
        let settings = Settings::new(store, identities, all);
        runtime.spawn(follow_forever(settings.clone(), apply));
        settings.set("storage_class standard=EC:1").await.expect("possible");
        assert_eq!(*seen.borrow(), [1]);
        let refused = settings.set("storage_class standard=EC:3").await;
        assert!(matches!(refused, Err(Error::Refused(reason)) if reason.contains("at most 2")));
        settings.reset("storage_class").await.expect("known");
        assert_eq!(*seen.borrow(), [1, 2]);
        let history = settings.history().await.expect("read");
        let texts: Vec<&str> = history.iter().map(|past| &past.text[..]).collect();
        assert_eq!(texts, ["storage_class standard=EC:1"]);
        settings.restore(&history[0].id).await.expect("it is there");
        assert_eq!(*seen.borrow(), [1, 2, 1]);
        assert_eq!(settings.restore(&history[0].id).await, Err(Error::NoSuchPast));
        // An export of MinIO's says the same the second time: drives stay verified.
        settings.replace("heal bitrotscan=off").await.expect("possible");
        let history = settings.history().await.expect("read");
        settings.restore(&history[0].id).await.expect("it is there");
        assert_eq!(settings.stored().await, Ok(Stored::default()));
    });
}

#[test]
fn the_environment_wins() {
    let stored = Stored::default().with("storage_class standard=EC:1 rrs=EC:1").expect("known");
    let dynamic = |pairs: &[(&str, &str)]| base_config(pairs).consider(&stored);
    assert_eq!(dynamic(&[]).expect("possible").parity[0].standard, 1);
    let parity = dynamic(&[("MINIO_STORAGE_CLASS_STANDARD", "EC:2")]).expect("possible").parity[0];
    assert_eq!((parity.standard, parity.reduced_redundancy), (2, 1));
}

/// Who knows former root credentials reads no secret any more, and none is lost.
#[test]
fn secret_settings_survive_a_rotation_of_root_credentials() {
    let world = TestStore::new(2, NOW_MS).upgraded();
    let (store, all) = (world.store.clone(), base_config(&[]));
    let by = |first, former| {
        let wrapping = WrappingKeys::new(first, former);
        let identities = Identities::new(
            store.clone(),
            "root",
            Rc::default(),
            wrapping,
            Arc::new(all.environment.clone()),
        );
        (Settings::new(store.clone(), identities.clone(), Arc::clone(&all)), identities)
    };
    let (old, with_both_keys) = (by([7; 32], Vec::new()), by([8; 32], vec![[7; 32]]));
    let (new, old_again) = (by([8; 32], Vec::new()), by([7; 32], Vec::new()));
    world.simulation.block_on(&world.runtime, async move {
        old.0.set("identity_ldap lookup_bind_password=word").await.expect("possible");
        with_both_keys.1.clone().renew_keys_at_start().await;
        let password = |stored: &Stored| {
            stored.get("identity_ldap", "lookup_bind_password").map(str::to_owned)
        };
        assert_eq!(password(&new.0.opened().await.expect("read")).as_deref(), Some("word"));
        assert!(old_again.0.opened().await.is_err());
        assert_eq!(password(&old_again.0.stored().await.expect("read")), None);
        // The history has gone along.
        new.0.reset("identity_ldap").await.expect("known");
        let history = new.0.history().await.expect("read");
        assert_eq!(history[0].text, "identity_ldap");
        let kept = new.0.store.values().list(HISTORY).await.expect("read");
        assert!(!String::from_utf8_lossy(&kept[0].1).contains("=word"));
        new.0.restore(&history[0].id).await.expect("it is there");
        assert_eq!(password(&new.0.opened().await.expect("read")).as_deref(), Some("word"));
    });
}

#[test]
fn an_invalid_item_keeps_its_previous_value_and_the_others_apply() {
    let stored = |text| Stored::default().with(text).expect("known");
    let previous =
        stored("storage_class standard=EC:2 rrs=EC:2\naudit_webhook:a endpoint=http://a");
    let now = stored(
        "storage_class standard=EC:3 rrs=EC:1\napi requests_max=5\n\
         audit_webhook:a endpoint=ftp://a batch_size=2\naudit_webhook:b endpoint=http://b",
    );
    let usable = base_config(&[]).usable(&now, &previous).expect("the previous ones are valid");
    assert_eq!(
        Vec::from_iter(usable.rejected.keys()),
        ["audit_webhook:a", "storage_class standard"]
    );
    let expected = stored(
        "storage_class standard=EC:2 rrs=EC:1\napi requests_max=5\n\
         audit_webhook:a endpoint=http://a\naudit_webhook:b endpoint=http://b",
    );
    assert_eq!(Ok(usable.config), base_config(&[]).consider(&expected));
}
