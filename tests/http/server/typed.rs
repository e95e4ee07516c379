//! Tests documents and dates as people type and save them.

use basalt_fixture::admin::{ROOT, put_sealed, put_text, send, text};
use basalt_fixture::world::world;
use serde_json::json;

#[test]
fn settings_and_policies_may_have_any_line_ending() {
    let world = world();
    for (number, end) in ["\n", "\r\n", "\r"].into_iter().enumerate() {
        let settings =
            format!("\u{feff}# ours{end}api requests_max=10{number}{end}scanner speed=slow");
        put_text(&world, ("PUT", "config"), &settings).is_done();
        let stored = text(&world, "config");
        assert!(stored.contains(&format!("requests_max=10{number} ")), "{end:?}: {stored}");
        assert!(stored.contains("speed=slow"), "{end:?}: {stored}");
        let policy = format!(
            "\u{feff}{{\"Version\": \"2012-10-17\",{end}\"Statement\": {{\"Effect\": \"Allow\",{end}\"Action\": \"s3:*\", \"Resource\": \"*\"}}{end}}}"
        );
        send(&world, ROOT, ("PUT", "add-canned-policy?name=own"), policy.as_bytes()).is_done();
    }
}

#[test]
fn dates_may_have_a_space_for_the_t() {
    let world = world();
    let key = json!({ "expiration": "2013-06-01 02:00:00" });
    let made = put_sealed(&world, ROOT, ("PUT", "add-service-account"), &key).document;
    let expiration = made["credentials"]["expiration"].as_str().unwrap_or_default();
    assert!(expiration.starts_with("2013-06-01T02:00:00"), "{made}");
    for (until, status) in [("2013-05-24 01:00:00Z", 200), ("2013-05-24 01:00:00+02:00", 403)] {
        let policy = json!({ "Statement": {
            "Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::bucket",
            "Condition": { "DateLessThan": { "aws:CurrentTime": until } },
        }});
        assert_eq!(
            world.ask("PUT", "/bucket?policy", &[], policy.to_string().as_bytes()).status,
            204
        );
        assert_eq!(world.ask_unsigned("GET", "/bucket", &[], b"").status, status, "{until}");
    }
}
