//! Tests authorization of MinIO's force delete.

use basalt_fixture::world::{World, refused, world};
use basalt_s3::testing::ALICE;

use super::{allow, denied, deny, set};

const FORCE: &[(&str, &str)] = &[("x-minio-force-delete", "true")];

fn fill(world: &World, keys: &[&str]) {
    for key in keys {
        assert_eq!(world.ask("PUT", &format!("/bucket/{key}"), &[], b"content").status, 200);
    }
}

#[test]
fn a_force_delete_removes_a_bucket_with_all_its_versions() {
    let world = world();
    fill(&world, &["a", "b/c"]);
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enabled).status, 200);
    fill(&world, &["a", "d"]);
    assert_eq!(world.ask("DELETE", "/bucket/a", &[], b"").status, 204);
    for headers in [&[][..], &[("x-minio-force-delete", "false")]] {
        refused(&world.ask("DELETE", "/bucket", headers, b""), 409, "BucketNotEmpty");
    }
    let odd = [("x-minio-force-delete", "perhaps")];
    refused(&world.ask("DELETE", "/bucket", &odd, b""), 400, "InvalidRequest");
    set(&world, "bucket", &[allow("s3:*"), deny("s3:ForceDeleteBucket", "bucket*")]);
    denied(&world.ask_as(ALICE, "DELETE", "/bucket", FORCE, b""));
    denied(&world.ask_as(ALICE, "DELETE", "/bucket/a", FORCE, b""));
    assert_eq!(world.ask("DELETE", "/bucket", FORCE, b"").status, 204);
    refused(&world.ask("GET", "/bucket", &[], b""), 404, "NoSuchBucket");
    refused(&world.ask("DELETE", "/bucket", FORCE, b""), 404, "NoSuchBucket");
}

#[test]
fn a_force_delete_removes_a_folder_with_its_contents_and_no_other_keys() {
    for name in ["a", "a/"] {
        let world = world();
        fill(&world, &["a", "a!", "a/b", "a/c/d", "a0", "b/a/c"]);
        // Whoever means one version, or one content, does not mean all.
        let of_one = world.ask("DELETE", &format!("/bucket/{name}?versionId=null"), FORCE, b"");
        refused(&of_one, 400, "InvalidRequest");
        let matching = [FORCE[0], ("if-match", "\"other\"")];
        let of_one = world.ask("DELETE", &format!("/bucket/{name}"), &matching, b"");
        refused(&of_one, 400, "InvalidRequest");
        assert_eq!(world.ask("GET", "/bucket", &[], b"").elements("Key").len(), 6);
        assert_eq!(world.ask("DELETE", &format!("/bucket/{name}"), FORCE, b"").status, 204);
        let left = world.ask("GET", "/bucket", &[], b"");
        assert_eq!(left.elements("Key"), ["a!", "a0", "b/a/c"]);
    }
}
