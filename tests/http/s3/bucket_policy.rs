//! Storing and returning bucket policies.

use basalt_fixture::world::{Response, World, refused, world};

const MC: &str = "MinIO (linux; amd64) minio-go/v7.0.91 mc/RELEASE";

const PUBLIC: &str = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
        "Action": ["s3:ListAllMyBuckets", "s3:ListBucket"], "Resource": "arn:aws:s3:::bucket"}]}"#;

fn put(world: &World, agent: &str, policy: &str) -> Response {
    world.ask("PUT", "/bucket?policy", &[("user-agent", agent)], policy.as_bytes())
}

#[test]
fn clients_that_show_the_message_alone_find_the_cause_there() {
    let (world, policy) = (world(), PUBLIC.replace("s3:ListBucket", "s3:Lost"));
    assert_eq!(put(&world, "Boto3", &policy).element("Message"), "Policy has invalid action");
    let response = put(&world, MC, &policy);
    refused(&response, 400, "MalformedPolicy");
    assert!(response.element("Message").contains("s3:Lost"), "{}", response.text());
}

#[test]
fn tools_for_minio_make_a_bucket_public_and_private() {
    let world = world();
    let status = |path| world.ask_unsigned("GET", path, &[], b"").status;
    for none in ["[]", "null"] {
        let private = format!(r#"{{"Version": "2012-10-17", "Statement": {none}}}"#);
        assert_eq!(put(&world, MC, PUBLIC).status, 204);
        refused(&put(&world, "Boto3", &private), 400, "MalformedPolicy");
        refused(&put(&world, MC, &private.replace("ment", "ments")), 400, "MalformedPolicy");
        assert_eq!((status("/bucket"), status("/")), (200, 403));
        assert_eq!(put(&world, MC, &private).status, 204);
        assert_eq!(status("/bucket"), 403);
    }
}
