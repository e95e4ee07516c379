//! Reads generated objects and uploads, also with bit rot and failing drives.

use bytes::Bytes;

use super::{
    BUCKET, Fixture, KEY, META, content, list_all, query, read_all, read_range, run, try_run,
};
use crate::testing::{Encryption, Health, Put, layout, plain_layout};
use crate::{Checksum, ChecksumKind, Encoding, Entry, Error, Keys, ListQuery, Sse};

const CUSTOMER: [u8; 32] = [9; 32];

/// Ten blocks in 4+2, with the position and the path of each shard.
fn sharded() -> (Fixture, Vec<(u8, Bytes)>) {
    let mut fixture = Fixture::one_set(6);
    (fixture.generator.block_size, fixture.generator.inline_limit) = (400, 0);
    fixture.put(Put { parity: Some(2), ..Put::new(content(3999)) });
    let files = fixture.lookup().unwrap().files.into_iter();
    let mut shards = Vec::from_iter(files.map(|(drive, it)| (drive.position, it.data[0].clone())));
    shards.sort_by_key(|(at, _)| fixture.current().record.distribution[usize::from(*at)]);
    (fixture, shards)
}

#[test]
fn every_encoding_returns_every_range() {
    let kinds = [Encryption::S3, Encryption::Kms, Encryption::Customer(CUSTOMER)].map(Some);
    let parts = vec![(2, content(131_072)), (3, content(0)), (7, content(70_001))];
    let puts = [Put::new(""), Put::new("a"), Put::new(content(140_000)), Put::multipart(parts)];
    for layout in [plain_layout(), layout(&[(1, 1)]), layout(&[(3, 5)])] {
        let mut fixture = Fixture::new(layout);
        fixture.generator.block_size = 10_000;
        for encryption in kinds.into_iter().chain([None]) {
            for (put, is_compressed) in puts.iter().flat_map(|put| [(put, false), (put, true)]) {
                check_ranges(&mut fixture, Put { encryption, is_compressed, ..put.clone() });
            }
        }
    }
}

fn check_ranges(fixture: &mut Fixture, put: Put) {
    let plain = Vec::from_iter(put.parts.iter().map(|(_, part)| &part[..])).concat();
    let (written, version) = (fixture.put(put), fixture.current());
    let keys = fixture.deployment.keys();
    assert_eq!((version.size, version.time_ns), (plain.len() as u64, written.time_ns));
    assert_eq!(version.etag(keys), Ok(written.etag));
    assert_eq!(Encoding::from_bytes(version.encoding.to_bytes()).unwrap(), version.encoding);
    let key = match &version.encoding.encryption {
        Some(Sse::Customer(sealed)) => sealed.open(&CUSTOMER, BUCKET, KEY.as_bytes()),
        _ => version.object_key(keys).unwrap(),
    };
    let ends = [0, 1, 65_535, 65_536, 100_001, 131_072, 131_073, plain.len()];
    for (start, end) in ends.into_iter().flat_map(|start| ends.map(|end| (start, end))) {
        let Some(wanted) = plain.get(start..end) else { continue };
        let read =
            read_range(&fixture.deployment, &version, key.as_ref(), start as u64..end as u64);
        assert!(read.unwrap() == wanted, "{start}..{end} of {:?}", version.encoding);
    }
    assert!(version.encoding.decoder(key.as_ref(), 0..version.size + 1).is_err());
}

#[test]
fn wrong_keys_are_refused() {
    let mut fixture = Fixture::one_set(4);
    fixture.put(Put { encryption: Some(Encryption::S3), ..Put::new("data") });
    for masters in [vec![], vec![("test-key".to_owned(), [0; 32])]] {
        let opened = fixture.current().object_key(&Keys::new("", "", masters));
        assert!(matches!(opened, Err(Error::Key(cause)) if cause.contains("`test-key`")));
    }
    fixture.put(Put { encryption: Some(Encryption::Customer(CUSTOMER)), ..Put::new("data") });
    assert!(matches!(fixture.get(), Err(Error::Key(_))));
    let Some(Sse::Customer(sealed)) = fixture.current().encoding.encryption else { panic!() };
    assert_eq!(sealed.open(&[0; 32], BUCKET, KEY.as_bytes()), None);
    assert_eq!(sealed.open(&CUSTOMER, BUCKET, b"another"), None);
}

