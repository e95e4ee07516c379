//! Drives and pools that disagree about a key or a bucket.

use super::{BUCKET, Fixture, KEY, META, run, try_run};
use crate::format::HEALING_PATH;
use crate::testing::{Health, Put, layout};
use crate::{DriveId, Error, Object, RetentionMode, TierObject};

fn tagged(value: &str) -> Put {
    Put { time_ns: Some(5), tags: vec![("tag".into(), value.into())], ..Put::new("data") }
}

#[test]
fn each_kind_of_version_has_its_quorum() {
    let tier = Some(TierObject { tier: "COLD".into(), name: "a".into(), version: String::new() });
    for (width, parity, put, quorum) in [
        (4, 2, Put::new("data"), 2),
        (4, 1, Put::new("data"), 3),
        (16, 4, Put::new("data"), 12),
        (8, 2, Put::new(""), 4),
        (8, 2, Put::marker(), 4),
        (5, 1, Put::marker(), 3),
        (8, 2, Put { tier: tier.clone(), ..Put::new("data") }, 5),
        (8, 4, Put { tier, ..Put::new("data") }, 4),
    ] {
        for drives in 1..=width {
            let mut fixture = Fixture::one_set(width);
            fixture.put_on(0..drives, Put { parity: Some(parity), ..put.clone() });
            let object = fixture.lookup().unwrap();
            assert_eq!(object.versions.len(), usize::from(drives >= quorum), "{drives}: {put:?}");
            let is_obsolete = width - drives > width / 2 && put.tier.is_none();
            assert_eq!(object.doubt.is_some(), drives < quorum && !is_obsolete);
            assert_eq!(object.has_stale_files, is_obsolete);
            assert_eq!(object.is_degraded, (quorum..width).contains(&drives));
            assert_eq!(object.files.len(), usize::from(drives));
        }
    }
}

#[test]
fn shards_of_one_version_under_several_times_are_all_doubtful() {
    for (width, parity, splits) in [(16, 4, vec![0..9, 9..16]), (8, 4, vec![0..3, 3..6, 6..8])] {
        let mut fixture = Fixture::one_set(width);
        for positions in splits {
            let (parity, data_directory) = (Some(parity), Some([7; 16]));
            fixture.put_on(positions, Put { parity, data_directory, ..Put::new("data") });
        }
        let object = fixture.lookup().unwrap();
        assert!(object.doubt.is_some() && !object.has_stale_files);
        assert_eq!(
            std::collections::BTreeSet::from_iter(object.doubted_drives).len(),
            usize::from(width)
        );
    }
}

#[test]
fn a_copy_onto_itself_that_reached_one_drive_leaves_no_doubt() {
    let mut fixture = Fixture::one_set(16);
    for positions in [0..16, 0..1] {
        let (parity, data_directory) = (Some(4), Some([7; 16]));
        fixture.put_on(positions, Put { parity, data_directory, ..Put::new("data") });
    }
    let object = fixture.lookup().unwrap();
    assert_eq!((object.versions.len(), object.doubt, object.has_stale_files), (1, None, true));
}

#[test]
fn the_later_null_version_wins_if_it_has_a_quorum() {
    for (drives, served) in [(1, "old"), (2, "new"), (3, "new")] {
        let mut fixture = Fixture::one_set(4);
        fixture.put(Put::new("old"));
        fixture.put_on(0..drives, Put::new("new"));
        assert_eq!(fixture.get(), Ok(Some(served.into())));
        let object = fixture.lookup().unwrap();
        assert_eq!(
            (object.versions.len(), object.doubt, object.has_stale_files),
            (1, None, drives == 1)
        );
    }
}

#[test]
fn a_drive_that_missed_a_deletion_does_not_undo_it() {
    let mut fixture = Fixture::one_set(4);
    fixture.put(Put::new("kept").versioned());
    let id = fixture.put(Put::new("deleted").versioned()).id;
    for position in 1..4 {
        fixture.generator.remove(DriveId { set: 0, position }, BUCKET, KEY, id);
    }
    assert_eq!(fixture.get(), Ok(Some("kept".into())));
    fixture.set_health([1], Health::Offline);
    assert!(matches!(fixture.get(), Err(Error::Unavailable(_))));
}

