use basalt_admin::calls::archive;
use basalt_fixture::admin::{ROOT, answer, ask};
use basalt_fixture::world::{World, world};
use basalt_s3::testing::ALICE;
use serde_json::{Value, json};

fn export(world: &World, query: &str) -> Vec<(String, Vec<u8>)> {
    let response = answer(world, ROOT, ("GET", &format!("export-bucket-metadata{query}")), b"");
    assert_eq!((response.status, response.header("content-type")), (200, "application/zip"));
    archive::read(&response.body, |_| true, 1 << 20).expect("a zip")
}

fn import(world: &World, query: &str, archive: &[u8]) -> Value {
    let call = ("PUT", &*format!("import-bucket-metadata{query}"));
    let response = answer(world, ROOT, call, archive);
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice::<Value>(&response.body).expect("JSON")["buckets"].clone()
}

const VERSIONING: &[u8] = b"<VersioningConfiguration><Status>Enabled</Status>\
    <ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes></VersioningConfiguration>";
const TAGS: &[u8] =
    b"<Tagging><TagSet><Tag><Key>team</Key><Value>lake</Value></Tag></TagSet></Tagging>";
const CORS: &[u8] = b"<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>\
    <AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>";
const POLICY: &[u8] = br#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",
    "Action":["s3:GetObject"],"Resource":["arn:aws:s3:::lake/*"]}]}"#;

#[test]
fn bucket_metadata_is_exported_and_imported_on_another_server() {
    let (from, to) = (world(), world());
    assert_eq!(from.ask("PUT", "/lake", &[], b"").status, 200);
    let parts = [("versioning", VERSIONING), ("tagging", TAGS), ("cors", CORS), ("policy", POLICY)];
    for (name, document) in parts {
        let put = from.ask("PUT", &format!("/lake?{name}"), &[], document);
        assert!(matches!(put.status, 200 | 204), "{put:?}");
    }
    let quota = br#"{"size":1000,"quotatype":"hard"}"#;
    let put = answer(&from, ROOT, ("PUT", "set-bucket-quota?bucket=lake"), quota);
    assert_eq!(put.status, 200);
    let all = export(&from, "");
    let names = |files: &[(String, Vec<u8>)]| -> Vec<String> {
        files.iter().map(|(path, _)| path.clone()).collect()
    };
    assert_eq!(names(&export(&from, "?bucket=bucket")), ["bucket/notification.xml"]);
    assert_eq!(
        names(&export(&from, "?bucket=lake")),
        [
            "lake/versioning.xml",
            "lake/quota.json",
            "lake/notification.xml",
            "lake/policy.json",
            "lake/tagging.xml",
            "lake/cors.xml"
        ]
    );
    let report = import(&to, "", &archive::write(all.clone()));
    for item in ["versioning", "policy", "tagging", "cors", "quota"] {
        assert_eq!(report["lake"][item], json!({"isSet": true}), "{report}");
    }
    assert_eq!(report["lake"]["lifecycle"], json!({"isSet": false}));
    let report = ask(&to, ROOT, "GET", "get-bucket-quota?bucket=lake").document;
    assert_eq!(report["size"], 1000);
    for (name, _) in parts {
        let target = format!("/lake?{name}");
        assert_eq!(
            to.ask("GET", &target, &[], b"").text(),
            from.ask("GET", &target, &[], b"").text()
        );
    }
    let absent = answer(&from, ROOT, ("GET", "export-bucket-metadata?bucket=none"), b"");
    assert_eq!(absent.status, 404);
}

#[test]
fn the_training_mark_is_kept_beside_other_settings_and_exported() {
    let (from, to) = (world().at_newest_level(), world().at_newest_level());
    let mark =
        |world: &World| ask(world, ROOT, "GET", "get-bucket-training?bucket=bucket").document;
    let set = |user, bucket: &str, document: &Value| {
        let call = format!("set-bucket-training?bucket={bucket}");
        answer(&from, user, ("PUT", &call), document.to_string().as_bytes()).status
    };
    let (off, on) = (json!({"enabled": false}), json!({"enabled": true, "dataShards": 4}));
    let too_few = json!({"enabled": true, "dataShards": 3});
    let refused =
        [set(ALICE, "bucket", &on), set(ROOT, "absent", &on), set(ROOT, "bucket", &too_few)];
    assert_eq!((refused, mark(&from)), ([403, 404, 400], off.clone()));
    assert_eq!(set(ROOT, "bucket", &on), 200);
    assert_eq!(from.ask("PUT", "/bucket?versioning", &[], VERSIONING).status, 200);
    import(&to, "", &archive::write(export(&from, "")));
    let reason = "objects have at most three data shards, so they already take few reads";
    let status = json!({"enabled": true, "dataShards": 4, "inactiveBecause": reason});
    assert_eq!([mark(&from), mark(&to)], [status.clone(), status.clone()]);
    assert_eq!(set(ROOT, "bucket", &status), 200);
    assert_eq!((set(ROOT, "bucket", &off), mark(&from)), (200, off));
}

