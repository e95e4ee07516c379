//! What listings cost after deletes, and which uploads they show.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_minio::testing::Put;
use basalt_store::testing::minio::{list_all, list_all_versions, read};
use basalt_store::{Condition, Deletion, List, ListUploads, ListedUpload, PartName};
use bytes::Bytes;

use super::{PLAIN, TakenOver, VERSIONED, content, run};

impl TakenOver {
    /// Writes `count` keys as MinIO, and deletes them through Basalt.
    async fn come_and_go(&mut self, bucket: &str, count: usize, key: impl Fn(usize) -> String) {
        for number in 0..count {
            self.minio.put(bucket, key(number), &Put::new("a"));
        }
        for number in 0..count {
            self.store.objects().delete(bucket, &Deletion::of(key(number).into())).await.unwrap();
        }
    }

    /// The requests to Basalt's drives that `work` makes once the background work has ended.
    async fn cost(&self, work: impl Future<Output = ()>) -> usize {
        self.store.runtime().sleep(Duration::from_secs(5)).await;
        self.store.test_mailbox().requests.take();
        work.await;
        self.store.test_mailbox().requests.take().into_values().sum()
    }

    async fn names(&self, bucket: &str, delimiter: Option<&'static str>) -> Vec<String> {
        let entries = list_all(&self.store, bucket, delimiter, 2).await.unwrap();
        entries.into_iter().map(|(name, _)| name).collect()
    }
}

#[test]
#[ignore = "slow"]
fn only_the_first_listing_scans_the_files_of_deleted_keys() {
    let layouts: [fn(usize) -> String; 3] =
        [|n| format!("m{n:03}"), |n| format!("m/{n:03}"), |n| format!("m{n:03}/key")];
    for (key, delimiter) in layouts.into_iter().flat_map(|key| [(key, None), (key, Some("/"))]) {
        run(async move |mut test| {
            for live in ["a", "z"] {
                test.minio.put(PLAIN, live, &Put::new("a"));
            }
            test.come_and_go(PLAIN, 300, key).await;
            let list = async || assert_eq!(test.names(PLAIN, delimiter).await, ["a", "z"]);
            let (first, second) = (test.cost(list()).await, test.cost(list()).await);
            assert!(first > 600 && second < 100, "{first} and {second} requests");
            assert_eq!(list_all_versions(&test.store, PLAIN, 1).await.unwrap().len(), 2);
            test.convert().await;
            assert!(test.cost(list()).await < 100);
        });
    }
}

#[test]
#[ignore = "slow"]
fn deleting_an_emptied_bucket_does_not_read_every_deleted_key() {
    run(async |mut test| {
        test.come_and_go(PLAIN, 1_510, |number| format!("key {number:04}")).await;
        let delete = async { test.store.buckets().delete(PLAIN).await.unwrap() };
        let cost = test.cost(delete).await;
        assert!(cost < 500, "{cost} requests");
    });
}

#[test]
fn a_key_among_deleted_ones_is_never_skipped() {
    run(async |mut test| {
        let marker = test.minio.put(VERSIONED, "m/100 hidden", &Put::marker());
        test.minio.put(VERSIONED, "m/150 damaged", &Put::new("a"));
        let damage = |test: &TakenOver| {
            (0..4).for_each(|at| {
                assert!(test.drive(at).corrupt("versioned/m/150 damaged/xl.meta", 40))
            });
        };
        damage(&test);
        test.come_and_go(VERSIONED, 250, |number| format!("m/{number:03}")).await;
        for delimiter in [None, Some("/")] {
            test.cost(async { assert!(test.names(VERSIONED, delimiter).await.is_empty()) }).await;
        }
        damage(&test);
        assert_eq!(test.names(VERSIONED, None).await, ["m/150 damaged"]);
        assert_eq!(test.names(VERSIONED, Some("/")).await, ["m/"]);
        let versions = list_all_versions(&test.store, VERSIONED, 100).await.unwrap();
        assert!(versions.len() == 502 && versions.iter().any(|one| one.1 == marker.id_text()));
    });
}

#[test]
fn a_page_ends_early_on_slow_drives_and_the_listing_still_finds_everything() {
    for delimiter in [None, Some("/")] {
        run(async move |mut test| {
            for number in 0..600 {
                test.minio.put(VERSIONED, format!("m/{number:03}"), &Put::marker());
            }
            test.minio.put(VERSIONED, "m/live", &Put::new("a"));
            test.store.test_mailbox().way.set(Duration::from_secs(3));
            let (bucket, prefix) = (VERSIONED.to_owned(), Bytes::new());
            let list = List {
                bucket,
                prefix,
                delimiter: delimiter.map(Bytes::from),
                after: None,
                limit: 2,
            };
            let page = test.store.lister().list(list).await.unwrap();
            assert!(page.entries.is_empty() && page.next.is_some());
            let expected = if delimiter.is_some() { "m/" } else { "m/live" };
            assert_eq!(test.names(VERSIONED, delimiter).await, [expected]);
        });
    }
}

#[test]
fn an_upload_of_minio_is_found_by_its_key_and_completed_at_each_stage() {
    run(async |mut test| {
        let keys = ["before", "during", "after"];
        for key in keys {
            test.minio.put(PLAIN, key, &Put::new("old"));
            test.minio.upload(PLAIN, key, &Put::multipart(vec![(1, content(20_000))]));
        }
        for key in keys {
            match key {
                "during" => test.store.minio().start_conversion(None).await.unwrap(),
                "after" => test.convert().await,
                _ => {}
            }
            let (uploads, name) = (test.store.uploads(), &Bytes::from(key));
            let listed = async |prefix: &'static str| {
                let (bucket, prefix) = (PLAIN.to_owned(), Bytes::from(prefix));
                let list = ListUploads { bucket, prefix, delimiter: None, after: None, limit: 9 };
                let ids =
                    uploads.list(list).await.unwrap().entries.into_iter().map(|one| match one {
                        ListedUpload::Upload(upload) => upload.id,
                        ListedUpload::CommonPrefix(_) => unreachable!("there is no delimiter"),
                    });
                ids.collect::<Vec<_>>()
            };
            let ids = listed(key).await;
            assert_eq!((ids.len(), &listed("").await), (1, &ids));
            let parts = uploads.list_parts(PLAIN, name, &ids[0], 0, 9).await.unwrap().parts;
            let named =
                [PartName { number: 1, etag: parts[0].etag.to_string(), checksums: vec![] }];
            let checks = Default::default();
            uploads.complete(PLAIN, name, &ids[0], &named, Condition::None, &checks).await.unwrap();
            assert!(read(&test.store, PLAIN, key, None).await.unwrap().1 == content(20_000));
            assert!(listed(key).await.is_empty());
        }
    });
}
