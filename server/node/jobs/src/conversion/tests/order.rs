//! Versions with equal times, also after release 0.2.0 has imported them in the order of their ids.

use basalt_engine::record::Record;
use basalt_engine::units::{Key, Keyspace};
use basalt_minio::testing::Put;
use basalt_sets::register::write::Write;
use basalt_store::testing::minio::{list_all_versions, read};

use super::{TakenOver, VERSIONED, name, run};

/// The numbers of the versions in the order of their writes. 0 is the null version.
const WRITES: [u8; 5] = [3, 0, 4, 1, 2];
const MARKER: u8 = 4;

/// Imports the first `count` versions as release 0.2.0 did.
async fn import_by_id(test: &TakenOver, count: usize) {
    let (minio, bucket) = (test.store.minio(), test.store.buckets().get(VERSIONED).await.unwrap());
    let mut versions =
        minio.deployment().unwrap().lookup(VERSIONED, b"key").await.unwrap().versions;
    versions.sort_by_key(|version| std::cmp::Reverse(version.id));
    let home = test.store.objects().route_when_open(VERSIONED, b"key").await.unwrap();
    let (registers, set) = (home.registers(), home.place.set);
    let key = Key::new(Keyspace::Objects, bucket.incarnation, b"key");
    for fields in &home.imported_fields(&bucket, &key, &versions).await.unwrap()[..count] {
        let read = registers.read_key(set, &key).await.unwrap();
        let is_null = fields.extension.external_id.is_none();
        registers.preserve_head(set, &key, &read, is_null).await.unwrap();
        let record = Record::encode(&home.following(&read, fields));
        registers.write_key(set, Write::shared(key.clone(), record, &read)).await.unwrap();
    }
}

#[test]
fn minios_order_holds_however_far_an_import_by_id_has_come() {
    for count in 0..=WRITES.len() {
        run(async move |mut test| {
            let mut written = Vec::new();
            for number in WRITES {
                let put = if number == MARKER { Put::marker() } else { Put::new(vec![number]) };
                let put = Put { id: (number > 0).then_some([number; 16]), time_ns: Some(5), ..put };
                written.insert(0, (number, test.minio.put(VERSIONED, "key", &put)));
            }
            import_by_id(&test, count).await;
            let assert_order = async || {
                let listed = list_all_versions(&test.store, VERSIONED, 2).await.unwrap();
                let ids = Vec::from_iter(listed.into_iter().map(|(_, id, _)| id));
                assert_eq!(
                    ids,
                    Vec::from_iter(written.iter().map(|(_, one)| one.id_text())),
                    "{count}"
                );
            };
            test.work(40, |status| !status.is_counting).await;
            assert_order().await;
            test.convert().await;
            assert_order().await;
            for (number, version) in &written {
                let current = read(&test.store, VERSIONED, "key", None).await.ok();
                let expected = (*number != MARKER).then(|| vec![*number].into());
                assert_eq!(current.map(|(_, body)| body), expected, "{count}");
                test.delete(VERSIONED, "key", name(version)).await;
            }
        });
    }
}