#[test]
fn only_sound_drives_prove_that_a_version_is_gone() {
    let spoilers: [fn(&Fixture); 3] = [
        |fixture| fixture.set_health([1], Health::Blank),
        |fixture| fixture.files(1).write(HEALING_PATH, ""),
        |fixture| assert!(fixture.files(1).corrupt(META, 40)),
    ];
    for spoil in spoilers {
        let mut fixture = Fixture::one_set(4);
        fixture.put(Put::new("kept").versioned());
        fixture.put_on(0..1, Put::new("remains").versioned());
        spoil(&fixture);
        let object = run(fixture.deployment.inspect(BUCKET, KEY.as_bytes())).unwrap();
        assert!(object.doubt.is_some() && object.doubted_drives[0].position == 0);
    }
}

#[test]
fn each_drive_is_read_from_its_own_data_directory() {
    let mut fixture = Fixture::one_set(4);
    fixture.generator.inline_limit = 0;
    for position in 0..4 {
        fixture.put_on(position..position + 1, tagged("a"));
    }
    assert_eq!(fixture.get(), Ok(Some("data".into())));
    let files = fixture.lookup().unwrap().files;
    assert_ne!(files[0].1.data, files[1].1.data);
}

#[test]
fn changes_in_place_go_by_majority_then_time_then_the_stricter_lock() {
    let at = |time| tagged("a").header("X-Minio-Internal-tagging-timestamp", time);
    let locked = |mode, until| Put { retention: Some((mode, until)), ..tagged("a") };
    let older = Put { tags: Vec::new(), legal_hold: Some(true), ..at("2020-01-01T00:00:00Z") };
    for (winner, drives, loser) in [
        (tagged("z"), 3, at("2021-01-01T00:00:00Z")),
        (at("2021-01-01T00:00:00Z"), 2, older),
        (Put { legal_hold: Some(true), ..tagged("a") }, 2, tagged("z")),
        (locked(RetentionMode::Compliance, 1), 2, locked(RetentionMode::Governance, 2)),
        (locked(RetentionMode::Governance, 2), 2, locked(RetentionMode::Governance, 1)),
    ] {
        for positions in [0..drives, 4 - drives..4] {
            let mut fixture = Fixture::one_set(4);
            fixture.put(loser.clone());
            fixture.put_on(positions, winner.clone());
            let found = fixture.current();
            assert_eq!((&found.tags, found.retention), (&winner.tags, winner.retention));
        }
    }
}

#[test]
fn a_set_serves_without_as_many_drives_as_it_has_parity() {
    for (width, parity) in [(2, 1), (4, 2), (5, 2), (16, 4)] {
        for health in [Health::Offline, Health::Blank] {
            let mut fixture = Fixture::one_set(width);
            fixture.put(Put::new("data"));
            fixture.set_health(0..parity, health);
            assert_eq!(fixture.get(), Ok(Some("data".into())));
            assert_eq!(fixture.lookup().unwrap().is_complete, health == Health::Blank);
            assert_eq!(run(fixture.deployment.read_whole(BUCKET, b"absent")), Ok(None));
            for position in parity..width {
                fixture.set_health([position], health);
                let is_temporary = matches!(fixture.get().unwrap_err(), Error::Unavailable(_));
                assert_eq!(is_temporary, health == Health::Offline);
            }
        }
    }
}

#[test]
fn unreadable_metadata_is_never_absence() {
    let (major_version, index) = (4, 40);
    for offset in [major_version, index] {
        let mut fixture = Fixture::one_set(4);
        fixture.put(Put::new("data"));
        for position in 0..4 {
            assert!(fixture.files(position).corrupt(META, offset));
            match fixture.lookup() {
                Ok(object) if position < 2 => {
                    assert_eq!(fixture.get(), Ok(Some("data".into())));
                    assert_eq!(object.doubt.is_some(), offset == major_version);
                }
                Err(Error::Unsupported(_)) if position >= 2 => assert_eq!(offset, major_version),
                Err(Error::Damaged(_)) if position >= 2 => assert_eq!(offset, index),
                other => panic!("{other:?}"),
            }
        }
        let files = || run(fixture.deployment.files_of(BUCKET, KEY.as_bytes()));
        assert_eq!(files().unwrap().len(), 4);
        fixture.set_health([0], Health::Offline);
        assert!(matches!(files(), Err(Error::Unavailable(_))));
    }
}

#[test]
fn a_healing_drive_votes_only_for_what_it_has() {
    let mut fixture = Fixture::one_set(4);
    (2..4).for_each(|position| fixture.files(position).write(HEALING_PATH, ""));
    fixture.put_on(0..1, tagged("a"));
    assert!(matches!(fixture.get(), Err(Error::Damaged(_))));
    fixture.put(Put { time_ns: Some(1), ..Put::new("older").versioned() });
    assert!(matches!(fixture.get(), Err(Error::Damaged(_))));
    fixture.put_on(3..4, tagged("a"));
    assert_eq!(fixture.get(), Ok(Some("data".into())));
}

