//! Fuzzes every decoder of MinIO's files, of drive messages and of the encoding descriptor.

use basalt_encoding::fuzz;
use bytes::Bytes;
use xxhash_rust::xxh64::xxh64;

use super::formats::{XL_JSON, older_container};
use super::{BUCKET, Fixture, KEY, META, content, decode, list_all, query, read_all, run};
use crate::encoding::{checksum, s2};
use crate::format::{self, Format};
use crate::keys::Context;
use crate::metadata::container::metadata_length;
use crate::testing::{Encryption, Put, keys, layout, plain_layout};
use crate::text::from_base64;
use crate::{
    Checksum, ChecksumKind, Drive, Encoding, Entry, Reply, Request, RetentionMode, Version,
};

const WORDS: [&str; 9] =
    ["\0", "\x01", "\u{3ff}\u{7ff}", "-1", "18446744073709551615", "null", "\"", "/..", "[]"];

fn mutate(name: &str, seeds: &[impl AsRef<[u8]>], mut target: impl FnMut(Vec<u8>)) {
    let seeds = Vec::from_iter(seeds.iter().map(AsRef::as_ref));
    fuzz::run(name, |random| {
        if random.below(2) == 0 {
            return target(random.spoiled(&seeds, &WORDS));
        }
        // Changes that keep the length get further into formats with length fields.
        let mut bytes = random.one_of(&seeds).to_vec();
        let (at, value) = (random.below(bytes.len()), [0, 0xff, random.next_u64() as u8]);
        let end = bytes.len().min(at + [1, 1, 2, 8][random.below(4)]);
        bytes[at..end].fill(value[random.below(3)]);
        target(bytes);
    });
}

fn composite() -> Checksum {
    let parts = vec![vec![1; 4], vec![2; 4]];
    Checksum {
        kind: ChecksumKind::Crc32c,
        value: vec![3; 4],
        is_composite: true,
        part_count: 2,
        parts,
    }
}

fn elaborate() -> Put {
    Put {
        is_compressed: true,
        encryption: Some(Encryption::S3),
        checksum: Some(composite()),
        tags: vec![("a b".into(), "c".into())],
        retention: Some((RetentionMode::Compliance, 1000)),
        ..Put::multipart(vec![(1, content(200)), (4, content(9))])
    }
}

/// Uses all of a version. If it can be read, it has the size that it claims.
fn exercise(fixture: &Fixture, version: &Version) {
    let keys = fixture.deployment.keys();
    let key = version.object_key(keys).ok().flatten();
    let _ = (version.etag(keys), version.encoding.checksums(key.as_ref()));
    let usable = version.encoding.check_sizes().map(|()| version.encoding.clone());
    assert_eq!(Encoding::from_bytes(version.encoding.to_bytes()).ok(), usable.ok());
    if let Ok(bytes) = read_all(&fixture.deployment, version) {
        assert_eq!(bytes.len() as u64, version.size);
    }
}

#[test]
fn minio_format_json() {
    let file = |layout| Fixture::new(layout).files(0).content(format::PATH).unwrap();
    mutate("minio_format_json", &[plain_layout(), layout(&[(2, 2)])].map(file), |bytes| {
        if let Ok(format) = Format::parse(&bytes) {
            assert_eq!(
                format.sets[usize::from(format.set)][usize::from(format.position)],
                format.this
            );
            assert_eq!(format::unfence(&format::fence(&bytes).unwrap()).unwrap(), bytes);
        }
    });
}

