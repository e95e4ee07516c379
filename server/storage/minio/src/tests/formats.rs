//! Known values of MinIO's formats, its older containers, and the encoding descriptor.

use bytes::Bytes;
use xxhash_rust::xxh64::xxh64;

use super::{Fixture, META};
use crate::format::{self, Format};
use crate::keys::{Context, context_json};
use crate::metadata::container::metadata_length;
use crate::metadata::json::xl_json;
use crate::msgpack::read_bin;
use crate::testing::{Put, layout, plain_layout};
use crate::text::{from_hex, hex};
use crate::{ChecksumKind, Distribution, Encoding, Error, Part, SealedKey, Sse, erasure};

pub(super) const XL_JSON: &str = r#"{"version":"1.0.1","format":"xl",
"stat":{"size":4,"modTime":"2020-01-02T03:04:05.6Z"},"meta":{"md5Sum":"00"},
"erasure":{"data":1,"parity":0,"blockSize":10485760,"distribution":[1],
"checksum":[{"name":"part.1","algorithm":"highwayhash256S"}]},"parts":[{"number":1,"size":4}]}"#;

/// Rewrites a generated `xl.meta` with one version in container version 1.0, 1.1 or 1.2.
pub(super) fn older_container(file: &[u8], minor: u8) -> Vec<u8> {
    let mut index = &read_bin(&mut &file[8..]).unwrap()[3..];
    let [_, body] = [(); 2].map(|()| read_bin(&mut index).unwrap());
    let map = [b"\x81\xa8Versions\x91", body].concat();
    if minor == 0 {
        return [b"XL2 1   ", &map[..]].concat();
    }
    let mut out = [*b"XL2 ", [1, 0, minor, 0]].concat();
    rmp::encode::write_bin(&mut out, &map).unwrap();
    if minor == 2 {
        rmp::encode::write_u32(&mut out, xxh64(&map, 0) as u32).unwrap();
    }
    out.extend(&file[metadata_length(file, file.len() as u64) as usize..]);
    out
}

#[test]
fn older_containers_are_read() {
    for (minor, inline_limit) in [(0, 0), (1, 0), (1, 9), (2, 0), (2, 9)] {
        let mut fixture = Fixture::one_set(1);
        fixture.generator.inline_limit = inline_limit;
        fixture.put(Put::new("data"));
        let mut file = fixture.files(0).content(META).unwrap().to_vec();
        // The first releases with inline data did not mark it.
        if let Some(at) = file.windows(6).position(|word| word == b"inline") {
            file[at] = b'x';
        }
        fixture.files(0).write(META, older_container(&file, minor));
        assert_eq!(fixture.get(), Ok(Some("data".into())), "1.{minor}");
    }
}

#[test]
fn unknown_encodings_are_refused() {
    let mut fixture = Fixture::one_set(1);
    for name in ["compression", "server-side-encryption-seal-algorithm"] {
        fixture.put(Put::new("data").header(&format!("X-Minio-Internal-{name}"), "other"));
        assert!(matches!(fixture.get(), Err(Error::Unsupported(it)) if it.contains("`other`")));
    }
    assert_eq!(xl_json(XL_JSON.as_bytes()).unwrap().time_ns, 1_577_934_245_600_000_000);
    let older = XL_JSON.replace("highwayhash256S", "blake2b");
    assert!(matches!(xl_json(older.as_bytes()), Err(Error::Unsupported(_))));
}

#[test]
fn an_encryption_context_alone_is_no_encryption() {
    let mut fixture = Fixture::one_set(1);
    fixture.put(Put::new("data").header("X-Minio-Internal-Server-Side-Encryption-Context", "e30="));
    assert_eq!(fixture.get(), Ok(Some("data".into())));
}

#[test]
fn keys_hash_to_known_sets() {
    let mut layout = layout(&[(9973, 4), (9973, 4)]);
    layout.pools[1].distribution = Distribution::CrcMod;
    let set = |hash: u64| (hash % 9973) as u16;
    assert_eq!(layout.sets_of(b"photos/a.jpg"), [set(0x08d4ee256bb68c12), 9973 + set(0x478c778b)]);
    assert_eq!(layout.sets_of(b"dir/")[0], set(0xb5cdfb3993befcb5));
}