#[test]
fn hidden_versions_are_not_current() {
    let mut fixture = Fixture::one_set(4);
    fixture.put(Put::new("data").versioned());
    fixture.put(Put::marker().header("x-minio-internal-free-version", ""));
    fixture.put(Put::new("x").versioned().header("x-minio-internal-purgestatus", "arn=FAILED;"));
    assert_eq!(fixture.get(), Ok(Some("data".into())));
    let hidden = fixture.lookup().unwrap().hidden;
    assert_eq!(hidden[0].replication.pending_deletes, ["arn"]);
    assert!(hidden[1].is_free_version());
}

#[test]
fn pools_are_joined_by_version_id() {
    let mut fixture = Fixture::new(layout(&[(2, 4), (3, 6)]));
    let moved = Put { id: Some([1; 16]), time_ns: Some(1), ..Put::new("in both") };
    fixture.put(moved.clone());
    fixture.put(Put { pool: 1, ..moved });
    fixture.put(Put::new("old"));
    fixture.put(Put { pool: 1, ..Put::new("new") });
    assert_eq!(fixture.get(), Ok(Some("new".into())));
    let marker = fixture.put(Put::marker());
    let object = fixture.lookup().unwrap();
    assert!(object.versions.iter().map(|it| it.id).eq([marker.id, None, Some([1; 16])]));
    assert_eq!((object.files.len(), fixture.get()), (10, Ok(None)));
    for drive in fixture.deployment.drives_of(marker.set) {
        fixture.drives.set_health(drive, Health::Offline);
    }
    assert!(matches!(fixture.get(), Err(Error::Unavailable(_))));
    fixture.deployment = fixture.deployment.without_pools(&[0]);
    assert_eq!(fixture.get(), Ok(Some("new".into())));
}

/// Random partial writes, read without each subset of the drives.
#[test]
fn the_versions_do_not_depend_on_which_drives_reply() {
    let summary = |object: Object| {
        Vec::from_iter(object.versions.into_iter().map(|it| (it.id, it.time_ns, it.tags)))
    };
    let mut answered = 0;
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        let width = random.u8(4..=6);
        let mut fixture = Fixture::one_set(width);
        for _ in 0..random.u8(1..5) {
            let (kind, first) = (random.u8(0..4), random.u8(0..width));
            let put = Put {
                id: (kind > 1).then_some([kind; 16]),
                time_ns: Some(kind.into()),
                parity: Some(usize::from(width / 2 - kind % 2)),
                ..if kind == 3 { Put::marker() } else { tagged(&random.u8(0..3).to_string()) }
            };
            fixture.put_on(if random.bool() { first..width } else { 0..first + 1 }, put);
        }
        for position in 0..width {
            match random.u8(0..12) {
                0 => _ = fixture.files(position).corrupt(META, 40),
                1 => _ = fixture.files(position).remove_tree(""),
                2 | 3 => fixture.files(position).write(HEALING_PATH, ""),
                _ => {}
            }
        }
        let complete = fixture.lookup().map(summary).ok();
        for (subset, health) in
            (1..1_u8 << width).flat_map(|it| [(it, Health::Offline), (it, Health::Hung)])
        {
            // Half a set serves, although the other half may have an unacknowledged write.
            if health == Health::Offline && 2 * subset.count_ones() == u32::from(width) {
                continue;
            }
            fixture.set_health(0..width, Health::Online);
            fixture.set_health((0..width).filter(|position| subset >> position & 1 == 1), health);
            match try_run(fixture.deployment.lookup(BUCKET, KEY.as_bytes())) {
                None | Some(Err(Error::Unavailable(_))) => {}
                Some(found) => {
                    assert_eq!(found.map(summary).ok(), complete, "seed {seed} without {subset:b}");
                    answered += 1;
                }
            }
        }
    }
    assert!(answered > 1000, "{answered}");
}

#[test]
fn a_bucket_needs_half_the_drives_of_a_set() {
    let fixture = Fixture::new(layout(&[(2, 4)]));
    for (name, drives) in [("half", 2), ("deleted", 1), ("lost+found", 4)] {
        (0..drives).for_each(|position| fixture.files(position).create_dir(name));
    }
    (0..4).for_each(|position| fixture.files(position).write("basalt.data", ""));
    assert_eq!(run(fixture.deployment.buckets()).unwrap(), [BUCKET, "half"]);
    fixture.set_health([1], Health::Offline);
    assert!(matches!(run(fixture.deployment.buckets()), Err(Error::Unavailable(_))));
}