#[test]
fn bit_rot_costs_a_shard_only_in_its_block() {
    let (fixture, shards) = sharded();
    let corrupt = |shard: usize, block: usize| {
        assert!(fixture.files(shards[shard].0).corrupt(&shards[shard].1, block * 132 + 20 * shard));
    };
    (0..6).for_each(|shard| corrupt(shard, shard / 2));
    assert_eq!(fixture.get(), Ok(Some(content(3999))));
    assert_eq!(run(fixture.deployment.check_parity(&fixture.current())), Ok(false));
    fixture.set_health([shards[5].0], Health::Offline);
    assert!(matches!(fixture.get(), Err(Error::Unavailable(_))));
    fixture.set_health(0..6, Health::Online);
    corrupt(5, 0);
    assert!(matches!(fixture.get(), Err(Error::Damaged(_))));
    let rest = read_range(&fixture.deployment, &fixture.current(), None, 200..3999);
    assert_eq!(rest.unwrap(), content(3999)[200..]);
}

#[test]
fn any_two_lost_shards_are_rebuilt() {
    for (truncated, removed) in (0..36).map(|pair| (pair / 6, pair % 6)) {
        let (fixture, shards) = sharded();
        let (files, path) = (fixture.files(shards[truncated].0), &shards[truncated].1);
        files.write(path, files.content(path).unwrap().slice(..200));
        fixture.files(shards[removed].0).remove_file(&shards[removed].1);
        assert_eq!(fixture.get(), Ok(Some(content(3999))));
        let range = read_range(&fixture.deployment, &fixture.current(), None, 950..1010);
        assert_eq!(range.unwrap(), content(3999)[950..1010]);
    }
}

#[test]
fn parity_reveals_a_misplaced_shard() {
    let (fixture, shards) = sharded();
    let check = || run(fixture.deployment.check_parity(&fixture.current()));
    assert_eq!(check(), Ok(true));
    let other = fixture.files(shards[1].0).content(&shards[1].1).unwrap();
    fixture.files(shards[0].0).write(&shards[0].1, other);
    assert!(matches!(check(), Err(Error::Damaged(_))));
}

#[test]
fn hung_drives_stall_no_read_and_are_used_when_they_return() {
    let (fixture, shards) = sharded();
    fixture.set_health([shards[0].0, shards[5].0], Health::Hung);
    assert_eq!(fixture.get(), Ok(Some(content(3999))));
    assert_eq!(list_all(&fixture.deployment, query(BUCKET, 10)).len(), 1);
    assert!(try_run(fixture.deployment.inspect(BUCKET, KEY.as_bytes())).is_none());
    let of_set = ListQuery { only_set: Some(0), ..query(BUCKET, 10) };
    assert!(try_run(fixture.deployment.list(&of_set)).is_none());
    let version = fixture.current();
    fixture.set_health([shards[5].0], Health::Online);
    fixture.set_health([shards[1].0], Health::Offline);
    assert_eq!(read_all(&fixture.deployment, &version).unwrap(), content(3999));
}

#[test]
fn reads_send_no_needless_requests() {
    let (mut fixture, _) = sharded();
    let version = fixture.current();
    fixture.drives.take_requests();
    for (range, requests) in [(0..3999, 4), (510..520, 1)] {
        read_range(&fixture.deployment, &version, None, range).unwrap();
        assert_eq!(fixture.drives.take_requests().len(), requests);
    }
    fixture.generator.inline_limit = 1000;
    let written = fixture.put(Put::new(content(1000)));
    let files = fixture.files(position_of_first_shard(&fixture));
    files.corrupt(META, files.content(META).unwrap().len() - 1);
    let listed = list_all(&fixture.deployment, ListQuery { only_set: Some(0), ..query(BUCKET, 9) });
    let [Entry::Key(_, Ok(object))] = &listed[..] else { panic!("{listed:?}") };
    fixture.drives.take_requests();
    assert_eq!(read_all(&fixture.deployment, &object.versions[0]).unwrap(), written.stored);
    assert_eq!(run(fixture.deployment.check_parity(&object.versions[0])), Ok(true));
    assert_eq!(fixture.drives.take_requests(), []);
}

