//! Multipart uploads.

use basalt_fixture::world::{refused, world};
use basalt_s3::object::multipart::{COMPLETION_BYTES_MAX, parse_completion};
use basalt_store::PART_NUMBER_MAX;

#[test]
fn the_largest_completion_is_read_as_any_sdk_writes_it() {
    let part = |number: u32| {
        format!(
            "<Part><PartNumber>{number}</PartNumber><ETag>&quot;{}&quot;</ETag><Size>5368709120</Size>\
                 <LastModified>2026-01-02T03:04:05.000Z</LastModified><ChecksumSHA512>{}==</ChecksumSHA512></Part>",
            "a".repeat(32),
            "A".repeat(86)
        )
    };
    let parts: String = (1..=PART_NUMBER_MAX).map(part).collect();
    let world = world();
    let begun = world.ask("POST", "/bucket/key?uploads", &[], b"");
    let target = format!("/bucket/key?uploadId={}", begun.element("UploadId"));
    let document = format!("<CompletedMultipartUpload>{parts}</CompletedMultipartUpload>");
    assert_eq!(parse_completion(document.as_bytes()).expect("parses").len(), 10_000);
    for (bytes, code) in [
        (COMPLETION_BYTES_MAX, "InvalidPart"),
        (COMPLETION_BYTES_MAX + 1, "MaxMessageLengthExceeded"),
    ] {
        let padded = document.clone() + &" ".repeat(bytes - document.len());
        refused(&world.ask("POST", &target, &[], padded.as_bytes()), 400, code);
    }
}