#[test]
fn minio_xl_meta() {
    let legacy = b"XL2 1   \x81\xa8Versions\x91\x82\xa4Type\x03\xa5V1Obj\x83\
        \xa4Stat\x82\xa4Size\x04\xa7ModTime\xc7\x0c\x05\0\0\0\0abcd\0\0\0\0\
        \xa7Erasure\x84\xaaDataBlocks\x01\xacParityBlocks\0\xa9BlockSize\x40\xacDistribution\x91\x01\
        \xa5Parts\x91\x82\xa1n\x01\xa1s\x04";
    let mut fixture = Fixture::one_set(1);
    let (files, mut seeds) = (fixture.files(0), vec![XL_JSON.into(), legacy.to_vec()]);
    for (minor, put) in [(0, Put::marker()), (1, Put::new("data")), (2, elaborate())] {
        files.remove_file(META);
        fixture.put(put);
        let file = files.content(META).unwrap();
        seeds.extend([older_container(&file, minor), file.into()]);
    }
    for seed in &seeds {
        files.write(META, seed.clone());
        let versions = fixture.lookup().unwrap().versions;
        assert_eq!((versions.len(), versions[0].encoding.check_sizes()), (1, Ok(())));
    }
    mutate("minio_xl_meta", &seeds, |mut bytes| {
        // A right checksum lets the change reach the decoders behind it.
        let end = metadata_length(&bytes, bytes.len() as u64) as usize;
        if end >= 18 && bytes[6] == 3 {
            let checksum = xxh64(&bytes[13..end - 5], 0) as u32;
            bytes[end - 4..end].copy_from_slice(&checksum.to_be_bytes());
        }
        files.write(META, bytes);
        let listed = list_all(&fixture.deployment, query(BUCKET, 9));
        let [Entry::Key(_, listed)] = &listed[..] else { panic!("the key has vanished") };
        for object in listed.iter().chain(&fixture.lookup()) {
            object.versions.iter().for_each(|version| exercise(&fixture, version));
        }
        fixture.drives.take_requests();
    });
}

#[test]
fn minio_fs_json() {
    let mut fixture = Fixture::new(plain_layout());
    fixture.put(elaborate());
    let (files, path) = (fixture.files(0), crate::path::fs_json(BUCKET, KEY.as_bytes()));
    mutate("minio_fs_json", &[files.content(&path).unwrap()], |bytes| {
        files.write(&path, bytes);
        fixture.lookup().iter().for_each(|object| exercise(&fixture, &object.versions[0]));
        fixture.drives.take_requests();
    });
}

/// Changes the first file of an upload whose path ends in `suffix`.
fn upload_file(name: &str, suffix: &str, check: impl Fn(&Fixture, &Version)) {
    let mut fixture = Fixture::one_set(1);
    fixture.generator.block_size = 16;
    let put = Put { checksum: Some(composite()), ..Put::new(content(40)) };
    let (id, files) = (fixture.generator.upload(BUCKET, KEY, &put), fixture.files(0));
    let path = files.paths().into_iter().find(|path| path.ends_with(suffix.as_bytes())).unwrap();
    mutate(name, &[files.content(&path).unwrap()], |bytes| {
        files.write(&path, bytes);
        if let Ok(upload) = run(fixture.deployment.upload(BUCKET, KEY.as_bytes(), &id)) {
            check(&fixture, &upload.unwrap().parts[0].1);
        }
        fixture.drives.take_requests();
    });
}

#[test]
fn minio_part_metadata() {
    upload_file("minio_part_metadata", "part.1.meta", exercise);
}

#[test]
fn minio_shards() {
    upload_file("minio_shards", "part.1", |fixture, part| {
        assert!(read_all(&fixture.deployment, part).ok().is_none_or(|read| read == content(40)));
    });
}

/// Changed stored bytes give an error or the original content, however they arrive.
fn stream(name: &str, put: Put) {
    let mut fixture = Fixture::one_set(1);
    let (stored, version) = (fixture.put(put).stored, fixture.current());
    let (key, plain) = (version.object_key(&keys()).unwrap(), fixture.get().unwrap().unwrap());
    mutate(name, &[&stored], |mut bytes| {
        bytes.resize(stored.len(), 0);
        let [whole, pieces] = [bytes.len(), 23].map(|length| {
            let (_, decoder) = version.encoding.decoder(key.as_ref(), 0..version.size).unwrap();
            decode(decoder, bytes.chunks(length).map(Bytes::copy_from_slice))
        });
        assert_eq!(whole, pieces);
        assert!(whole.ok().is_none_or(|read| read == plain));
    });
}

#[test]
fn minio_s2() {
    stream("minio_s2", Put { encryption: None, ..elaborate() });
}

#[test]
fn minio_dare() {
    stream("minio_dare", Put { is_compressed: false, ..elaborate() });
}