fn position_of_first_shard(fixture: &Fixture) -> u8 {
    fixture.current().record.distribution.iter().position(|shard| *shard == 1).unwrap() as u8
}

#[test]
fn metadata_and_shards_may_be_larger_than_a_reply() {
    let mut fixture = Fixture::one_set(1);
    fixture.generator.block_size = 10 << 20;
    let sizes = [5 << 20, 100_000, 3, 90_000, 5];
    for size in sizes.into_iter().rev() {
        fixture.put(Put::new(content(size)).versioned().header("padding", &"x".repeat(1 << 20)));
    }
    let listed = list_all(&fixture.deployment, query(BUCKET, 9));
    let [Entry::Key(_, Ok(listed))] = &listed[..] else { panic!() };
    for object in [listed, &fixture.lookup().unwrap()] {
        let read = object.versions.iter().map(|it| read_all(&fixture.deployment, it).unwrap());
        assert!(read.eq(sizes.map(content)));
    }
}

#[test]
fn uploads_have_readable_parts() {
    for layout in [plain_layout(), layout(&[(2, 4), (3, 4)])] {
        let (pool, mut fixture) = (layout.pools.len() - 1, Fixture::new(layout));
        let (kind, parts) = (ChecksumKind::Crc32, vec![vec![1; 4], vec![2; 4]]);
        let checksum =
            Checksum { kind, value: Vec::new(), is_composite: true, part_count: 0, parts };
        let put = Put {
            pool,
            is_compressed: true,
            encryption: Some(Encryption::S3),
            checksum: Some(checksum),
            positions: Some(vec![0, 2, 3]),
            ..Put::multipart(vec![(2, content(70_000)), (10, content(5))])
                .header("Cache-Control", "0")
        };
        let id = fixture.generator.upload(BUCKET, KEY, &put);
        let find =
            |key: &str, id| run(fixture.deployment.upload(BUCKET, key.as_bytes(), id)).unwrap();
        let upload = find(KEY, &id).unwrap();
        assert_eq!(upload.version.headers, [("cache-control".to_owned(), "0".to_owned())]);
        let read = |part| Bytes::from(read_all(&fixture.deployment, part).unwrap());
        assert!(upload.parts.iter().map(|(number, part)| (*number, read(part))).eq(put.parts));
        if !upload.version.is_plain_file() {
            assert_eq!(upload.checksum, Some((kind, true)));
            assert_eq!(upload.parts[1].1.encoding.checksums(None)[0].value, [2; 4]);
        }
        assert!(find("another", &id).is_none() && find(KEY, "../..").is_none());
    }
}

#[test]
fn plain_files_may_have_been_changed_by_hand() {
    let mut fixture = Fixture::new(plain_layout());
    fixture.put(Put::multipart(vec![(1, content(10)), (2, content(20))]));
    let (files, paths) = (fixture.files(0), fixture.lookup().unwrap().files.remove(0).1);
    files.write(&paths.data[0], "edited");
    assert_eq!(fixture.get(), Ok(Some("edited".into())));
    files.write(&paths.metadata[0], "{");
    assert!(fixture.lookup().unwrap().doubt.is_some());
    assert_eq!(fixture.current().etag(fixture.deployment.keys()), Ok(([0; 16], 1)));
    files.remove_file(&paths.data[0]);
    let left = run(fixture.deployment.files_of(BUCKET, KEY.as_bytes())).unwrap().remove(0).1;
    assert_eq!((left.data, left.metadata), (Vec::new(), paths.metadata));
}