/// As MinIO writes them, with what is not here, and what nobody would write.
#[test]
fn import_reports_on_each_document() {
    let world = world();
    let texts: [(&str, &[u8]); 9] = [
        ("one/notification.xml", b"<NotificationConfiguration></NotificationConfiguration>"),
        ("one/lifecycle.xml", b"<LifecycleConfiguration><Rule/></LifecycleConfiguration>"),
        ("one/quota.json", br#"{"quota":1,"quotatype":"fifo"}"#),
        ("one/policy.json", b"{}"),
        ("one/bucket-targets.json", b"[]"),
        ("two/versioning.xml", VERSIONING),
        ("Two_/versioning.xml", VERSIONING),
        ("two/other.txt", b"?"),
        ("stray", b"?"),
    ];
    let packed = archive::write(texts.map(|(path, text)| (path.to_owned(), text.to_vec())));
    let report = import(&world, "?bucket=two", &packed);
    assert_eq!(report["one"], Value::Null, "only the bucket that was named");
    assert_eq!(world.ask("HEAD", "/one", &[], b"").status, 404);
    let report = import(&world, "", &packed);
    assert_eq!(report["one"]["notification"], json!({"isSet": true}));
    for (item, word) in [("lifecycle", "Status"), ("quota", "quota"), ("policy", "policy")] {
        let error = report["one"][item]["error"].as_str().expect("it fails");
        assert!(error.contains(word), "{error}");
    }
    assert!(
        report["one"]["error"].as_str().is_some_and(|text| text.contains("bucket-targets.json"))
    );
    assert_eq!(report["two"]["versioning"], json!({"isSet": true}));
    assert!(report["two"]["error"].as_str().is_some_and(|text| text.contains("other.txt")));
    assert!(report["Two_"]["error"].as_str().is_some_and(|text| !text.is_empty()));
    let strange = answer(&world, ROOT, ("PUT", "import-bucket-metadata"), b"no zip");
    assert_eq!(strange.status, 400);
}

#[test]
fn bucket_metadata_export_and_import_need_permission() {
    let world = world();
    for call in [("GET", "export-bucket-metadata"), ("PUT", "import-bucket-metadata")] {
        assert_eq!(answer(&world, ALICE, call, b"").status, 403);
    }
}

#[test]
fn minios_export_of_a_private_bucket_is_imported_without_errors() {
    let texts = [
        ("plain/notification.xml", "<NotificationConfiguration></NotificationConfiguration>"),
        ("plain/bucket-targets.json", "<BucketTargets></BucketTargets>"),
        ("plain/policy.json", r#"{"Version":"2012-10-17","Statement":[]}"#),
    ];
    let packed = archive::write(texts.map(|(path, text)| (path.to_owned(), text.into())));
    let report = import(&world(), "", &packed).to_string();
    assert!(report.contains("plain") && !report.contains("error"), "{report}");
}

#[test]
fn object_lock_and_lifecycle_are_imported_and_no_import_removes_a_lock() {
    let lock: &[u8] = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
        </ObjectLockConfiguration>";
    let rules: &[u8] = b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Expiration><Days>7</Days>\
        </Expiration></Rule><ExpiryUpdatedAt>2025-01-01T10:00:00Z</ExpiryUpdatedAt></LifecycleConfiguration>";
    let beside_rules = |other| {
        let texts = [("lake/lifecycle.xml", rules), other];
        archive::write(texts.map(|(path, text)| (path.to_owned(), text.to_vec())))
    };
    let (from, to) = (world(), world());
    import(&from, "", &beside_rules(("lake/object-lock.xml", lock)));
    import(&to, "", &archive::write(export(&from, "")));
    assert_eq!(to.ask("GET", "/lake?lifecycle", &[], b"").element("Days"), "7");
    let report = import(&to, "", &beside_rules(("lake/versioning.xml", VERSIONING)));
    for item in ["versioning", "lifecycle"] {
        assert!(report["lake"][item]["error"].is_string(), "{report}");
    }
    assert_eq!(to.ask("GET", "/lake?object-lock", &[], b"").status, 200);
}