#[test]
fn hash_and_parity_have_known_values() {
    let abc = "5a26e667b2ceff3c7a5ed30a9258ed2d5a996f328cff13c9f3f7a040676034f5";
    assert_eq!(hex(&erasure::hash(b"abc")), abc);
    for rows in [
        &["0302", "0203"][..],
        &["010101"],
        &["1b1c1214", "1c1b1412"],
        &["0707060601", "0908090801", "0f0e0e0f01"],
        &["afb4968cf5e8c4d81b1c1214", "b4af8c96e8f5d8c41c1b1412", "968cafb4c4d8f5e812141b1c"],
    ] {
        let data = rows[0].len() / 2;
        let identity = Vec::from_iter((0..data * data).map(|at| u8::from(at % (data + 1) == 0)));
        let shards = Vec::from_iter(identity.chunks(data).enumerate());
        for (index, row) in rows.iter().enumerate() {
            assert_eq!(hex(&erasure::interpolate(&shards, data + index)), *row);
        }
    }
}

#[test]
fn a_context_is_escaped_as_minio_does_it() {
    let context = Context::from([("b".into(), "é<&\u{2028}\x08\n\"\\'".into())]);
    assert_eq!(context_json(&context), r#"{"b":"é\u003c\u0026\u2028\u0008\n\"\\'"}"#);
}

#[test]
fn fencing_changes_the_format_and_its_member_reversibly() {
    for layout in [plain_layout(), layout(&[(1, 1)]), layout(&[(3, 4)])] {
        for (drive, files) in Fixture::new(layout.clone()).generator.drives() {
            let original = files.content(format::PATH).unwrap();
            let fenced = format::fence(&original).unwrap();
            let json: serde_json::Value = serde_json::from_slice(&fenced).unwrap();
            assert!(json["format"].as_str().unwrap().starts_with("basalt-"));
            assert!(json["xl"].is_null() && json["fs"].is_null());
            let parsed = Format::parse(&fenced).unwrap();
            assert_eq!((parsed.set, parsed.position), (drive.set, drive.position));
            assert_eq!((parsed.pool, parsed.kind), (layout.pools[0], layout.kind));
            assert_eq!(format::fence(&fenced).unwrap(), fenced);
            assert_eq!(format::unfence(&fenced).unwrap(), original);
        }
    }
    let old = br#"{"version":"1","format":"xl","xl":{"version":"1","jbod":[]}}"#;
    assert!(matches!(format::fence(old), Err(Error::Unsupported(_))));
}

#[test]
fn the_descriptor_has_its_documented_bytes() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/internals/object-format.md");
    let page = std::fs::read_to_string(path).unwrap();
    let example = page.split("```minio-encoding").nth(1).unwrap().split("```").next().unwrap();
    let digits = example.lines().flat_map(|line| line.split("  ").next().unwrap().split(' '));
    let bytes = Bytes::from(from_hex(&digits.collect::<String>()).unwrap());
    let encoding = Encoding {
        parts: vec![Part { number: 3, size: 1000, stored_size: 288, index: Bytes::new() }],
        is_compressed: true,
        encryption: Some(Sse::Kms { key_id: "key".into(), context: "e30=".into() }),
        has_part_keys: true,
        checksums: Bytes::from_static(&[8, 0xaa, 0xbb, 0xcc, 0xdd]),
        are_checksums_encrypted: false,
    };
    assert_eq!(hex(&encoding.to_bytes()), hex(&bytes));
    assert_eq!(encoding.checksums(None)[0].kind, ChecksumKind::Crc32);
    assert_eq!(Encoding::from_bytes(bytes), Ok(encoding));
    let customer = (Some(Sse::Customer(SealedKey([0xee; 96]))), format!("0103{}", "ee".repeat(96)));
    for (encryption, digits) in [(None, "00".into()), (Some(Sse::S3), "0101".into()), customer] {
        let bytes = Encoding { encryption, ..Encoding::default() }.to_bytes();
        assert_eq!(hex(&bytes), format!("0100{digits}00000000000000000000"));
    }
}

#[test]
fn only_an_expires_header_that_minio_parses_is_returned() {
    let date = Some("Thu, 02 Jan 2031 03:04:05 GMT");
    for (stored, returned) in [
        ("Thu, 02 Jan 2031 03:04:05 GMT", date),
        ("Sun, 2 Jan 2031 03:04:05 GMT", date),
        ("Thu, 02 Jan 2031 03:04:05 +0000", None),
        ("2031-01-02T03:04:05Z", None),
        ("0", None),
    ] {
        let mut fixture = Fixture::one_set(1);
        fixture.put(Put::new("data").header("expires", stored));
        let headers = fixture.current().headers;
        assert_eq!(headers.first().map(|(_, value)| value.as_str()), returned, "{stored}");
    }
}