#[test]
fn minio_s2_index() {
    let seeds = [&[120, 1, 40, 6, 0, 20, 3, 0][..], &[120, 1, 40, 6, 1, 0, 2, 1, 20, 3, 0]];
    assert_eq!(s2::parse_index(seeds[1], 60, 50), Some(vec![(0, 10), (21, 18), (40, 27)]));
    mutate("minio_s2_index", &seeds, |bytes| {
        let part = crate::Part { number: 1, size: 60, stored_size: 50, index: bytes.into() };
        let encoding = Encoding { parts: vec![part], is_compressed: true, ..Encoding::default() };
        let (stored, _) = encoding.decoder(None, 25..30).unwrap();
        assert!(stored.start <= stored.end && stored.end <= 50);
    });
}

#[test]
fn minio_checksums() {
    let mut seed = vec![0x81, 2, 1, 2, 3, 4, 5, 6, 7, 8];
    composite().write(&mut seed);
    mutate("minio_checksums", &[seed], |bytes| {
        let (parsed, mut again) = (checksum::parse(&bytes), Vec::new());
        parsed.iter().for_each(|checksum| checksum.write(&mut again));
        assert_eq!(checksum::parse(&again), parsed);
    });
}

#[test]
fn minio_data_keys() {
    let mut fixture = Fixture::one_set(1);
    fixture.put(elaborate());
    let record = fixture.current().record;
    let text = record.attributes.internal_text("server-side-encryption-s3-kms-sealed-key").unwrap();
    let json = |aead| format!(r#"{{"aead":"{aead}","bytes":"{text}","iv":"","nonce":""}}"#).into();
    let seeds = [from_base64(text).unwrap(), json("AES"), json("ChaCha20Poly1305")];
    let context = Context::from([(BUCKET.into(), format!("{BUCKET}/{KEY}"))]);
    let open = |sealed: &[u8]| {
        let (ciphertext, contexts) = (sealed.to_vec(), vec![context.clone()]);
        let sealed = crate::keys::SealedDataKey { key_id: String::new(), ciphertext, contexts };
        fixture.deployment.keys().open_data_key(&sealed).ok()
    };
    let key = open(&seeds[0]).unwrap();
    mutate("minio_data_keys", &seeds, |bytes| assert!(open(&bytes).is_none_or(|it| it == key)));
}

#[test]
fn minio_descriptors() {
    let mut fixture = Fixture::one_set(1);
    let seeds =
        [None, Some(Encryption::Kms), Some(Encryption::Customer([1; 32]))].map(|encryption| {
            fixture.put(Put { encryption, ..elaborate() });
            fixture.current().encoding.to_bytes()
        });
    mutate("minio_descriptors", &seeds, |bytes| {
        let Ok(encoding) = Encoding::from_bytes(bytes.clone().into()) else { return };
        assert_eq!(encoding.to_bytes(), bytes);
        let size = encoding.size();
        let (stored, _) = encoding.decoder(Some(&[0; 32]), size / 2..size).unwrap();
        assert!(stored.start <= stored.end && stored.end <= encoding.stored_size());
    });
}

#[test]
fn minio_drive_messages() {
    let mut fixture = Fixture::one_set(1);
    fixture.generator.put(BUCKET, "a/b/", &Put::new("data"));
    fixture.put(Put::new("data"));
    fixture.get().unwrap();
    list_all(&fixture.deployment, query(BUCKET, 1));
    run(fixture.deployment.buckets()).unwrap();
    let inline =
        Request::Read { path: META.into(), inline: Some("null".into()), offset: 1, length: 9 };
    let (drive, mut seeds) = (Drive::new(fixture.files(0)), Vec::new());
    for request in fixture.drives.take_requests().into_iter().chain([inline]) {
        seeds.extend([request.encode(), drive.serve(request).unwrap().encode()]);
    }
    mutate("minio_drive_messages", &seeds, |bytes| {
        if let Ok(reply) = Reply::decode(bytes.clone().into()) {
            assert_eq!(reply.encode(), bytes);
        }
        if let Ok(request) = Request::decode(bytes.clone().into()) {
            assert_eq!(request.encode(), bytes);
            if let Ok(reply) = drive.serve(request) {
                assert_eq!(Reply::decode(reply.encode()), Ok(reply));
            }
        }
    });
}
