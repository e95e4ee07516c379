//! The report of a check.

use basalt_admin::minio_import::{self, Error, Report};
use basalt_cluster::takeover::space::FileSystemShare;
use basalt_engine::sim::Simulation;
use basalt_minio::testing::{Encryption, Generator, Health, Put, keys, layout};
use basalt_minio::{Deployment, DriveId, Keys, TierObject};

use super::{Minio, items, setup};

fn check(minio: Deployment, free_bytes: u64) -> Result<Report, Error> {
    let simulation = Simulation::new(1);
    let share = FileSystemShare { total_bytes: free_bytes + (100 << 20), free_bytes };
    let (runtime, free) = (simulation.group(), [(DriveId { set: 0, position: 0 }, share)]);
    simulation.block_on(&runtime.clone(), async move {
        minio_import::check(&runtime.into(), &minio, &setup(), &free, &|_| ()).await
    })
}

#[test]
fn counts_objects_and_the_space_for_more_parity() {
    let Minio(mut generator) = Minio::new();
    for key in ["a", "a", "b"] {
        generator.put("data", key, &Put { parity: Some(1), ..Put::new(vec![0; 6000]).versioned() });
    }
    generator.put("data", "b", &Put::marker());
    let report = check(generator.deployment().0, 100 << 20).unwrap();
    let (objects, space) = (report.objects, report.space[0]);
    assert_eq!(
        (objects.keys, objects.versions, objects.delete_markers, objects.bytes),
        (2, 3, 1, 18_000)
    );
    assert_eq!((space.bytes_before, space.bytes_after), (6000, 9000));
    assert_eq!(report.time.small_sample.bytes, 18_000);
    assert!(!report.has_problems(), "{report}");
}

#[test]
fn the_space_must_cover_the_reserves_and_all_versions_of_the_largest_key() {
    let Minio(mut generator) = Minio::new();
    let is_short = |generator: &Generator, mib: u64| {
        check(generator.deployment().0, mib << 20).unwrap().has_problems()
    };
    assert!(is_short(&generator, 12) && !is_short(&generator, 22));
    for _ in 0..6 {
        generator.put("data", "key", &Put::new(vec![0; 2 << 20]).versioned());
    }
    assert!(is_short(&generator, 22) && !is_short(&generator, 30));
}

#[test]
fn a_stale_drive_is_no_problem_but_a_reason_to_heal() {
    let Minio(mut generator) = Minio::new();
    generator.put("data", "deleted", &Put { positions: Some(vec![0]), ..Put::new("content") });
    let report = check(generator.deployment().0, 1 << 30).unwrap();
    assert!(!report.has_problems() && report.to_string().contains("mc admin heal"), "{report}");
}

#[test]
fn reports_objects_and_uploads_that_cannot_be_imported() {
    let (layout, put) = (layout(&[(2, 4), (1, 4)]), || Put::new("content"));
    let mut generator = Generator::new(1, layout.clone(), keys());
    generator.bucket("data");
    generator.put("data", "sound", &put());
    generator.put("data", "encrypted", &Put { encryption: Some(Encryption::S3), pool: 1, ..put() });
    generator.put(
        "data",
        "remnant\n",
        &Put { positions: Some(vec![0, 1]), parity: Some(1), ..put() },
    );
    let tier = TierObject { tier: "GONE".into(), name: "name".into(), version: String::new() };
    generator.put("data", "tiered", &Put { tier: Some(tier), ..put() });
    generator.put("data", "damaged", &put());
    for files in generator.drives().values() {
        files.corrupt("data/damaged/xl.meta", 40);
    }
    for key in ["a", "b", "c", "d"] {
        generator.upload("data", key, &put());
    }
    generator.upload(
        "data",
        "e",
        &Put { encryption: Some(Encryption::Customer([1; 32])), ..put() },
    );

    let without_master_key = Keys::new("root", "password", Vec::new());
    let report =
        check(Deployment::new(layout, generator.deployment().1, without_master_key), 1 << 30)
            .unwrap();
    let (upload, objects) = report.problems.split_last().unwrap();
    assert_eq!(items(objects), ["data/damaged", "data/encrypted", "data/remnant\n", "data/tiered"]);
    assert!(upload.reason.contains("SSE-C") && report.objects.uploads == 5, "{report}");
    assert!(report.has_problems() && !report.is_refused(), "{report}");
    assert!(report.to_string().contains("data/remnant\\n: "), "{report}");
}

#[test]
fn offline_drives_are_neither_a_refusal_nor_an_empty_deployment() {
    let (minio, drives) = Minio::new().0.deployment();
    (1..4).for_each(|position| drives.set_health(DriveId { set: 0, position }, Health::Offline));
    assert!(matches!(check(minio, 0), Err(Error::Unavailable(_))));
}
